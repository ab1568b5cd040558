package bridgefs

import (
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// blockSize is the unit of caching and read-ahead, in bytes.
	blockSize = 256 << 10
	// maxReadAheadBlocks limits the read-ahead for one handle.
	maxReadAheadBlocks = 32
	// maxCacheBytes limits the total size of the cached blocks.
	maxCacheBytes = 64 << 20
)

// blockCache caches file content. A block is valid only while the file's cached attributes equal
// those that the block was read with.
type blockCache struct {
	mu     sync.Mutex // guards the fields below, and every readPattern
	blocks map[blockKey]*block
	order  []blockKey // insertion order, for eviction
	size   int        // total bytes
}

type blockKey struct {
	file  wire.FileID
	index uint64
}

type block struct {
	size  int           // bytes charged to the cache; at least len(data)
	ready chan struct{} // closed when attr and data are set, or the fetch has failed
	attr  wire.Attributes
	data  []byte
}

// readPattern detects sequential reads on a handle: end is where the last read ended, and
// sequential counts the bytes read in sequence. blockCache.mu guards it.
type readPattern struct{ end, sequential uint64 }

// trackRead records a read. It returns whether the read is sequential, and how many blocks to read
// ahead: as much as has been read in sequence. It tolerates some reordering, because the kernel
// issues reads concurrently.
func (c *blockCache) trackRead(r *readPattern, offset, size uint64) (bool, uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	const near = 1 << 20
	sequential := offset <= r.end+near && r.end <= offset+near
	if !sequential {
		r.sequential = 0
	}
	r.end = offset + size
	r.sequential += size
	return sequential, min(r.sequential/blockSize, maxReadAheadBlocks)
}

// get returns a block, which may not be ready yet. On a miss it starts fetch in the background, or
// returns nil if fetch is nil.
func (c *blockCache) get(key blockKey, fetch func() (*wire.Reply, error)) *block {
	c.mu.Lock()
	defer c.mu.Unlock()
	b := c.blocks[key]
	if b != nil || fetch == nil {
		return b
	}
	b = &block{size: blockSize, ready: make(chan struct{})}
	c.putLocked(key, b)
	go func() {
		defer close(b.ready)
		if r, err := fetch(); err == nil {
			b.attr, b.data = r.Attributes, r.Data
		}
	}()
	return b
}

// prefetch starts one background fetch of several small files, and caches those that are not
// already cached or being fetched.
func (c *blockCache) prefetch(files []wire.Attributes, fetch func() (*wire.Reply, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pending := map[wire.FileID]*block{}
	for _, attr := range files {
		if key := (blockKey{attr.ID, 0}); c.blocks[key] == nil {
			pending[attr.ID] = &block{size: int(attr.Size), ready: make(chan struct{})}
			c.putLocked(key, pending[attr.ID])
		}
	}
	go func() {
		r, err := fetch()
		if err == nil {
			for _, e := range r.Listings[0].Entries {
				if b := pending[e.Attributes.ID]; b != nil {
					b.attr, b.data = e.Attributes, e.Data
				}
			}
		}
		for id, b := range pending {
			if b.data == nil {
				c.drop(blockKey{id, 0}, b)
			}
			close(b.ready)
		}
	}()
}

// putLocked inserts a block and evicts the oldest ones if the cache is full. c.mu must be held.
func (c *blockCache) putLocked(key blockKey, b *block) {
	c.removeLocked(key)
	c.blocks[key], c.order, c.size = b, append(c.order, key), c.size+b.size
	for c.size > maxCacheBytes {
		c.removeLocked(c.order[0])
		c.order = c.order[1:]
	}
}

// removeLocked removes a block. c.mu must be held.
func (c *blockCache) removeLocked(key blockKey) {
	if b := c.blocks[key]; b != nil {
		c.size -= b.size
		delete(c.blocks, key)
	}
}

// add caches the whole content of a small file.
func (c *blockCache) add(attr *wire.Attributes, data []byte) {
	b := &block{size: len(data), ready: make(chan struct{}), attr: *attr, data: data}
	close(b.ready)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.putLocked(blockKey{attr.ID, 0}, b)
}

func (c *blockCache) drop(key blockKey, b *block) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.blocks[key] == b {
		c.removeLocked(key)
	}
}

// Read implements [fuse.RawFileSystem].
func (f *filesystem) Read(_ <-chan struct{}, in *fuse.ReadIn, buffer []byte) (fuse.ReadResult, fuse.Status) {
	h, sess := f.handle(in.Fh), f.remote.current()
	h.node.writes.wait()
	sequential, ahead := f.blocks.trackRead(&h.pattern, in.Offset, uint64(in.Size))
	if data, ok := f.readCached(sess, h, in.Offset, buffer[:in.Size], sequential, ahead); ok {
		return fuse.ReadResultData(data), fuse.OK
	}
	r, err := f.callHandleAfterWrites(in.Fh, &wire.Request{Operation: wire.OpRead, Offset: in.Offset, Size: uint64(in.Size)})
	if b := f.replacedContent(sess, h.node, err); b != nil {
		from := min(in.Offset, uint64(len(b.data)))
		return fuse.ReadResultData(b.data[from:min(uint64(len(b.data)), from+uint64(in.Size))]), fuse.OK
	}
	if err != nil {
		return nil, status(err)
	}
	if r.Attributes.Type == 0 { // the data is not safe to cache: the file could change again without a new ctime
		time.AfterFunc(kernelCacheTTL, func() { f.invalidate([]wire.FileID{h.node.fileID}) })
	}
	return fuse.ReadResultData(r.Data), fuse.OK
}

// readCached serves a read from the block cache, fetching missing blocks if fetchMissing is set. It
// returns false unless all blocks match the file's cached attributes.
func (f *filesystem) readCached(sess *session, h *handle, offset uint64, buffer []byte, fetchMissing bool, ahead uint64) ([]byte, bool) {
	attr, cached := f.cachedAttr(sess, h.node)
	if !cached || offset >= attr.Size {
		return nil, false
	}
	want := buffer[:min(uint64(len(buffer)), attr.Size-offset)]
	fetch := func(index uint64) func() (*wire.Reply, error) {
		if !fetchMissing {
			return nil
		}
		return func() (*wire.Reply, error) {
			return f.callHandle(h, sess, &wire.Request{Operation: wire.OpRead, Offset: index * blockSize, Size: blockSize})
		}
	}
	first, last := offset/blockSize, (offset+uint64(len(want))-1)/blockSize
	for index := first; index <= last+ahead && index*blockSize < attr.Size; index++ {
		f.blocks.get(blockKey{h.node.fileID, index}, fetch(index))
	}
	got := want[:0]
	for index := first; index <= last; index++ {
		key := blockKey{h.node.fileID, index}
		b := f.blocks.get(key, fetch(index))
		if b == nil {
			return nil, false
		}
		<-b.ready
		current, cached := f.cachedAttr(sess, h.node)
		from := offset + uint64(len(got)) - index*blockSize
		if !cached || !sameVersion(&current, &attr) || !sameVersion(&current, &b.attr) || from >= uint64(len(b.data)) {
			f.blocks.drop(key, b)
			return nil, false
		}
		got = append(got, b.data[from:min(uint64(len(b.data)), from+uint64(len(want)-len(got)))]...)
	}
	return got, len(got) == len(want)
}
