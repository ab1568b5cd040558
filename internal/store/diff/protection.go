package diff

import (
	"path"
	"slices"
	"strings"
)

// These patterns match the names that a running development server or a test changes. docs/reference/workspaces.md lists
// them, and a test compares the two.
const (
	// LogsAndCaches are never a user's work.
	LogsAndCaches = "*.log *.log.[0-9]* *.pid *.pyc *.tsbuildinfo .*_history nohup.out next-env.d.ts .coverage .eslintcache " +
		"__pycache__ .*_cache .cache .npm .gradle .angular .astro .next .nuxt .parcel-cache .svelte-kit .turbo .vite .vite-temp"
	// BuildOutput may be source code, unless Git ignores it.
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
	return isInDir && !isScratch && !hasMatch(rest, LogsAndCaches)
}

// protectsIgnored reports whether a path is protected whose topmost ignored part is top.
func (p Protection) protectsIgnored(top, name string) bool {
	ignoredPart := path.Base(top) + "/" + strings.TrimPrefix(name, top)
	isDisposable := hasMatch(ignoredPart, LogsAndCaches) || hasMatch(ignoredPart, BuildOutput)
	return !p.OverwritesIgnored && !isDisposable && p.protects(name)
}

// workingDirPrefix returns what the paths in WorkingDir start with.
func (p Protection) workingDirPrefix() string {
	return strings.TrimLeft(path.Join("/", p.WorkingDir)+"/", "/")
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
