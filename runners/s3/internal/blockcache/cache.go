// Package blockcache caches blocks of immutable objects in memory and on disk, and reads ahead. Both
// are bounded, for all objects together.
//
// A block is fetched into memory, and then copied to the disk if there is room. Reading never depends
// on the disk: without it, less is read ahead and less is kept.
package blockcache

import (
	"container/list"
	"context"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// BlockSize is the unit of fetching and eviction, in bytes.
	BlockSize = 256 << 10
	// memorySize is the memory for blocks, in bytes. It is mapped outside the Go heap, where the garbage
	// collector would hold several times as much.
	memorySize = 64 << 20
	// diskUnit is the unit of disk accounting, in bytes. It also bounds the number of blocks, and so the
	// memory of the index.
	diskUnit = 16 << 10
	// dropInterval is long enough that blocks which were read ahead are mostly read before their pages are dropped.
	dropInterval = 5 * time.Second
)

// Object is content that never changes.
type Object struct {
	Key  string // equal keys mean equal content
	Size int64  // in bytes
	// Open returns a reader for a range. It must not block.
	Open func(off, size int64) io.ReadCloser
}

// Cache is safe for concurrent use.
type Cache struct {
	file      *os.File               // sparse, with one slot of BlockSize for each block on disk
	diskLimit atomic.Int64           // in bytes, see SetDiskLimit
	diskShare func(used int64) int64 // see New
	// writing is held, without mu, during a write to file. Concurrent writes would spin on the lock of its inode.
	writing sync.Mutex

	// mu guards the fields below, and those of blocks and Readers. It is released while data is copied.
	mu       sync.Mutex
	unpinned sync.Cond          // signaled when a buffer may have become available
	blocks   map[blockID]*block // the index of all blocks that are being fetched, in memory or on disk
	readers  map[*Reader]bool   // the Readers that share the room for reading ahead

	// The lists hold blocks, least recently used first. Those in memory are spare if they are on disk or
	// have been read to their end, and needed otherwise.
	spare, needed, onDisk list.List
	freeBuffers           [][]byte // the memory that no block has
	freeSlots             []int64  // the slots of file that were used, and are holes again
	slots                 int64    // how many slots of file were ever used
	diskUsed              int64    // in bytes
}

type blockID struct {
	key   string
	index int64
}

// block is up to BlockSize bytes of an object. It is in Cache.blocks while it is being fetched, in memory or on disk.
type block struct {
	id     blockID
	size   int64
	loaded chan struct{} // closed when the fetch has ended
	err    error         // of the fetch; valid once loaded is closed
	owner  *call         // the call that started the fetch; nil once that has succeeded
	pins   int           // how many goroutines copy or await it; it is not evicted meanwhile

	data       []byte        // nil unless it is in memory
	memoryList *list.List    // Cache.spare or Cache.needed, if it is in memory
	inMemory   *list.Element // its element of memoryList
	onDisk     *list.Element // its element of Cache.onDisk; nil unless it is on the disk
	slot       int64         // its position in Cache.file, in units of BlockSize
}

func (b *block) diskSize() int64 { return (b.size + diskUnit - 1) / diskUnit * diskUnit }

// New returns a cache that stores blocks in an empty file, whose filesystem must support punching holes.
// It uses no disk space until [Cache.SetDiskLimit] is called. diskShare returns how many bytes the disk
// can spare, including those that the cache uses.
func New(file *os.File, diskShare func(used int64) int64) (*Cache, error) {
	memory, err := unix.Mmap(-1, 0, memorySize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return nil, os.NewSyscallError("mmap", err)
	}
	c := &Cache{file: file, diskShare: diskShare, blocks: map[blockID]*block{}, readers: map[*Reader]bool{}}
	c.unpinned.L = &c.mu
	for off := 0; off < memorySize; off += BlockSize {
		c.freeBuffers = append(c.freeBuffers, memory[off:off+BlockSize:off+BlockSize])
	}
	if err := PunchHole(file, 0, BlockSize); err != nil {
		return nil, err
	}
	return c, nil
}

// PunchHole frees the disk space of a range of a file.
func PunchHole(file *os.File, off, size int64) error {
	err := unix.Fallocate(int(file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, size)
	return os.NewSyscallError("fallocate", err)
}

// SetDiskLimit sets how many bytes of disk the cache may use. It does not block; [Cache.TrimDisk] enforces
// a lower limit.
func (c *Cache) SetDiskLimit(bytes int64) { c.diskLimit.Store(bytes) }

// limit returns how many bytes of disk the cache may use now. c.mu must be held.
func (c *Cache) limit() int64 { return min(c.diskLimit.Load(), max(0, c.diskShare(c.diskUsed))) }

// DiskUsed returns the bytes that the cache has on the disk.
func (c *Cache) DiskUsed() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.diskUsed
}

// TrimDisk evicts blocks until the disk limit is met, and the disk has room.
func (c *Cache) TrimDisk() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.trimDisk(c.limit())
}

// ClearDisk evicts all blocks from the disk that are not in use.
func (c *Cache) ClearDisk() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.trimDisk(0)
}

func (c *Cache) trimDisk(limit int64) {
	for c.diskUsed > limit {
		victim := oldestUnpinned(&c.onDisk)
		if victim == nil {
			return
		}
		c.evictFromDisk(victim)
		c.freeSlot(victim)
	}
}

// TrimMemory returns the memory of spare blocks to the system.
func (c *Cache) TrimMemory() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for b := oldestUnpinned(&c.spare); b != nil; b = oldestUnpinned(&c.spare) {
		c.evictFromMemory(b)
	}
	for _, buffer := range c.freeBuffers {
		_ = unix.Madvise(buffer, unix.MADV_DONTNEED)
	}
}

// DropPages keeps the cache's file out of the page cache, which has the same data for the mount, until ctx is
// canceled. Each round starts writing the dirty pages, which can block, and drops those that are clean.
func (c *Cache) DropPages(ctx context.Context) {
	for ctx.Err() == nil {
		_ = unix.Fadvise(int(c.file.Fd()), 0, 0, unix.FADV_DONTNEED)
		time.Sleep(dropInterval)
	}
}

// HasStart reports whether the first block of an object is cached, or is being fetched.
func (c *Cache) HasStart(key string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.blocks[blockID{key, 0}] != nil
}

// startFetch fetches count blocks with one request, in the background. Each block can be read as soon
// as it has arrived. c.mu must be held.
func (c *Cache) startFetch(by *call, first, count int64) {
	blocks := make([]*block, count)
	for i := range blocks {
		index := first + int64(i)
		b := &block{id: blockID{by.Key, index}, size: min(BlockSize, by.Size-index*BlockSize), loaded: make(chan struct{}), owner: by}
		blocks[i] = b
		c.blocks[b.id] = b
	}
	go c.fetch(by, blocks)
}

// fetch loads consecutive blocks with one request. It locks c.mu.
func (c *Cache) fetch(by *call, blocks []*block) {
	off := blocks[0].id.index * BlockSize
	size := min(int64(len(blocks))*BlockSize, by.Size-off)
	body := by.Open(off, size)
	defer body.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, b := range blocks {
		if err := c.load(b, body); err != nil {
			c.fail(blocks[i:], err)
			return
		}
		close(b.loaded)
		if by.useDisk {
			c.copyToDisk(b)
		}
	}
}

// fail passes an error to those who await the blocks. It removes them from the index, so that the error is not
// cached. c.mu must be held.
func (c *Cache) fail(blocks []*block, err error) {
	for _, b := range blocks {
		b.err = err
		delete(c.blocks, b.id)
		close(b.loaded)
	}
}

// load reads a block into memory. c.mu must be held.
func (c *Cache) load(b *block, from io.Reader) (err error) {
	defer c.unpinned.Broadcast()
	buffer := c.takeBuffer()
	c.withoutLock(func() { _, err = io.ReadFull(from, buffer[:b.size]) })
	if err != nil {
		c.freeBuffers = append(c.freeBuffers, buffer)
		return err
	}
	b.data = buffer[:b.size]
	b.owner = nil
	b.moveTo(&c.needed)
	return nil
}

func (c *Cache) withoutLock(do func()) {
	c.mu.Unlock()
	defer c.mu.Lock()
	do()
}

// takeBuffer evicts a block if necessary, and waits while all buffers are in use. c.mu must be held.
func (c *Cache) takeBuffer() []byte {
	for len(c.freeBuffers) == 0 {
		if b := oldestUnpinned(&c.spare, &c.needed); b != nil {
			c.evictFromMemory(b)
		} else {
			c.unpinned.Wait()
		}
	}
	buffer := c.freeBuffers[len(c.freeBuffers)-1]
	c.freeBuffers = c.freeBuffers[:len(c.freeBuffers)-1]
	return buffer
}

// copyToDisk copies a block from memory to the disk. It does nothing if there is no room, or the disk fails.
// c.mu must be held.
func (c *Cache) copyToDisk(b *block) {
	if !c.takeSlot(b) {
		return
	}
	var err error
	b.pins++
	c.withoutLock(func() {
		c.writing.Lock()
		defer c.writing.Unlock()
		_, err = c.file.WriteAt(b.data, b.slot*BlockSize)
	})
	c.unpin(b)
	if err != nil {
		c.freeSlot(b)
		return
	}
	b.onDisk = c.onDisk.PushBack(b)
	b.moveTo(&c.spare)
}

// takeSlot assigns a slot to a block, and reports whether there is room for it. c.mu must be held.
func (c *Cache) takeSlot(b *block) bool {
	limit := c.limit()
	for c.diskUsed+b.diskSize() > limit {
		victim := oldestUnpinned(&c.onDisk)
		if victim == nil {
			return false
		}
		c.evictFromDisk(victim)
		fitsInItsPlace := victim.diskSize() == b.diskSize() && c.diskUsed <= limit
		if fitsInItsPlace {
			b.slot = victim.slot // overwriting is cheaper than punching a hole
			return true
		}
		c.freeSlot(victim)
	}
	if last := len(c.freeSlots) - 1; last >= 0 {
		b.slot = c.freeSlots[last]
		c.freeSlots = c.freeSlots[:last]
	} else {
		b.slot = c.slots
		c.slots++
	}
	c.diskUsed += b.diskSize()
	return true
}

func (c *Cache) freeSlot(b *block) {
	_ = PunchHole(c.file, b.slot*BlockSize, BlockSize) // New has checked that it is supported
	c.freeSlots = append(c.freeSlots, b.slot)
	c.diskUsed -= b.diskSize()
}

// evictFromDisk forgets the block's copy on the disk. The caller must free or reuse its slot.
func (c *Cache) evictFromDisk(b *block) {
	c.onDisk.Remove(b.onDisk)
	b.onDisk = nil
	if b.data == nil {
		delete(c.blocks, b.id)
	}
}

func (c *Cache) evictFromMemory(b *block) {
	b.memoryList.Remove(b.inMemory)
	c.freeBuffers = append(c.freeBuffers, b.data[:BlockSize])
	b.data, b.memoryList, b.inMemory = nil, nil, nil
	if b.onDisk == nil {
		delete(c.blocks, b.id)
	}
}

// moveTo makes a block that is in memory the most recently used one of a list.
func (b *block) moveTo(to *list.List) {
	if b.memoryList != nil {
		b.memoryList.Remove(b.inMemory)
	}
	b.memoryList = to
	b.inMemory = to.PushBack(b)
}

func (c *Cache) unpin(b *block) {
	b.pins--
	c.unpinned.Broadcast()
}

// oldestUnpinned returns the least recently used block that may be evicted, from the first list that has one, or nil.
func oldestUnpinned(lists ...*list.List) *block {
	for _, l := range lists {
		for e := l.Front(); e != nil; e = e.Next() {
			if b := e.Value.(*block); b.pins == 0 {
				return b
			}
		}
	}
	return nil
}
