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

// maxInFlightBytes is how many bytes may be on their way to the other computer.
const maxInFlightBytes = 8 << 20

// writeQueue are those to one file that the other end has not answered. Whoever wrote learns at
// the next write if one has failed, and then at every fsync and close.
type writeQueue struct {
	mu       sync.Mutex
	done     sync.Cond
	inFlight []*chunk    // on their way
	next     *chunk      // grows until another one was answered, or it is large
	lastErr  *writeError // the last one; nil: none since the file was empty
}

// writeError is that something was not stored.
type writeError struct {
	err    error
	synced bool // by an fsync: many programs do not look at what close returns
}

// chunk is what was written to a part of a file.
type chunk struct {
	handle *handle
	offset uint64
	data   []byte
}

func (p *chunk) end() uint64 { return p.offset + uint64(len(p.data)) }

// overlapsLocked says whether a part of a file is on its way; called with mu held.
func (w *writeQueue) overlapsLocked(from, to uint64) bool {
	return slices.ContainsFunc(w.inFlight, func(p *chunk) bool { return from < p.end() && p.offset < to })
}

// add takes what was written, unless another piece is to be sent before it. It returns what
// is to be sent now, if anything.
func (w *writeQueue) add(h *handle, from uint64, data []byte) (now *chunk, added bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for {
		if n := w.next; n != nil && n.handle == h && n.end() == from && len(n.data)+len(data) <= maxWriteSize && !w.overlapsLocked(from, from+uint64(len(data))) {
			n.data = append(n.data, data...)
			return nil, true
		}
		if w.next != nil {
			return w.dequeueLocked(), false
		}
		if !w.overlapsLocked(from, from+uint64(len(data))) {
			break
		}
		w.done.Wait() // they could arrive in another order
	}
	w.next = &chunk{h, from, bytes.Clone(data)}
	if len(w.inFlight) == 0 {
		return w.dequeueLocked(), true
	}
	return nil, true
}

// dequeueLocked returns the next piece, which is on its way then; called with mu held.
func (w *writeQueue) dequeueLocked() *chunk {
	p := w.next
	if p != nil {
		w.next, w.inFlight = nil, append(w.inFlight, p)
	}
	return p
}

// complete is the end of a piece. It returns what waited for that.
func (w *writeQueue) complete(p *chunk) *chunk {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.inFlight = slices.DeleteFunc(w.inFlight, func(other *chunk) bool { return other == p })
	w.done.Broadcast()
	return w.dequeueLocked()
}

// recordResult is the end of a write over t, or of what was to store it, for those who ask later
// whether something was lost.
func (w *writeQueue) recordResult(h *handle, t *session, r *wire.Reply, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case err != nil:
		w.lastErr = &writeError{err: err}
	case r.DeferredErrors != 0 && h.unflushed == nil:
		h.unflushed = t
	}
}

// clearError is that a file has nothing any more of which something could be lost.
func (w *writeQueue) clearError(writeErr *writeError) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.lastErr == writeErr {
		w.lastErr = nil
	}
}

// wait waits until all that was written before was answered: what the other end says of the
// file then has it. Others may go on to write. It returns what was lost last.
func (w *writeQueue) wait() *writeError {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, p := range append(slices.Clone(w.inFlight), w.next) {
		for p != nil && (p == w.next || slices.Contains(w.inFlight, p)) {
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

// checkError says what was lost since a file was opened. Who goes on writing is told once.
func (w *writeQueue) checkError(h *handle, isWrite bool) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.lastErr == nil || w.lastErr == h.errAtOpen || isWrite && w.lastErr == h.errReported {
		return nil
	}
	h.errReported = w.lastErr
	return w.lastErr.err
}

// checkErrorForSync is failed for an fsync. What was lost before concerns it too, if none has told of that.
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

// takeUnflushed returns the talk in which h has written what the disk may still refuse, nil if there is none.
// Who takes it asks the disk: in a later talk, nobody would know.
func (w *writeQueue) takeUnflushed(h *handle) *session {
	w.mu.Lock()
	defer w.mu.Unlock()
	t := h.unflushed
	h.unflushed = nil
	return t
}

// Write implements [fuse.RawFileSystem].
func (f *filesystem) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	h := f.handle(in.Fh)
	if err := f.write(h, in, data); err != nil {
		f.invalidate([]wire.FileID{h.node.fileID}) // the kernel may keep what was not written
		return 0, status(err)
	}
	return uint32(len(data)), fuse.OK
}

// write sends what was written. Only the other computer knows where a file ends, so whoever
// appends waits for it; pages of a mapping have their place.
func (f *filesystem) write(h *handle, in *fuse.WriteIn, data []byte) error {
	t := f.remote.current()
	w := &h.node.writes
	isPage := in.WriteFlags&fuse.WRITE_CACHE != 0 // of a mapping: no program hears what this returns
	if !isPage {
		if err := w.checkError(h, true); err != nil {
			return err
		}
	}
	if t == nil {
		if isPage {
			w.recordResult(h, nil, nil, errDisconnected)
		}
		return errDisconnected
	}
	if in.Flags&syscall.O_APPEND != 0 && !isPage {
		w.wait()
		r, err := f.callHandle(h, t, &wire.Request{Operation: wire.OpWrite, Flags: wire.FlagAppend, Data: data})
		if err == nil {
			w.recordResult(h, t, r, nil)
		}
		return err
	}
	_ = f.writeBudget.Acquire(context.Background(), int64(len(data))) // it has no end that could come first
	for added := false; !added; {
		var now *chunk
		now, added = w.add(h, in.Offset, data)
		f.send(now)
	}
	return nil
}

// send sends a piece, and what comes after it.
func (f *filesystem) send(p *chunk) {
	if p == nil {
		return
	}
	t := f.remote.current()
	wait := func() (*wire.Reply, error) { return nil, syscall.EIO }
	// After a panic too: every later call on the file waits for this piece.
	defer func() { go f.finish(p, t, wait) }()
	wait = f.beginWrite(p, t)
}

// beginWrite sends a piece, and returns a function that waits for the result.
func (f *filesystem) beginWrite(p *chunk, t *session) (wait func() (*wire.Reply, error)) {
	number, err := f.remoteHandle(p.handle, t)
	if err == nil {
		wait, err = t.send(&wire.Request{Operation: wire.OpWrite, At: wire.FileRef{Handle: number}, Offset: p.offset, Data: p.data})
	}
	if err != nil {
		return func() (*wire.Reply, error) { return nil, err }
	}
	return wait
}

// finish records the result of a piece, and sends the next one.
func (f *filesystem) finish(p *chunk, t *session, wait func() (*wire.Reply, error)) {
	r, err := wait()
	f.writeBudget.Release(int64(len(p.data)))
	if err != nil {
		f.invalidate([]wire.FileID{p.handle.node.fileID}) // the kernel has what was not stored
	}
	w := &p.handle.node.writes
	w.recordResult(p.handle, t, r, err)
	f.send(w.complete(p))
}

// Flush implements [fuse.RawFileSystem].
func (f *filesystem) Flush(_ <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	h := f.handle(in.Fh)
	w := &h.node.writes
	w.wait()
	if t := w.takeUnflushed(h); t != nil {
		r, err := f.callHandle(h, t, &wire.Request{Operation: wire.OpFlush})
		w.recordResult(h, t, r, err)
	}
	return status(w.checkError(h, false))
}

// Fsync implements [fuse.RawFileSystem].
func (f *filesystem) Fsync(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	h := f.handle(in.Fh)
	w := &h.node.writes
	w.wait()
	t := w.takeUnflushed(h)
	isUnflushed := t != nil
	if !isUnflushed {
		t = f.remote.current()
	}
	r, err := f.callHandle(h, t, &wire.Request{Operation: wire.OpSync})
	if isUnflushed || !errors.Is(err, errDisconnected) { // else the other computer has it, and can store it later
		w.recordResult(h, t, r, err)
	}
	if writeErr := w.checkErrorForSync(h); writeErr != nil {
		return status(writeErr)
	}
	return status(err)
}
