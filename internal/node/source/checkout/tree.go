package checkout

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// walk calls visit for every entry below dir, parents first. It cannot escape dir, even if git
// creates symlinks concurrently. Entries that are deleted during the walk are skipped.
func walk(dir *os.Root, visit func(dir *os.Root, name string, stat *syscall.Stat_t) error) error {
	found, err := fs.ReadDir(dir.FS(), ".")
	if err != nil {
		return err
	}
	for _, entry := range found {
		if err := visitEntry(dir, entry, visit); err != nil && !errors.Is(err, fs.ErrNotExist) {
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
	Bytes  int64 `json:"bytes"`
	Inodes int64 `json:"inodes"`
}

func (u *usage) add(stat *syscall.Stat_t) {
	u.Inodes++
	u.Bytes += stat.Blocks * 512
}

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

// removeJob recursively deletes a directory in jobs/. It deletes nothing if the directory contains
// a mount point, because the mounted files do not belong to the store.
func (s *Store) removeJob(name string) error {
	jobs, err := filepath.EvalSymlinks(filepath.Join(s.config.Root, jobsDir)) // mountinfo has resolved paths
	if err != nil {
		return err
	}
	mounts, err := new(mnt.Kernel).List()
	if err != nil {
		return err
	}
	path := filepath.Join(jobs, name)
	if slices.ContainsFunc(mounts, func(m mnt.Mount) bool { return mnt.Within(path, m.Point) }) {
		return fmt.Errorf("something is mounted in %s", path)
	}
	return os.RemoveAll(path)
}
