package main

import (
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/runners/s3/internal/blockcache"
)

// handle is an open file or directory.
type handle struct {
	inode    *inode
	writable bool
	reader   blockcache.Reader
	names    []string  // a directory's entries, as of opendir or the last rewind
	listed   time.Time // when OpenDir listed the directory; zero after the first read
	// storedAtClose is the sum of the file's sizes at the closes that uploaded it. Each duplicate of a
	// descriptor has its own close.
	storedAtClose int64
	isReported    bool // countUpload has counted it for a warning
}

// Create implements [fuse.RawFileSystem]. The object is uploaded at close, even if it is empty.
func (f *filesystem) Create(_ <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	process := f.processes.resolve(in.Pid)
	f.mu.Lock()
	defer f.mu.Unlock()
	dir := f.inodes[in.NodeId]
	f.enter(dir)
	defer f.leave(dir)
	relPath, err := f.newPath(dir, name)
	if err != nil {
		return f.status("create", err)
	}
	// Without O_TRUNC, the caller expects the content of a file that another client may have created since our
	// listing. And if a write of ours is in doubt (it was sent, but its outcome is unknown), it may have left an
	// object. In both cases the key must be free.
	truncates := in.Flags&syscall.O_TRUNC != 0
	if !truncates || f.store.HasInDoubtWrite(relPath) {
		version, err := f.head(relPath)
		if err != nil {
			return f.status("create", err)
		}
		if version.ETag != "" {
			dir.dirState.invalidate()
			return fuse.Status(syscall.ESTALE) // the kernel repeats the lookup
		}
	}
	n := f.newFile()
	err = f.modify(n, change{}, func(wb *writeBuffer) error {
		wb.overwrite = truncates
		return nil
	})
	if err != nil {
		return f.status("create", err)
	}
	n.partialWriter = !truncates
	n.randomAccess = in.Flags&syscall.O_ACCMODE == syscall.O_RDWR
	n.attach(dir, name)
	f.fillEntry(n, &out.EntryOut)
	out.Fh = f.addHandle(&handle{inode: n, writable: true})
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	n.addWriter(process)
	return fuse.OK
}

// Mknod, Symlink and Link implement [fuse.RawFileSystem]. S3 has no special files or links.
func (*filesystem) Mknod(<-chan struct{}, *fuse.MknodIn, string, *fuse.EntryOut) fuse.Status {
	return fuse.EPERM
}

func (*filesystem) Symlink(<-chan struct{}, *fuse.InHeader, string, string, *fuse.EntryOut) fuse.Status {
	return fuse.EPERM
}

func (*filesystem) Link(<-chan struct{}, *fuse.LinkIn, string, *fuse.EntryOut) fuse.Status {
	return fuse.EPERM
}

// addHandle registers a handle, and returns its number.
func (f *filesystem) addHandle(h *handle) uint64 {
	h.inode.handles++
	if h.writable {
		h.inode.writeHandles++
	}
	f.lastID++
	f.handles[f.lastID] = h
	return f.lastID
}

// Open implements [fuse.RawFileSystem]. It provides close-to-open consistency: if the object has
// changed since it was looked up, Open returns ESTALE and the kernel repeats the lookup.
func (f *filesystem) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	truncates := in.Flags&syscall.O_TRUNC != 0
	writable := truncates || in.Flags&syscall.O_ACCMODE != syscall.O_RDONLY
	if writable && f.readOnly {
		return fuse.EROFS
	}
	var process processID
	if truncates {
		process = f.processes.resolve(in.Pid)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.inodes[in.NodeId]
	f.enter(n)
	defer f.leave(n)
	if !f.isReachable(n) {
		// n was unlinked or replaced. Its replacement may be outdated too, so make the next lookup
		// refresh it.
		if current := n.parent.dirState.children[n.name]; current != nil {
			current.validated = time.Time{}
		}
		return fuse.Status(syscall.ESTALE)
	}
	if writable && !truncates {
		n.partialWriter = true
		if n.buffer != nil && n.buffer.state == clean {
			n.buffer.overwrite = false
		}
	}
	if in.Flags&syscall.O_ACCMODE == syscall.O_RDWR {
		n.randomAccess = true
	}
	h := &handle{inode: n, writable: writable}
	out.Fh = f.addHandle(h)
	var err error
	if truncates {
		n.addWriter(process)
		err = f.truncate(n, 0)
	} else {
		err = f.revalidate(h)
	}
	if err != nil {
		f.release(out.Fh)
		return f.status("open", err)
	}
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	if !writable {
		out.OpenFlags |= fuse.FOPEN_NOFLUSH
	}
	return fuse.OK
}

// Writev implements [fuse.RawFileSystem]. The kernel supplies the offset, also for O_APPEND.
func (f *filesystem) Writev(_ <-chan struct{}, in *fuse.WriteIn, data [][]byte) (uint32, fuse.Status) {
	process := anyProcess // the kernel writes back mapped pages without naming the process that changed them
	if in.WriteFlags&fuse.WRITE_CACHE == 0 {
		process = f.processes.resolve(in.Pid)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.handles[in.Fh].inode
	f.enter(n)
	defer f.leave(n)
	n.addWriter(process)
	written, err := f.write(n, data, int64(in.Offset))
	if err != nil {
		// The page cache keeps the failed bytes: always for mmap, and for all writes on Linux 7.3.
		// Invalidate asynchronously, because the kernel may keep a page locked until it has this
		// response.
		go f.server.InodeNotify(in.NodeId, int64(in.Offset), int64(in.Size))
	}
	return uint32(written), f.status("write", err)
}

// Flush implements [fuse.RawFileSystem]. close(2) waits for the upload, unless the process has not
// changed the file: every subprocess closes its copies of its parent's descriptors, and would replace
// the object with an unfinished one.
func (f *filesystem) Flush(_ <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	var h *handle
	f.withLock(func() { h = f.handles[in.Fh] })
	if !h.writable {
		return fuse.OK
	}
	n := h.inode
	process := f.processes.resolve(in.Pid)
	f.mu.Lock()
	defer f.mu.Unlock()
	if n.isBystander(process) {
		return fuse.OK
	}
	f.enter(n)
	defer f.leave(n)
	unlock := f.lockInode(n)
	defer unlock()
	if n.isBystander(process) { // a write has ended the writeback meanwhile
		return fuse.OK
	}
	hasChanges := n.isDirty() && n.isLinked()
	err := f.uploadLocked(n)
	if err == nil && hasChanges {
		f.countUpload(h)
	}
	return f.status("upload", err)
}

// isBystander reports whether the close(2) of a process can return at once: the process has not changed the file, and
// there is no failed or lost upload to report.
func (n *inode) isBystander(process processID) bool {
	hasFailed := n.staleErr != 0 || n.awaitsWriteback()
	return !hasFailed && !n.mayBeWriter(process)
}

// A handle is reported once its closes have stored repeatedUploadFactor times the file, and at least
// minRepeatedUpload bytes. A shell closes a duplicate after each redirected line, which a small log can afford.
const (
	repeatedUploadFactor = 4
	minRepeatedUpload    = 64 << 20
)

// countUpload notices a program that closes a duplicate of its descriptor after each piece of a file, as numpy's
// tofile does. These uploads cannot be skipped: FLUSH does not say whether a close is the last one, and RELEASE
// comes after close(2) has returned.
func (f *filesystem) countUpload(h *handle) {
	h.storedAtClose += h.inode.length
	isWasteful := h.storedAtClose >= max(minRepeatedUpload, repeatedUploadFactor*h.inode.length)
	if isWasteful && !h.isReported {
		h.isReported = true
		f.warnings.repeatedFiles++
	}
}

// Fsync implements [fuse.RawFileSystem]. On a read-only descriptor, it also reports, once, that
// earlier writes to the file were lost. A script can therefore run sync(1) on the file after a
// program that ignores the result of close(2).
func (f *filesystem) Fsync(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	h := f.handles[in.Fh]
	f.enter(h.inode)
	defer f.leave(h.inode)
	if err := f.upload(h.inode); err != nil {
		return f.status("upload", err)
	}
	if h.writable {
		return fuse.OK
	}
	relPath, _ := f.path(h.inode)
	lost := f.lostWrites[relPath] // 0 if nothing was lost
	delete(f.lostWrites, relPath)
	return fuse.Status(lost)
}

// Release implements [fuse.RawFileSystem].
func (f *filesystem) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.release(in.Fh)
}

// release removes a handle. If the file has a buffer, writeback then uploads it if that is due, and frees it if it is
// no longer needed.
func (f *filesystem) release(id uint64) {
	h := f.handles[id]
	delete(f.handles, id)
	n := h.inode
	n.handles--
	if h.writable {
		n.writeHandles--
	}
	if n.writeHandles == 0 {
		n.partialWriter = false
		n.randomAccess = false
		n.writers = nil
	}
	if wb := n.buffer; wb != nil {
		if wb.state == dirty && n.writeHandles == 0 { // writes through mmap can arrive after the last flush
			wb.state = writeback
		}
		go f.writeback(n)
	}
}
