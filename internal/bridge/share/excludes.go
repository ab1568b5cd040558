package share

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"

	"github.com/git-pkgs/gitignore"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// excludes matches paths against .gitignore patterns. Any directory may be on a filesystem that
// ignores case, so a path is excluded if it matches in either way. A negated pattern therefore
// exposes only the spelling that it names.
type excludes struct {
	exact, folded *gitignore.Matcher
}

// Exclude hides from mounts every path that a .gitignore file with these lines would ignore, in any
// case. It returns an error for an invalid pattern. Call it before serving the folder.
func (f *Folder) Exclude(lines string) error {
	f.excludeLines = lines
	f.excluded = newExcludes(f.withSandboxOnly(lines))
	if errs := f.excluded.exact.Errors(); len(errs) > 0 {
		return errs[0]
	}
	return nil
}

func newExcludes(lines string) *excludes {
	folded := patternToken.ReplaceAllStringFunc(lines, foldToken)
	return &excludes{exact: newMatcher(lines), folded: newMatcher(folded)}
}

// match reports whether a slash-separated path or one of its parent directories matches.
func (e *excludes) match(at string, isDir bool) bool {
	return e.exact.MatchPath(at, isDir) || e.folded.MatchPath(foldCase(at), isDir)
}

func newMatcher(lines string) *gitignore.Matcher {
	m := gitignore.New("")
	m.AddPatterns([]byte(lines), "")
	return m
}

// patternToken matches a character class, or the text between two classes.
var patternToken = regexp.MustCompile(`\[[!^]?\]?(?:\[:[a-z]+:\]|\\.|[^\]\n])*\]|(?:\\.|[^\[])+`)

// foldToken rewrites a part of a pattern to match folded names. A class is rewritten to the list of
// its members, because folding its text would lose some: [[:upper:]] and [!a-z] must match "a".
func foldToken(token string) string {
	if token[0] != '[' {
		return foldCase(token)
	}
	// The matcher tells which bytes the class has. The "x" makes each of them a part of an ordinary name.
	class := newMatcher("x" + token)
	isMember := func(c byte) bool { return class.MatchPath(string([]byte{'x', c}), false) }
	folded := []byte{'['}
	for i := 1; i <= 0xff; i++ {
		c := byte(i)
		if c == '\n' { // it would end the pattern
			continue
		}
		upper := c
		if 'a' <= c && c <= 'z' {
			upper -= 'a' - 'A'
		}
		if isMember(c) || isMember(upper) {
			folded = append(folded, '\\', c)
		}
	}
	return string(folded) + "]"
}

// isExcluded reports whether a path or one of its parent directories is excluded.
func (f *Folder) isExcluded(local string, isDir bool) bool {
	if f.isRerereCache(local) {
		return true
	}
	if f.excluded == nil || local == "." {
		return false
	}
	return f.excluded.match(filepath.ToSlash(local), isDir)
}

// checkDirRename returns EACCES if renaming a directory would change whether any file in it is
// excluded.
func (f *Folder) checkDirRename(from, to string) error {
	if f.excluded == nil {
		return nil
	}
	from = filepath.ToSlash(from)
	to = filepath.ToSlash(to)
	return f.walk(from, func(at string, isDir bool) error {
		excluded := f.isExcluded(at, isDir)
		excludedAfterRename := f.isExcluded(to+strings.TrimPrefix(at, from), isDir)
		switch {
		case excluded != excludedAfterRename:
			return syscall.EACCES
		case excluded && isDir:
			return fs.SkipDir
		}
		return nil
	})
}

// locate returns the current path of an open file, and whether that path is still shared: inside
// the folder and not excluded.
func (f *Folder) locate(file *os.File, typ wire.FileType) (at string, isShared bool) {
	at, isInside := pathOf(f.root, file)
	return at, isInside && !f.isExcluded(at, typ == wire.TypeDir)
}
