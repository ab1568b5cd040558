package tree

import (
	"errors"
	"io"
	"io/fs"
	"path"
	"sync"

	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// mountPointMode lets the sandbox list an empty mount point, and nothing more.
const mountPointMode = 0o555

// writer makes all changes to the files of one Pod's tree, and keeps them immutable in between: runc
// 1.2 and later clears the read-only flag of a container's mount of the tree. A tenant can still get in
// while a change is made, or before Linux 6.0, so no caller may trust the tree's content. See
// docs/design/mounts.md#the-tree.
//
// Its methods can block, because a tenant's process that blocks while it lists a directory holds its lock.
type writer struct {
	// mu ensures that a directory with mounts is never mutable while its parent is, so it cannot be renamed.
	mu sync.Mutex
}

// change calls do while the paths are mutable. The caller must hold w.mu.
func (w *writer) change(table mnt.Table, tree *beneath.Dir, do func() error, paths ...string) error {
	setImmutable := func(immutable bool) error {
		var errs []error
		for _, p := range paths {
			err := table.SetImmutable(tree, p, immutable)
			errs = append(errs, err)
		}
		return errors.Join(errs...)
	}
	err := setImmutable(false)
	if err == nil {
		err = do()
	}
	restoreErr := setImmutable(true) // also after a failure, which may have left some paths mutable
	return errors.Join(err, restoreErr)
}

func (w *writer) writeStatusFile(table mnt.Table, tree *beneath.Dir, content []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.change(table, tree, func() error { return tree.ReplaceFile(statusfile.Name, content) }, ".", statusfile.Name)
}

// createMountPoint creates the directory target and its parents.
func (w *writer) createMountPoint(table mnt.Table, tree *beneath.Dir, target string) error {
	if parent := path.Dir(target); parent != "." {
		if err := w.createMountPoint(table, tree, parent); err != nil {
			return err
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.change(table, tree, func() error {
		mkdirErr := tree.Mkdir(target, mountPointMode)
		// Protect the directory even if Mkdir has failed, because it may exist nevertheless.
		immutableErr := table.SetImmutable(tree, target, true)
		return errors.Join(mkdirErr, immutableErr)
	}, path.Dir(target))
}

// removeMountPoint removes the empty directory target, and the parents that become empty.
func (w *writer) removeMountPoint(table mnt.Table, tree *beneath.Dir, target string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	remove := func(dir string) error {
		return w.change(table, tree, func() error { return tree.Rmdir(dir) }, dir, path.Dir(dir))
	}
	if err := remove(target); err != nil {
		return err
	}
	for dir := path.Dir(target); dir != "." && isEmptyOrMissing(tree, dir); dir = path.Dir(dir) {
		_ = remove(dir) // it is removed with the tree otherwise
	}
	return nil
}

func isEmptyOrMissing(tree *beneath.Dir, rel string) bool {
	dir, err := tree.OpenTarget(rel)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	defer dir.Close()
	_, err = dir.ReadDirNames(1)
	return errors.Is(err, io.EOF) || errors.Is(err, fs.ErrNotExist)
}
