package main

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// handle is an open file or directory.
type handle struct {
	inode    *inode
	writable bool
	reader   *reader   // reads the object; unused while the inode has a write buffer
	names    []string  // a directory's entries, as of opendir or the last rewind
	listed   time.Time // when OpenDir listed the directory; zero after the first read
}

// Create implements [fuse.RawFileSystem]. The object is uploaded at close, even if it is empty.
func (f *filesystem) Create(_ <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	dir := f.inodes[in.NodeId]
	relPath, err := f.newPath(dir, name)
	truncates := in.Flags&syscall.O_TRUNC != 0
	if err == nil && (!truncates || len(f.bucket.inDoubtETags(relPath)) > 0) {
		// Check that the key is free. Without O_TRUNC, the caller expects the content of a file
		// that another client may have created since our listing. And if a rename's delete is in
		// doubt (it was sent, but its outcome is unknown), the old object may still exist.
		var version object
		if version, _, err = f.bucket.headObject(relPath); version.etag != "" {
			dir.dirState.invalidate()
			err = syscall.ESTALE // the kernel repeats the lookup
		}
	}
	n := f.newInode(false)
	if err == nil {
		err = f.modify(n, 0, func(wb *writeBuffer) error { wb.overwrite = truncates; return nil })
	}
	if err != nil {
		return f.status("create", err)
	}
	n.partialWriter = !truncates
	n.attach(dir, name)
	f.fillEntry(n, &out.EntryOut)
	out.Fh, out.OpenFlags = f.newHandle(n, true), fuse.FOPEN_KEEP_CACHE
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

// newHandle registers a handle for an inode, and returns its number.
func (f *filesystem) newHandle(n *inode, writable bool) uint64 {
	n.handles++
	if writable {
		n.writers++
	}
	reader := f.newReader(n)
	// Programs use mkdir as a lock, so data that was prefetched before the last mkdir is not used.
	if n.prefetched != nil && n.prefetched.object == n.object && n.prefetched.created.After(f.lastMkdir) {
		reader, n.prefetched = n.prefetched, nil
	}
	f.lastID++
	f.handles[f.lastID] = &handle{inode: n, writable: writable, reader: reader}
	return f.lastID
}

// Open implements [fuse.RawFileSystem]. It provides close-to-open consistency: if the object has
// changed since it was looked up, Open returns ESTALE and the kernel repeats the lookup.
func (f *filesystem) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.inodes[in.NodeId]
	truncates := in.Flags&syscall.O_TRUNC != 0
	writable := truncates || in.Flags&syscall.O_ACCMODE != syscall.O_RDONLY
	if _, ok := f.path(n); !ok {
		// n was unlinked or replaced. Its replacement may be outdated too, so make the next lookup
		// refresh it.
		if current := n.parent.dirState.children[n.name]; current != nil {
			current.validated = time.Time{}
		}
		return fuse.Status(syscall.ESTALE)
	}
	if writable && !truncates {
		n.partialWriter = true
		if n.buffer != nil && !n.buffer.dirty {
			n.buffer.overwrite = false
		}
	}
	out.Fh = f.newHandle(n, writable)
	var err error
	if truncates {
		err = f.truncate(n, 0)
	} else {
		err = f.revalidate(f.handles[out.Fh])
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

// revalidate checks that the object of a newly opened file is still current. For a reader it
// fetches the first range, which is needed anyway unless the kernel has cached it. A small file is
// always fetched whole, so that it stays readable if it is replaced later.
func (f *filesystem) revalidate(h *handle) error {
	n, start := h.inode, time.Now()
	f.prefetchSiblings(n)
	if n.isDirty() {
		return nil
	}
	if !h.writable && n.buffer == nil && n.size > 0 && (!n.pagesCached || n.size <= randomReadSize) {
		_, err := f.read(h, make([]byte, 1), 0)
		return err
	}
	version := n.object
	relPath, _ := f.path(n)
	current, _, err := f.bucket.headObject(relPath)
	if err == nil && current.etag != version.etag && f.discardIfReplaced(n, start) {
		err = errReplaced
	}
	return err
}

// discardIfReplaced is called when a request that started at the given time found the object
// replaced. It discards the inode and returns true, unless this mount has renamed, uploaded or
// modified the file since.
func (f *filesystem) discardIfReplaced(n *inode, start time.Time) bool {
	unlock := f.lockInode(n) // wait for a rename or upload in progress
	unlock()
	if n.isLinked() && (n.validated.After(start) || n.isDirty()) {
		return false
	}
	_ = f.discard(n, syscall.ESTALE)
	return true
}

const (
	// prefetchFiles is how many files are prefetched. Prefetched data expires after prefetchTTL.
	prefetchFiles = 16
	prefetchTTL   = time.Second
)

// prefetchSiblings prefetches the next small files in n's directory, if its files are being opened
// in listing order. This saves one round trip per file.
func (f *filesystem) prefetchSiblings(n *inode) {
	dir := n.parent.dirState
	i, found := slices.BinarySearch(dir.order, n.name)
	inOrder := found && i == dir.next
	dir.next = i + 1
	if !inOrder {
		return
	}
	for _, name := range dir.order[i+1 : min(i+1+prefetchFiles, len(dir.order))] {
		next := dir.children[name]
		if next == nil || next.prefetched != nil || next.size == 0 || next.size > initialReadSize || next.pagesCached || next.isDirty() || f.bufferPool.used.Load() > maxBuffered/2 {
			continue
		}
		prefetched := f.newReader(next)
		prefetched.startPart(0, initialReadSize) // no lock needed: the reader is not shared yet
		next.prefetched = prefetched
		time.AfterFunc(prefetchTTL, func() {
			f.mu.Lock()
			defer f.mu.Unlock()
			if next.prefetched == prefetched {
				next.prefetched = nil
				prefetched.close()
			}
		})
	}
}

func (f *filesystem) newReader(n *inode) *reader {
	r := &reader{object: n.object, created: time.Now(), buffers: &f.bufferPool}
	r.fetch = func(ctx context.Context, off int64, dst []byte) error {
		var relPath string
		var version object
		f.withLock(func() { relPath, _ = f.path(n); version = n.object })
		return f.bucket.getRange(ctx, relPath, version, off, dst)
	}
	return r
}

// Read implements [fuse.RawFileSystem].
func (f *filesystem) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	f.mu.Lock()
	defer f.mu.Unlock()
	h := f.handles[in.Fh]
	h.inode.pagesCached = true
	result, err := f.read(h, buf[:in.Size], int64(in.Offset))
	if errors.Is(err, errReplaced) {
		f.logError("read", err)
		err = syscall.EIO
	}
	return result, f.status("read", err)
}

// read reads from the file's write buffer if it has one, and otherwise from its object.
func (f *filesystem) read(h *handle, buf []byte, off int64) (fuse.ReadResult, error) {
	for n := h.inode; ; {
		start, wb := time.Now(), n.buffer
		if n.staleErr != 0 && (wb != nil || h.writable) {
			return nil, n.staleErr
		}
		if wb != nil {
			return fuse.ReadResultFd(wb.file.Fd(), off, int(max(0, min(int64(len(buf)), n.length-off)))), nil
		}
		var count int
		var err error
		f.withoutLock(func() { count, err = h.reader.ReadAt(buf, off) })
		// Retry if this mount wrote, renamed or uploaded the file during the read.
		if n.buffer == nil && (!errors.Is(err, errReplaced) || f.discardIfReplaced(n, start)) {
			return fuse.ReadResultData(buf[:count]), err
		}
	}
}

// Writev implements [fuse.RawFileSystem]. The kernel supplies the offset, also for O_APPEND.
func (f *filesystem) Writev(_ <-chan struct{}, in *fuse.WriteIn, data [][]byte) (uint32, fuse.Status) {
	f.mu.Lock()
	defer f.mu.Unlock()
	written, err := f.write(f.handles[in.Fh].inode, data, int64(in.Offset))
	if err != nil {
		// The page cache keeps the failed bytes: always for mmap, and for all writes on Linux 7.3.
		// Invalidate asynchronously, because the kernel may keep a page locked until it has this
		// response.
		go f.server.InodeNotify(in.NodeId, int64(in.Offset), int64(in.Size))
	}
	return uint32(written), f.status("write", err)
}

// Flush implements [fuse.RawFileSystem]. close(2) waits for the upload.
func (f *filesystem) Flush(_ <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	h := f.handles[in.Fh]
	if !h.writable {
		return fuse.OK
	}
	return f.status("upload", f.upload(h.inode))
}

// Fsync implements [fuse.RawFileSystem]. On a read-only descriptor, it also reports, once, that
// earlier writes to the file were lost. A script can therefore run sync(1) on the file after a
// program that ignores the result of close(2).
func (f *filesystem) Fsync(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	h := f.handles[in.Fh]
	err := f.upload(h.inode)
	if relPath, _ := f.path(h.inode); err == nil && !h.writable && f.lostWrites[relPath] != 0 {
		err = f.lostWrites[relPath]
		delete(f.lostWrites, relPath)
	}
	return f.status("upload", err)
}

// Release implements [fuse.RawFileSystem].
func (f *filesystem) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.release(in.Fh)
}

func (f *filesystem) release(id uint64) {
	h := f.handles[id]
	delete(f.handles, id)
	h.reader.close()
	n := h.inode
	n.handles--
	if h.writable {
		n.writers--
	}
	n.partialWriter = n.partialWriter && n.writers > 0
	if wb := n.buffer; wb != nil {
		wb.writeback = wb.writeback || n.writers == 0 // writes through mmap can arrive after the last flush
		go f.writeback(n)
	}
}
