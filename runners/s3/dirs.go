package main

import (
	"crypto/rand"
	"errors"
	"maps"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// Lookup implements [fuse.RawFileSystem].
func (f *filesystem) Lookup(_ <-chan struct{}, in *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if objectstore.CheckName(name) != nil {
		return fuse.ENOENT // creating the name returns the specific error
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	// This must run after leave, because it may wait for a read, which may itself wait for a rename.
	defer f.invalidateStale()
	dir := f.inodes[in.NodeId]
	f.enter(dir)
	defer f.leave(dir)
	// The kernel repeats the lookup of a cached name when a process tries to create it. The name
	// may be a lock that another Pod has just released, so use the short TTL.
	cached := dir.dirState.children[name]
	isKnownToKernel := cached != nil && cached.lookups > 0
	ttl := listingTTL
	if isKnownToKernel && !f.readOnly {
		ttl = negativeTTL
	}
	n, err := f.lookup(dir, name, ttl)
	// A known directory is kept despite an error, or processes would lose it as their working directory.
	isKnownDir := n != nil && n.isDir()
	if err != nil && !isKnownDir {
		return f.status("lookup", err)
	}
	f.fillEntry(n, out)
	return fuse.OK
}

// invalidateStale drops the kernel's pages of replaced files that are open for writing, so that the
// writer gets an error at its next read. SQLite looks up its journal, reads the database and then
// changes it: it must not read the old version.
func (f *filesystem) invalidateStale() {
	stale := f.stale
	f.stale = nil
	for _, id := range stale {
		f.withoutLock(func() { _ = f.server.InodeNotify(id, 0, 0) })
	}
}

// newPath validates a new name in a directory, and returns its path.
func (f *filesystem) newPath(dir *inode, name string) (relPath string, err error) {
	if f.readOnly {
		return "", syscall.EROFS
	}
	if err := objectstore.CheckName(name); err != nil {
		return "", err
	}
	dirPath, ok := f.path(dir)
	if !ok {
		return "", syscall.ESTALE
	}
	relPath = path.Join(dirPath, name)
	if len(f.store.Prefix)+len(relPath) > objectstore.MaxKeyLen {
		return "", syscall.ENAMETOOLONG
	}
	return relPath, nil
}

// Mkdir implements [fuse.RawFileSystem].
func (f *filesystem) Mkdir(_ <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	dir := f.inodes[in.NodeId]
	f.enter(dir)
	defer f.leave(dir)
	relPath, err := f.newPath(dir, name)
	if err != nil {
		return f.status("mkdir", err)
	}
	f.withoutLock(func() { err = createMarker(f.store, relPath) })
	if err != nil {
		dir.dirState.invalidate() // after EEXIST the caller will look the name up
		return f.status("mkdir", err)
	}
	f.lastMkdir = time.Now()
	n := f.newDir()
	n.attach(dir, name)
	f.fillEntry(n, out)
	return fuse.OK
}

// createMarker creates a directory, which is an empty object whose key ends in a slash. It returns EEXIST
// if the marker or a file of that name exists: processes on several nodes use mkdir(2) as a lock.
func createMarker(store *objectstore.Store, relPath string) error {
	writer := rand.Text()
	marker := relPath + "/"
	put := func(version objectstore.Version) error {
		file, _, err := store.Head(relPath)
		if err != nil {
			return err
		}
		if file.ETag != "" { // the directory would hide this file
			return syscall.EEXIST
		}
		_, err = store.Put(marker, strings.NewReader(""), 0, version, writer)
		return err
	}
	onConflict := func(c objectstore.Conflict) error {
		switch {
		case c.Writer == writer:
			return objectstore.ErrAlreadyApplied
		case c.Current.ETag != "":
			return syscall.EEXIST
		}
		return nil
	}
	return store.RetryConditional(marker, objectstore.Version{}, put, onConflict)
}

// Rmdir implements [fuse.RawFileSystem].
func (f *filesystem) Rmdir(_ <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	dir := f.inodes[in.NodeId]
	f.enter(dir)
	defer f.leave(dir)
	err := f.removeDir(dir, name)
	return f.status("rmdir", err)
}

func (f *filesystem) removeDir(parent *inode, name string) error {
	n, err := f.lookup(parent, name, listingTTL)
	if errors.Is(err, syscall.ENOENT) {
		return nil // it had no marker, and disappeared with its last file
	}
	if err != nil {
		return err
	}
	if !n.isDir() {
		return syscall.ENOTDIR
	}
	if err := f.relist(n); err != nil { // another client may have added files
		return err
	}
	if len(n.dirState.children) > 0 {
		return syscall.ENOTEMPTY
	}
	err = f.remove(n, parent)
	parent.dirState.invalidate() // it may have hidden a file of the same name
	return err
}

// Unlink implements [fuse.RawFileSystem].
func (f *filesystem) Unlink(_ <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	dir := f.inodes[in.NodeId]
	f.enter(dir)
	defer f.leave(dir)
	n, err := f.lookup(dir, name, listingTTL)
	if err != nil {
		return f.status("unlink", err)
	}
	if n.isDir() {
		return fuse.Status(syscall.EISDIR)
	}
	err = f.remove(n, dir)
	return f.status("unlink", err)
}

// remove deletes the object of a file or the marker of an empty directory, and unlinks the inode from dir.
func (f *filesystem) remove(n, dir *inode) (err error) {
	if f.readOnly {
		return syscall.EROFS
	}
	unlock := f.lockInode(n)
	defer unlock()
	f.ensureDirMarker(dir)
	relPath, _ := f.path(n)
	version := n.version
	if n.isDir() {
		relPath += "/"
	}
	// A listing does not show the version of a marker, and a failed upload may have changed that of a file.
	hasFailedUpload := n.buffer != nil && n.buffer.writerID != ""
	if n.isDir() || hasFailedUpload {
		version, err = f.head(relPath)
		if err != nil {
			return err
		}
	}
	f.withoutLock(func() { err = f.store.DeleteAnyVersion(relPath, version) })
	if err != nil {
		return err
	}
	n.detach()
	return nil
}

// ensureDirMarker creates a directory's marker object before a file in it is removed. Without one,
// the directory would vanish with its last file, and two later "mv file dir" would overwrite each
// other. Other Pods may remove the remaining files, so it also runs for the first removal.
func (f *filesystem) ensureDirMarker(dir *inode) {
	relPath, ok := f.path(dir)
	if !ok || dir == f.root {
		return
	}
	isLastChild := len(dir.dirState.children) <= 1
	if dir.dirState.hasMarker && !isLastChild {
		return
	}
	marker := relPath + "/"
	var first string
	f.withoutLock(func() {
		// Ignore errors: deleting must still work in a full bucket.
		first, _ = f.store.FirstPath(marker)
		if first != "" && first != marker {
			_, _ = f.store.Put(marker, strings.NewReader(""), 0, objectstore.Version{}, "")
		}
	})
	if first == "" { // another client may have removed the whole directory
		return
	}
	dir.dirState.hasMarker = true
}

// OpenDir implements [fuse.RawFileSystem]. For a removed directory it returns ESTALE, and the
// kernel repeats the lookup.
//
// For opendir(3) it lists the directory, so that errors surface at open. BusyBox treats a directory
// that it can open but not read as empty, and its mv would then delete files that it has not
// copied. Without O_DIRECTORY it does not list: such opens are mostly for fsync(2), as by SQLite at
// each commit.
func (f *filesystem) OpenDir(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.inodes[in.NodeId]
	f.enter(n)
	defer f.leave(n)
	if !f.isReachable(n) {
		return fuse.Status(syscall.ESTALE)
	}
	h := &handle{inode: n}
	if isOpendir := in.Flags&syscall.O_DIRECTORY != 0; isOpendir {
		if err := f.refreshForReaddir(n); err != nil {
			return f.status("opendir", err)
		}
		h.names = slices.Collect(maps.Keys(n.dirState.children))
		h.listed = time.Now()
	}
	out.Fh = f.addHandle(h)
	return fuse.OK
}

// refreshForReaddir lists a directory. Only a read-only mount uses a cached listing: elsewhere, mv
// would delete files that it has not copied.
func (f *filesystem) refreshForReaddir(dir *inode) error {
	if f.readOnly && time.Since(dir.dirState.listed) < listingTTL {
		return nil
	}
	return f.relist(dir)
}

// rewind stores the directory's current names in the handle. A process that copies and then deletes
// a directory must not miss a file. The names from OpenDir are not enough: the kernel blocks renames
// during readdir, but not between opendir and the first readdir.
func (f *filesystem) rewind(h *handle) error {
	dir := h.inode.dirState
	wasListed := !h.listed.IsZero()
	if time.Since(h.listed) > negativeTTL {
		err := f.refreshForReaddir(h.inode)
		if err != nil && !wasListed { // after a successful opendir(3), reading must not fail; see OpenDir
			return err
		}
	}
	names := slices.Collect(maps.Keys(dir.children))
	if wasListed { // a file that another client has replaced since is missing from children until the next listing
		names = append(names, h.names...)
	}
	slices.Sort(names)
	dir.order = slices.Compact(names)
	h.names = append([]string{".", ".."}, dir.order...)
	h.listed = time.Time{}
	return nil
}

// ReleaseDir implements [fuse.RawFileSystem].
func (f *filesystem) ReleaseDir(in *fuse.ReleaseIn) { f.Release(nil, in) }

// ReadDir and ReadDirPlus implement [fuse.RawFileSystem].
func (f *filesystem) ReadDir(_ <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	return f.readDir(in, func(e fuse.DirEntry, _ *inode) bool { return out.AddDirEntry(e) })
}

func (f *filesystem) ReadDirPlus(_ <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	return f.readDir(in, func(e fuse.DirEntry, n *inode) bool {
		to := out.AddDirLookupEntry(e)
		if to != nil && n != nil {
			f.fillEntry(n, to)
		}
		return to != nil
	})
}

// readDir calls add for each entry from the offset on, until the buffer is full. The inode is nil
// for "." and "..", and for names that are not cached.
func (f *filesystem) readDir(in *fuse.ReadIn, add func(fuse.DirEntry, *inode) bool) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	h := f.handles[in.Fh]
	f.enter(h.inode)
	defer f.leave(h.inode)
	dir := h.inode.dirState
	if in.Offset == 0 {
		if err := f.rewind(h); err != nil {
			return f.status("readdir", err)
		}
	}
	for i := in.Offset; i < uint64(len(h.names)); i++ {
		entry := fuse.DirEntry{Name: h.names[i], Off: i + 1}
		n := dir.children[entry.Name]
		switch {
		case entry.Name == "." || entry.Name == "..":
			entry.Mode = syscall.S_IFDIR
		case n != nil && n.isDir():
			entry.Mode, entry.Ino = syscall.S_IFDIR, n.id
		case n != nil:
			entry.Mode, entry.Ino = syscall.S_IFREG, n.id
		case !dir.listed.IsZero():
			continue // it was removed after rewind
		}
		if fits := add(entry, n); !fits {
			break
		}
	}
	return fuse.OK
}
