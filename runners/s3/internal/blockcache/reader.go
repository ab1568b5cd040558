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
	// The windows of all readers together fit into memoryWindows, or into half of the disk limit but at most
	// diskWindows. If they exceeded the cache, they would evict each other's blocks before those are read.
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
	runs       []run     // most recently used first
	read       int64     // the bytes that it has returned
	fetched    int64     // the bytes that it has requested from the server
	pending    int       // calls of ReadAt that have not returned
	lastReturn time.Time // of ReadAt
}

// isIdle reports whether the Reader has stopped reading. It is false while a read waits for its data, however slow the
// network is.
func (r *Reader) isIdle() bool { return r.pending == 0 && time.Since(r.lastReturn) > readerIdleTime }

// run is a range that was read sequentially.
type run struct{ start, end int64 }

// call holds the arguments and the decisions of one call of ReadAt.
type call struct {
	Object
	reader     *Reader
	useDisk    bool  // the fetched blocks are also copied to the disk
	minRequest int64 // in bytes; a request is extended to it
}

func (r run) length() int64 { return r.end - r.start }

// isContinuedAt reports whether a read at an offset is close enough to the end of the run to belong to it.
func (r run) isContinuedAt(off int64) bool {
	distance := min(reorderDistance, r.length())
	return off >= r.end-distance && off <= r.end+distance
}

// advance records a read, and returns the run that it continues, as it was before. If it continues none, that run is
// empty.
func (r *Reader) advance(off, size int64) (before run) {
	r.read += size
	before = run{start: off, end: off}
	i := slices.IndexFunc(r.runs, func(candidate run) bool { return candidate.isContinuedAt(off) })
	if i >= 0 {
		before = r.runs[i]
		r.runs = slices.Delete(r.runs, i, i+1)
	}
	extended := run{start: before.start, end: max(before.end, off+size)}
	others := r.runs[:min(len(r.runs), maxRuns-1)]
	r.runs = slices.Insert(others, 0, extended)
	return before
}

// ReadAt reads from an object, and blocks until the range is fetched. At the end of the object it returns
// a short count and no error. Errors are those of Object.Open's reader.
func (c *Cache) ReadAt(r *Reader, o Object, p []byte, off int64) (n int, err error) {
	size := min(int64(len(p)), o.Size-off)
	if size <= 0 {
		return 0, nil
	}
	p = p[:size]
	end := off + size
	c.mu.Lock()
	defer c.mu.Unlock()
	r.pending++
	defer func() {
		r.pending--
		r.lastReturn = time.Now()
	}()
	this := &call{Object: o, reader: r}
	before := r.advance(off, size)
	window := c.planReadAhead(this, before)
	c.fetchMissing(this, off, end, window)
	isRetry := false
	for n < len(p) {
		at := off + int64(n)
		b := c.blocks[blockID{o.Key, at / BlockSize}]
		if b == nil { // evicted or failed since
			c.fetchMissing(this, at, end, 0)
			continue
		}
		count, err := c.readBlock(b, p[n:], at%BlockSize)
		n += count
		// Another call's request may have failed for a reason that no longer applies.
		mayRetry := b.owner != this && !isRetry
		if err != nil && !mayRetry {
			return 0, err
		}
		isRetry = err != nil
	}
	return n, nil
}

// planReadAhead returns the window, which is how many bytes to read ahead of a read that continues a run. It also sets
// the call's useDisk and minRequest. c.mu must be held.
func (c *Cache) planReadAhead(this *call, before run) (window int64) {
	window = before.length() // so at most half of the fetched data is wasted
	if before.start == 0 {
		window = max(4*before.length(), InitialReadSize-BlockSize) // such files are mostly read to their end
	}
	maps.DeleteFunc(c.readers, func(other *Reader, _ bool) bool { return other.isIdle() })
	isNearEnd := before.end+reorderDistance >= this.Size
	if window > InitialReadSize && !isNearEnd {
		c.readers[this.reader] = true
	} else {
		delete(c.readers, this.reader)
	}

	readers := max(1, int64(len(c.readers)))
	diskLimit := c.limit()
	// The other readers also need memory for their current reads, of up to 1 MiB.
	memoryShare := max(memoryWindows-(readers-1)<<20, memorySize/2) / readers
	diskShare := min(diskLimit/2, diskWindows) / readers
	window = min(window, maxWindow, max(memoryShare, diskShare))

	// Streaming an object that cannot fit would only evict the others, and at the speed of the disk.
	fitsOnDisk := this.Size <= diskLimit
	isStreamed := before.length() >= maxWindow
	this.useDisk = fitsOnDisk || !isStreamed || window > memoryShare

	// A model is read completely, but tensor by tensor and out of order. Such a reader keeps its large requests
	// from run to run, as long as it has used half of what it has fetched.
	r := this.reader
	readsLargeBlocks := slices.ContainsFunc(r.runs, func(candidate run) bool { return candidate.length() >= largeRun })
	isLikelyToReadAll := fitsOnDisk && r.read >= this.Size/denseFraction
	if readsLargeBlocks || isLikelyToReadAll {
		this.minRequest = min(2*r.read-r.fetched, maxRequestSize, (memorySize-memoryWindows)/readers)
	}
	return window
}

// blocksIn returns how many blocks a number of bytes occupies.
func blocksIn(bytes int64) int64 { return (bytes + BlockSize - 1) / BlockSize }

// fetchMissing starts fetching the blocks of a range that are not in the index, and those of the window after
// it. The end of the window is left until it is worth a full request. c.mu must be held.
func (c *Cache) fetchMissing(by *call, off, end, window int64) {
	// These three are indexes of blocks.
	rangeEnd := blocksIn(end)
	objectEnd := blocksIn(by.Size)
	windowEnd := min(objectEnd, blocksIn(end+window))
	perRequest := blocksIn(max(InitialReadSize, window/requestsPerWindow))
	for index := off / BlockSize; index < windowEnd; {
		count := c.countMissing(by.Key, index, min(index+perRequest, windowEnd))
		if count == 0 {
			index++
			continue
		}
		isCutByWindow := count < perRequest && index+count == windowEnd && windowEnd < objectEnd
		if isCutByWindow && index >= rangeEnd {
			return
		}
		count += c.countMissing(by.Key, index+count, min(index+by.minRequest/BlockSize, objectEnd))
		by.reader.fetched += count * BlockSize
		c.startFetch(by, index, count)
		index += count
	}
}

// countMissing returns how many consecutive blocks of an object are not in the index, from first up to end.
// c.mu must be held.
func (c *Cache) countMissing(key string, first, end int64) (count int64) {
	for first+count < end && c.blocks[blockID{key, first + count}] == nil {
		count++
	}
	return count
}

// readBlock waits for a block, and copies from an offset in it. c.mu must be held.
func (c *Cache) readBlock(b *block, p []byte, off int64) (n int, err error) {
	b.pins++
	defer c.unpin(b)
	c.withoutLock(func() { <-b.loaded })
	if b.err != nil {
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
