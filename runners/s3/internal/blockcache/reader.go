package blockcache

import (
	"maps"
	"slices"
	"time"
)

// Sizes in bytes.
const (
	// InitialReadSize is how much is fetched for a read at the start of an object.
	InitialReadSize = 1 << 20
	// A read-ahead window is fetched in about requestsPerWindow parallel requests.
	requestsPerWindow = 6
	maxRequestSize    = 8 << 20
	maxWindow         = requestsPerWindow * maxRequestSize
	// All readers share memoryWindows, or else half of the disk, up to diskWindows. If their windows
	// exceeded the cache, they would evict each other's blocks before those are read.
	memoryWindows = memorySize * 3 / 4
	diskWindows   = 512 << 20
	// reorderDistance is how far from the end of a run a read still continues it. The kernel's concurrent
	// reads arrive out of order.
	reorderDistance = 2 << 20
	// largeRun is longer than the runs that scattered reads of 1 MiB form by chance.
	largeRun = 6 << 20
)

const (
	// maxRuns is how many threads can read sequentially through one Reader.
	maxRuns = 8
	// A Reader that has read 1/denseFraction of an object is expected to read the rest.
	denseFraction = 16
	// readerIdleTime is how long a Reader keeps its share of the windows after its last read.
	readerIdleTime = 2 * time.Second
)

// Reader is the read-ahead state of one open file. The zero value is ready to use.
type Reader struct {
	runs []run // most recently used first
	// read is the bytes that it has returned, and fetched those that it has requested.
	read, fetched int64
	pending       int       // calls of ReadAt that have not returned
	lastReturn    time.Time // of ReadAt
}

// isIdle is false while a read waits for its data, however slow the network is.
func (r *Reader) isIdle() bool { return r.pending == 0 && time.Since(r.lastReturn) > readerIdleTime }

// run is a range that was read sequentially.
type run struct{ start, end int64 }

// call is one call of ReadAt.
type call struct {
	Object
	reader     *Reader
	useDisk    bool
	minRequest int64 // in bytes; a request is extended to it
}

// advance records a read, and returns the run that it continues, as it was before.
func (r *Reader) advance(off, size int64) (before run) {
	r.read += size
	before = run{off, off}
	if i := slices.IndexFunc(r.runs, func(run run) bool {
		distance := min(reorderDistance, run.end-run.start)
		return off >= run.end-distance && off <= run.end+distance
	}); i >= 0 {
		before = r.runs[i]
		r.runs = slices.Delete(r.runs, i, i+1)
	}
	r.runs = slices.Insert(r.runs[:min(len(r.runs), maxRuns-1)], 0, run{before.start, max(before.end, off+size)})
	return before
}

// ReadAt reads from an object, and blocks until the range is fetched. At the end of the object it returns
// a short count and no error. Errors are those of Object.Open's reader.
func (c *Cache) ReadAt(r *Reader, o Object, p []byte, off int64) (n int, err error) {
	if p = p[:max(0, min(int64(len(p)), o.Size-off))]; len(p) == 0 {
		return 0, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	r.pending++
	defer func() { r.pending, r.lastReturn = r.pending-1, time.Now() }()
	this, end := &call{Object: o, reader: r}, off+int64(len(p))
	c.fetchMissing(this, off, end, c.window(this, r, r.advance(off, int64(len(p)))))
	for retried := false; n < len(p); {
		at := off + int64(n)
		b := c.blocks[blockID{o.Key, at / BlockSize}]
		if b == nil { // evicted or failed since
			c.fetchMissing(this, at, end, 0)
			continue
		}
		count, err := c.readBlock(b, p[n:], at%BlockSize)
		if n += count; err != nil {
			// Another call's request may have failed for a reason that no longer applies.
			if b.owner == this || retried {
				return 0, err
			}
		}
		retried = err != nil
	}
	return n, nil
}

// window returns how many bytes to read ahead after a run, and sets the call's useDisk and minRequest.
func (c *Cache) window(this *call, r *Reader, before run) int64 {
	length, diskLimit := before.end-before.start, c.limit()
	window := length // so at most half of the fetched data is wasted
	if before.start == 0 {
		window = max(4*length, InitialReadSize-BlockSize) // such files are mostly read to their end
	}
	maps.DeleteFunc(c.readers, func(other *Reader, _ bool) bool { return other.isIdle() })
	if delete(c.readers, r); window > InitialReadSize && before.end+reorderDistance < this.Size {
		c.readers[r] = true
	}
	readers := max(1, int64(len(c.readers)))
	// The other readers also need memory for their current reads, of up to 1 MiB.
	inMemory := max(memoryWindows-(readers-1)<<20, memorySize/2) / readers
	window = min(window, maxWindow, max(inMemory, min(diskLimit/2, diskWindows)/readers))
	// Streaming an object that cannot fit would only evict the others, and at the speed of the disk.
	this.useDisk = this.Size <= diskLimit || length < maxWindow || window > inMemory
	// A model is read completely, but tensor by tensor and out of order. Such a reader keeps its large requests
	// from run to run, as long as it has used half of what it has fetched.
	readsLargeBlocks := slices.ContainsFunc(r.runs, func(run run) bool { return run.end-run.start >= largeRun })
	if readsLargeBlocks || r.read >= this.Size/denseFraction && this.Size <= diskLimit {
		this.minRequest = min(2*r.read-r.fetched, maxRequestSize, (memorySize-memoryWindows)/readers)
	}
	return window
}

// fetchMissing starts fetching the blocks of a range that are not in the index, and of the window after
// it. The end of the window is left until it is worth a full request. c.mu must be held.
func (c *Cache) fetchMissing(by *call, off, end, window int64) {
	blocksIn := func(bytes int64) int64 { return (bytes + BlockSize - 1) / BlockSize }
	needed, total := blocksIn(end), blocksIn(by.Size)
	wanted := min(total, blocksIn(end+window))
	perRequest := blocksIn(max(InitialReadSize, window/requestsPerWindow))
	for index := off / BlockSize; index < wanted; {
		count := int64(0)
		for count < perRequest && index+count < wanted && c.blocks[blockID{by.Key, index + count}] == nil {
			count++
		}
		if isPartial := count < perRequest && index+count == wanted && wanted < total; count > 0 && (index < needed || !isPartial) {
			for count < by.minRequest/BlockSize && index+count < total && c.blocks[blockID{by.Key, index + count}] == nil {
				count++
			}
			by.reader.fetched += count * BlockSize
			c.startFetch(by, index, count)
		}
		index += max(1, count)
	}
}

// readBlock waits for a block, and copies from an offset in it. c.mu must be held.
func (c *Cache) readBlock(b *block, p []byte, off int64) (n int, err error) {
	b.pins++
	defer c.unpin(b)
	if c.withoutLock(func() { <-b.loaded }); b.err != nil {
		return 0, b.err
	}
	if b.onDisk != nil {
		c.onDisk.MoveToBack(b.onDisk)
	}
	p = p[:min(int64(len(p)), b.size-off)]
	if b.data == nil {
		c.withoutLock(func() { n, err = c.file.ReadAt(p, b.slot*BlockSize+off) })
		if err != nil && b.pins == 1 { // the retry fetches it again
			c.evictFromDisk(b)
			c.freeSlot(b)
		}
		return n, err
	}
	c.withoutLock(func() { n = copy(p, b.data[off:]) })
	if off+int64(n) == b.size {
		b.moveTo(&c.spare)
	}
	return n, nil
}
