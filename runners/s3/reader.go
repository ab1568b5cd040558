package main

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// initialReadSize is what the first request for an object fetches, largestRead what each
	// does in the end where a file is read in order, and randomRead what one does at least
	// where it is read here and there.
	initialReadSize = 1 << 20
	maxReadSize     = 8 << 20
	randomReadSize  = 128 << 10
	// readAheadParts is how many requests are under way before somebody reads what they fetch, and
	// remembered how many ranges of one file are kept.
	readAheadParts = 3
	maxCachedParts = 2*readAheadParts + 2
	// maxBuffered bounds what is read ahead for all files together.
	maxBuffered = 48 << 20
)

// bufferPool are the memory for what is fetched. The large ones are not Go's: it would give
// them back and clear them again all the time, or let twice as much lie around.
type bufferPool struct {
	used atomic.Int64
	mu   sync.Mutex
	free [][]byte
}

func (b *bufferPool) get(size int64) []byte {
	b.used.Add(size)
	if size <= initialReadSize {
		return make([]byte, size)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if last := len(b.free) - 1; last >= 0 {
		data := b.free[last]
		b.free = b.free[:last]
		return data[:size]
	}
	data, err := unix.Mmap(-1, 0, maxReadSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		panic(err) // as where make has no memory
	}
	return data[:size]
}

func (b *bufferPool) put(data []byte) {
	b.used.Add(-int64(len(data)))
	if len(data) > initialReadSize {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.free = append(b.free, data[:maxReadSize])
	}
}

// trim gives back what nobody uses.
func (b *bufferPool) trim() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, data := range b.free {
		_ = unix.Munmap(data)
	}
	b.free = nil
}

// A reader fetches the object of one open file ahead of who reads it, by parallel requests
// for ranges.
type reader struct {
	fetch   func(ctx context.Context, off int64, to []byte) error
	object  object // that it reads
	created time.Time
	buffers *bufferPool

	mu    sync.Mutex
	parts []*part // the one that was used last is the last
}

// A part is a range that one request fetches.
type part struct {
	off        int64
	data       []byte
	sequential bool // whoever reads it came from the part before it
	waiters    int
	done       chan struct{}
	err        error              // when it is done
	cancel     context.CancelFunc // has it forgotten
}

func (p *part) end() int64 { return p.off + int64(len(p.data)) }

// ReadAt waits for a range of the object, and returns how much of it there is.
func (r *reader) ReadAt(to []byte, off int64) (n int, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	to = to[:max(0, min(int64(len(to)), r.object.size-off))]
	for n < len(to) {
		at := off + int64(n)
		p := r.partAt(at, int64(len(to)-n))
		p.waiters++
		r.mu.Unlock()
		<-p.done
		r.mu.Lock()
		p.waiters--
		n += copy(to[n:], p.data[at-p.off:])
		if p.err != nil || r.buffers.used.Load() > maxBuffered { // too many files are open to keep it
			r.drop(p)
		}
		if p.err != nil {
			return 0, p.err
		}
	}
	return n, nil
}

// partAt finds or begins the part that has an offset, and the ones after it where the file
// is read in order; called with mu held.
func (r *reader) partAt(off, size int64) *part {
	var before *part
	for i, p := range r.parts {
		if p.off <= off && off < p.end() {
			r.parts = append(slices.Delete(r.parts, i, i+1), p)
			if p.sequential || off-p.off >= int64(len(p.data))/2 {
				r.readAhead(p, off)
			}
			return p
		}
		// The kernel may ask for a range before the one in front of it.
		if off >= p.end() && off-p.end() < min(int64(len(p.data)), initialReadSize) {
			before = p
		}
	}
	switch {
	case r.buffers.used.Load() > maxBuffered:
		return r.startPart(off, size)
	case before != nil:
		return r.startNext(before)
	case off == 0:
		return r.startPart(0, initialReadSize)
	}
	return r.startPart(off, max(size, randomReadSize))
}

// readAhead begins what will be read after a part, and forgets what is before it.
func (r *reader) readAhead(p *part, off int64) {
	if i := slices.IndexFunc(r.parts, func(other *part) bool { return other.end() == p.off }); i >= 0 && off-p.off >= initialReadSize {
		r.drop(r.parts[i])
	}
	for range readAheadParts {
		i := slices.IndexFunc(r.parts, func(other *part) bool { return other.off == p.end() })
		switch {
		case i >= 0:
			p = r.parts[i]
		case p.end() >= r.object.size || r.buffers.used.Load() > maxBuffered-maxReadSize:
			return
		default:
			p = r.startNext(p)
		}
	}
}

func (r *reader) startNext(p *part) *part {
	next := r.startPart(p.end(), min(2*int64(len(p.data)), maxReadSize))
	next.sequential = true
	return next
}

// startPart begins to fetch a part; called with mu held.
func (r *reader) startPart(off, size int64) *part {
	ctx, drop := context.WithCancel(context.Background())
	p := &part{off: off, data: r.buffers.get(min(size, r.object.size-off)), done: make(chan struct{}), cancel: drop}
	if len(r.parts) >= maxCachedParts {
		r.drop(r.parts[0])
	}
	r.parts = append(r.parts, p)
	go func() {
		p.err = r.fetch(ctx, p.off, p.data)
		close(p.done)
		if p.err != nil { // the next who reads it begins anew: the server may be back
			r.mu.Lock()
			r.drop(p)
			r.mu.Unlock()
		}
		<-ctx.Done()
		r.buffers.put(p.data)
	}()
	return p
}

// drop forgets a part, unless somebody waits for it; called with mu held.
func (r *reader) drop(p *part) {
	if p.waiters == 0 {
		r.parts = slices.DeleteFunc(r.parts, func(other *part) bool { return other == p })
		p.cancel()
	}
}

// close ends all requests.
func (r *reader) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range slices.Clone(r.parts) {
		r.drop(p)
	}
}
