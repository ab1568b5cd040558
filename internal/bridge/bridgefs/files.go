package bridgefs

import (
	"errors"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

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
	opening  lock // serializes opening and closing the remote handle
	released bool // guarded by opening
	// isCreating is set from the file's creation until the first close, if the client will permit
	// changing its mode and times.
	isCreating atomic.Bool

	// Guarded by writeQueue.mu.

	errAtOpen   *writeError // the file's last write error at open, which this handle does not report
	errReported *writeError // the last write error that this handle has reported
	unflushed   *session    // the session with writes that the client's filesystem may still fail at flush; nil if none

	// Written with both opening and nodeTable.mu held; read with either.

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

// newHandle registers a handle for a file that the client has just opened, and returns its number. writeErr is
// the file's last write error from before the open.
func (f *filesystem) newHandle(n *node, flags wire.Flags, writeErr *writeError, sess *session, r *wire.Reply) uint64 {
	h := &handle{
		node:      n,
		flags:     flags & (wire.FlagRead | wire.FlagWrite),
		errAtOpen: writeErr,
		session:   sess,
		remoteFh:  r.Handle,
		opening:   newLock(),
	}
	h.isCreating.Store(r.CanSetAttr != 0 && flags&wire.FlagWrite != 0)
	if flags&wire.FlagTruncate != 0 {
		n.writes.clearError(writeErr)
	}
	f.nodes.addHandle(h)
	return f.addHandle(h)
}

// newLazyHandle registers a read-only handle that is not yet open on the client, and returns its number.
func (f *filesystem) newLazyHandle(n *node, writeErr *writeError) uint64 {
	h := &handle{node: n, flags: wire.FlagRead, errAtOpen: writeErr, opening: newLock()}
	f.nodes.addHandle(h)
	return f.addHandle(h)
}

// wireFlags converts the flags of open(2).
func wireFlags(flags uint32) wire.Flags {
	var f wire.Flags
	switch flags & syscall.O_ACCMODE {
	case syscall.O_RDONLY:
		f = wire.FlagRead
	case syscall.O_WRONLY:
		f = wire.FlagWrite
	case syscall.O_RDWR:
		f = wire.FlagRead | wire.FlagWrite
	}
	if flags&syscall.O_TRUNC != 0 {
		f |= wire.FlagTruncate | wire.FlagWrite
	}
	if flags&syscall.O_EXCL != 0 {
		f |= wire.FlagExclusive
	}
	return f
}

// Create implements [fuse.RawFileSystem].
func (f *filesystem) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	from := f.caller(cancel, &in.InHeader)
	dir := f.nodes.get(in.NodeId)
	sess := f.remote.current()
	flags := wireFlags(in.Flags)
	r, err := f.callIn(from, sess, dir, &wire.Request{Operation: wire.OpCreate, Name: name, Flags: flags, Mode: uint64(in.Mode)})
	if err != nil {
		return status(err)
	}
	f.fillEntry(dir, name, &r.Attributes, &out.EntryOut)
	out.Fh = f.newHandle(f.nodes.get(out.NodeId), flags, nil, sess, r)
	return fuse.OK
}

// Open implements [fuse.RawFileSystem].
func (f *filesystem) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	from := f.caller(cancel, &in.InHeader)
	n := f.nodes.get(in.NodeId)
	if n == nil {
		return fuse.Status(syscall.ESTALE)
	}
	sess, err := f.remote.ready(from)
	if err != nil {
		return status(err)
	}
	if err := n.sync(from); err != nil {
		return status(err)
	}
	out.Fh = f.finishRetry(in)
	if out.Fh != 0 {
		return fuse.OK
	}
	flags := wireFlags(in.Flags)
	writeErr := n.writes.lastError()
	if flags != wire.FlagRead {
		f.openLazyHandles(from, n)
	} else if f.nodes.hasNoWriters(n) {
		if isPinned := f.pinCachedContent(from, sess, n); isPinned {
			out.Fh = f.newLazyHandle(n, writeErr)
			// Open it on the client in the background, so that the handle survives an unlink there.
			go f.openLazyHandles(caller{}, n)
			return fuse.OK
		}
	}
	req := &wire.Request{Operation: wire.OpOpen, Flags: flags, Size: blockSize}
	if b := f.blocks.get(blockKey{n.fileID, 0}); b.isReady() && sess.cache.isCurrent(&b.attr) {
		req.Size = 0 // the attributes in the reply validate the cached content
	}
	r, err := f.callIn(from, sess, n, req)
	if err != nil {
		f.expectRetry(&in.InHeader, err)
		return status(err)
	}
	if len(r.Data) > 0 {
		f.blocks.add(&r.Attributes, r.Data)
	}
	f.invalidateAtOpen(from, n, versionOf(&r.Attributes))
	out.Fh = f.newHandle(n, flags, writeErr, sess, r)
	return fuse.OK
}

// pinCachedContent reports whether the whole file is cached and the client would have reported a change,
// so that it can be opened without a round trip. If so, it pins the content to the node. It also
// prefetches the next small files when a directory is being read in order.
func (f *filesystem) pinCachedContent(from caller, sess *session, n *node) bool {
	attr, cached := f.cachedAttr(sess, n)
	if !cached || attr.Size == 0 || attr.Size > maxPrefetchFileSize {
		return false
	}
	dentries := f.nodes.dentriesOf(n)
	if len(dentries) == 0 || !sess.cache.isNotified(dentries[0].dir.fileID) { // none if it was unlinked just now
		return false
	}
	d := dentries[0]
	if names, files := sess.cache.prefetchCandidates(d.dir.fileID, d.name); len(names) > 0 {
		f.blocks.prefetch(names, files, func(names []string) (*wire.Reply, error) {
			return f.callIn(caller{}, sess, d.dir, &wire.Request{Operation: wire.OpReadFiles, Names: names, Size: maxPrefetchFileSize})
		})
	}
	b := f.blocks.get(blockKey{n.fileID, 0})
	if b == nil {
		return false
	}
	if _, err := receive(from, b.ready); err != nil {
		return false
	}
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
	if !errors.Is(err, syscall.ESTALE) {
		return nil
	}
	b := f.nodes.pinnedContent(n)
	if b == nil || !sess.cache.hasSameContent(&b.attr) {
		return nil
	}
	return b
}

// openLazyHandles opens a file on the client for each of its handles that is not open there. Call
// it before the file is unlinked or modified.
func (f *filesystem) openLazyHandles(from caller, n *node) {
	if n == nil {
		return
	}
	for _, h := range f.nodes.handles(n) {
		_, _ = f.remoteHandle(from, h, f.remote.current()) // the next read reports any error
	}
}

// Release implements [fuse.RawFileSystem].
func (f *filesystem) Release(_ <-chan struct{}, in *fuse.ReleaseIn) { f.releaseHandle(in.Fh) }

// releaseHandle removes a file's handle, and closes it on the client in the background: close(2) does not wait
// for Release.
func (f *filesystem) releaseHandle(fh uint64) {
	h := f.removeHandle(fh)
	f.nodes.removeHandle(h)
	f.blocks.release(&h.pattern)
	go h.closeRemote()
}

// closeRemote waits for the file's writes, and then closes the client's handle, if there is one.
func (h *handle) closeRemote() {
	// These waits cannot fail, because nothing interrupts them.
	_ = h.node.sync(caller{}) // including the writeback of mmapped pages
	_ = h.opening.acquire(caller{})
	defer h.opening.release()
	h.released = true
	r, err := h.session.call(caller{}, &wire.Request{Operation: wire.OpClose, At: wire.FileRef{Handle: h.remoteFh}})
	if unflushed := h.node.writes.takeUnflushed(h); unflushed != nil {
		h.node.writes.recordResult(h, unflushed, r, err)
	}
}

// callHandleAfterWrites waits for the file's pending writes, and then sends a request on its
// handle.
func (f *filesystem) callHandleAfterWrites(from caller, h *handle, req *wire.Request) (*wire.Reply, error) {
	if err := h.node.sync(from); err != nil {
		return nil, err
	}
	return f.callHandle(from, h, f.remote.current(), req)
}

func (f *filesystem) callHandle(from caller, h *handle, sess *session, req *wire.Request) (r *wire.Reply, err error) {
	req.At.Handle, err = f.remoteHandle(from, h, sess)
	if err != nil {
		return nil, err
	}
	return sess.call(from, req)
}

// remoteHandle returns the client's handle for h in the given session. It opens the file if h is
// lazy or from an earlier session, and fails with ESTALE if the file has been replaced.
func (f *filesystem) remoteHandle(from caller, h *handle, sess *session) (uint64, error) {
	if sess == nil {
		return 0, errDisconnected
	}
	if err := h.opening.acquire(from); err != nil {
		return 0, err
	}
	defer h.opening.release()
	switch {
	case h.session == sess:
		return h.remoteFh, nil
	case h.released:
		return 0, syscall.EBADF
	}
	r, err := f.callIn(from, sess, h.node, &wire.Request{Operation: wire.OpOpen, Flags: h.flags})
	if err != nil {
		return 0, err
	}
	f.nodes.mu.Lock()
	defer f.nodes.mu.Unlock()
	h.session, h.remoteFh = sess, r.Handle
	return r.Handle, nil
}

// Fallocate implements [fuse.RawFileSystem]. It supports no flags: with FALLOC_FL_KEEP_SIZE, a file
// that looks empty could fill the user's disk.
func (f *filesystem) Fallocate(cancel <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	if in.Mode != 0 {
		return fuse.ENOTSUP
	}
	req := &wire.Request{Operation: wire.OpAllocate, Offset: in.Offset, Size: in.Length}
	_, err := f.callHandleAfterWrites(f.caller(cancel, &in.InHeader), f.handle(in.Fh), req)
	return status(err)
}
