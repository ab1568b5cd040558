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

// handle is an open file or directory. A file handle is lazy if it was opened from the cache and
// has no remote handle yet.
type handle struct {
	node        *node
	entries     []wire.Entry // a directory's entries, as of opendir or the last rewind
	listStart   time.Time    // when listing the entries began
	listEnd     time.Time    // when it finished
	readStarted bool         // ReadDir has been called

	pattern  readPattern
	flags    wire.Flags
	openMu   sync.Mutex // serializes opening and closing the remote handle
	released bool       // guarded by openMu

	// Guarded by writeQueue.mu.

	errAtOpen   *writeError // the file's last write error at open, which this handle does not report
	errReported *writeError // the last write error that this handle has reported
	unflushed   *session    // the session with writes that the client's filesystem may still fail at flush; nil if none

	// Written with both openMu and nodeTable.mu held; read with either.

	session  *session // the session in which remoteFh is valid; nil for a lazy handle
	remoteFh uint64   // the client's handle for the file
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

// newHandle registers a handle for a file that was just opened, and returns its number. writeErr is
// the file's last write error from before the open.
func (f *filesystem) newHandle(n *node, flags wire.Flags, writeErr *writeError, sess *session, r *wire.Reply) uint64 {
	h := &handle{node: n, flags: flags & (wire.FlagRead | wire.FlagWrite), errAtOpen: writeErr, session: sess, remoteFh: r.Handle}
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
	dir, sess, flags := f.nodes.get(in.NodeId), f.remote.current(), wireFlags(in.Flags)
	r, err := f.callIn(sess, dir, &wire.Request{Operation: wire.OpCreate, Name: name, Flags: flags, Mode: uint64(in.Mode)})
	if err != nil {
		return status(err)
	}
	f.fillEntry(dir, name, &r.Attributes, &out.EntryOut)
	out.Fh = f.newHandle(f.nodes.get(out.NodeId), flags, nil, sess, r)
	return fuse.OK
}

// Open implements [fuse.RawFileSystem].
func (f *filesystem) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	n, sess, flags := f.nodes.get(in.NodeId), f.remote.current(), wireFlags(in.Flags)
	if n == nil {
		return fuse.Status(syscall.ESTALE)
	}
	writeErr := n.writes.wait()
	if flags == wire.FlagRead && f.nodes.hasNoWriters(n) && f.pinCachedContent(sess, n) {
		out.Fh = f.newHandle(n, flags, writeErr, nil, &wire.Reply{})
		go f.openLazyHandles(n) // open it on the client in the background, so that the handle survives an unlink there
		return fuse.OK
	}
	if flags != wire.FlagRead {
		f.openLazyHandles(n)
	}
	r, err := f.callIn(sess, n, &wire.Request{Operation: wire.OpOpen, Flags: flags, Size: blockSize})
	if err != nil {
		return status(err)
	}
	if len(r.Data) > 0 {
		f.blocks.add(&r.Attributes, r.Data)
	}
	out.Fh = f.newHandle(n, flags, writeErr, sess, r)
	return fuse.OK
}

// pinCachedContent reports whether the whole file is cached, so that it can be opened without a
// round trip. If so, it pins the content to the node. It also prefetches the next small files when
// a directory is being read in order.
func (f *filesystem) pinCachedContent(sess *session, n *node) bool {
	attr, cached := f.cachedAttr(sess, n)
	if !cached || attr.Size == 0 || attr.Size > maxPrefetchFileSize {
		return false
	}
	dentries := f.nodes.dentriesOf(n)
	if len(dentries) == 0 { // it was unlinked just now
		return false
	}
	d := dentries[0]
	if names, files := sess.cache.prefetchCandidates(d.dir.fileID, d.name); len(names) > 0 {
		f.blocks.prefetch(files, func() (*wire.Reply, error) {
			return f.callIn(sess, d.dir, &wire.Request{Operation: wire.OpReadFiles, Names: names, Size: maxPrefetchFileSize})
		})
	}
	b := f.blocks.get(blockKey{n.fileID, 0}, nil)
	if b == nil {
		return false
	}
	<-b.ready
	current, cached := f.cachedAttr(sess, n)
	if !cached || !sameVersion(&current, &b.attr) || uint64(len(b.data)) != current.Size {
		return false
	}
	f.nodes.mu.Lock()
	defer f.nodes.mu.Unlock()
	n.pinned = b
	return true
}

// replacedContent returns the pinned content of a lazily opened file, if err shows that the file
// was deleted or replaced on the client before it could be opened there. It returns nil otherwise,
// or if the content is outdated.
func (f *filesystem) replacedContent(sess *session, n *node, err error) *block {
	if sess == nil || !errors.Is(err, syscall.ESTALE) {
		return nil
	}
	b := f.nodes.pinnedContent(n)
	if b == nil || !sess.cache.isCurrent(&b.attr) {
		return nil
	}
	return b
}

// openLazyHandles opens a file on the client for each of its handles that is not open there. Call
// it before the file is unlinked or modified.
func (f *filesystem) openLazyHandles(n *node) {
	if n == nil {
		return
	}
	for _, h := range f.nodes.handles(n) {
		_, _ = f.remoteHandle(h, f.remote.current()) // the next read reports any error
	}
}

// Release implements [fuse.RawFileSystem].
func (f *filesystem) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	h := f.removeHandle(in.Fh)
	f.nodes.removeHandle(h)
	go func() { // close(2) does not wait for Release
		h.node.writes.wait() // including the writeback of mmapped pages
		h.openMu.Lock()
		defer h.openMu.Unlock()
		h.released = true
		r, err := h.session.call(&wire.Request{Operation: wire.OpClose, At: wire.FileRef{Handle: h.remoteFh}})
		if unflushed := h.node.writes.takeUnflushed(h); unflushed != nil {
			h.node.writes.recordResult(h, unflushed, r, err)
		}
	}()
}

// callHandleAfterWrites waits for the file's pending writes, and then sends a request on its
// handle.
func (f *filesystem) callHandleAfterWrites(fh uint64, req *wire.Request) (*wire.Reply, error) {
	h := f.handle(fh)
	h.node.writes.wait()
	return f.callHandle(h, f.remote.current(), req)
}

func (f *filesystem) callHandle(h *handle, sess *session, req *wire.Request) (r *wire.Reply, err error) {
	if req.At.Handle, err = f.remoteHandle(h, sess); err != nil {
		return nil, err
	}
	return sess.call(req)
}

// remoteHandle returns the client's handle for h in the given session. It opens the file if h is
// lazy or from an earlier session, and fails with ESTALE if the file has been replaced.
func (f *filesystem) remoteHandle(h *handle, sess *session) (uint64, error) {
	if sess == nil {
		return 0, errDisconnected
	}
	h.openMu.Lock()
	defer h.openMu.Unlock()
	switch {
	case h.session == sess:
		return h.remoteFh, nil
	case h.released:
		return 0, syscall.EBADF
	}
	return f.reopen(h, sess)
}

func (f *filesystem) reopen(h *handle, sess *session) (uint64, error) {
	r, err := f.callIn(sess, h.node, &wire.Request{Operation: wire.OpOpen, Flags: h.flags})
	if err != nil {
		return 0, err
	}
	f.nodes.mu.Lock()
	defer f.nodes.mu.Unlock()
	h.session, h.remoteFh = sess, r.Handle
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
		return fuse.ENOTSUP // for example, punching holes
	}
	_, err := f.callHandleAfterWrites(in.Fh, req)
	return status(err)
}
