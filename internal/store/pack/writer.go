package pack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"

	"github.com/datalayer/node-mounts/internal/store/table"
)

const (
	// DefaultPackSize is the default of WriterOptions.PackSize.
	DefaultPackSize = 16 << 20
	// NoLimit is a value for WriterOptions.MaxBytes.
	NoLimit = math.MaxInt64

	// flushSize is how many bytes a Writer collects for one call of the storage.
	flushSize = 512 << 10
	// maxHeldBytes limits the tree chunks that a Writer holds back. A full pack of a node_modules contains about 700 kB.
	maxHeldBytes = 1 << 20
)

// ErrLimit means that a chunk would exceed WriterOptions.MaxBytes, or else is ErrTooManyChunks.
var ErrLimit = errors.New("the data exceeds its limit in the store")

// ErrTooManyChunks is the ErrLimit for a chunk that would exceed MaxChunks together with WriterOptions.Existing. Its
// text may be shown to tenants.
var ErrTooManyChunks = fmt.Errorf(
	"%w: it needs more than %d chunks, which hold about 1 TiB of distinct data, or 16 million small files", ErrLimit, MaxChunks)

var errEnded = errors.New("the packs are already finished or aborted")

// WriterOptions configures a Writer.
type WriterOptions struct {
	// Existing, unless it is nil, has the chunks that need not be stored again. See Reader.Has.
	Existing *Reader
	// NewName returns a name that no pack has had.
	NewName func() string
	// PackSize limits the bytes of a pack that has more than one chunk. It is DefaultPackSize if it is 0.
	PackSize int64
	// MaxBytes limits the bytes of all new packs, including their indexes. With 0, nothing can be stored.
	MaxBytes int64
}

// Writer streams chunks into new packs. It implements Sink, and is safe for concurrent use. It takes a few MiB of
// the heap, and up to 132 bytes of Dir.Tables for each chunk that it has stored. It creates no file before the first.
//
// A chunk reaches the storage some calls later, or in Finish. After an error of the storage, all later calls fail too.
// After ErrLimit or ErrDamaged, it can still be used.
type Writer struct {
	dir     Dir
	options WriterOptions

	mu        sync.Mutex // guards the fields below
	stored    *table.Map[Digest, struct{}]
	maxChunks int64 // that it may store
	bytes     int64 // of all packs, including the current one
	queue     queue // the chunks that are in no pack yet
	finished  []Pack
	current   *packFile // nil between packs
	uploading *packFile // the pack before, which is committed while the current one is filled, or nil
	pending   []byte    // the end of the current pack, which is not written yet
	trees     heldChunks
	scratch   []byte
	err       error
}

// encodedChunk is a chunk in the form in which it is stored.
type encodedChunk struct {
	digest   Digest
	encoding encoding
	stored   []byte
	isTree   bool
}

// heldChunks is the tree chunks that count toward the current pack, but are held back so that they end up next to each
// other: at the end of the pack, or whenever they reach maxHeldBytes.
type heldChunks struct {
	entries []entry // without their offsets
	data    []byte
}

var _ Sink = (*Writer)(nil)

// NewWriter returns a Writer, which the caller must end with Finish or Abort.
func NewWriter(dir Dir, options WriterOptions) *Writer {
	options.PackSize = min(cmp.Or(options.PackSize, DefaultPackSize), MaxPackSize)
	w := &Writer{dir: dir, options: options, stored: table.NewMap[Digest, struct{}](dir.Tables), maxChunks: MaxChunks}
	if options.Existing != nil {
		for _, p := range options.Existing.packs {
			w.maxChunks -= countChunks([]Pack{p.Pack})
		}
	}
	return w
}

// Has implements Sink.
func (w *Writer) Has(d Digest) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.hasLocked(d)
}

// MayHaveLosses implements LossReporter.
func (w *Writer) MayHaveLosses() bool {
	return w.options.Existing == nil || w.options.Existing.MayHaveLosses()
}

func (w *Writer) hasLocked(d Digest) bool {
	if w.stored.Has(d) {
		return true
	}
	return w.options.Existing != nil && w.options.Existing.Has(d)
}

// Bytes returns the size that the new packs would have if Finish were called now.
func (w *Writer) Bytes() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.bytes + w.queue.bytes()
}

// Put implements Sink. Errors: ErrLimit, and those of the storage.
func (w *Writer) Put(ctx context.Context, data []byte) (Digest, error) {
	if len(data) > MaxChunk {
		return Digest{}, fmt.Errorf("storing a chunk of %d bytes, which is more than %d", len(data), MaxChunk)
	}
	d := Sum(data)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil || w.hasLocked(d) {
		return d, w.err
	}
	// Near the limit, only its compressed size shows whether a chunk fits. A large one would multiply the memory.
	isSureToFit := int64(len(data))+Overhead <= w.options.MaxBytes-w.bytes-w.queue.maxBytes
	if !isSureToFit || len(data) > batchSize {
		stored, how := encode(data, &w.scratch)
		return d, w.addLocked(ctx, encodedChunk{digest: d, encoding: how, stored: stored, isTree: isTreeChunk(data)})
	}
	if err := w.admitLocked(ctx, d); err != nil {
		return d, err
	}
	w.queue.push(d, data)
	return d, w.dequeueLocked(ctx, maxBatches)
}

// Copy stores a chunk of a Reader, unless Has is true for it. It verifies the chunk, and does not compress it again.
// Errors: ErrDamaged, ErrLimit, and those of the storage.
func (w *Writer) Copy(ctx context.Context, from *Reader, d Digest) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil || w.hasLocked(d) {
		return w.err
	}
	stored := takeBuffer(chunkBuffers(), 0)
	defer chunkBuffers().Put(stored)
	c, err := from.find(ctx, d, w.scratch, stored)
	if err != nil {
		return err
	}
	w.scratch = c.plain
	return w.addLocked(ctx, encodedChunk{digest: d, encoding: c.encoding, stored: c.stored, isTree: isTreeChunk(c.plain)})
}

// addLocked stores an encoded chunk after those of the queue.
func (w *Writer) addLocked(ctx context.Context, c encodedChunk) error {
	if err := w.drainLocked(ctx); err != nil {
		return err
	}
	if int64(len(c.stored))+Overhead > w.options.MaxBytes-w.bytes {
		return fmt.Errorf("%w: it needs more than %d bytes", ErrLimit, w.options.MaxBytes)
	}
	if err := w.admitLocked(ctx, c.digest); err != nil {
		return err
	}
	return w.appendLocked(ctx, c)
}

// admitLocked counts a chunk as stored. From then on it reaches a pack, or else w.err fails the whole Writer.
func (w *Writer) admitLocked(ctx context.Context, d Digest) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if int64(w.stored.Len()) >= w.maxChunks {
		return ErrTooManyChunks
	}
	w.stored.Set(d, struct{}{})
	return nil
}

// drainLocked appends all chunks of the queue.
func (w *Writer) drainLocked(ctx context.Context) error {
	w.queue.start()
	return w.dequeueLocked(ctx, 0)
}

// dequeueLocked appends the oldest of the started batches, until only keep are left.
func (w *Writer) dequeueLocked(ctx context.Context, keep int) error {
	for len(w.queue.started) > keep {
		b := w.queue.pop()
		for _, c := range b.chunks {
			encoded := encodedChunk{digest: c.digest, encoding: c.encoding, stored: b.data[c.start:c.end], isTree: c.isTree}
			if err := w.appendLocked(ctx, encoded); err != nil {
				return err
			}
		}
	}
	return nil
}

// appendLocked adds an admitted chunk to the current pack.
func (w *Writer) appendLocked(ctx context.Context, c encodedChunk) error {
	size := int64(len(c.stored)) + Overhead
	if w.err = w.makeRoomLocked(ctx, size); w.err != nil {
		return w.err
	}
	w.current.Size += size
	w.current.Chunks++
	w.bytes += size
	e := entry{digest: c.digest, length: int64(len(c.stored)), encoding: c.encoding}
	if !c.isTree {
		w.current.place(e)
		w.pending = append(w.pending, c.stored...)
		return nil
	}
	w.trees.entries = append(w.trees.entries, e)
	w.trees.data = append(w.trees.data, c.stored...)
	if len(w.trees.data)+len(w.trees.entries)*Overhead >= maxHeldBytes {
		w.err = w.placeTreesLocked(ctx)
	}
	return w.err
}

// placeTreesLocked moves the held tree chunks to the end of the current pack.
func (w *Writer) placeTreesLocked(ctx context.Context) error {
	for _, e := range w.trees.entries {
		w.current.place(e)
	}
	for part := range slices.Chunk(w.trees.data, flushSize) {
		if len(w.pending)+len(part) > flushSize {
			if err := w.flushLocked(ctx); err != nil {
				return err
			}
		}
		w.pending = append(w.pending, part...)
	}
	w.trees = heldChunks{entries: w.trees.entries[:0], data: w.trees.data[:0]}
	return nil
}

// makeRoomLocked prepares the current pack and the buffer for a chunk that takes size bytes.
func (w *Writer) makeRoomLocked(ctx context.Context, size int64) (err error) {
	if p := w.current; p != nil {
		isFull := p.Chunks == MaxPackChunks || p.Size+size > w.options.PackSize
		if isFull {
			err = w.commitLocked(ctx)
		} else if int64(len(w.pending))+size > flushSize {
			err = w.flushLocked(ctx)
		}
	}
	if err == nil && w.current == nil {
		w.current, err = createPack(ctx, w.dir, w.options.NewName())
	}
	return err
}

// flushLocked writes the buffer. After an error, an abandoned call may still read it, and w.err keeps it unchanged.
func (w *Writer) flushLocked(ctx context.Context) error {
	if err := w.current.write(ctx, w.pending); err != nil {
		return err
	}
	w.pending = w.pending[:0]
	return nil
}

func (w *Writer) commitLocked(ctx context.Context) error {
	if err := w.placeTreesLocked(ctx); err != nil {
		return err
	}
	if err := w.flushLocked(ctx); err != nil {
		return err
	}
	if err := w.awaitUploadLocked(ctx); err != nil {
		return err
	}
	if err := w.current.startCommit(ctx); err != nil {
		return err
	}
	w.uploading, w.current = w.current, nil
	return nil
}

func (w *Writer) awaitUploadLocked(ctx context.Context) error {
	p := w.uploading
	if p == nil {
		return nil
	}
	w.uploading = nil
	if err := p.awaitCommit(ctx); err != nil {
		return err
	}
	w.finished = append(w.finished, p.Pack)
	return nil
}

// Finish makes all new packs durable, and returns them. There are none if no chunk was new.
func (w *Writer) Finish(ctx context.Context) ([]Pack, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		w.err = w.drainLocked(ctx)
	}
	if w.err == nil && w.current != nil {
		w.err = w.commitLocked(ctx)
	}
	if w.err == nil {
		w.err = w.awaitUploadLocked(ctx)
	}
	if w.err != nil {
		return nil, w.err
	}
	packs := w.finished
	w.finished = nil
	w.err = errEnded
	return packs, nil
}

// Abort deletes the new packs, as far as ctx and the storage allow; the rest are leftovers. It does nothing after a
// successful Finish, so it can be deferred.
func (w *Writer) Abort(ctx context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.err = errEnded
	if w.current != nil {
		w.current.abort()
		w.current = nil
	}
	_ = w.awaitUploadLocked(ctx) // a pack that has failed is at most a leftover
	for _, p := range w.finished {
		if err := w.dir.Storage.Delete(ctx, w.dir.file(p.Name)); err != nil {
			break
		}
	}
	w.finished = nil
}
