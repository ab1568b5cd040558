package main

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// Rename implements [fuse.RawFileSystem], as server-side copies and deletes.
func (f *filesystem) Rename(_ <-chan struct{}, in *fuse.RenameIn, name, newName string) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	oldDir := f.inodes[in.NodeId]
	newDir := f.inodes[in.Newdir]
	f.enter(oldDir, newDir)
	defer f.leave(oldDir, newDir)
	err := f.rename(oldDir, name, newDir, newName, in.Flags)
	return f.status("rename", err)
}

// destination is the new name of a rename.
type destination struct {
	dir      *inode
	name     string
	path     string // of name in dir
	existing *inode // what has that name now, or nil
	ifExists existsPolicy
}

// existsPolicy says what a rename does if its new name exists.
type existsPolicy int

const (
	replaceIfExists existsPolicy = iota
	failIfExists                 // with EEXIST, as for RENAME_NOREPLACE
)

func (f *filesystem) rename(oldDir *inode, oldName string, newDir *inode, newName string, flags uint32) error {
	newPath, err := f.newPath(newDir, newName)
	if err != nil {
		return err
	}
	n, err := f.lookup(oldDir, oldName, listingTTL)
	if err != nil {
		return err
	}
	existing, err := f.lookup(newDir, newName, listingTTL)
	if err != nil && !errors.Is(err, syscall.ENOENT) {
		return err
	}
	if n == existing {
		return nil // renaming a file to itself does nothing
	}
	to := destination{dir: newDir, name: newName, path: newPath, existing: existing}
	switch flags {
	case 0:
		to.ifExists = replaceIfExists
	case unix.RENAME_NOREPLACE:
		to.ifExists = failIfExists
	default:
		return syscall.EINVAL
	}
	if err := to.checkAccepts(n); err != nil {
		return err
	}
	if oldDir != newDir {
		f.ensureDirMarker(oldDir)
	}
	if n.isDir() {
		return f.renameDir(n, to)
	}
	return f.renameFile(n, to)
}

// checkAccepts returns the errno of rename(2) if an inode may not replace what has the new name.
func (to destination) checkAccepts(n *inode) error {
	switch {
	case to.existing == nil:
		return nil
	case to.ifExists == failIfExists:
		return syscall.EEXIST
	case to.existing.isDir() && !n.isDir():
		return syscall.EISDIR
	case !to.existing.isDir() && n.isDir():
		return syscall.ENOTDIR
	}
	return nil
}

// renameFile uploads a file if it is dirty, copies its object to the new name, and deletes the old one.
func (f *filesystem) renameFile(n *inode, to destination) error {
	unlock := f.lockInode(n)
	defer unlock()
	var replaced objectstore.Version
	if to.existing != nil {
		unlockExisting := f.lockInode(to.existing) // cannot deadlock: the kernel serializes renames in these directories
		defer unlockExisting()
		replaced = to.existing.version
	}
	if err := f.uploadLocked(n); err != nil {
		return err
	}
	from, _ := f.path(n)
	version := n.version
	var copied objectstore.Version
	var err error
	f.withoutLock(func() { copied, err = copyObject(f.store, from, version, to.path, replaced, to.ifExists) })
	if errors.Is(err, errSourceReplaced) {
		err = f.discard(n, syscall.ESTALE) // the kernel repeats the lookup
	}
	if err != nil {
		to.dir.dirState.invalidate()
		return err
	}
	if err := f.deleteRenamedFile(from, version); err != nil {
		f.store.RecordInDoubt(to.path, replaced, copied.ETag) // the copy exists, but the kernel sees a failed rename
		to.dir.dirState.invalidate()
		return err
	}
	f.move(n, to)
	n.version = copied // the content is the same, and so is its cacheKey
	n.stored = time.Now()
	return nil
}

// deleteRenamedFile deletes the old name of a file, now or in the background. It returns an error only if
// that name is certain to stay.
func (f *filesystem) deleteRenamedFile(relPath string, version objectstore.Version) (err error) {
	cleanup := &renameCleanup{}
	isRefused := false
	f.withoutLock(func() {
		source := f.store.NewSource(objectstore.Object{Path: relPath, Entry: objectstore.Entry{Version: version}})
		cleanup.batches = [][]*objectstore.Source{{source}}
		err = cleanup.run((*objectstore.Source).Delete)
		isRefused = err != nil && !source.IsInDoubt()
		if isRefused {
			source.Keep()
		}
	})
	if isRefused {
		return err
	}
	f.recordCleanup(cleanup, err)
	return nil
}

const errSourceReplaced = objectstore.SafeError("another client has replaced or removed the source of a rename")

// copyObject copies a version of an object to a path, where it expects to find the version replaced. If it finds
// another object there, ifExists decides.
func copyObject(store *objectstore.Store, from string, version objectstore.Version, to string, replaced objectstore.Version, ifExists existsPolicy) (copied objectstore.Version, err error) {
	attempt := func(target objectstore.Version) (err error) {
		copied, err = store.Copy(from, version, to, target)
		if !errors.Is(err, objectstore.ErrReplaced) {
			return err
		}
		// The error does not say whether the source or the target was replaced.
		source, _, headErr := store.Head(from)
		if headErr != nil {
			return headErr
		}
		if source.ETag != version.ETag {
			return errSourceReplaced
		}
		return err
	}
	wasInDoubt := false
	onConflict := func(c objectstore.Conflict) error {
		wasInDoubt = wasInDoubt || c.InDoubt
		mayBeOurCopy := c.Current != c.Expected || c.Current == version
		if wasInDoubt && mayBeOurCopy {
			if isCopy, _ := store.IsCopy(from, version, to, c.Current); isCopy {
				copied = c.Current
				return objectstore.ErrAlreadyApplied
			}
		}
		switch {
		case ifExists == failIfExists && c.Current.ETag != "":
			return syscall.EEXIST
		case c.InDoubt && c.Current.ETag != c.Expected.ETag: // the copy may have succeeded and been overwritten since
			return syscall.EIO
		}
		return nil
	}
	err = store.RetryConditional(to, replaced, attempt, onConflict)
	return copied, err
}

// move updates the inode tree after a rename. It replaces the inode that has the new name.
func (f *filesystem) move(n *inode, to destination) {
	oldPath, _ := f.path(n)
	n.detach()
	n.attach(to.dir, to.name)
	n.validated = time.Now()
	newPath, _ := f.path(n)
	delete(f.lostWrites, newPath)
	// Fsync will look for lost writes under the new name.
	for _, relPath := range slices.Collect(maps.Keys(f.lostWrites)) {
		if relPath == oldPath || isBelow(relPath, oldPath) {
			f.lostWrites[newPath+strings.TrimPrefix(relPath, oldPath)] = f.lostWrites[relPath]
			delete(f.lostWrites, relPath)
		}
	}
}
