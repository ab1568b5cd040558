package main

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// A file is one open file description, of a folder too.
type file struct {
	of     *inode
	writes bool
	reader *reader   // of the object, if what is written here does not come first
	names  []string  // in the folder, as they were when it was opened, or last read from the beginning
	listed time.Time // when opening the folder listed it; zero once it has been read
}

// Create implements [fuse.RawFileSystem]. The bucket has the file when it is closed, if it
// is empty too.
func (f *filesystem) Create(_ <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	defer f.take()()
	dir := f.inodes[in.NodeId]
	at, err := f.newPath(dir, name)
	empties := in.Flags&syscall.O_TRUNC != 0
	if err == nil && (!empties || len(f.bucket.awaited(at)) > 0) {
		// Somebody else may have made it in the last minute, and whoever does not empty it
		// wants what is there. Or it has been renamed, and the old name is still there.
		var is object
		if is, _, err = f.bucket.stands(at); is.etag != "" {
			dir.folder.doubt()
			err = syscall.ESTALE // the kernel looks again
		}
	}
	n := f.make(false)
	if err == nil {
		err = f.change(n, 0, func(e *edit) error { e.whole = empties; return nil })
	}
	if err != nil {
		return f.status("create", err)
	}
	n.inPart = !empties
	n.attach(dir, name)
	f.entry(n, &out.EntryOut)
	out.Fh, out.OpenFlags = f.opened(n, true), fuse.FOPEN_KEEP_CACHE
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

// opened counts a descriptor.
func (f *filesystem) opened(n *inode, writes bool) uint64 {
	n.handles++
	if writes {
		n.writers++
	}
	reader := f.newReader(n)
	if n.early != nil && n.early.is == n.object && n.early.begun.After(f.locked) {
		reader, n.early = n.early, nil
	}
	f.lastID++
	f.files[f.lastID] = &file{of: n, writes: writes, reader: reader}
	return f.lastID
}

// Open implements [fuse.RawFileSystem]. Whoever opens a file has what the server has now:
// where that is not what was seen, the kernel looks the name up again.
func (f *filesystem) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	defer f.take()()
	n := f.inodes[in.NodeId]
	empties := in.Flags&syscall.O_TRUNC != 0
	writes := empties || in.Flags&syscall.O_ACCMODE != syscall.O_RDONLY
	if _, ok := f.path(n); !ok {
		// What the kernel would find may have been replaced as well.
		if now := n.parent.folder.children[n.name]; now != nil {
			now.seen = time.Time{}
		}
		return fuse.Status(syscall.ESTALE)
	}
	if writes && !empties {
		n.inPart = true
		if n.edit != nil && !n.edit.unstored {
			n.edit.whole = false
		}
	}
	out.Fh = f.opened(n, writes)
	var err error
	if empties {
		err = f.truncate(n, 0)
	} else {
		err = f.confirm(f.files[out.Fh])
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

// confirm asks whether the object of a file that was opened is still there. Who reads will need
// its beginning anyway, unless the kernel has it. A small file is fetched whole each time: so it can
// be read when it has been replaced since.
func (f *filesystem) confirm(opened *file) error {
	n, begun := opened.of, time.Now()
	f.expect(n)
	if n.isOurs() {
		return nil
	}
	if !opened.writes && n.edit == nil && n.size > 0 && (!n.read || n.size <= randomRead) {
		_, err := f.read(opened, make([]byte, 1), 0)
		return err
	}
	is := n.object
	at, _ := f.path(n)
	now, _, err := f.bucket.stands(at)
	if err == nil && now.etag != is.etag && f.isLost(n, begun) {
		err = errReplaced
	}
	return err
}

// isLost gives up a file whose object somebody else had replaced when the server was asked,
// unless it was renamed or stored here since.
func (f *filesystem) isLost(n *inode, asked time.Time) bool {
	f.changing(n)() // that may be under way
	if n.hasName() && (n.seen.After(asked) || n.isOurs()) {
		return false
	}
	_ = f.lose(n, syscall.ESTALE)
	return true
}

const (
	// expected is how many files are fetched before they are opened; after earlyTime they are
	// fetched again.
	expected  = 16
	earlyTime = time.Second
)

// expect fetches the small files that come after one in its folder, if the one before it
// was opened last: whoever reads them all would wait for each.
func (f *filesystem) expect(n *inode) {
	dir := n.parent.folder
	i, found := slices.BinarySearch(dir.order, n.name)
	inOrder := found && i == dir.next
	dir.next = i + 1
	if !inOrder {
		return
	}
	for _, name := range dir.order[i+1 : min(i+1+expected, len(dir.order))] {
		next := dir.children[name]
		if next == nil || next.early != nil || next.size == 0 || next.size > firstRead || next.read || next.isOurs() || f.buffers.used.Load() > mostBuffered/2 {
			continue
		}
		early := f.newReader(next)
		early.begin(0, firstRead) // nobody else has it yet
		next.early = early
		time.AfterFunc(earlyTime, func() {
			defer f.take()()
			if next.early == early {
				next.early = nil
				early.close()
			}
		})
	}
}

func (f *filesystem) newReader(n *inode) *reader {
	r := &reader{is: n.object, begun: time.Now(), buffers: &f.buffers}
	r.fetch = func(ctx context.Context, off int64, to []byte) error {
		var at string
		var is object
		f.withLock(func() { at, _ = f.path(n); is = n.object })
		return f.bucket.fetch(ctx, at, is, off, to)
	}
	return r
}

// Read implements [fuse.RawFileSystem].
func (f *filesystem) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	defer f.take()()
	opened := f.files[in.Fh]
	opened.of.read = true
	got, err := f.read(opened, buf[:in.Size], int64(in.Offset))
	if errors.Is(err, errReplaced) {
		f.say("read", err)
		err = syscall.EIO
	}
	return got, f.status("read", err)
}

// read reads what was written to an open file, or its object.
func (f *filesystem) read(opened *file, buf []byte, off int64) (fuse.ReadResult, error) {
	for n := opened.of; ; {
		begun, e := time.Now(), n.edit
		if n.unusable != 0 && (e != nil || opened.writes) {
			return nil, n.unusable
		}
		if e != nil {
			return fuse.ReadResultFd(e.file.Fd(), off, int(max(0, min(int64(len(buf)), n.length-off)))), nil
		}
		var got int
		var err error
		f.withoutLock(func() { got, err = opened.reader.ReadAt(buf, off) })
		if n.edit == nil && (!errors.Is(err, errReplaced) || f.isLost(n, begun)) { // else part of it may be new
			return fuse.ReadResultData(buf[:got]), err
		}
	}
}

// Writev implements [fuse.RawFileSystem]. The kernel says where: also for who appends.
func (f *filesystem) Writev(_ <-chan struct{}, in *fuse.WriteIn, data [][]byte) (uint32, fuse.Status) {
	defer f.take()()
	written, err := f.write(f.files[in.Fh].of, data, int64(in.Offset))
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
	opened := f.files[in.Fh]
	if !opened.writes {
		return fuse.OK
	}
	return f.status("store", f.store(opened.of))
}

// Fsync implements [fuse.RawFileSystem], for a descriptor that may only read too. That is what
// sync(1) has: it asks for whoever did not look at what close(2) returned, and is told once that
// something written to the file was given up.
func (f *filesystem) Fsync(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	defer f.take()()
	opened := f.files[in.Fh]
	err := f.store(opened.of)
	if at, _ := f.path(opened.of); err == nil && !opened.writes && f.lost[at] != 0 {
		err = f.lost[at]
		delete(f.lost, at)
	}
	return f.status("store", err)
}

// Release implements [fuse.RawFileSystem].
func (f *filesystem) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	defer f.take()()
	f.release(in.Fh)
}

func (f *filesystem) release(id uint64) {
	opened := f.files[id]
	delete(f.files, id)
	opened.reader.close()
	n := opened.of
	n.handles--
	if opened.writes {
		n.writers--
	}
	n.inPart = n.inPart && n.writers > 0
	if e := n.edit; e != nil {
		e.due = e.due || n.writers == 0 // it may have been written to through a mapping
		go f.storeDue(n)
	}
}
