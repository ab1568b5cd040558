package main

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

const (
	// maxRenamedObjects limits the rename of a directory. Beyond it, EXDEV makes mv copy file by file.
	maxRenamedObjects = 10_000
	// renameConcurrency is how many objects are copied or deleted at a time.
	renameConcurrency = 32
)

// enter starts a request on some inodes. It waits while one of them is in a directory that is being
// renamed, and delays such renames until leave. The kernel locks only the parents of a renamed directory.
func (f *filesystem) enter(inodes ...*inode) {
	for slices.ContainsFunc(inodes, (*inode).isBeingMoved) {
		f.changed.Wait()
	}
	for _, n := range inodes {
		f.entered[n]++
	}
}

func (f *filesystem) leave(inodes ...*inode) {
	for _, n := range inodes {
		f.entered[n]--
		if f.entered[n] == 0 {
			delete(f.entered, n)
		}
		if n.isBeingMoved() {
			f.changed.Broadcast()
		}
	}
}

func (n *inode) isBeingMoved() bool {
	for ; n != nil; n = n.parent {
		if n.dirState != nil && n.dirState.renaming {
			return true
		}
	}
	return false
}

func (n *inode) contains(other *inode) bool {
	for ; other != nil && other != n; other = other.parent {
	}
	return other == n
}

// lockTree waits until no request works in a directory, and keeps new ones out until unlock is called.
func (f *filesystem) lockTree(dir *inode) (unlock func()) {
	dir.dirState.renaming = true
	for slices.ContainsFunc(slices.Collect(maps.Keys(f.entered)), dir.contains) {
		f.changed.Wait()
	}
	unlockInode := f.lockInode(dir) // so that a listing of its parent does not remove it
	return func() { dir.dirState.renaming = false; unlockInode() }
}

// descendants returns the cached inodes below a directory.
func (n *inode) descendants() (all []*inode) {
	if n.dirState != nil {
		for _, child := range n.dirState.children {
			all = append(append(all, child), child.descendants()...)
		}
	}
	return all
}

// renameDir is renameFile for a directory. It is not atomic. It copies all objects before it deletes any,
// and deletes only the versions that it has copied, so an interruption loses nothing.
func (f *filesystem) renameDir(n, target, dir *inode, name, to string, allowReplace bool) error {
	unlock := f.lockTree(n)
	defer unlock()
	if target != nil {
		unlockTarget := f.lockTree(target) // the kernel has checked that neither contains the other
		defer unlockTarget()
		if err := f.refresh(target, ""); err != nil {
			return err
		}
		if len(target.dirState.children) > 0 { // before an unfinished file is uploaded for nothing
			return syscall.ENOTEMPTY
		}
	}
	for _, file := range n.descendants() {
		if file.dirState == nil && file.isDirty() {
			if err := f.upload(file); err != nil {
				return err
			}
		}
	}
	from, ok := f.path(n)
	if !ok {
		return syscall.ESTALE
	}
	r := &dirRename{store: f.store, from: from, to: to}
	var err, deleteErr error
	f.withoutLock(func() {
		if err = r.copyAll(allowReplace); err == nil {
			deleteErr = r.deleteSources()
		}
	})
	dir.dirState.invalidate()
	if err != nil {
		if target != nil {
			target.dirState.invalidate() // it may have some of the copies
		}
		return err
	}
	if deleteErr != nil { // the caller must not think that the old directory is intact, and remove the new one
		f.logError("delete after rename", deleteErr)
	}
	n.parent.dirState.invalidate() // objects may be left under the old name
	f.adoptCopies(n, r)
	f.move(n, dir, name)
	return nil
}

// adoptCopies gives the cached files below a directory the versions of their copies.
func (f *filesystem) adoptCopies(dir *inode, r *dirRename) {
	byPath := map[string]renamedObject{}
	for _, o := range r.objects {
		byPath[o.Path] = o
	}
	dir.dirState.invalidate()
	for _, n := range dir.descendants() {
		relPath, _ := f.path(n)
		switch o := byPath[relPath]; {
		case n.dirState != nil:
			n.dirState.invalidate()
		case o.ETag == n.version.ETag:
			n.version, n.validated = o.copied, time.Now()
		default:
			f.markStale(n, syscall.ESTALE)
		}
	}
}

// dirRename is the part of a directory's rename that happens in the store.
type dirRename struct {
	store    *objectstore.Store
	from, to string
	objects  []renamedObject // sorted by path
}

type renamedObject struct {
	objectstore.Object
	copied objectstore.Version // zero until it is copied
}

func (o renamedObject) isMarker() bool { return strings.HasSuffix(o.Path, "/") }

func (r *dirRename) newPath(o renamedObject) string { return r.to + strings.TrimPrefix(o.Path, r.from) }

// listSources returns EXDEV for a directory that mv had better copy.
func (r *dirRename) listSources() error {
	for token := (*string)(nil); ; {
		page, next, err := r.store.ListTree(r.from, token)
		if err != nil {
			return err
		}
		for _, listed := range page {
			o := renamedObject{Object: listed}
			isHidden := o.isMarker() && o.Size > 0 || slices.ContainsFunc(strings.Split(strings.TrimSuffix(o.Path, "/"), "/"), func(name string) bool { return !objectstore.IsValidName(name) })
			r.objects = append(r.objects, o)
			if isHidden || len(r.objects) > maxRenamedObjects {
				return syscall.EXDEV // a proxy might resolve ".." in a hidden key
			}
			if len(r.store.Prefix)+len(r.newPath(o)) > objectstore.MaxKeyLen {
				return syscall.ENAMETOOLONG
			}
		}
		if token = next; next == nil {
			slices.SortFunc(r.objects, func(a, b renamedObject) int { return cmp.Compare(a.Path, b.Path) })
			return nil
		}
	}
}

// claimTarget checks that the new directory is absent or empty, and reports whether it has created it.
func (r *dirRename) claimTarget(allowReplace bool) (created bool, err error) {
	existing, next, err := r.store.ListTree(r.to, nil)
	switch {
	case err != nil:
		return false, err
	case len(existing) > 0 && !allowReplace:
		return false, syscall.EEXIST
	case len(existing) > 1 || next != nil || len(existing) == 1 && existing[0].Path != r.to+"/":
		return false, syscall.ENOTEMPTY
	case len(existing) == 1:
		return false, nil
	}
	err = createMarker(r.store, r.to)
	return err == nil, err
}

// copyAll creates the new directory. If it fails, it removes its copies where that is safe: another Pod
// that renames the same directory must not have taken them for its own.
func (r *dirRename) copyAll(allowReplace bool) error {
	if err := r.listSources(); err != nil {
		return err
	}
	if len(r.objects) == 0 {
		return syscall.ENOENT // another Pod was faster
	}
	created, err := r.claimTarget(allowReplace)
	if err != nil {
		return err
	}
	err = forEach(r.objects, func(o *renamedObject) (err error) {
		switch to := r.newPath(*o); {
		case to == r.to+"/":
		case o.isMarker():
			if err = createMarker(r.store, strings.TrimSuffix(to, "/")); errors.Is(err, syscall.EEXIST) {
				err = nil // on some servers, the files in it have created it
			}
		case created:
			o.copied, err = copyObject(r.store, o.Path, o.Version, to, objectstore.Version{}, false)
		default: // no retry: an equal object may be a copy that its creator is about to remove
			o.copied, err = r.store.Copy(o.Path, o.Version, to, objectstore.Version{})
		}
		if err != nil {
			o.copied = objectstore.Version{}
		}
		return err
	})
	if err != nil && created && r.store.EnforcesExclusiveCopies() {
		r.deleteCopies()
	}
	if errors.Is(err, errSourceReplaced) || errors.Is(err, objectstore.ErrReplaced) || errors.Is(err, syscall.EXDEV) {
		return syscall.EBUSY // after ESTALE or EXDEV, the kernel or mv would try again, into a partial copy
	}
	return err
}

// deleteCopies undoes a failed copyAll, as far as it can.
func (r *dirRename) deleteCopies() {
	err := forEach(r.objects, func(o *renamedObject) error {
		if o.copied.ETag == "" {
			return nil
		}
		// If the source is gone, the copy is all that is left of it.
		if source, _, err := r.store.Head(o.Path); err != nil || source.ETag != o.ETag {
			return err
		}
		return r.store.Delete(r.newPath(*o), o.copied)
	})
	for _, o := range slices.Backward(append([]renamedObject{{Object: objectstore.Object{Path: r.from + "/"}}}, r.objects...)) {
		if marker := r.newPath(o); err == nil && o.isMarker() {
			var version objectstore.Version
			if version, _, err = r.store.Head(marker); version.ETag != "" {
				err = r.store.Delete(marker, version)
			}
		}
	}
}

// deleteSources leaves the objects that another client has replaced meanwhile. It deletes the deepest
// first, for servers that store real directories.
func (r *dirRename) deleteSources() error {
	byDepth := map[int][]renamedObject{}
	for _, o := range r.objects {
		depth := objectstore.MaxKeyLen
		if o.isMarker() {
			depth = strings.Count(o.Path, "/")
		}
		byDepth[depth] = append(byDepth[depth], o)
	}
	for _, depth := range slices.Backward(slices.Sorted(maps.Keys(byDepth))) {
		if err := forEach(byDepth[depth], func(o *renamedObject) error {
			if err := r.store.Delete(o.Path, o.Version); !errors.Is(err, objectstore.ErrReplaced) && !objectstore.IsInDoubt(err) {
				return err
			}
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}

// forEach calls do for all objects in parallel. After an error it starts no more calls.
func forEach(objects []renamedObject, do func(*renamedObject) error) error {
	var group errgroup.Group
	var failed atomic.Bool
	group.SetLimit(renameConcurrency)
	for i := range objects {
		group.Go(func() (err error) {
			if !failed.Load() {
				err = do(&objects[i])
				failed.CompareAndSwap(false, err != nil)
			}
			return err
		})
	}
	return group.Wait()
}
