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
	node        *node
	entries     []wire.Entry // of a folder, as they were when it was opened, or read again from the beginning
	listStart   time.Time    // for these entries
	listEnd     time.Time    // when they came
	readStarted bool         // somebody has begun to read them

	pattern  readPattern
	flags    wire.Flags
	openMu   sync.Mutex // held by who opens the file anew, or closes it
	released bool       // guarded by opening

	// Guarded by the writes' mu.

	errAtOpen   *writeError // the last one when it was opened, which does not concern it
	errReported *writeError // the last one that a write has told of
	unflushed   *session    // in which it has written what the other end's disk may still refuse

	// Written with both opening and the nodes' mu held, read with either.

	session  *session // in which number is the other end's word for it
	remoteFh uint64   //
}

func (f *filesystem) addHandle(h *handle) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lastFh++
	f.handles[f.lastFh] = h
	return f.lastFh
}

func (f *filesystem) handle(fh uint64) *handle {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.handles[fh]
}

func (f *filesystem) removeHandle(fh uint64) *handle {
	f.mu.Lock()
	defer f.mu.Unlock()
	h := f.handles[fh]
	delete(f.handles, fh)
	return h
}

// newHandle keeps what the other end has opened. Something may have been lost before.
func (f *filesystem) newHandle(n *node, flags wire.Flags, writeErr *writeError, t *session, r *wire.Reply) uint64 {
	h := &handle{node: n, flags: flags & (wire.FlagRead | wire.FlagWrite), errAtOpen: writeErr, session: t, remoteFh: r.Handle}
	if flags&wire.FlagTruncate != 0 {
		n.writes.clearError(writeErr)
	}
	f.nodes.addHandle(h)
	return f.addHandle(h)
}

func wireFlags(flags uint32) wire.Flags {
	f := []wire.Flags{wire.FlagRead, wire.FlagWrite, wire.FlagRead | wire.FlagWrite, 0}[flags&syscall.O_ACCMODE]
	if flags&syscall.O_TRUNC != 0 {
		f |= wire.FlagTruncate | wire.FlagWrite
	}
	if flags&syscall.O_EXCL != 0 {
		f |= wire.FlagExclusive
	}
	return f
}

// Create implements [fuse.RawFileSystem].
func (f *filesystem) Create(_ <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	dir, t, flags := f.nodes.get(in.NodeId), f.remote.current(), wireFlags(in.Flags)
	r, err := f.callIn(t, dir, &wire.Request{Operation: wire.OpCreate, Name: name, Flags: flags, Mode: uint64(in.Mode)})
	if err != nil {
		return status(err)
	}
	f.fillEntry(dir, name, &r.Attributes, &out.EntryOut)
	out.Fh = f.newHandle(f.nodes.get(out.NodeId), flags, nil, t, r)
	return fuse.OK
}

// Open implements [fuse.RawFileSystem].
func (f *filesystem) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	n, t, flags := f.nodes.get(in.NodeId), f.remote.current(), wireFlags(in.Flags)
	if n == nil {
		return fuse.Status(syscall.ESTALE)
	}
	writeErr := n.writes.wait()
	if flags == wire.FlagRead && f.nodes.hasNoWriters(n) && f.pinCachedContent(t, n) {
		out.Fh = f.newHandle(n, flags, writeErr, nil, &wire.Reply{})
		go f.openLazyHandles(n) // it is not to go meanwhile, but nobody waits for that
		return fuse.OK
	}
	if flags != wire.FlagRead {
		f.openLazyHandles(n)
	}
	r, err := f.callIn(t, n, &wire.Request{Operation: wire.OpOpen, Flags: flags, Size: blockSize})
	if err != nil {
		return status(err)
	}
	if len(r.Data) > 0 {
		f.blocks.add(&r.Attributes, r.Data)
	}
	out.Fh = f.newHandle(n, flags, writeErr, t, r)
	return fuse.OK
}

// pinCachedContent says whether all of a file is here, so nobody need be asked to open it. Whoever
// reads small files one after the other has the next ones sent.
func (f *filesystem) pinCachedContent(t *session, n *node) bool {
	attr, cached := f.cached(t, n)
	if !cached || attr.Size == 0 || attr.Size > maxPrefetchFileSize {
		return false
	}
	dentries := f.nodes.dentriesOf(n)
	if len(dentries) == 0 { // it was unlinked just now
		return false
	}
	at := dentries[0]
	if names, files := t.cache.prefetchCandidates(at.dir.fileID, at.name); len(names) > 0 {
		f.blocks.prefetch(files, func() (*wire.Reply, error) {
			return f.callIn(t, at.dir, &wire.Request{Operation: wire.OpReadFiles, Names: names, Size: maxPrefetchFileSize})
		})
	}
	b := f.blocks.get(blockKey{n.fileID, 0}, nil)
	if b == nil {
		return false
	}
	<-b.ready
	now, cached := f.cached(t, n)
	if !cached || !sameVersion(&now, &b.attr) || uint64(len(b.data)) != now.Size {
		return false
	}
	f.nodes.mu.Lock()
	defer f.nodes.mu.Unlock()
	n.pinned = b
	return true
}

// replacedContent is the content of a file that had been opened without asking when others removed
// it or put another one in its place, nil if that is not known.
func (f *filesystem) replacedContent(t *session, n *node, err error) *block {
	if t == nil || !errors.Is(err, syscall.ESTALE) {
		return nil
	}
	b := f.nodes.pinnedContent(n)
	if b == nil || !t.cache.isCurrent(&b.attr) {
		return nil
	}
	return b
}

// openLazyHandles opens a file that was opened without asking, before it loses its name, or when
// somebody changes it.
func (f *filesystem) openLazyHandles(n *node) {
	if n == nil {
		return
	}
	for _, h := range f.nodes.handles(n) {
		_, _ = f.remoteHandle(h, f.remote.current()) // whoever reads hears of an error
	}
}

// Release implements [fuse.RawFileSystem].
func (f *filesystem) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	h := f.removeHandle(in.Fh)
	f.nodes.removeHandle(h)
	go func() { // nobody waits for it
		h.node.writes.wait() // of a mapping too
		h.openMu.Lock()
		defer h.openMu.Unlock()
		h.released = true
		r, err := h.session.call(&wire.Request{Operation: wire.OpClose, At: wire.FileRef{Handle: h.remoteFh}})
		if unflushed := h.node.writes.takeUnflushed(h); unflushed != nil {
			h.node.writes.recordResult(h, unflushed, r, err)
		}
	}()
}

// callHandleAfterWrites asks for something with an open file, after all that was written to it.
func (f *filesystem) callHandleAfterWrites(fh uint64, req *wire.Request) (*wire.Reply, error) {
	h := f.handle(fh)
	h.node.writes.wait()
	return f.callHandle(h, f.remote.current(), req)
}

func (f *filesystem) callHandle(h *handle, t *session, req *wire.Request) (r *wire.Reply, err error) {
	if req.At.Handle, err = f.remoteHandle(h, t); err != nil {
		return nil, err
	}
	return t.call(req)
}

// remoteHandle is the other end's word for an open file. After a loss of the link it is opened
// anew, if it is the same file still.
func (f *filesystem) remoteHandle(h *handle, t *session) (uint64, error) {
	if t == nil {
		return 0, errDisconnected
	}
	h.openMu.Lock()
	defer h.openMu.Unlock()
	switch {
	case h.session == t:
		return h.remoteFh, nil
	case h.released:
		return 0, syscall.EBADF
	}
	return f.reopen(h, t)
}

func (f *filesystem) reopen(h *handle, t *session) (uint64, error) {
	r, err := f.callIn(t, h.node, &wire.Request{Operation: wire.OpOpen, Flags: h.flags})
	if err != nil {
		return 0, err
	}
	f.nodes.mu.Lock()
	defer f.nodes.mu.Unlock()
	h.session, h.remoteFh = t, r.Handle
	return r.Handle, nil
}

// Fallocate implements [fuse.RawFileSystem].
func (f *filesystem) Fallocate(_ <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	req := &wire.Request{Operation: wire.OpAllocate, Offset: in.Offset, Size: in.Length}
	switch in.Mode {
	case 0:
	case unix.FALLOC_FL_KEEP_SIZE:
		req.Flags = wire.FlagKeepSize
	default:
		return fuse.ENOTSUP // as holes
	}
	_, err := f.callHandleAfterWrites(in.Fh, req)
	return status(err)
}
