package share

import (
	"errors"
	"io"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"unicode"

	"golang.org/x/text/cases"
	"golang.org/x/text/unicode/norm"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// foldCase maps the spellings of a name that some filesystem treats as equal to one: "ſ" and "s",
// "ß" and "ss", composed and decomposed "é", and names that differ in the invisible characters that
// HFS+ and ext4 ignore.
func foldCase(name string) string {
	if !strings.ContainsFunc(name, func(r rune) bool { return r > unicode.MaxASCII }) {
		return strings.ToLower(name)
	}
	name = strings.Map(func(r rune) rune {
		if unicode.In(r, unicode.Cf, unicode.Variation_Selector, unicode.Other_Default_Ignorable_Code_Point) {
			return -1
		}
		return r
	}, name)
	return norm.NFC.String(strings.ToLower(strings.ToUpper(cases.Fold().String(norm.NFD.String(name)))))
}

// mayBeAlias reports whether FAT, NTFS or SMB may resolve a name to an entry that [foldCase] does
// not map it to: as an 8.3 name, without trailing dots and spaces, or as a stream.
func mayBeAlias(name string) bool {
	return strings.Contains(strings.TrimRight(name, "~"), "~") || strings.TrimRight(name, ". ") != name || strings.Contains(name, ":$")
}

// isCanonical reports whether a path traverses only directories, and no alias of a name. Any other
// path could reach a file without matching the patterns for it. The last name need not exist. Only
// a name that may be an alias costs a read of its directory.
func (f *Folder) isCanonical(local string) bool {
	for local != "." {
		parent, name := filepath.Dir(local), filepath.Base(local)
		if attr, err := lstat(f.root, parent); err != nil || attr.Type != wire.TypeDir {
			return false
		}
		if mayBeAlias(name) && f.mayExist(local) && !f.hasEntry(parent, func(other string) bool { return other == name }) {
			return false
		}
		local = parent
	}
	return true
}

// mayExist reports false only if a path is known not to exist.
func (f *Folder) mayExist(local string) bool {
	_, err := f.root.Lstat(local)
	return !os.IsNotExist(err)
}

// hasEntry reports whether a directory lists a name that matches. It returns false after an error.
func (f *Folder) hasEntry(local string, matches func(name string) bool) bool {
	dir, err := f.root.Open(local)
	if err != nil {
		return false
	}
	defer dir.Close()
	for name, err := range dirNames(dir) {
		if err == nil && matches(name) {
			return true
		}
	}
	return false
}

// dirNames iterates over the names in a directory, in constant memory: a mount can make it huge.
func dirNames(dir *os.File) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for {
			names, err := dir.Readdirnames(64)
			for _, name := range names {
				if !yield(name, nil) {
					return
				}
			}
			if err != nil {
				_ = errors.Is(err, io.EOF) || yield("", err)
				return
			}
		}
	}
}

// walk calls visit for a directory and everything below it, in constant memory for each level. Paths
// are slash-separated. visit may return [fs.SkipDir].
func (f *Folder) walk(at string, isDir bool, visit func(at string, isDir bool) error) error {
	if err := visit(at, isDir); err != nil || !isDir {
		if errors.Is(err, fs.SkipDir) {
			return nil
		}
		return err
	}
	if strings.Count(at, "/") > maxDepth {
		return syscall.ENAMETOOLONG
	}
	dir, err := f.root.Open(filepath.FromSlash(at))
	if err != nil {
		return err
	}
	defer dir.Close()
	for {
		entries, err := dir.ReadDir(64)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		for _, e := range entries {
			if err := f.walk(at+"/"+e.Name(), e.IsDir(), visit); err != nil {
				return err
			}
		}
	}
}
