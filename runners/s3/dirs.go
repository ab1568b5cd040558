package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// Lookup implements [fuse.RawFileSystem].
func (f *filesystem) Lookup(_ <-chan struct{}, in *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if checkName(name) != nil {
		return fuse.ENOENT // creating the name returns the specific error
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	dir, ttl := f.inodes[in.NodeId], listingTTL
	// The kernel repeats the lookup of a cached name when a process tries to create it. The name
	// may be a lock that another Pod has just released, so use the short TTL.
	if n := dir.dirState.children[name]; n != nil && n.lookups > 0 {
		ttl = negativeTTL
	}
	n, err := f.lookup(dir, name, ttl)
	f.invalidateStale()
	if err != nil && (n == nil || n.dirState == nil) { // keep a known directory despite the error, or processes would lose it as their working directory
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
	f.mu.Unlock()
	defer f.mu.Lock()
	for _, id := range stale {
		_ = f.server.InodeNotify(id, 0, 0)
	}
}

// newPath validates a new name in a directory, and returns its path.
func (f *filesystem) newPath(dir *inode, name string) (relPath string, err error) {
	if err := checkName(name); err != nil {
		return "", err
	}
	dirPath, ok := f.path(dir)
	if !ok {
		return "", syscall.ESTALE
	}
	relPath = path.Join(dirPath, name)
	if len(f.bucket.prefix)+len(relPath) > maxKeyLen {
		return "", syscall.ENAMETOOLONG
	}
	return relPath, nil
}

// Mkdir implements [fuse.RawFileSystem].
func (f *filesystem) Mkdir(_ <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	dir := f.inodes[in.NodeId]
	relPath, err := f.newPath(dir, name)
	if err != nil {
		return f.status("mkdir", err)
	}
	// A directory is an empty marker object whose key ends in a slash. Create it exclusively:
	// processes on several nodes use mkdir(2) as a lock.
	writer := rand.Text()
	err = f.bucket.retryConditionalWrite(relPath+"/", object{}, func(version object) error {
		if file, _, err := f.bucket.headObject(relPath); err != nil || file.etag != "" { // the directory would hide this file
			return cmp.Or(err, error(syscall.EEXIST))
		}
		_, err := f.bucket.putObject(relPath+"/", strings.NewReader(""), 0, version, writer)
		return err
	}, func(c writeConflict) error {
		switch {
		case c.writer == writer:
			return errAlreadyApplied
		case c.current.etag != "":
			return syscall.EEXIST
		}
		return nil
	})
	if err != nil {
		dir.dirState.invalidate() // after EEXIST the caller will look the name up
		return f.status("mkdir", err)
	}
	f.lastMkdir = time.Now()
	n := f.newInode(true)
	n.attach(dir, name)
	f.fillEntry(n, out)
	return fuse.OK
}

// Rmdir implements [fuse.RawFileSystem].
func (f *filesystem) Rmdir(_ <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	dir := f.inodes[in.NodeId]
	n, err := f.lookup(dir, name, listingTTL)
	switch {
	case errors.Is(err, syscall.ENOENT):
		return fuse.OK // an implicit directory, which disappeared with its last file
	case err == nil && n.dirState == nil:
		err = syscall.ENOTDIR
	case err == nil:
		err = f.refresh(n, "") // another client may have added files
	}
	if err == nil && len(n.dirState.children) > 0 {
		err = syscall.ENOTEMPTY
	}
	if err == nil {
		err = f.remove(n, dir)
		dir.dirState.invalidate() // it may have hidden a file of the same name
	}
	return f.status("rmdir", err)
}

// Unlink implements [fuse.RawFileSystem].
func (f *filesystem) Unlink(_ <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	dir := f.inodes[in.NodeId]
	n, err := f.lookup(dir, name, listingTTL)
	if err == nil && n.dirState != nil {
		err = syscall.EISDIR
	}
	if err == nil {
		err = f.remove(n, dir)
	}
	return f.status("unlink", err)
}

func (f *filesystem) remove(n, dir *inode) (err error) {
	unlock := f.lockInode(n)
	defer unlock()
	f.ensureDirMarker(dir)
	relPath, _ := f.path(n)
	version := n.object
	if n.dirState != nil {
		relPath += "/"
	}
	if n.dirState != nil || n.buffer != nil && n.buffer.writerID != "" { // only the server has the current version
		version, _, err = f.bucket.headObject(relPath)
	}
	if err == nil {
		err = f.bucket.deleteAnyVersion(relPath, version)
	}
	if err == nil {
		n.detach()
	}
	return err
}

// ensureDirMarker creates a directory's marker object before a file in it is removed. Without one,
// the directory would vanish with its last file, and two later "mv file dir" would overwrite each
// other. Other Pods may remove the remaining files, so it also runs for the first removal.
func (f *filesystem) ensureDirMarker(dir *inode) {
	relPath, ok := f.path(dir)
	if !ok || relPath == "" || dir.dirState.hasMarker && len(dir.dirState.children) > 1 {
		return
	}
	var first *s3.ListObjectsV2Output
	var err error
	f.withoutLock(func() { first, err = f.bucket.listFirst(context.Background(), relPath+"/", "") })
	if err != nil || len(first.Contents) == 0 { // another client may have removed the whole directory
		return
	}
	if aws.ToString(first.Contents[0].Key) != f.bucket.prefix+relPath+"/" {
		_, _ = f.bucket.putObject(relPath+"/", strings.NewReader(""), 0, object{}, "") // best effort: deleting must still work in a full bucket
	}
	dir.dirState.hasMarker = true
}

// Rename implements [fuse.RawFileSystem], as a server-side copy and a delete. Renaming a directory
// would need that for each object and could fail halfway, so it returns EXDEV and mv copies
// instead.
func (f *filesystem) Rename(_ <-chan struct{}, in *fuse.RenameIn, name, newName string) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	from, dir, allowReplace := f.inodes[in.NodeId], f.inodes[in.Newdir], in.Flags&unix.RENAME_NOREPLACE == 0
	to, err := f.newPath(dir, newName)
	var n, target *inode
	if err == nil {
		n, err = f.lookup(from, name, listingTTL)
	}
	if err == nil {
		if target, err = f.lookup(dir, newName, listingTTL); errors.Is(err, syscall.ENOENT) {
			err = nil
		}
	}
	switch {
	case err != nil, n == target: // renaming a file to itself does nothing
	case in.Flags&^unix.RENAME_NOREPLACE != 0:
		err = syscall.EINVAL
	case target != nil && !allowReplace:
		err = syscall.EEXIST
	case n.dirState != nil:
		err = syscall.EXDEV
	case target != nil && target.dirState != nil:
		err = syscall.EISDIR
	default:
		if from != dir {
			f.ensureDirMarker(from)
		}
		err = f.rename(n, target, dir, newName, to, allowReplace)
	}
	return f.status("rename", err)
}

// rename moves n to a name in dir. target is the inode that has that name, or nil.
func (f *filesystem) rename(n, target, dir *inode, name, to string, allowReplace bool) error {
	unlock := f.lockInode(n)
	defer unlock()
	var replaced object
	if target != nil {
		unlockTarget := f.lockInode(target) // cannot deadlock: the kernel serializes renames in these directories
		defer unlockTarget()
		replaced = target.object
	}
	if err := f.uploadLocked(n); err != nil {
		return err
	}
	from, _ := f.path(n)
	version, copied := n.object, object{}
	err := f.bucket.retryConditionalWrite(to, replaced, func(target object) (err error) {
		copied, err = f.bucket.copyObject(from, version, to, target)
		if errors.Is(err, errReplaced) { // either the source or the target
			if current, _, headErr := f.bucket.headObject(from); headErr != nil {
				return headErr
			} else if current.etag != version.etag {
				return f.discard(n, syscall.ESTALE) // the kernel repeats the lookup
			}
		}
		return err
	}, func(c writeConflict) error {
		switch {
		case c.inDoubt && c.current.etag == version.etag:
			copied = c.current
			return errAlreadyApplied
		case !allowReplace && c.current.etag != "":
			return syscall.EEXIST
		case c.inDoubt && c.current.etag != c.expected.etag: // the copy may have succeeded and been overwritten since
			return syscall.EIO
		}
		return nil
	})
	if err == nil {
		// If the delete is in doubt, both names may exist for a while. Reporting failure would be
		// worse: a caller that then removes the new name could lose both.
		if err = f.bucket.deleteObject(from, version); err == nil || errors.Is(err, errReplaced) || isInDoubt(err) {
			f.move(n, target, dir, name, copied)
			return nil
		}
		f.bucket.inDoubt[inDoubtWrite{to, replaced.etag, copied.etag}] = time.Now() // the copy exists, but the kernel sees a failed rename
	}
	dir.dirState.invalidate()
	return err
}

// move updates the inode tree after a rename. target is the inode that is replaced, or nil.
func (f *filesystem) move(n, target, dir *inode, name string, version object) {
	from, _ := f.path(n)
	n.detach()
	if target != nil {
		target.detach()
	}
	n.attach(dir, name)
	n.object, n.validated = version, time.Now()
	to, _ := f.path(n)
	delete(f.lostWrites, to)
	if errno := f.lostWrites[from]; errno != 0 { // Fsync will look for it under the new name
		f.lostWrites[to] = errno
		delete(f.lostWrites, from)
	}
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
	if _, ok := f.path(n); !ok {
		return fuse.Status(syscall.ESTALE)
	}
	lists := in.Flags&syscall.O_DIRECTORY != 0
	if lists {
		if err := f.refresh(n, ""); err != nil {
			return f.status("opendir", err)
		}
	}
	out.Fh = f.newHandle(n, false)
	if h := f.handles[out.Fh]; lists {
		h.names, h.listed = slices.Collect(maps.Keys(n.dirState.children)), time.Now()
	}
	return fuse.OK
}

// rewind stores the directory's current names in the handle. A process that copies and then deletes
// a directory must not miss a file. OpenDir's snapshot is not enough: the kernel blocks renames
// during readdir, but not between opendir and the first readdir.
func (f *filesystem) rewind(h *handle) error {
	dir, wasListed := h.inode.dirState, !h.listed.IsZero()
	if time.Since(h.listed) > negativeTTL {
		if err := f.refresh(h.inode, ""); err != nil && !wasListed { // see OpenDir
			return err
		}
	}
	names := slices.Collect(maps.Keys(dir.children))
	if wasListed { // a file that another client has replaced since is missing from children until the next listing
		names = append(names, h.names...)
	}
	slices.Sort(names)
	dir.order = slices.Compact(names)
	h.names, h.listed = append([]string{".", ".."}, dir.order...), time.Time{}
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
	dir := h.inode.dirState
	if in.Offset == 0 {
		if err := f.rewind(h); err != nil {
			return f.status("readdir", err)
		}
	}
	for i := in.Offset; i < uint64(len(h.names)); i++ {
		e, n := fuse.DirEntry{Name: h.names[i], Off: i + 1}, dir.children[h.names[i]]
		switch {
		case i < 2 || n != nil && n.dirState != nil:
			e.Mode = syscall.S_IFDIR
		case n != nil:
			e.Mode = syscall.S_IFREG
		case !dir.listed.IsZero():
			continue // removed since the snapshot
		}
		if n != nil {
			e.Ino = n.id
		}
		if !add(e, n) {
			break
		}
	}
	return fuse.OK
}
