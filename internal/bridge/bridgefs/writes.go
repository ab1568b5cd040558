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

// mostUnderWay is how many bytes may be on their way to the other computer.
const mostUnderWay = 8 << 20

// writes are those to one file that the other end has not answered. Whoever wrote learns at
// the next write if one has failed, and then at every fsync and close.
type writes struct {
	mu    sync.Mutex
	done  sync.Cond
	under []*piece // on their way
	next  *piece   // grows until another one was answered, or it is large
	lost  *loss    // the last one; nil: none since the file was empty
}

// loss is that something was not stored.
type loss struct {
	why  error
	told bool // by an fsync: many programs do not look at what close returns
}

// piece is what was written to a part of a file.
type piece struct {
	by   *handle
	from uint64
	data []byte
}

func (p *piece) to() uint64 { return p.from + uint64(len(p.data)) }

// overlaps says whether a part of a file is on its way; called with mu held.
func (w *writes) overlaps(from, to uint64) bool {
	return slices.ContainsFunc(w.under, func(p *piece) bool { return from < p.to() && p.from < to })
}

// add takes what was written, unless another piece is to be sent before it. It returns what
// is to be sent now, if anything.
func (w *writes) add(h *handle, from uint64, data []byte) (now *piece, added bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for {
		if n := w.next; n != nil && n.by == h && n.to() == from && len(n.data)+len(data) <= largestWrite && !w.overlaps(from, from+uint64(len(data))) {
			n.data = append(n.data, data...)
			return nil, true
		}
		if w.next != nil {
			return w.send(), false
		}
		if !w.overlaps(from, from+uint64(len(data))) {
			break
		}
		w.done.Wait() // they could arrive in another order
	}
	w.next = &piece{h, from, bytes.Clone(data)}
	if len(w.under) == 0 {
		return w.send(), true
	}
	return nil, true
}

// send returns the next piece, which is on its way then; called with mu held.
func (w *writes) send() *piece {
	p := w.next
	if p != nil {
		w.next, w.under = nil, append(w.under, p)
	}
	return p
}

// answered is the end of a piece. It returns what waited for that.
func (w *writes) answered(p *piece) *piece {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.under = slices.DeleteFunc(w.under, func(other *piece) bool { return other == p })
	w.done.Broadcast()
	return w.send()
}

// ended is the end of a write over t, or of what was to store it, for those who ask later
// whether something was lost.
func (w *writes) ended(h *handle, t *talk, r *wire.Reply, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case err != nil:
		w.lost = &loss{why: err}
	case r.Late != 0 && h.late == nil:
		h.late = t
	}
}

// emptied is that a file has nothing any more of which something could be lost.
func (w *writes) emptied(lost *loss) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.lost == lost {
		w.lost = nil
	}
}

// settle waits until all that was written before was answered: what the other end says of the
// file then has it. Others may go on to write. It returns what was lost last.
func (w *writes) settle() *loss {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, p := range append(slices.Clone(w.under), w.next) {
		for p != nil && (p == w.next || slices.Contains(w.under, p)) {
			w.done.Wait()
		}
	}
	return w.lost
}

func (w *writes) settled() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.under) == 0
}

// failed says what was lost since a file was opened. Who goes on writing is told once.
func (w *writes) failed(h *handle, writesOn bool) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.lost == nil || w.lost == h.before || writesOn && w.lost == h.told {
		return nil
	}
	h.told = w.lost
	return w.lost.why
}

// synced is failed for an fsync. What was lost before concerns it too, if none has told of that.
func (w *writes) synced(h *handle) error {
	w.mu.Lock()
	if w.lost != nil && !w.lost.told {
		w.lost.told, h.before = true, nil
	}
	w.mu.Unlock()
	return w.failed(h, false)
}

func (w *writes) isUntold() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lost != nil && !w.lost.told
}

// takeLate returns the talk in which h has written what the disk may still refuse, nil if there is none.
// Who takes it asks the disk: in a later talk, nobody would know.
func (w *writes) takeLate(h *handle) *talk {
	w.mu.Lock()
	defer w.mu.Unlock()
	t := h.late
	h.late = nil
	return t
}

// Write implements [fuse.RawFileSystem].
func (f *filesystem) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	h := f.handle(in.Fh)
	if err := f.write(h, in, data); err != nil {
		f.changed([]wire.ID{h.of.id}) // the kernel may keep what was not written
		return 0, status(err)
	}
	return uint32(len(data)), fuse.OK
}

// write sends what was written. Only the other computer knows where a file ends, so whoever
// appends waits for it; pages of a mapping have their place.
func (f *filesystem) write(h *handle, in *fuse.WriteIn, data []byte) error {
	t := f.remote.now()
	w := &h.of.writes
	isPage := in.WriteFlags&fuse.WRITE_CACHE != 0 // of a mapping: no program hears what this returns
	if !isPage {
		if err := w.failed(h, true); err != nil {
			return err
		}
	}
	if t == nil {
		if isPage {
			w.ended(h, nil, nil, errGone)
		}
		return errGone
	}
	if in.Flags&syscall.O_APPEND != 0 && !isPage {
		w.settle()
		r, err := f.askWith(h, t, &wire.Request{Operation: wire.Write, Flags: wire.Appended, Data: data})
		if err == nil {
			w.ended(h, t, r, nil)
		}
		return err
	}
	_ = f.underWay.Acquire(context.Background(), int64(len(data))) // it has no end that could come first
	for added := false; !added; {
		var now *piece
		now, added = w.add(h, in.Offset, data)
		f.send(now)
	}
	return nil
}

// send sends a piece, and what comes after it.
func (f *filesystem) send(p *piece) {
	if p == nil {
		return
	}
	t := f.remote.now()
	wait := func() (*wire.Reply, error) { return nil, syscall.EIO }
	// After a panic too: every later call on the file waits for this piece.
	defer func() { go f.finish(p, t, wait) }()
	wait = f.beginWrite(p, t)
}

// beginWrite sends a piece, and returns a function that waits for the result.
func (f *filesystem) beginWrite(p *piece, t *talk) (wait func() (*wire.Reply, error)) {
	number, err := f.numberOf(p.by, t)
	if err == nil {
		wait, err = t.begin(&wire.Request{Operation: wire.Write, At: wire.Place{Handle: number}, Offset: p.from, Data: p.data})
	}
	if err != nil {
		return func() (*wire.Reply, error) { return nil, err }
	}
	return wait
}

// finish records the result of a piece, and sends the next one.
func (f *filesystem) finish(p *piece, t *talk, wait func() (*wire.Reply, error)) {
	r, err := wait()
	f.underWay.Release(int64(len(p.data)))
	if err != nil {
		f.changed([]wire.ID{p.by.of.id}) // the kernel has what was not stored
	}
	w := &p.by.of.writes
	w.ended(p.by, t, r, err)
	f.send(w.answered(p))
}

// Flush implements [fuse.RawFileSystem].
func (f *filesystem) Flush(_ <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	h := f.handle(in.Fh)
	w := &h.of.writes
	w.settle()
	if t := w.takeLate(h); t != nil {
		r, err := f.askWith(h, t, &wire.Request{Operation: wire.Flush})
		w.ended(h, t, r, err)
	}
	return status(w.failed(h, false))
}

// Fsync implements [fuse.RawFileSystem].
func (f *filesystem) Fsync(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	h := f.handle(in.Fh)
	w := &h.of.writes
	w.settle()
	t := w.takeLate(h)
	isLate := t != nil
	if !isLate {
		t = f.remote.now()
	}
	r, err := f.askWith(h, t, &wire.Request{Operation: wire.Sync})
	if isLate || !errors.Is(err, errGone) { // else the other computer has it, and can store it later
		w.ended(h, t, r, err)
	}
	if lost := w.synced(h); lost != nil {
		return status(lost)
	}
	return status(err)
}
