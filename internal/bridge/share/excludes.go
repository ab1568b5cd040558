package share

import (
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"github.com/git-pkgs/gitignore"
	"golang.org/x/text/unicode/norm"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// Exclude hides from mounts every path that a .gitignore file with these lines would ignore. It
// returns an error for an invalid pattern. Call it before serving the folder.
func (f *Folder) Exclude(lines string) error {
	if f.caseInsensitive = isCaseInsensitive(f.root); f.caseInsensitive {
		lines = foldCase(lines)
	}
	f.excluded = gitignore.New("")
	f.excluded.AddPatterns([]byte(lines), "")
	if errs := f.excluded.Errors(); len(errs) > 0 {
		return errs[0]
	}
	return nil
}

// isExcluded reports whether a path or one of its parent directories is excluded.
func (f *Folder) isExcluded(local string, isDir bool) bool {
	if f.excluded == nil || local == "." {
		return false
	}
	if f.caseInsensitive {
		local = foldCase(local)
	}
	return f.excluded.MatchPath(filepath.ToSlash(local), isDir)
}

// isCanonical reports whether a path traverses no symlinks and spells each name as its directory
// lists it. Any other path could reach an excluded file without matching a pattern. It returns true
// if nothing is excluded.
func (f *Folder) isCanonical(local string) bool {
	for f.excluded != nil && local != "." {
		parent, name := filepath.Split(local)
		parent = filepath.Clean(parent)
		if attr, err := lstat(f.root, parent); err != nil || attr.Type != wire.TypeDir {
			return false
		}
		if f.caseInsensitive && !slices.Contains(readDirNames(f.root, parent), name) {
			return false
		}
		local = parent
	}
	return true
}

// checkDirRename returns EACCES if renaming a directory would change whether any file in it is
// excluded.
func (f *Folder) checkDirRename(from, to string) error {
	if f.excluded == nil {
		return nil
	}
	from, to = filepath.ToSlash(from), filepath.ToSlash(to)
	return fs.WalkDir(f.root.FS(), from, func(at string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		excluded := f.isExcluded(at, e.IsDir())
		switch {
		case excluded != f.isExcluded(to+strings.TrimPrefix(at, from), e.IsDir()):
			return syscall.EACCES
		case excluded && e.IsDir():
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

// isCaseInsensitive probes whether the filesystem ignores case, by looking up an existing name in
// another case.
func isCaseInsensitive(root *os.Root) bool {
	names := readDirNames(root, ".")
	for _, name := range names {
		for _, other := range []string{strings.ToUpper(name), strings.ToLower(name)} {
			if other != name {
				_, err := root.Lstat(other)
				return err == nil && !slices.Contains(names, other)
			}
		}
	}
	return runtime.GOOS != "linux" // no name to probe with: assume the platform's default
}

// foldCase maps all spellings of a name to one, as case-insensitive filesystems do: they treat "ſ"
// as "s", and composed and decomposed "é" as equal.
func foldCase(name string) string {
	return strings.ToLower(strings.ToUpper(norm.NFC.String(name)))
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
