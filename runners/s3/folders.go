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
		return fuse.ENOENT // whoever makes it is told why it cannot be
	}
	defer f.take()()
	dir, ttl := f.inodes[in.NodeId], listingTTL
	// The kernel asks again for a name that it knows when a program wants to make it. That may be a
	// lock which another Pod has given up.
	if n := dir.dir.children[name]; n != nil && n.lookups > 0 {
		ttl = negativeTTL
	}
	n, err := f.lookup(dir, name, ttl)
	f.invalidateStale()
	if err != nil && (n == nil || n.dir == nil) { // who stands in a folder that fails would have lost it
		return f.status("lookup", err)
	}
	f.fillEntry(n, out)
	return fuse.OK
}

// invalidateStale has the kernel forget the files that others have replaced, so that who writes to one reads an
// error first. SQLite looks for a journal, reads the database, and changes it: it must not read the old one.
func (f *filesystem) invalidateStale() {
	stale := f.stale
	f.stale = nil
	defer f.wait()()
	for _, id := range stale {
		_ = f.server.InodeNotify(id, 0, 0)
	}
}

// newPath is where something is to be made, if it can be.
func (f *filesystem) newPath(dir *inode, name string) (at string, err error) {
	if err := checkName(name); err != nil {
		return "", err
	}
	folder, ok := f.path(dir)
	if !ok {
		return "", syscall.ESTALE
	}
	at = path.Join(folder, name)
	if len(f.bucket.prefix)+len(at) > maxKeyLen {
		return "", syscall.ENAMETOOLONG
	}
	return at, nil
}

// Mkdir implements [fuse.RawFileSystem].
func (f *filesystem) Mkdir(_ <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	defer f.take()()
	dir := f.inodes[in.NodeId]
	at, err := f.newPath(dir, name)
	if err != nil {
		return f.status("mkdir", err)
	}
	// An empty object whose key ends in a slash stands for it. There must be none: mkdir(2)
	// is how programs on several nodes take turns.
	writer := rand.Text()
	err = f.bucket.retryConditionalWrite(at+"/", object{}, func(is object) error {
		if file, _, err := f.bucket.headObject(at); err != nil || file.etag != "" { // a folder would hide it
			return cmp.Or(err, error(syscall.EEXIST))
		}
		_, err := f.bucket.putObject(at+"/", strings.NewReader(""), 0, is, writer)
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
		dir.dir.invalidate() // whoever is told so looks for it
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
	defer f.take()()
	dir := f.inodes[in.NodeId]
	n, err := f.lookup(dir, name, listingTTL)
	switch {
	case errors.Is(err, syscall.ENOENT):
		return fuse.OK // the kernel has seen it: it went with the last file in it
	case err == nil && n.dir == nil:
		err = syscall.ENOTDIR
	case err == nil:
		err = f.refresh(n, "") // others may have put something there
	}
	if err == nil && len(n.dir.children) > 0 {
		err = syscall.ENOTEMPTY
	}
	if err == nil {
		err = f.remove(n, dir)
		dir.dir.invalidate() // a file may have been hidden by it
	}
	return f.status("rmdir", err)
}

// Unlink implements [fuse.RawFileSystem].
func (f *filesystem) Unlink(_ <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	defer f.take()()
	dir := f.inodes[in.NodeId]
	n, err := f.lookup(dir, name, listingTTL)
	if err == nil && n.dir != nil {
		err = syscall.EISDIR
	}
	if err == nil {
		err = f.remove(n, dir)
	}
	return f.status("unlink", err)
}

func (f *filesystem) remove(n, dir *inode) (err error) {
	defer f.lockInode(n)()
	f.ensureDirMarker(dir)
	at, _ := f.path(n)
	is := n.object
	if n.dir != nil {
		at += "/"
	}
	if n.dir != nil || n.buffer != nil && n.buffer.writerID != "" { // only the server knows
		is, _, err = f.bucket.headObject(at)
	}
	if err == nil {
		err = f.bucket.deleteAnyVersion(at, is)
	}
	if err == nil {
		n.detach()
	}
	return err
}

// ensureDirMarker has a folder stay when the last file in it goes. Without an object of its own it would go
// too, and who puts two files there later would write the second over the first, in its place.
// Other Pods may remove the rest, so this is done for the first file that goes, too.
func (f *filesystem) ensureDirMarker(dir *inode) {
	at, ok := f.path(dir)
	if !ok || at == "" || dir.dir.hasMarker && len(dir.dir.children) > 1 {
		return
	}
	var first *s3.ListObjectsV2Output
	var err error
	f.withoutLock(func() { first, err = f.bucket.listFirst(context.Background(), at+"/", "") })
	if err != nil || len(first.Contents) == 0 { // others have removed all of it
		return
	}
	if aws.ToString(first.Contents[0].Key) != f.bucket.prefix+at+"/" {
		_, _ = f.bucket.putObject(at+"/", strings.NewReader(""), 0, object{}, "") // a full bucket can still be emptied
	}
	dir.dir.hasMarker = true
}

// Rename implements [fuse.RawFileSystem]: a copy on the server and a removal. A folder
// would be one for each object in it, of which any may fail: whoever moves it copies it.
func (f *filesystem) Rename(_ <-chan struct{}, in *fuse.RenameIn, name, newName string) fuse.Status {
	defer f.take()()
	from, dir, allowReplace := f.inodes[in.NodeId], f.inodes[in.Newdir], in.Flags&unix.RENAME_NOREPLACE == 0
	to, err := f.newPath(dir, newName)
	var n, there *inode
	if err == nil {
		n, err = f.lookup(from, name, listingTTL)
	}
	if err == nil {
		if there, err = f.lookup(dir, newName, listingTTL); errors.Is(err, syscall.ENOENT) {
			err = nil
		}
	}
	switch {
	case err != nil, n == there: // it has the name
	case in.Flags&^unix.RENAME_NOREPLACE != 0:
		err = syscall.EINVAL
	case there != nil && !allowReplace:
		err = syscall.EEXIST
	case n.dir != nil:
		err = syscall.EXDEV
	case there != nil && there.dir != nil:
		err = syscall.EISDIR
	default:
		if from != dir {
			f.ensureDirMarker(from)
		}
		err = f.rename(n, there, dir, newName, to, allowReplace)
	}
	return f.status("rename", err)
}

// rename gives a file the name of there, or a free one.
func (f *filesystem) rename(n, there, dir *inode, name, to string, allowReplace bool) error {
	defer f.lockInode(n)()
	var replaces object
	if there != nil {
		defer f.lockInode(there)() // the kernel has no other rename in these folders meanwhile
		replaces = there.object
	}
	if err := f.uploadLocked(n); err != nil {
		return err
	}
	from, _ := f.path(n)
	is, copied := n.object, object{}
	err := f.bucket.retryConditionalWrite(to, replaces, func(there object) (err error) {
		copied, err = f.bucket.copyObject(from, is, to, there)
		if errors.Is(err, errReplaced) { // the one or the other
			if now, _, failed := f.bucket.headObject(from); failed != nil {
				return failed
			} else if now.etag != is.etag {
				return f.discard(n, syscall.ESTALE) // the kernel looks the name up again
			}
		}
		return err
	}, func(c writeConflict) error {
		switch {
		case c.inDoubt && c.current.etag == is.etag:
			copied = c.current
			return errAlreadyApplied
		case !allowReplace && c.current.etag != "":
			return syscall.EEXIST
		case c.inDoubt && c.current.etag != c.expected.etag: // perhaps it was copied, and changed since
			return syscall.EIO
		}
		return nil
	})
	if err == nil {
		// If nobody knows whether the old one is gone, there may be two for a while. To say that
		// the rename failed would be worse: who removes the new one then may lose both.
		if err = f.bucket.deleteObject(from, is); err == nil || errors.Is(err, errReplaced) || isInDoubt(err) {
			f.move(n, there, dir, name, copied)
			return nil
		}
		f.bucket.inDoubt[inDoubtWrite{to, replaces.etag, copied.etag}] = time.Now() // for the kernel nothing was renamed
	}
	dir.dir.invalidate()
	return err
}

// move gives an inode the name of there, or a free one, which leads to an object.
func (f *filesystem) move(n, there, dir *inode, name string, is object) {
	from, _ := f.path(n)
	n.detach()
	if there != nil {
		there.detach()
	}
	n.attach(dir, name)
	n.object, n.validated = is, time.Now()
	to, _ := f.path(n)
	delete(f.lostWrites, to)
	if errno := f.lostWrites[from]; errno != 0 { // whoever asks for it asks under its new name
		f.lostWrites[to] = errno
		delete(f.lostWrites, from)
	}
}

// OpenDir implements [fuse.RawFileSystem]. Where a folder is gone, the kernel looks its name up again.
//
// For opendir(3) it asks for the names at once: BusyBox takes a folder that it can open and not read for
// an empty one, and its mv would remove what it has not copied. Without O_DIRECTORY a folder is mostly
// opened for fsync(2), as by SQLite at each commit.
func (f *filesystem) OpenDir(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	defer f.take()()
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
	if opened := f.handles[out.Fh]; lists {
		opened.names, opened.listed = slices.Collect(maps.Keys(n.dir.children)), time.Now()
	}
	return fuse.OK
}

// rewind gives an open folder the names that it has now: who copies it and removes it must not find a
// file then that was there and not listed. OpenDir cannot do that: the kernel holds back renames while a
// folder is read, but not while it is opened.
func (f *filesystem) rewind(opened *handle) error {
	dir, wasListed := opened.inode.dir, !opened.listed.IsZero()
	if time.Since(opened.listed) > negativeTTL {
		if err := f.refresh(opened.inode, ""); err != nil && !wasListed { // see OpenDir
			return err
		}
	}
	names := slices.Collect(maps.Keys(dir.children))
	if wasListed { // a file that others have replaced since is no child until the next listing
		names = append(names, opened.names...)
	}
	slices.Sort(names)
	dir.order = slices.Compact(names)
	opened.names, opened.listed = append([]string{".", ".."}, dir.order...), time.Time{}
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

// readDir adds entries from an offset on until there is no room. The inode of an entry is
// nil for the folder itself and the one that it is in.
func (f *filesystem) readDir(in *fuse.ReadIn, add func(fuse.DirEntry, *inode) bool) fuse.Status {
	defer f.take()()
	opened := f.handles[in.Fh]
	dir := opened.inode.dir
	if in.Offset == 0 {
		if err := f.rewind(opened); err != nil {
			return f.status("readdir", err)
		}
	}
	for i := in.Offset; i < uint64(len(opened.names)); i++ {
		e, n := fuse.DirEntry{Name: opened.names[i], Off: i + 1}, dir.children[opened.names[i]]
		switch {
		case i < 2 || n != nil && n.dir != nil:
			e.Mode = syscall.S_IFDIR
		case n != nil:
			e.Mode = syscall.S_IFREG
		case !dir.listed.IsZero():
			continue // it was removed since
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
