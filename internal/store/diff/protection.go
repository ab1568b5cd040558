package diff

import (
	"path"
	"regexp"
	"slices"
	"strings"
)

// These patterns match the names that a running development server or a test changes. docs/reference/workspaces.md lists
// them, and a test compares the two.
const (
	// LogsAndCaches are never a user's work.
	LogsAndCaches = "*.log *.log.[0-9]* *.pid *.pyc *.tsbuildinfo nohup.out next-env.d.ts .coverage .eslintcache " +
		"__pycache__ .*_cache .cache .npm .gradle .angular .astro .next .nuxt .parcel-cache .svelte-kit .turbo .vite .vite-temp " +
		".bash_history .zsh_history .ash_history .python_history .node_repl_history"
	// BuildOutput names directories. They may have source code or data, unless a rule of Git ignores that very directory.
	BuildOutput = "build coverage dist target"
	// ScratchDirs are the directories of a root filesystem that nearly every command changes.
	ScratchDirs = "run/ tmp/ var/cache/ var/log/ var/run/ var/tmp/"
)

// Protection selects the changes that a promotion must not drop. The zero value protects the most.
type Protection struct {
	// OverwritesIgnored protects no file that Git ignores.
	OverwritesIgnored bool
	// IsRoot is true for a root filesystem, of which only WorkingDir is protected. That is absolute, or "" for "/".
	IsRoot     bool
	WorkingDir string
}

// protects reports whether a path that Git does not ignore is protected. That of a directory ends with a slash.
func (p Protection) protects(name string) bool {
	if !p.IsRoot {
		return true
	}
	dir := p.workingDirPrefix()
	if replacesDir := strings.HasPrefix(dir, strings.TrimSuffix(name, "/")+"/") || name == "./"; replacesDir {
		return true
	}
	rest, isInDir := strings.CutPrefix(name, dir)
	isScratch := dir == "" && slices.ContainsFunc(strings.Fields(ScratchDirs), func(scratch string) bool { return strings.HasPrefix(name, scratch) })
	// The image is not in the store, so neither are its ignore rules.
	return isInDir && !isScratch && !isLogOrCache(rest)
}

// protectsIgnored reports whether a path is protected whose topmost ignored part is top.
func (p Protection) protectsIgnored(top, name string) bool {
	ignoredPart := path.Base(top) + "/" + strings.TrimPrefix(name, top)
	isBuildOutput := strings.HasSuffix(top, "/") && hasMatch(path.Base(top), BuildOutput)
	isDisposable := isBuildOutput || isLogOrCache(ignoredPart)
	return !p.OverwritesIgnored && !isDisposable && p.protects(name)
}

// workingDirPrefix returns what the paths in WorkingDir start with.
func (p Protection) workingDirPrefix() string {
	return strings.TrimLeft(path.Join("/", p.WorkingDir)+"/", "/")
}

// writeAheadLog matches the file in which LevelDB and RocksDB keep their latest writes.
var writeAheadLog = regexp.MustCompile(`(^|/)\d{6,}\.log/?$`)

func isLogOrCache(name string) bool {
	return hasMatch(writeAheadLog.ReplaceAllString(name, ""), LogsAndCaches)
}

// hasMatch reports whether any component of a path matches one of the patterns.
func hasMatch(name, patterns string) bool {
	for component := range strings.SplitSeq(name, "/") {
		for pattern := range strings.FieldsSeq(patterns) {
			if matches, _ := path.Match(pattern, component); matches { // the patterns are valid
				return true
			}
		}
	}
	return false
}
