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
	name = norm.NFD.String(name)
	name = cases.Fold().String(name)
	name = strings.ToLower(strings.ToUpper(name)) // for filesystems that compare names in upper case
	return norm.NFC.String(name)
}

// mayBeAlias reports whether FAT, NTFS or SMB may resolve a name to an entry that [foldCase] does
// not map it to: as an 8.3 name, without trailing dots and spaces, or as a stream.
func mayBeAlias(name string) bool {
	mayBeShortName := strings.Contains(strings.TrimRight(name, "~"), "~")
	hasIgnoredSuffix := strings.TrimRight(name, ". ") != name
	mayBeStream := strings.Contains(name, ":$")
	return mayBeShortName || hasIgnoredSuffix || mayBeStream
}

// isCanonical reports whether a path traverses only directories, and no alias of a name. Any other
// path could reach a file without matching the patterns for it. The last name need not exist. Only
// a name that may be an alias costs a read of its directory.
func (f *Folder) isCanonical(local string) bool {
	for local != "." {
		parent := filepath.Dir(local)
		name := filepath.Base(local)
		if attr, err := lstat(f.root, parent); err != nil || attr.Type != wire.TypeDir {
			return false
		}
		if mayBeAlias(name) && f.mayExist(local) && !f.isListed(parent, name) {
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

// isListed reports whether a directory lists exactly this name. It returns false after an error.
func (f *Folder) isListed(dir, name string) bool {
	for other := range f.namesIn(dir) {
		if other == name {
			return true
		}
	}
	return false
}

// hasEntries reports whether a directory is known not to be empty.
func (f *Folder) hasEntries(dir string) bool {
	for range f.namesIn(dir) {
		return true
	}
	return false
}

// namesIn iterates over the names in a directory of the folder. An error ends the iteration.
func (f *Folder) namesIn(local string) iter.Seq[string] {
	return func(yield func(string) bool) {
		dir, err := f.root.Open(local)
		if err != nil {
			return
		}
		defer dir.Close()
		for name, err := range dirNames(dir) {
			if err != nil || !yield(name) {
				return
			}
		}
	}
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
			if errors.Is(err, io.EOF) {
				return
			}
			if err != nil {
				yield("", err)
				return
			}
		}
	}
}

// walk calls visit for a directory and everything below it, in constant memory for each level. Paths
// are slash-separated. For a directory, visit may return [fs.SkipDir].
func (f *Folder) walk(at string, visit func(at string, isDir bool) error) error {
	err := visit(at, true)
	if errors.Is(err, fs.SkipDir) {
		return nil
	}
	if err != nil {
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
			below := at + "/" + e.Name()
			if e.IsDir() {
				err = f.walk(below, visit)
			} else {
				err = visit(below, false)
			}
			if err != nil {
				return err
			}
		}
	}
}
