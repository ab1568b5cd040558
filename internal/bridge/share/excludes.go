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

// Exclude has nothing exist for the mounts that a .gitignore with these lines would ignore. It
// is called before the folder is served.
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

// isExcluded says whether a path is excluded: by its own name, or by that of a folder on the way.
func (f *Folder) isExcluded(local string, isDir bool) bool {
	if f.excluded == nil || local == "." {
		return false
	}
	if f.caseInsensitive {
		local = foldCase(local)
	}
	return f.excluded.MatchPath(filepath.ToSlash(local), isDir)
}

// isCanonical says whether a path has only folders on the way, no links, and all names as the
// folders list them. By another path one could get at what is excluded.
func (f *Folder) isCanonical(local string) bool {
	for f.excluded != nil && local != "." {
		in, name := filepath.Split(local)
		in = filepath.Clean(in)
		if attr, err := lstat(f.root, in); err != nil || attr.Type != wire.TypeDir {
			return false
		}
		if f.caseInsensitive && !slices.Contains(readDirNames(f.root, in), name) {
			return false
		}
		local = in
	}
	return true
}

// checkDirRename says whether a folder can get another path: not if something in it is excluded by
// one of them alone.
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

// locate says where an open file is now, and whether mounts may use it there.
func (f *Folder) locate(file *os.File, typ wire.FileType) (at string, isShared bool) {
	at, isInside := pathOf(f.root, file)
	return at, isInside && !f.isExcluded(at, typ == wire.TypeDir)
}

// isCaseInsensitive says whether a name leads to the same file in capitals, or in small letters.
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
	return runtime.GOOS != "linux" // nothing is there to try it with
}

// foldCase makes all spellings of a name the same, as file systems do that ignore case: for them
// "ſ" is an "s" too, and it does not matter how "é" is put together.
func foldCase(name string) string {
	return strings.ToLower(strings.ToUpper(norm.NFC.String(name)))
}

func readDirNames(root *os.Root, local string) []string {
	dir, err := root.Open(local)
	if err != nil {
		return nil
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(-1) // where some are missing, they do not exist for a mount
	return names
}
