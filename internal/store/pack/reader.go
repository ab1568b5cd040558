package pack

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/datalayer/node-mounts/internal/store/table"
)

// Reader reads the chunks of a set of packs. It implements Source and Prefetcher, holds no file of the storage open, and
// is safe for concurrent use. It takes 48 bytes of Dir.Tables for each chunk (see MaxChunks), and 4 MiB of the heap for a
// cache. If it reads much without a Dir.Cache, it also takes up to 128 MiB of that disk.
type Reader struct {
	dir       Dir
	packs     []openPack
	byName    map[string]int
	locations *locations
	cache     cache
	local     *localPacks
	ahead     *readAhead

	mu sync.Mutex // guards the field damaged of all packs
}

var _ Source = (*Reader)(nil)

type openPack struct {
	Pack
	index index // shorter than Chunks if the file is missing or truncated
	// damaged has the chunks that Verify has found damaged. While it is nil, Pack.Damaged applies to all chunks.
	damaged map[Digest]bool
	// unconfirmed is nil unless Refresh has taken the index from the cache.
	unconfirmed *confirmation
}

// Open reads the indexes of the packs. A pack that is missing or truncated is no error: the Reader lacks its chunks.
// Errors: ErrDamaged if there are more than MaxChunks, and those of the storage.
func Open(ctx context.Context, dir Dir, packs []Pack) (*Reader, error) {
	if len(packs) > maxPacks || countChunks(packs) > MaxChunks {
		return nil, fmt.Errorf("%w: the record lists more than %d packs or %d chunks", ErrDamaged, maxPacks, MaxChunks)
	}
	if dir.CacheUse == Bypass {
		dir.Cache = nil
	}
	r := &Reader{dir: dir, byName: map[string]int{}, local: newLocalPacks(dir)}
	r.cache.readRange = r.readWindow
	for _, p := range packs {
		if _, isRepeated := r.byName[p.Name]; !isRepeated {
			r.byName[p.Name] = len(r.packs)
			r.packs = append(r.packs, openPack{Pack: p})
		}
	}
	r.ahead = newReadAhead(ctx, r.packs, r.local)
	if err := r.readIndexes(ctx); err != nil {
		r.Close()
		return nil, err
	}
	r.locations = newLocations(dir.Tables, r.packs)
	return r, nil
}

func countChunks(packs []Pack) (chunks int64) {
	for _, p := range packs {
		if p.isPlausible() {
			chunks += p.Chunks
		}
	}
	return chunks
}

func setOf(digests []Digest) map[Digest]bool {
	set := map[Digest]bool{}
	for _, d := range digests {
		set[d] = true
	}
	return set
}

func (r *Reader) readIndexes(ctx context.Context) error {
	const parallelReads = 16
	size := 0
	for i := range r.packs {
		p := &r.packs[i]
		p.index.start = size
		size += int(countChunks([]Pack{p.Pack})) * Overhead
	}
	all := table.NewArray[byte](r.dir.Tables, size)
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelReads)
	for i := range r.packs {
		p := &r.packs[i]
		if !p.isPlausible() {
			continue
		}
		p.index.all = all
		group.Go(func() error { return r.readIndex(ctx, p) })
	}
	return group.Wait()
}

func (r *Reader) readIndex(ctx context.Context, p *openPack) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	size := p.Chunks * Overhead
	var trees int64 // the bytes before the index
	var tail []byte
	err := p.index.all.Fill(p.index.start, int(size), func(index []byte) (err error) {
		if r.local.readIndex(p, index) {
			p.index.count = int(p.Chunks)
			return nil
		}
		buffer := index
		if r.dir.Cache != nil && !r.local.has(p, int(p.Chunks)-1) {
			trees = p.likelyTreeBytes()
			buffer = make([]byte, trees+size)
		}
		tail, err = r.dir.readRange(ctx, p.Name, p.indexOffset()-trees, buffer)
		p.index.count = copy(index, tail[min(trees, int64(len(tail))):]) / Overhead
		return err
	})
	if isComplete := int64(len(tail)) == trees+size; isComplete {
		if file := r.local.keep(p, p.indexOffset()-trees, tail); file != nil {
			sealIndex(file, p.Pack, tail[trees:])
		}
	}
	return err
}

// likelyTreeBytes guesses how much of a pack's end its tree chunks take. They are fetched with the index, which saves a
// round trip for each pack. Those of Python packages or a node_modules take about 85 bytes for each chunk.
func (p Pack) likelyTreeBytes() int64 {
	const perChunk = 128
	return min(max(p.Chunks*perChunk, minWindow), maxHeldBytes, p.indexOffset())
}

// copies yields each place where a chunk is stored. There are several after damage has been healed.
func (r *Reader) copies(d Digest) iter.Seq2[location, entry] {
	return func(yield func(location, entry) bool) {
		var room [4]location
		for _, l := range r.locations.appendMatches(room[:0], d) {
			e := r.packs[l.pack()].index.at(l.entry())
			if e.digest == d && !yield(l, e) {
				return
			}
		}
	}
}

func (r *Reader) isDamaged(l location, d Digest) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := &r.packs[l.pack()]
	if p.damaged == nil {
		return p.Damaged
	}
	return p.damaged[d]
}

// Has reports whether a pack has a copy of the chunk that neither Pack.Damaged nor Verify calls into doubt. It
// reads nothing.
func (r *Reader) Has(d Digest) bool {
	for l := range r.copies(d) {
		if !r.isDamaged(l, d) {
			return true
		}
	}
	return false
}

// MayHaveLosses reports whether a pack is missing, truncated, or marked as damaged.
func (r *Reader) MayHaveLosses() bool {
	var chunks int64
	for i := range r.packs {
		if r.packs[i].Damaged {
			return true
		}
		chunks += r.packs[i].Chunks
	}
	return chunks != int64(r.locations.count)
}

// Get implements Source. It tries every copy of the chunk. If a pack has been deleted since Open, its chunks are
// ErrDamaged, so the caller must find out whether a newer record has dropped it.
func (r *Reader) Get(ctx context.Context, d Digest, buf []byte) ([]byte, error) {
	scratch := takeBuffer(chunkBuffers(), 0)
	defer chunkBuffers().Put(scratch)
	c, err := r.find(ctx, d, buf, scratch)
	return c.plain, err
}

// chunk is a chunk that has been read and verified.
type chunk struct {
	encoding      encoding
	stored, plain []byte
}

// find may return the plain bytes in buf, and the stored ones in *scratch.
func (r *Reader) find(ctx context.Context, d Digest, buf []byte, scratch *[]byte) (chunk, error) {
	var storageErr error
	problem := "is in no pack"
	for l, e := range r.copies(d) {
		if ctx.Err() != nil {
			return chunk{}, context.Cause(ctx)
		}
		p := &r.packs[l.pack()]
		if isListed, err := r.isInStorage(ctx, p, l.entry()); !isListed {
			storageErr = errors.Join(storageErr, err)
			continue
		}
		if c, isIntact := r.findOnDisk(ctx, l, e, buf, scratch); isIntact {
			return c, nil
		}
		w, isNew, err := r.cache.read(ctx, p, e)
		if err != nil {
			storageErr = err
			continue
		}
		plain, isIntact := decode(e, w.chunk(e), buf)
		if !isIntact {
			problem = "is not intact in the pack " + p.Name
			continue
		}
		if isNew && !isTreeChunk(plain) { // a walk of the trees must not fetch the file data around them
			r.ahead.noteMiss(l.pack())
		}
		return chunk{encoding: e.encoding, stored: w.chunk(e), plain: plain}, nil
	}
	if storageErr != nil { // that copy may be intact
		return chunk{}, storageErr
	}
	return chunk{}, fmt.Errorf("%w: the chunk %s %s", ErrDamaged, d, problem)
}

// findOnDisk returns a chunk if the local disk has it, or gets it by a planned fetch.
func (r *Reader) findOnDisk(ctx context.Context, l location, e entry, buf []byte, scratch *[]byte) (_ chunk, isIntact bool) {
	p := &r.packs[l.pack()]
	if s := r.ahead.spanOf(l.pack(), e); s != nil && !r.local.has(p, l.entry()) {
		select {
		case <-s.done:
		case <-ctx.Done():
		}
	}
	file := r.local.fileWith(p, l.entry())
	if file == nil {
		return chunk{}, false
	}
	c := chunk{encoding: e.encoding, stored: slices.Grow((*scratch)[:0], int(e.length))[:e.length]}
	*scratch = c.stored
	_, err := file.ReadAt(c.stored, e.offset)
	if err == nil {
		c.plain, isIntact = decode(e, c.stored, buf)
	}
	if !isIntact && !errors.Is(err, fs.ErrClosed) {
		r.local.distrust(p)
	}
	return c, isIntact
}

// readWindow returns as much of data as the pack could fill.
func (r *Reader) readWindow(ctx context.Context, name string, offset int64, data []byte) ([]byte, error) {
	data, err := r.dir.readRange(ctx, name, offset, data)
	r.local.keep(&r.packs[r.byName[name]], offset, data)
	return data, err
}

// Close frees the caches. The tables stay until the Reader is unreachable, so a call that is still running is safe.
func (r *Reader) Close() {
	r.cache.clear()
	r.ahead.cancel()
	r.local.close()
}
