package checkout

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
)

// walk calls visit for every entry below dir, parents first. It cannot escape dir, even if git
// creates symlinks concurrently. Entries that are deleted during the walk are skipped, and so is
// the content of one for which visit returns fs.SkipDir.
func walk(dir *os.Root, visit func(dir *os.Root, name string, stat *syscall.Stat_t) error) error {
	found, err := fs.ReadDir(dir.FS(), ".")
	if err != nil {
		return err
	}
	for _, entry := range found {
		err := visitEntry(dir, entry, visit)
		skipped := errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.SkipDir)
		if err != nil && !skipped {
			return err
		}
	}
	return nil
}

func visitEntry(dir *os.Root, entry fs.DirEntry, visit func(*os.Root, string, *syscall.Stat_t) error) error {
	info, err := entry.Info()
	if err != nil {
		return err
	}
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		err = visit(dir, entry.Name(), stat)
	}
	if err != nil || !info.IsDir() {
		return err
	}
	below, err := dir.OpenRoot(entry.Name())
	if err != nil {
		return err
	}
	defer below.Close()
	return walk(below, visit)
}

// usage is the disk usage of a directory: allocated bytes and inodes.
type usage struct {
	Bytes  int64
	Inodes int64
}

func (u *usage) add(stat *syscall.Stat_t) {
	u.Inodes++
	u.Bytes += stat.Blocks * 512
}

// openTree opens the repository in dir. If git replaced it with a symlink, os.Root does not follow
// that out of dir.
func openTree(dir string) (*os.Root, error) {
	parent, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	return parent.OpenRoot("tree")
}

// measure returns the disk usage of all that is below dir.
func measure(dir string) (u usage, err error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return u, err
	}
	defer root.Close()
	err = walk(root, func(_ *os.Root, _ string, stat *syscall.Stat_t) error {
		u.add(stat)
		return nil
	})
	return u, err
}
