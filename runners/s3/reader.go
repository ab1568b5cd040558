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
	// Sizes of range requests, in bytes. Sequential reads start at initialReadSize and double up to
	// maxReadSize. Random reads fetch at least randomReadSize.
	initialReadSize = 1 << 20
	maxReadSize     = 8 << 20
	randomReadSize  = 128 << 10
	// readAheadParts is how many parts are fetched ahead of a sequential reader. maxCachedParts is
	// how many parts one reader keeps.
	readAheadParts = 3
	maxCachedParts = 2*readAheadParts + 2
	// maxBuffered limits the bytes of read-ahead for all files together.
	maxBuffered = 48 << 20
)

// bufferPool allocates the memory for fetched parts. Large buffers are mmapped outside the Go heap:
// the garbage collector would keep releasing and zeroing them, or hold twice the memory.
type bufferPool struct {
	used atomic.Int64
	mu   sync.Mutex // guards free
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
		panic(err) // out of memory: make would panic too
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

// trim unmaps the free buffers.
func (b *bufferPool) trim() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, data := range b.free {
		_ = unix.Munmap(data)
	}
	b.free = nil
}

// reader reads the object of one open file, with read-ahead by parallel range requests.
type reader struct {
	fetch   func(ctx context.Context, off int64, to []byte) error
	object  object // the version being read
	created time.Time
	buffers *bufferPool

	// mu guards parts and each part's waiters. It is released while waiting for a part.
	mu    sync.Mutex
	parts []*part // least recently used first
}

// part is the range of an object that one request fetches.
type part struct {
	off        int64
	data       []byte
	sequential bool // it continues the preceding part
	waiters    int
	done       chan struct{}
	err        error              // valid once done is closed
	cancel     context.CancelFunc // aborts the request and frees data
}

func (p *part) end() int64 { return p.off + int64(len(p.data)) }

// ReadAt blocks until the range is fetched. At the end of the object it returns a short count and
// no error.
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
		if p.err != nil || r.buffers.used.Load() > maxBuffered { // over the memory limit: do not keep the part
			r.drop(p)
		}
		if p.err != nil {
			return 0, p.err
		}
	}
	return n, nil
}

// partAt returns the part that contains an offset, starting its fetch if needed. For sequential
// reads it also starts the read-ahead. r.mu must be held.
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
		// The kernel's concurrent reads may arrive out of order, so tolerate a gap.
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

// readAhead starts fetching the parts after p, and drops the one before it. r.mu must be held.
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

// startPart starts fetching a part in the background. r.mu must be held.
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
		if p.err != nil { // do not cache the error: the next read retries
			r.mu.Lock()
			r.drop(p)
			r.mu.Unlock()
		}
		<-ctx.Done()
		r.buffers.put(p.data)
	}()
	return p
}

// drop cancels and removes a part, unless a read is waiting for it. r.mu must be held.
func (r *reader) drop(p *part) {
	if p.waiters == 0 {
		r.parts = slices.DeleteFunc(r.parts, func(other *part) bool { return other == p })
		p.cancel()
	}
}

// close cancels the reader's requests and frees its parts.
func (r *reader) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range slices.Clone(r.parts) {
		r.drop(p)
	}
}
