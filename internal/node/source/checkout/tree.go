package checkout

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"syscall"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// visitor is called with an entry and its directory.
type visitor func(dir *os.Root, name string, stat *syscall.Stat_t) error

// walk calls visit for every entry below top, parents first. It cannot escape top, even if git
// creates symlinks concurrently. Entries that are deleted during the walk are skipped, and so is
// the content of one for which visit returns fs.SkipDir.
//
// It takes a fixed number of descriptors, because a user chooses the depth of the tree.
func walk(top *os.Root, visit visitor) error {
	file, err := top.Open(".")
	if err != nil {
		return err
	}
	defer file.Close()
	root, err := beneath.OpenRoot(fmt.Sprintf("/proc/self/fd/%d", file.Fd()))
	if err != nil {
		return err
	}
	defer root.Close()
	w := walker{top: top, root: root, visit: visit}
	defer w.closeCurrent()
	return w.walk("")
}

// walker keeps one directory below the top open.
type walker struct {
	top   *os.Root
	root  *beneath.Dir // is the top too, but resolves a whole path in one system call
	visit visitor

	current     *os.Root // may be nil
	currentPath string
}

func (w *walker) walk(dirPath string) error {
	dir, err := w.open(dirPath)
	if err != nil {
		return err
	}
	found, err := fs.ReadDir(dir.FS(), ".")
	if err != nil {
		return err
	}
	for _, entry := range found {
		err := w.visitEntry(dirPath, entry)
		skipped := errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.SkipDir)
		if err != nil && !skipped {
			return err
		}
	}
	return nil
}

func (w *walker) visitEntry(dirPath string, entry fs.DirEntry) error {
	info, err := entry.Info() // in an os.Root, ReadDir has read it already
	if err != nil {
		return err
	}
	dir, err := w.open(dirPath)
	if err != nil {
		return err
	}
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		err = w.visit(dir, entry.Name(), stat)
	}
	if err != nil || !info.IsDir() {
		return err
	}
	return w.walk(path.Join(dirPath, entry.Name()))
}

// open returns a directory that is valid until the next call.
func (w *walker) open(dirPath string) (*os.Root, error) {
	switch dirPath {
	case "":
		return w.top, nil
	case w.currentPath:
		return w.current, nil
	}
	resolved, err := w.root.Open(dirPath)
	if err != nil {
		return nil, err
	}
	defer resolved.Close()
	dir, err := os.OpenRoot(fmt.Sprintf("/proc/self/fd/%d", resolved.Fd()))
	if err != nil {
		return nil, err
	}
	w.closeCurrent()
	w.current, w.currentPath = dir, dirPath
	return dir, nil
}

func (w *walker) closeCurrent() {
	if w.current != nil {
		w.current.Close()
	}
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
