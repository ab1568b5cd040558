package pack

import (
	"context"
	"slices"
	"sort"
	"sync"

	"golang.org/x/sync/semaphore"
)

// A restore does not read packs in their order: a file's chunk lies where its first duplicate was saved, and a changed
// file in a later pack. One call after the other, that would be hundreds of round trips. So a Reader plans spans that
// cover the chunks which it will read, and fetches them to the local disk with parallel calls, ahead of its reads.
const (
	// maxSpan is the length of a span with more than one chunk, and maxGap the most that it includes between two chunks.
	maxSpan = 1 << 20
	maxGap  = 64 << 10
	// spansAhead is how many spans are fetched beyond one that is being read. At 30 ms for each call, they allow 500 MiB/s.
	spansAhead = 16
	// maxFetches limits the spans that all Readers of the process fetch ahead at once, and so their memory. They take turns.
	maxFetches = 32
	// missesPerPack is how many reads of file data that nobody has announced go to the storage, before the rest of their
	// pack is worth fetching.
	missesPerPack = 8
)

var (
	sharedFetchSlots = sync.OnceValue(func() *semaphore.Weighted { return semaphore.NewWeighted(maxFetches) })
	// Most chunks are far smaller than a span.
	spanBuffers, chunkBuffers = sync.OnceValue(newBufferPool), sync.OnceValue(newBufferPool)
)

// ListFunc calls want with the digests of chunks, in any order.
type ListFunc func(want func(Digest)) error

// Prefetcher is a Source that is faster if it knows what will be read.
type Prefetcher interface {
	// Prefetch calls list once, and returns its error or one of the storage. It replaces the effect of earlier calls.
	Prefetch(ctx context.Context, list ListFunc) error
}

// Prefetch calls list, and announces its chunks to the source if that is a Prefetcher.
func Prefetch(ctx context.Context, from Source, list ListFunc) error {
	if prefetcher, ok := from.(Prefetcher); ok {
		return prefetcher.Prefetch(ctx, list)
	}
	return list(func(Digest) {})
}

// Prefetch implements Prefetcher.
func (r *Reader) Prefetch(_ context.Context, list ListFunc) error {
	wanted := r.NewSet()
	if err := list(func(d Digest) { wanted.Add(d) }); err != nil {
		return err
	}
	for number := range r.packs {
		r.ahead.plan(number, wanted.packs[number].has)
	}
	return nil
}

// readAhead fetches the spans of one Reader. It fetches each at most once, and reports no error: the read of a chunk that
// is not on the disk goes to the storage.
type readAhead struct {
	ctx    context.Context //nolint:containedctx // it ends the fetches when the Reader is closed
	cancel context.CancelFunc
	packs  []openPack
	local  *localPacks
	urgent sync.Mutex // is held during fetchNow, which thus takes one buffer at most

	mu    sync.Mutex // guards the fields below, and those of each span that say so
	plans []packPlan // in the order of packs
	// fetched is the bytes of all spans that have been started, and used those of the chunks that were read from them.
	fetched, used int64
}

type packPlan struct {
	spans []*span // sorted
	// misses counts the reads of file data from the storage. isWhole is true once they have made all chunks wanted.
	misses  int
	isWhole bool
}

// span is a range of a pack that one call fetches.
type span struct {
	pack       *openPack
	start, end int64
	once       sync.Once
	done       chan struct{}
	// readAhead.mu guards these.
	isStarted, isRead bool
}

func newReadAhead(ctx context.Context, packs []openPack, local *localPacks) *readAhead {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	return &readAhead{ctx: ctx, cancel: cancel, packs: packs, local: local, plans: make([]packPlan, len(packs))}
}

// plan replaces the spans of a pack by those for the wanted entries that are not on the disk.
func (a *readAhead) plan(number int, isWanted func(entry int) bool) {
	p := &a.packs[number]
	var spans []*span
	last := &span{}
	for i := range p.index.len() {
		if !isWanted(i) || a.local.has(p, i) {
			continue
		}
		e := p.index.at(i)
		if !p.contains(e) || e.offset < last.end { // the index is damaged
			continue
		}
		continuesLast := len(spans) > 0 && e.offset <= last.end+maxGap && e.end() <= last.start+maxSpan
		if !continuesLast {
			last = &span{pack: p, start: e.offset, done: make(chan struct{})}
			spans = append(spans, last)
		}
		last.end = e.end()
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.plans[number].spans = spans
}

// noteMiss counts a read of file data from the storage, and plans the whole pack if that seems worthwhile.
func (a *readAhead) noteMiss(number int) {
	a.mu.Lock()
	plan := &a.plans[number]
	plan.misses++
	usesWhatItFetches := a.fetched > 0 && a.used >= a.fetched/2
	isWorthwhile := plan.misses >= missesPerPack || usesWhatItFetches
	isDue := isWorthwhile && !plan.isWhole
	plan.isWhole = plan.isWhole || isDue
	a.mu.Unlock()
	if isDue {
		a.plan(number, func(int) bool { return true })
	}
}

// spanOf returns the span that contains a chunk which is being read, or nil. It starts the fetches of that span and the
// next ones.
func (a *readAhead) spanOf(number int, e entry) *span {
	a.mu.Lock()
	defer a.mu.Unlock()
	spans := a.plans[number].spans
	i := sort.Search(len(spans), func(i int) bool { return spans[i].end >= e.end() })
	if i == len(spans) || spans[i].start > e.offset {
		return nil
	}
	a.used += e.length
	s := spans[i]
	if !s.isRead {
		s.isRead = true
		go a.fetchNow(s)
		a.startLocked(number, i)
	}
	return s
}

// startLocked starts a span and the next spansAhead, unless they have been started.
func (a *readAhead) startLocked(number, first int) {
	count := 0
	for _, plan := range a.plans[number:] {
		for _, s := range plan.spans[first:] {
			if count > spansAhead {
				return
			}
			count++
			if !s.isStarted {
				s.isStarted = true
				a.fetched += s.end - s.start
				go a.fetchInTurn(s)
			}
		}
		first = 0
	}
}

// fetchNow needs no slot, so that a Reader whose storage hangs blocks no other.
func (a *readAhead) fetchNow(s *span) {
	a.urgent.Lock()
	defer a.urgent.Unlock()
	a.fetch(s)
}

func (a *readAhead) fetchInTurn(s *span) {
	if err := sharedFetchSlots().Acquire(a.ctx, 1); err == nil {
		defer sharedFetchSlots().Release(1)
		a.fetch(s)
	}
}

func (a *readAhead) fetch(s *span) {
	s.once.Do(func() {
		defer close(s.done)
		if a.local.reserve(s.pack, s.end-s.start) == nil {
			return
		}
		buffer := takeBuffer(spanBuffers(), max(s.end-s.start, maxSpan))
		data, err := a.local.dir.readRange(a.ctx, s.pack.Name, s.start, (*buffer)[:s.end-s.start])
		if err != nil {
			return // an abandoned call may still write to the buffer
		}
		a.local.write(s.pack, s.start, data)
		spanBuffers().Put(buffer)
	})
}

func newBufferPool() *sync.Pool { return &sync.Pool{New: func() any { return new([]byte) }} }

// takeBuffer returns a buffer with at least that capacity.
func takeBuffer(pool *sync.Pool, capacity int64) *[]byte {
	buffer, _ := pool.Get().(*[]byte)
	*buffer = slices.Grow((*buffer)[:0], int(capacity))
	return buffer
}
