package main

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// maxRenamedObjects limits the rename of a directory. Beyond it, EXDEV makes mv copy file by file.
const maxRenamedObjects = 10_000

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

// leave ends a request that enter has started.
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

// isBeingMoved reports whether an inode is a directory that is being renamed, or is below one.
func (n *inode) isBeingMoved() bool {
	for ; n != nil; n = n.parent {
		if n.isDir() && n.dirState.renaming {
			return true
		}
	}
	return false
}

// contains reports whether another inode is this one, or is below it.
func (n *inode) contains(other *inode) bool {
	for ; other != nil; other = other.parent {
		if other == n {
			return true
		}
	}
	return false
}

// lockTree waits until no request works in a directory, and keeps new ones out until unlock is called.
func (f *filesystem) lockTree(dir *inode) (unlock func()) {
	dir.dirState.renaming = true
	for slices.ContainsFunc(slices.Collect(maps.Keys(f.entered)), dir.contains) {
		f.changed.Wait()
	}
	unlockInode := f.lockInode(dir) // so that a listing of its parent does not remove it
	return func() {
		dir.dirState.renaming = false
		unlockInode()
	}
}

// descendants returns the cached inodes below a directory.
func (n *inode) descendants() (all []*inode) {
	if !n.isDir() {
		return nil
	}
	for _, child := range n.dirState.children {
		all = append(all, child)
		all = append(all, child.descendants()...)
	}
	return all
}

// renameDir moves all objects of a directory to the new name. It is not atomic. It copies all objects before it deletes
// any, and deletes only the versions that it has copied, so an interruption loses nothing, and repeating the rename
// completes it.
func (f *filesystem) renameDir(n *inode, to destination) error {
	unlock := f.lockTree(n)
	defer unlock()
	if to.existing != nil {
		unlockExisting := f.lockTree(to.existing) // the kernel has checked that neither contains the other
		defer unlockExisting()
		if err := f.relist(to.existing); err != nil {
			return err
		}
		// Objects under the new name may be the copies of an interrupted rename, which dirRename.resume checks. That
		// check would fail after an upload, so do not upload an unfinished file for nothing.
		cannotResume := len(to.existing.dirState.children) > 0 && n.isDirty()
		if to.existing.isDirty() || cannotResume {
			return syscall.ENOTEMPTY
		}
	}
	stored, err := f.uploadTree(n)
	if err != nil {
		return err
	}
	from, ok := f.path(n)
	if !ok {
		return syscall.ESTALE
	}
	rename := &dirRename{store: f.store, from: from, to: to.path, ifExists: to.ifExists}
	var cleanup *renameCleanup
	var deleteErr error
	f.withoutLock(func() {
		err = rename.copyAll(stored)
		if err != nil {
			return
		}
		cleanup = rename.cleanup()
		deleteErr = cleanup.run((*objectstore.Source).DeleteJustListed)
	})
	to.dir.dirState.invalidate()
	if err != nil {
		if to.existing != nil {
			to.existing.dirState.invalidate() // it may have some of the copies
		}
		return err
	}
	f.recordCleanup(cleanup, deleteErr)
	n.parent.dirState.invalidate() // objects may be left under the old name
	f.adoptCopies(n, rename)
	f.move(n, to)
	return nil
}

// uploadTree uploads the dirty files below a directory, in the order in which they were changed. It returns
// inode.stored of all cached descendants, by path.
func (f *filesystem) uploadTree(dir *inode) (stored map[string]time.Time, err error) {
	inodes := dir.descendants()
	slices.SortFunc(inodes, func(a, b *inode) int { return a.mtime.Compare(b.mtime) })
	stored = map[string]time.Time{}
	for _, n := range inodes {
		if !n.isDir() && n.isDirty() {
			if err := f.upload(n); err != nil {
				return nil, err
			}
		}
		relPath, _ := f.path(n)
		stored[relPath] = n.stored
	}
	return stored, nil
}

// adoptCopies gives the cached files below a directory the versions of their copies.
func (f *filesystem) adoptCopies(dir *inode, r *dirRename) {
	dir.dirState.invalidate()
	for _, n := range dir.descendants() {
		relPath, _ := f.path(n)
		object := r.objects[strings.TrimPrefix(relPath, r.from)]
		switch {
		case n.isDir():
			n.dirState.invalidate()
		case object != nil && object.ETag == n.version.ETag:
			n.version = object.copied
			n.validated = time.Now()
		default:
			f.markStale(n, syscall.ESTALE)
		}
	}
}

// dirRename is the part of a directory's rename that happens in the store.
type dirRename struct {
	store    *objectstore.Store
	from, to string // the paths of the two directories
	ifExists existsPolicy
	objects  objectTree         // those to be moved
	batches  [][]*renamedObject // see copyOrder
	intent   renameIntent
	phase    renamePhase // the one in which this attempt started
}

// objectTree holds the objects of a directory, by the rest of their path. That starts with a slash.
type objectTree map[string]*renamedObject

// renamedObject is an object under the old name, and the version of its copy.
type renamedObject struct {
	objectstore.Object
	copied objectstore.Version // zero until it is copied
}

func (o *renamedObject) isMarker() bool { return strings.HasSuffix(o.Path, "/") }

// isHidden reports whether the mount does not show the object, or not its content.
func (o *renamedObject) isHidden() bool {
	if o.isMarker() && o.Size > 0 {
		return true
	}
	names := strings.Split(strings.TrimSuffix(o.Path, "/"), "/")
	return slices.ContainsFunc(names, func(name string) bool { return !objectstore.IsValidName(name) })
}

func (r *dirRename) newPath(o *renamedObject) string {
	return r.to + strings.TrimPrefix(o.Path, r.from)
}

// list returns the objects of a directory. If they are too many or some are hidden, it returns EXDEV, after which mv
// copies the files itself.
func (r *dirRename) list(dir string) (objectTree, error) {
	tree := objectTree{}
	var token *string
	for {
		page, next, err := r.store.ListTree(dir, token)
		if err != nil {
			return nil, err
		}
		for _, listed := range page {
			object := &renamedObject{Object: listed}
			if object.isHidden() {
				return nil, syscall.EXDEV // a proxy might resolve ".." in a hidden key
			}
			rest := strings.TrimPrefix(listed.Path, dir)
			tree[rest] = object
			if tree.entries() > maxRenamedObjects {
				return nil, syscall.EXDEV
			}
			if len(r.store.Prefix)+len(r.to)+len(rest) > objectstore.MaxKeyLen {
				return nil, syscall.ENAMETOOLONG
			}
		}
		if next == nil {
			return tree, nil
		}
		token = next
	}
}

// entries returns the number of objects, without the directory's own marker.
func (t objectTree) entries() int {
	if t["/"] != nil {
		return len(t) - 1
	}
	return len(t)
}

// begin lists the objects and creates the new directory, or resumes an interrupted rename.
func (r *dirRename) begin() error {
	existing, err := r.list(r.to)
	if errors.Is(err, syscall.EXDEV) {
		return syscall.ENOTEMPTY
	}
	if err != nil {
		return err
	}
	r.objects, err = r.list(r.from)
	switch {
	case errors.Is(err, syscall.EXDEV) && existing.entries() > 0:
		return syscall.ENOTEMPTY
	case err != nil:
		return err
	case len(r.objects) == 0:
		return syscall.ENOENT // another Pod was faster
	case len(existing) > 0 && r.ifExists == failIfExists:
		return syscall.EEXIST
	}
	// The marker comes before the intent, so that a rename that loses the race for the name has nothing to resume.
	if len(existing) == 0 {
		if err := createMarker(r.store, r.to); err != nil {
			return err
		}
	}
	r.intent, err = newRenameIntent(r.store, r.from, r.to)
	if err != nil {
		return err
	}
	if existing.entries() > 0 {
		return r.resume(existing)
	}
	r.phase = copyPhase
	return r.intent.record(copyPhase, r.objects)
}

// resume adopts the copies of an interrupted rename. It returns ENOTEMPTY if the new directory has anything else.
func (r *dirRename) resume(existing objectTree) (err error) {
	r.phase, err = r.intent.interruptedPhase(r.objects, existing)
	if err != nil {
		return err
	}
	return objectstore.ForEach(slices.Collect(maps.Keys(existing)), func(rest string) error {
		if o := r.objects[rest]; o != nil && !o.isMarker() {
			return r.adopt(o, existing[rest].Version)
		}
		return nil
	})
}

// adopt takes the object that has a file's new name as its copy, or returns ENOTEMPTY if it is none.
func (r *dirRename) adopt(o *renamedObject, existing objectstore.Version) error {
	isCopy, err := r.store.IsCopy(o.Path, o.Version, r.newPath(o), existing)
	if err != nil {
		return err
	}
	if !isCopy {
		return syscall.ENOTEMPTY
	}
	o.copied = existing
	return nil
}

// copyAll fills the new directory. If it fails, the copies stay: another Pod may have resumed the rename,
// and deleted their sources. stored is as for copyOrder.
func (r *dirRename) copyAll(stored map[string]time.Time) error {
	if err := r.begin(); err != nil {
		return err
	}
	objects := slices.Collect(maps.Values(r.objects))
	r.batches = copyOrder(objects, stored)
	for _, batch := range r.batches {
		err := objectstore.ForEach(batch, r.copy)
		isReplaced := errors.Is(err, errSourceReplaced) || errors.Is(err, objectstore.ErrReplaced)
		if isReplaced || errors.Is(err, syscall.EXDEV) {
			return syscall.EBUSY // after ESTALE or EXDEV, the kernel or mv would try again, into a partial copy
		}
		if err != nil {
			return err
		}
	}
	if r.phase == deletePhase {
		return nil // the interrupted attempt has recorded all copies, also those whose sources are gone
	}
	return r.intent.record(deletePhase, r.copies())
}

// copies returns the objects that this attempt has copied or adopted.
func (r *dirRename) copies() objectTree {
	tree := objectTree{}
	for rest, o := range r.objects {
		copied := objectstore.Object{Path: r.newPath(o), Entry: objectstore.Entry{Version: o.copied}}
		tree[rest] = &renamedObject{Object: copied}
	}
	return tree
}

// copy creates one object under the new name, unless it is already there.
func (r *dirRename) copy(o *renamedObject) (err error) {
	to := r.newPath(o)
	isOwnMarker := to == r.to+"/" // begin has created it
	isAdopted := o.copied.ETag != ""
	if isOwnMarker || isAdopted {
		return nil
	}
	if o.isMarker() {
		err = createMarker(r.store, strings.TrimSuffix(to, "/"))
		if errors.Is(err, syscall.EEXIST) {
			return nil
		}
		return err
	}
	o.copied, err = copyObject(r.store, o.Path, o.Version, to, objectstore.Version{}, failIfExists)
	if !errors.Is(err, syscall.EEXIST) {
		return err
	}
	// Another Pod, or a late request of an interrupted rename, may have copied it.
	existing, _, err := r.store.Head(to)
	if err != nil {
		return err
	}
	return r.adopt(o, existing)
}

// cleanup returns the cleanup for the copied objects. It deletes in the reverse order, so the old directory
// does not look complete either.
func (r *dirRename) cleanup() *renameCleanup {
	c := &renameCleanup{intent: r.intent.object}
	for _, batch := range slices.Backward(r.batches) {
		var sources []*objectstore.Source
		for _, o := range batch {
			sources = append(sources, r.store.NewSource(o.Object))
		}
		c.batches = append(c.batches, sources)
	}
	return c
}
