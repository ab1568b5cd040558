package share

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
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
		if mayBeAlias(name) && f.mayExist(local) && !slices.Contains(readDirNames(f.root, parent), name) {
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

func readDirNames(root *os.Root, local string) []string {
	dir, err := root.Open(local)
	if err != nil {
		return nil
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(-1) // names missing after an error are hidden from mounts, which is safe
	return names
}
