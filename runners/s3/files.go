package main

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// A handle is one open file description, of a folder too.
type handle struct {
	inode    *inode
	writable bool
	reader   *reader   // of the object, if what is written here does not come first
	names    []string  // in the folder, as they were when it was opened, or last read from the beginning
	listed   time.Time // when opening the folder listed it; zero once it has been read
}

// Create implements [fuse.RawFileSystem]. The bucket has the file when it is closed, if it
// is empty too.
func (f *filesystem) Create(_ <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	defer f.take()()
	dir := f.inodes[in.NodeId]
	at, err := f.newPath(dir, name)
	truncates := in.Flags&syscall.O_TRUNC != 0
	if err == nil && (!truncates || len(f.bucket.inDoubtETags(at)) > 0) {
		// Somebody else may have made it in the last minute, and whoever does not empty it
		// wants what is there. Or it has been renamed, and the old name is still there.
		var is object
		if is, _, err = f.bucket.headObject(at); is.etag != "" {
			dir.dir.invalidate()
			err = syscall.ESTALE // the kernel looks again
		}
	}
	n := f.newInode(false)
	if err == nil {
		err = f.modify(n, 0, func(e *writeBuffer) error { e.overwrite = truncates; return nil })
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

// Mknod, Symlink and Link implement [fuse.RawFileSystem]: S3 has none of it.
func (*filesystem) Mknod(<-chan struct{}, *fuse.MknodIn, string, *fuse.EntryOut) fuse.Status {
	return fuse.EPERM
}

func (*filesystem) Symlink(<-chan struct{}, *fuse.InHeader, string, string, *fuse.EntryOut) fuse.Status {
	return fuse.EPERM
}

func (*filesystem) Link(<-chan struct{}, *fuse.LinkIn, string, *fuse.EntryOut) fuse.Status {
	return fuse.EPERM
}

// newHandle counts a descriptor.
func (f *filesystem) newHandle(n *inode, writes bool) uint64 {
	n.handles++
	if writes {
		n.writers++
	}
	reader := f.newReader(n)
	if n.prefetched != nil && n.prefetched.object == n.object && n.prefetched.created.After(f.lastMkdir) {
		reader, n.prefetched = n.prefetched, nil
	}
	f.lastID++
	f.handles[f.lastID] = &handle{inode: n, writable: writes, reader: reader}
	return f.lastID
}

// Open implements [fuse.RawFileSystem]. Whoever opens a file has what the server has now:
// where that is not what was seen, the kernel looks the name up again.
func (f *filesystem) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	defer f.take()()
	n := f.inodes[in.NodeId]
	truncates := in.Flags&syscall.O_TRUNC != 0
	writes := truncates || in.Flags&syscall.O_ACCMODE != syscall.O_RDONLY
	if _, ok := f.path(n); !ok {
		// What the kernel would find may have been replaced as well.
		if now := n.parent.dir.children[n.name]; now != nil {
			now.validated = time.Time{}
		}
		return fuse.Status(syscall.ESTALE)
	}
	if writes && !truncates {
		n.partialWriter = true
		if n.buffer != nil && !n.buffer.dirty {
			n.buffer.overwrite = false
		}
	}
	out.Fh = f.newHandle(n, writes)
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
	if !writes {
		out.OpenFlags |= fuse.FOPEN_NOFLUSH
	}
	return fuse.OK
}

// revalidate asks whether the object of a file that was opened is still there. Who reads will need
// its beginning anyway, unless the kernel has it. A small file is fetched whole each time: so it can
// be read when it has been replaced since.
func (f *filesystem) revalidate(opened *handle) error {
	n, start := opened.inode, time.Now()
	f.prefetchSiblings(n)
	if n.isDirty() {
		return nil
	}
	if !opened.writable && n.buffer == nil && n.size > 0 && (!n.pagesCached || n.size <= randomReadSize) {
		_, err := f.read(opened, make([]byte, 1), 0)
		return err
	}
	is := n.object
	at, _ := f.path(n)
	now, _, err := f.bucket.headObject(at)
	if err == nil && now.etag != is.etag && f.discardIfReplaced(n, start) {
		err = errReplaced
	}
	return err
}

// discardIfReplaced gives up a file whose object somebody else had replaced when the server was asked,
// unless it was renamed or stored here since.
func (f *filesystem) discardIfReplaced(n *inode, asked time.Time) bool {
	f.lockInode(n)() // that may be under way
	if n.isLinked() && (n.validated.After(asked) || n.isDirty()) {
		return false
	}
	_ = f.discard(n, syscall.ESTALE)
	return true
}

const (
	// prefetchFiles is how many files are fetched before they are opened; after earlyTime they are
	// fetched again.
	prefetchFiles = 16
	prefetchTTL   = time.Second
)

// prefetchSiblings fetches the small files that come after one in its folder, if the one before it
// was opened last: whoever reads them all would wait for each.
func (f *filesystem) prefetchSiblings(n *inode) {
	dir := n.parent.dir
	i, found := slices.BinarySearch(dir.order, n.name)
	inOrder := found && i == dir.next
	dir.next = i + 1
	if !inOrder {
		return
	}
	for _, name := range dir.order[i+1 : min(i+1+prefetchFiles, len(dir.order))] {
		next := dir.children[name]
		if next == nil || next.prefetched != nil || next.size == 0 || next.size > initialReadSize || next.pagesCached || next.isDirty() || f.buffers.used.Load() > maxBuffered/2 {
			continue
		}
		prefetched := f.newReader(next)
		prefetched.startPart(0, initialReadSize) // nobody else has it yet
		next.prefetched = prefetched
		time.AfterFunc(prefetchTTL, func() {
			defer f.take()()
			if next.prefetched == prefetched {
				next.prefetched = nil
				prefetched.close()
			}
		})
	}
}

func (f *filesystem) newReader(n *inode) *reader {
	r := &reader{object: n.object, created: time.Now(), buffers: &f.buffers}
	r.fetch = func(ctx context.Context, off int64, to []byte) error {
		var at string
		var is object
		f.withLock(func() { at, _ = f.path(n); is = n.object })
		return f.bucket.getRange(ctx, at, is, off, to)
	}
	return r
}

// Read implements [fuse.RawFileSystem].
func (f *filesystem) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	defer f.take()()
	opened := f.handles[in.Fh]
	opened.inode.pagesCached = true
	got, err := f.read(opened, buf[:in.Size], int64(in.Offset))
	if errors.Is(err, errReplaced) {
		f.logError("read", err)
		err = syscall.EIO
	}
	return got, f.status("read", err)
}

// read reads what was written to an open file, or its object.
func (f *filesystem) read(opened *handle, buf []byte, off int64) (fuse.ReadResult, error) {
	for n := opened.inode; ; {
		start, e := time.Now(), n.buffer
		if n.staleErr != 0 && (e != nil || opened.writable) {
			return nil, n.staleErr
		}
		if e != nil {
			return fuse.ReadResultFd(e.file.Fd(), off, int(max(0, min(int64(len(buf)), n.length-off)))), nil
		}
		var got int
		var err error
		f.withoutLock(func() { got, err = opened.reader.ReadAt(buf, off) })
		if n.buffer == nil && (!errors.Is(err, errReplaced) || f.discardIfReplaced(n, start)) { // else part of it may be new
			return fuse.ReadResultData(buf[:got]), err
		}
	}
}

// Writev implements [fuse.RawFileSystem]. The kernel says where: also for who appends.
func (f *filesystem) Writev(_ <-chan struct{}, in *fuse.WriteIn, data [][]byte) (uint32, fuse.Status) {
	defer f.take()()
	written, err := f.write(f.handles[in.Fh].inode, data, int64(in.Offset))
	if err != nil {
		// The kernel's pages keep these bytes: those of a mapping always, and all on Linux 7.3. The answer
		// must not wait until they are dropped: the kernel may keep a page locked until it has the answer.
		go f.server.InodeNotify(in.NodeId, int64(in.Offset), int64(in.Size))
	}
	return uint32(written), f.status("write", err)
}

// Flush implements [fuse.RawFileSystem]: close(2) waits for it.
func (f *filesystem) Flush(_ <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	defer f.take()()
	opened := f.handles[in.Fh]
	if !opened.writable {
		return fuse.OK
	}
	return f.status("store", f.upload(opened.inode))
}

// Fsync implements [fuse.RawFileSystem], for a descriptor that may only read too. That is what
// sync(1) has: it asks for whoever did not look at what close(2) returned, and is told once that
// something written to the file was given up.
func (f *filesystem) Fsync(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	defer f.take()()
	opened := f.handles[in.Fh]
	err := f.upload(opened.inode)
	if at, _ := f.path(opened.inode); err == nil && !opened.writable && f.lostWrites[at] != 0 {
		err = f.lostWrites[at]
		delete(f.lostWrites, at)
	}
	return f.status("store", err)
}

// Release implements [fuse.RawFileSystem].
func (f *filesystem) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	defer f.take()()
	f.release(in.Fh)
}

func (f *filesystem) release(id uint64) {
	opened := f.handles[id]
	delete(f.handles, id)
	opened.reader.close()
	n := opened.inode
	n.handles--
	if opened.writable {
		n.writers--
	}
	n.partialWriter = n.partialWriter && n.writers > 0
	if e := n.buffer; e != nil {
		e.writeback = e.writeback || n.writers == 0 // it may have been written to through a mapping
		go f.writeback(n)
	}
}
