package bridgefs

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// maxInFlightBytes limits the written bytes that the client (the user's computer) has not
// acknowledged.
const maxInFlightBytes = 8 << 20

// writeQueue holds the asynchronous writes to one file. A failure is reported once by the next
// write, and then by every fsync and close.
type writeQueue struct {
	mu       sync.Mutex  // guards the fields below, writeError.synced, and the handles' error state
	done     sync.Cond   // signaled when a chunk completes
	inFlight []*chunk    // sent, not yet acknowledged
	next     *chunk      // not yet sent; collects adjacent writes until it is full or a chunk in flight completes
	lastErr  *writeError // nil if no write has failed since the file was last truncated to 0
}

// writeError is the failure of an asynchronous write.
type writeError struct {
	err    error
	synced bool // an fsync has reported it; close does not count, because many programs ignore its result
}

// chunk is a contiguous range of written data.
type chunk struct {
	handle *handle
	offset uint64
	data   []byte
}

func (c *chunk) end() uint64 { return c.offset + uint64(len(c.data)) }

// overlapsLocked reports whether a chunk in flight overlaps the range. w.mu must be held.
func (w *writeQueue) overlapsLocked(start, end uint64) bool {
	return slices.ContainsFunc(w.inFlight, func(c *chunk) bool { return start < c.end() && c.offset < end })
}

// add queues data. It returns a chunk that the caller must send now, if any. If added is false, the
// caller must call add again after sending it.
func (w *writeQueue) add(h *handle, start uint64, data []byte) (toSend *chunk, added bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for {
		if n := w.next; n != nil && n.handle == h && n.end() == start && len(n.data)+len(data) <= maxWriteSize && !w.overlapsLocked(start, start+uint64(len(data))) {
			n.data = append(n.data, data...)
			return nil, true
		}
		if w.next != nil {
			return w.dequeueLocked(), false
		}
		if !w.overlapsLocked(start, start+uint64(len(data))) {
			break
		}
		w.done.Wait() // the client may execute overlapping writes in either order
	}
	w.next = &chunk{h, start, bytes.Clone(data)}
	if len(w.inFlight) == 0 {
		return w.dequeueLocked(), true
	}
	return nil, true
}

// dequeueLocked marks the next chunk as in flight and returns it, or nil if there is none. w.mu
// must be held.
func (w *writeQueue) dequeueLocked() *chunk {
	c := w.next
	if c != nil {
		w.next, w.inFlight = nil, append(w.inFlight, c)
	}
	return c
}

// complete removes a finished chunk, and returns the next chunk to send, if any.
func (w *writeQueue) complete(c *chunk) *chunk {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.inFlight = slices.DeleteFunc(w.inFlight, func(other *chunk) bool { return other == c })
	w.done.Broadcast()
	return w.dequeueLocked()
}

// recordResult records the outcome of a write, flush, sync or close, for later calls to report.
func (w *writeQueue) recordResult(h *handle, sess *session, r *wire.Reply, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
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

// wait blocks until all writes queued before the call have completed, so that the client's
// attributes reflect them. It does not block later writes. It returns the last write error.
func (w *writeQueue) wait() *writeError {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range append(slices.Clone(w.inFlight), w.next) {
		for c != nil && (c == w.next || slices.Contains(w.inFlight, c)) {
			w.done.Wait()
		}
	}
	return w.lastErr
}

func (w *writeQueue) idle() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.inFlight) == 0
}

// checkError returns the last write error since h was opened. If isWrite is set, it returns each
// error only once.
func (w *writeQueue) checkError(h *handle, isWrite bool) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.lastErr == nil || w.lastErr == h.errAtOpen || isWrite && w.lastErr == h.errReported {
		return nil
	}
	h.errReported = w.lastErr
	return w.lastErr.err
}

// checkErrorForSync is checkError for fsync. It also returns an error from before h was opened, if
// no fsync has reported that yet.
func (w *writeQueue) checkErrorForSync(h *handle) error {
	w.mu.Lock()
	if w.lastErr != nil && !w.lastErr.synced {
		w.lastErr.synced, h.errAtOpen = true, nil
	}
	w.mu.Unlock()
	return w.checkError(h, false)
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
func (f *filesystem) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	h := f.handle(in.Fh)
	if err := f.write(h, in, data); err != nil {
		f.invalidate([]wire.FileID{h.node.fileID}) // the page cache may hold the data that was not written
		return 0, status(err)
	}
	return uint32(len(data)), fuse.OK
}

// write queues a write. O_APPEND writes are synchronous, because only the client knows where the
// file ends. The writeback of an mmapped page ignores O_APPEND.
func (f *filesystem) write(h *handle, in *fuse.WriteIn, data []byte) error {
	sess := f.remote.current()
	w := &h.node.writes
	isPage := in.WriteFlags&fuse.WRITE_CACHE != 0 // writeback of an mmapped page: no process sees the result
	if !isPage {
		if err := w.checkError(h, true); err != nil {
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
		w.wait()
		r, err := f.callHandle(h, sess, &wire.Request{Operation: wire.OpWrite, Flags: wire.FlagAppend, Data: data})
		if err == nil {
			w.recordResult(h, sess, r, nil)
		}
		return err
	}
	_ = f.writeBudget.Acquire(context.Background(), int64(len(data))) // cannot fail with this context
	for added := false; !added; {
		var toSend *chunk
		toSend, added = w.add(h, in.Offset, data)
		f.send(toSend)
	}
	return nil
}

// send sends a chunk, if it is not nil, and completes it in the background.
func (f *filesystem) send(c *chunk) {
	if c == nil {
		return
	}
	sess := f.remote.current()
	wait := func() (*wire.Reply, error) { return nil, syscall.EIO }
	// Deferred so that it also runs after a panic: every later operation on the file waits for this
	// chunk.
	defer func() { go f.awaitWrite(c, sess, wait) }()
	wait = f.beginWrite(c, sess)
}

// beginWrite sends a chunk, and returns a function that waits for the result.
func (f *filesystem) beginWrite(c *chunk, sess *session) (wait func() (*wire.Reply, error)) {
	remoteFh, err := f.remoteHandle(c.handle, sess)
	if err == nil {
		wait, err = sess.send(&wire.Request{Operation: wire.OpWrite, At: wire.FileRef{Handle: remoteFh}, Offset: c.offset, Data: c.data})
	}
	if err != nil {
		return func() (*wire.Reply, error) { return nil, err }
	}
	return wait
}

// awaitWrite waits for the result of a chunk, records it, and sends the next chunk.
func (f *filesystem) awaitWrite(c *chunk, sess *session, wait func() (*wire.Reply, error)) {
	r, err := wait()
	f.writeBudget.Release(int64(len(c.data)))
	if err != nil {
		f.invalidate([]wire.FileID{c.handle.node.fileID}) // the page cache holds data that was not written
	}
	w := &c.handle.node.writes
	w.recordResult(c.handle, sess, r, err)
	f.send(w.complete(c))
}

// Flush implements [fuse.RawFileSystem].
func (f *filesystem) Flush(_ <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	h := f.handle(in.Fh)
	w := &h.node.writes
	w.wait()
	if sess := w.takeUnflushed(h); sess != nil {
		r, err := f.callHandle(h, sess, &wire.Request{Operation: wire.OpFlush})
		w.recordResult(h, sess, r, err)
	}
	return status(w.checkError(h, false))
}

// Fsync implements [fuse.RawFileSystem].
func (f *filesystem) Fsync(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	h := f.handle(in.Fh)
	w := &h.node.writes
	w.wait()
	sess := w.takeUnflushed(h)
	hasUnflushed := sess != nil
	if !hasUnflushed {
		sess = f.remote.current()
	}
	r, err := f.callHandle(h, sess, &wire.Request{Operation: wire.OpSync})
	// A disconnect is not a write error if everything was flushed: the client has the data, and a
	// later fsync can succeed.
	if hasUnflushed || !errors.Is(err, errDisconnected) {
		w.recordResult(h, sess, r, err)
	}
	if writeErr := w.checkErrorForSync(h); writeErr != nil {
		return status(writeErr)
	}
	return status(err)
}
