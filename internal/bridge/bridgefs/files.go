package bridgefs

import (
	"errors"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// handle is one open file description, of a folder too.
type handle struct {
	of      *node
	entries []wire.Entry // of a folder, as they were when it was opened, or read again from the beginning
	asked   time.Time    // for these entries
	got     time.Time    // when they came
	isRead  bool         // somebody has begun to read them

	reader   reader
	flags    wire.Flags
	opening  sync.Mutex // held by who opens the file anew, or closes it
	released bool       // guarded by opening

	// Guarded by the writes' mu.

	before *loss // the last one when it was opened, which does not concern it
	told   *loss // the last one that a write has told of
	late   *talk // in which it has written what the other end's disk may still refuse

	// Written with both opening and the nodes' mu held, read with either.

	talk   *talk  // in which number is the other end's word for it
	number uint64 //
}

func (f *filesystem) keep(h *handle) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.last++
	f.handles[f.last] = h
	return f.last
}

func (f *filesystem) handle(fh uint64) *handle {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.handles[fh]
}

func (f *filesystem) take(fh uint64) *handle {
	f.mu.Lock()
	defer f.mu.Unlock()
	h := f.handles[fh]
	delete(f.handles, fh)
	return h
}

// opened keeps what the other end has opened. Something may have been lost before.
func (f *filesystem) opened(n *node, flags wire.Flags, lost *loss, t *talk, r *wire.Reply) uint64 {
	h := &handle{of: n, flags: flags & (wire.ForReading | wire.ForWriting), before: lost, talk: t, number: r.Handle}
	if flags&wire.Emptied != 0 {
		n.writes.emptied(lost)
	}
	f.nodes.addHandle(h)
	return f.keep(h)
}

func flagsOf(flags uint32) wire.Flags {
	f := []wire.Flags{wire.ForReading, wire.ForWriting, wire.ForReading | wire.ForWriting, 0}[flags&syscall.O_ACCMODE]
	if flags&syscall.O_TRUNC != 0 {
		f |= wire.Emptied | wire.ForWriting
	}
	if flags&syscall.O_EXCL != 0 {
		f |= wire.NewOnly
	}
	return f
}

// Create implements [fuse.RawFileSystem].
func (f *filesystem) Create(_ <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	dir, t, flags := f.nodes.get(in.NodeId), f.remote.now(), flagsOf(in.Flags)
	r, err := f.askIn(t, dir, &wire.Request{Operation: wire.Create, Name: name, Flags: flags, Mode: uint64(in.Mode)})
	if err != nil {
		return status(err)
	}
	f.entry(dir, name, &r.Attributes, &out.EntryOut)
	out.Fh = f.opened(f.nodes.get(out.NodeId), flags, nil, t, r)
	return fuse.OK
}

// Open implements [fuse.RawFileSystem].
func (f *filesystem) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	n, t, flags := f.nodes.get(in.NodeId), f.remote.now(), flagsOf(in.Flags)
	if n == nil {
		return fuse.Status(syscall.ESTALE)
	}
	lost := n.writes.settle()
	if flags == wire.ForReading && f.nodes.isOnlyRead(n) && f.hasWhole(t, n) {
		out.Fh = f.opened(n, flags, lost, nil, &wire.Reply{})
		go f.openFully(n) // it is not to go meanwhile, but nobody waits for that
		return fuse.OK
	}
	if flags != wire.ForReading {
		f.openFully(n)
	}
	r, err := f.askIn(t, n, &wire.Request{Operation: wire.Open, Flags: flags, Size: blockSize})
	if err != nil {
		return status(err)
	}
	if len(r.Data) > 0 {
		f.contents.add(&r.Attributes, r.Data)
	}
	out.Fh = f.opened(n, flags, lost, t, r)
	return fuse.OK
}

// hasWhole says whether all of a file is here, so nobody need be asked to open it. Whoever
// reads small files one after the other has the next ones sent.
func (f *filesystem) hasWhole(t *talk, n *node) bool {
	is, known := f.known(t, n)
	if !known || is.Size == 0 || is.Size > smallFile {
		return false
	}
	links := f.nodes.namesOf(n)
	if len(links) == 0 { // it was unlinked just now
		return false
	}
	at := links[0]
	if names, files := t.view.next(at.in.id, at.name); len(names) > 0 {
		f.contents.ask(files, func() (*wire.Reply, error) {
			return f.askIn(t, at.in, &wire.Request{Operation: wire.Contents, Names: names, Size: smallFile})
		})
	}
	b := f.contents.get(place{n.id, 0}, nil)
	if b == nil {
		return false
	}
	<-b.here
	now, known := f.known(t, n)
	if !known || !isSame(&now, &b.is) || uint64(len(b.data)) != now.Size {
		return false
	}
	f.nodes.mu.Lock()
	defer f.nodes.mu.Unlock()
	n.whole = b
	return true
}

// replaced is the content of a file that had been opened without asking when others removed
// it or put another one in its place, nil if that is not known.
func (f *filesystem) replaced(t *talk, n *node, err error) *block {
	if t == nil || !errors.Is(err, syscall.ESTALE) {
		return nil
	}
	b := f.nodes.content(n)
	if b == nil || !t.view.isLast(&b.is) {
		return nil
	}
	return b
}

// openFully opens a file that was opened without asking, before it loses its name, or when
// somebody changes it.
func (f *filesystem) openFully(n *node) {
	if n == nil {
		return
	}
	for _, h := range f.nodes.handles(n) {
		_, _ = f.numberOf(h, f.remote.now()) // whoever reads hears of an error
	}
}

// Release implements [fuse.RawFileSystem].
func (f *filesystem) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	h := f.take(in.Fh)
	f.nodes.removeHandle(h)
	go func() { // nobody waits for it
		h.of.writes.settle() // of a mapping too
		h.opening.Lock()
		defer h.opening.Unlock()
		h.released = true
		r, err := h.talk.call(&wire.Request{Operation: wire.Close, At: wire.Place{Handle: h.number}})
		if late := h.of.writes.takeLate(h); late != nil {
			h.of.writes.ended(h, late, r, err)
		}
	}()
}

// askOpen asks for something with an open file, after all that was written to it.
func (f *filesystem) askOpen(fh uint64, q *wire.Request) (*wire.Reply, error) {
	h := f.handle(fh)
	h.of.writes.settle()
	return f.askWith(h, f.remote.now(), q)
}

func (f *filesystem) askWith(h *handle, t *talk, q *wire.Request) (r *wire.Reply, err error) {
	if q.At.Handle, err = f.numberOf(h, t); err != nil {
		return nil, err
	}
	return t.call(q)
}

// numberOf is the other end's word for an open file. After a loss of the link it is opened
// anew, if it is the same file still.
func (f *filesystem) numberOf(h *handle, t *talk) (uint64, error) {
	if t == nil {
		return 0, errGone
	}
	h.opening.Lock()
	defer h.opening.Unlock()
	switch {
	case h.talk == t:
		return h.number, nil
	case h.released:
		return 0, syscall.EBADF
	}
	return f.reopen(h, t)
}

func (f *filesystem) reopen(h *handle, t *talk) (uint64, error) {
	r, err := f.askIn(t, h.of, &wire.Request{Operation: wire.Open, Flags: h.flags})
	if err != nil {
		return 0, err
	}
	f.nodes.mu.Lock()
	defer f.nodes.mu.Unlock()
	h.talk, h.number = t, r.Handle
	return r.Handle, nil
}

// Fallocate implements [fuse.RawFileSystem].
func (f *filesystem) Fallocate(_ <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	q := &wire.Request{Operation: wire.Allocate, Offset: in.Offset, Size: in.Length}
	switch in.Mode {
	case 0:
	case unix.FALLOC_FL_KEEP_SIZE:
		q.Flags = wire.KeepSize
	default:
		return fuse.ENOTSUP // as holes
	}
	_, err := f.askOpen(in.Fh, q)
	return status(err)
}
