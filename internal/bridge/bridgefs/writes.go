package bridgefs

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// maxInFlightBytes limits the written bytes that the client (the user's computer) has not
	// acknowledged. Each chunk counts chunkOverhead more, so that small ones leave slots for reads.
	maxInFlightBytes = 8 << 20
	chunkOverhead    = maxInFlightBytes / (wire.Slots * 3 / 4)

	// writeDelay is how long a chunk collects adjacent writes, unless a call waits for it.
	writeDelay = 10 * time.Millisecond
)

// writeQueue holds the asynchronous writes to one file. A failure is reported once by the next
// write, and then by every fsync and close.
type writeQueue struct {
	mu      sync.Mutex  // guards the fields below, writeError.synced, and the handles' error state
	chunks  []*chunk    // not yet acknowledged, oldest first; only the last can be open
	lastErr *writeError // nil if no write has failed since the file was last truncated to 0
}

// writeError is the failure of an asynchronous write.
type writeError struct {
	err    error
	synced bool // an fsync has reported it; close does not count, because many programs ignore its result
}

// chunk is a contiguous range of written data, followed by a change of attributes. Either may be empty.
type chunk struct {
	handle *handle
	offset uint64
	data   []byte
	change attrChange

	isOpen bool          // more can be added; guarded by writeQueue.mu, as are the fields above until then
	sealed chan struct{} // closed when isOpen is cleared
	sent   chan struct{} // closed when it has been sent, or has failed
	done   chan struct{} // closed when its result has been recorded
}

func (c *chunk) end() uint64 { return c.offset + uint64(len(c.data)) }

// conflicts reports whether the order of two chunks matters. The client executes requests concurrently.
func (c *chunk) conflicts(other *chunk) bool {
	changesAttributes := c.change.Mask != 0 || other.change.Mask != 0
	overlaps := c.offset < other.end() && other.offset < c.end()
	return changesAttributes || overlaps
}

// canAppend reports whether data of this size can be added to the chunk. The size is 0 for a change
// of attributes. writeQueue.mu must be held.
func (c *chunk) canAppend(h *handle, offset uint64, size int) bool {
	if !c.isOpen || c.handle != h {
		return false
	}
	if size == 0 {
		return true
	}
	isAdjacent := c.change.Mask == 0 && c.end() == offset
	return isAdjacent && len(c.data)+size <= maxWriteSize
}

// add queues data or a change of attributes. If that needs a new chunk it returns the chunk, which the
// caller must send.
func (w *writeQueue) add(h *handle, offset uint64, data []byte, change attrChange) *chunk {
	w.mu.Lock()
	defer w.mu.Unlock()
	if n := len(w.chunks); n > 0 {
		last := w.chunks[n-1]
		if last.canAppend(h, offset, len(data)) {
			last.data = append(last.data, data...)
			last.change = last.change.then(change)
			return nil
		}
		last.sealLocked()
	}
	c := &chunk{
		handle: h, offset: offset, data: bytes.Clone(data), change: change,
		isOpen: true, sealed: make(chan struct{}), sent: make(chan struct{}), done: make(chan struct{}),
	}
	w.chunks = append(w.chunks, c)
	return c
}

// sealLocked stops adding to a chunk, so that it is sent. writeQueue.mu must be held.
func (c *chunk) sealLocked() {
	if c.isOpen {
		c.isOpen = false
		close(c.sealed)
	}
}

// awaitTurn blocks until a chunk is complete, the earlier ones have been sent, and those that conflict
// with it have been executed.
func (w *writeQueue) awaitTurn(c *chunk) {
	select {
	case <-c.sealed:
	case <-time.After(writeDelay):
	}
	w.mu.Lock()
	c.sealLocked()
	earlier := slices.Clone(w.chunks[:slices.Index(w.chunks, c)])
	w.mu.Unlock()
	for _, other := range earlier {
		<-other.sent
		if c.conflicts(other) {
			<-other.done
		}
	}
}

// complete removes a chunk whose result has been recorded.
func (w *writeQueue) complete(c *chunk) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.chunks = slices.DeleteFunc(w.chunks, func(other *chunk) bool { return other == c })
	close(c.done)
}

// queued returns the effect that the queue will have on the file's attributes, as far as it is known.
// Size is the end of the last written byte.
func (w *writeQueue) queued() (all attrChange) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.chunks {
		if len(c.data) > 0 {
			all.Mask &^= wire.AttrMtime // the write sets it to the client's time
			all.Size = max(all.Size, c.end())
		}
		all = all.then(c.change)
	}
	return all
}

// recordResult records the outcome of a write, flush, sync or close, for later calls to report.
func (w *writeQueue) recordResult(h *handle, sess *session, r *wire.Reply, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case errors.Is(err, syscall.EINTR): // a program would repeat the call forever
		w.lastErr = &writeError{err: errDisconnected}
	case err != nil:
		w.lastErr = &writeError{err: err}
	case r.DeferredErrors != 0 && h.unflushed == nil:
		h.unflushed = sess
	}
}

// clearError clears the write error after the file was truncated to 0, unless a newer one has
// occurred.
func (w *writeQueue) clearError(writeErr *writeError) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.lastErr == writeErr {
		w.lastErr = nil
	}
}

// sync sends the node's queued writes and blocks until they have completed, so that the client's
// attributes reflect them. It does not block later writes. It fails only with EINTR, and does nothing for
// a nil node.
func (n *node) sync(from caller) error {
	if n == nil {
		return nil
	}
	n.writes.mu.Lock()
	all := slices.Clone(n.writes.chunks)
	for _, c := range all {
		c.sealLocked()
	}
	n.writes.mu.Unlock()
	for _, c := range all {
		if _, err := receive(from, c.done); err != nil {
			return err
		}
	}
	return nil
}

func (w *writeQueue) lastError() *writeError {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lastErr
}

func (w *writeQueue) idle() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.chunks) == 0
}

// hasQueuedWrites reports whether the client has yet to acknowledge writes to a file.
func (f *filesystem) hasQueuedWrites(id wire.FileID) bool {
	n := f.nodes.getByFileID(id)
	return n != nil && !n.writes.idle()
}

// checkError returns the last write error since h was opened.
func (w *writeQueue) checkError(h *handle) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.checkErrorLocked(h)
}

func (w *writeQueue) checkErrorLocked(h *handle) error {
	if w.lastErr == nil || w.lastErr == h.errAtOpen {
		return nil
	}
	h.errReported = w.lastErr
	return w.lastErr.err
}

// checkErrorForWrite returns the last write error since h was opened, unless h has already reported that error.
func (w *writeQueue) checkErrorForWrite(h *handle) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.lastErr == h.errReported {
		return nil
	}
	return w.checkErrorLocked(h)
}

// checkErrorForSync returns the last write error since h was opened, for fsync. It also returns an error from before h
// was opened, if no fsync has reported that yet.
func (w *writeQueue) checkErrorForSync(h *handle) error {
	w.mu.Lock()
	if w.lastErr != nil && !w.lastErr.synced {
		w.lastErr.synced = true
		h.errAtOpen = nil
	}
	w.mu.Unlock()
	return w.checkError(h)
}

func (w *writeQueue) hasUnsyncedError() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lastErr != nil && !w.lastErr.synced
}

// takeUnflushed returns and clears the session in which h has writes that may still fail at flush,
// or nil. The caller must flush in that session: a later one reopens the file and would miss the
// error.
func (w *writeQueue) takeUnflushed(h *handle) *session {
	w.mu.Lock()
	defer w.mu.Unlock()
	sess := h.unflushed
	h.unflushed = nil
	return sess
}

// Write implements [fuse.RawFileSystem].
func (f *filesystem) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	h := f.handle(in.Fh)
	if err := f.write(f.caller(cancel, &in.InHeader), h, in, data); err != nil {
		f.invalidate([]wire.FileID{h.node.fileID}) // the page cache may hold the data that was not written
		return 0, status(err)
	}
	return uint32(len(data)), fuse.OK
}

// write queues a write. O_APPEND writes are synchronous, because only the client knows where the
// file ends. The writeback of an mmapped page ignores O_APPEND.
func (f *filesystem) write(from caller, h *handle, in *fuse.WriteIn, data []byte) error {
	sess := f.remote.current()
	w := &h.node.writes
	isPage := in.WriteFlags&fuse.WRITE_CACHE != 0 // writeback of an mmapped page: no process sees the result
	if !isPage {
		if err := w.checkErrorForWrite(h); err != nil {
			return err
		}
	}
	if sess == nil {
		if isPage {
			w.recordResult(h, nil, nil, errDisconnected)
		}
		return errDisconnected
	}
	if in.Flags&syscall.O_APPEND != 0 && !isPage {
		return f.append(from, h, sess, data)
	}
	return f.enqueue(from, h, in.Offset, data, attrChange{})
}

func (f *filesystem) append(from caller, h *handle, sess *session, data []byte) error {
	if err := h.node.sync(from); err != nil {
		return err
	}
	if err := f.reserve(from, len(data)); err != nil {
		return err
	}
	defer f.writeBudget.Release(int64(len(data)))
	// Copy the data: go-fuse reuses the buffer, and a canceled request can outlive this call.
	r, err := f.callHandle(from, h, sess, &wire.Request{Operation: wire.OpWrite, Flags: wire.FlagAppend, Data: bytes.Clone(data)})
	if err != nil {
		return err
	}
	h.node.writes.recordResult(h, sess, r, nil)
	return nil
}

// reserve takes size bytes from the write budget. It fails only with EINTR.
func (f *filesystem) reserve(from caller, size int) error {
	if f.writeBudget.TryAcquire(int64(size)) {
		return nil
	}
	ctx, cancel := context.WithCancel(context.Background())
	acquired := make(chan error, 1)
	go func() { acquired <- f.writeBudget.Acquire(ctx, int64(size)) }()
	_, err := receive(from, acquired)
	cancel()
	if err == nil {
		return nil
	}
	if lateErr := <-acquired; lateErr == nil {
		return nil // the bytes became available just before the cancellation
	}
	return err
}

// enqueue queues data or a change of attributes, and sends it in the background. It fails only with
// EINTR.
func (f *filesystem) enqueue(from caller, h *handle, offset uint64, data []byte, change attrChange) error {
	if err := f.reserve(from, len(data)+chunkOverhead); err != nil {
		return err
	}
	if c := h.node.writes.add(h, offset, data, change); c != nil {
		go f.writeChunk(c)
	} else {
		f.writeBudget.Release(chunkOverhead)
	}
	return nil
}

// writeChunk sends a chunk when it is its turn, and records the result.
func (f *filesystem) writeChunk(c *chunk) {
	n := c.handle.node
	n.writes.awaitTurn(c)
	sess := f.remote.current()
	var r *wire.Reply
	pending, err := f.startWrite(c, sess)
	close(c.sent)
	if err == nil {
		r, err = sess.wait(caller{}, pending)
	}
	f.writeBudget.Release(int64(len(c.data)) + chunkOverhead)
	if err != nil {
		f.invalidate([]wire.FileID{n.fileID}) // the page cache holds data that was not written
	}
	n.writes.recordResult(c.handle, sess, r, err)
	n.writes.complete(c)
}

func (f *filesystem) startWrite(c *chunk, sess *session) (*call, error) {
	remoteFh, err := f.remoteHandle(caller{}, c.handle, sess)
	if err != nil {
		return nil, err
	}
	req := c.change.request(wire.OpWrite)
	if c.change.Mask != 0 {
		req.At, _ = f.nodes.fileRef(c.handle.node, sess) // setting times needs the path; the client reports if there is none
	}
	req.At.Handle = remoteFh
	req.Offset, req.Data = c.offset, c.data
	return sess.start(caller{}, req)
}

// Flush implements [fuse.RawFileSystem]. It does not return EINTR, which most programs take for success.
func (f *filesystem) Flush(cancel <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	from := f.caller(cancel, &in.InHeader)
	h := f.handle(in.Fh)
	w := &h.node.writes
	h.isCreating.Store(false)
	if err := h.node.sync(from); err != nil {
		return status(errDisconnected)
	}
	if sess := w.takeUnflushed(h); sess != nil {
		r, err := f.callHandle(from, h, sess, &wire.Request{Operation: wire.OpFlush})
		w.recordResult(h, sess, r, err)
	}
	err := w.checkError(h)
	return status(err)
}

// Fsync implements [fuse.RawFileSystem].
func (f *filesystem) Fsync(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	from := f.caller(cancel, &in.InHeader)
	h := f.handle(in.Fh)
	w := &h.node.writes
	if err := h.node.sync(from); err != nil {
		return status(err)
	}
	sess := w.takeUnflushed(h)
	hasUnflushed := sess != nil
	if !hasUnflushed {
		sess = f.remote.current()
	}
	r, err := f.callHandle(from, h, sess, &wire.Request{Operation: wire.OpSync})
	// A disconnect is not a write error if everything was flushed: the client has the data, and a
	// later fsync can succeed.
	gotNoReply := errors.Is(err, errDisconnected) || errors.Is(err, syscall.EINTR)
	if hasUnflushed || !gotNoReply {
		w.recordResult(h, sess, r, err)
	}
	if writeErr := w.checkErrorForSync(h); writeErr != nil {
		return status(writeErr)
	}
	return status(err)
}
