package bridgefs

import (
	"maps"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// blockSize is the unit of caching and read-ahead, in bytes.
	blockSize = 256 << 10
	// readAheadBlocks is the read-ahead of a mount, which its active readers share. It covers the
	// bandwidth-delay product of 1 Gbit/s at 60 ms.
	readAheadBlocks = 32
	// maxUnreadBlocks limits the blocks that were read ahead and not used yet, including those of
	// readers that have paused. More would be evicted before their use, and fetched twice.
	maxUnreadBlocks = maxCacheBytes / blockSize / 2
	// readerTimeout is how long after a read its handle still counts as an active reader.
	readerTimeout = time.Second
	// maxCacheBytes limits the total size of the cached blocks.
	maxCacheBytes = 64 << 20
)

// blockCache caches file content. A block is valid only while the file's cached attributes equal
// those that the block was read with.
type blockCache struct {
	mu      sync.Mutex // guards the fields below, and every readPattern
	blocks  map[blockKey]*block
	order   []blockKey            // insertion order, for eviction
	size    int                   // total bytes
	unread  int                   // the blocks with isUnread set
	readers map[*readPattern]bool // the active sequential readers
}

type blockKey struct {
	file  wire.FileID
	index uint64
}

type block struct {
	size     int           // bytes charged to the cache; at least len(data)
	isUnread bool          // read ahead, and not used yet; guarded by blockCache.mu
	ready    chan struct{} // closed when attr and data are set, or the fetch has failed
	attr     wire.Attributes
	data     []byte
}

func (b *block) isReady() bool { return b != nil && isClosed(b.ready) }

// readPattern detects sequential reads on a handle. blockCache.mu guards it.
type readPattern struct {
	end        uint64 // where the last read ended
	sequential uint64 // the bytes read in sequence
	inProgress int
	lastRead   time.Time
}

// readPlan is how one read uses the block cache.
type readPlan struct {
	fetchMissing bool   // fetch whole blocks for it, unless they are cached
	ahead        uint64 // how many further blocks to fetch, if fetchMissing is set
}

// beginRead records a read and plans it. It reads ahead as much as has been read in sequence, up to the
// reader's share. It tolerates some reordering, because the kernel issues reads concurrently. The caller
// must call endRead.
func (c *blockCache) beginRead(r *readPattern, offset, size uint64) readPlan {
	c.mu.Lock()
	defer c.mu.Unlock()
	const near = 1 << 20
	sequential := offset <= r.end+near && r.end <= offset+near
	if !sequential {
		r.sequential = 0
	}
	r.end = offset + size
	r.sequential += size
	r.inProgress++
	if r.sequential < blockSize {
		return readPlan{fetchMissing: sequential}
	}
	maps.DeleteFunc(c.readers, func(other *readPattern, _ bool) bool {
		return other.inProgress == 0 && time.Since(other.lastRead) > readerTimeout
	})
	c.readers[r] = true
	// With more readers than blocks, the share is 0. The kernel's own read-ahead then fills the link.
	share := uint64(readAheadBlocks / len(c.readers))
	return readPlan{fetchMissing: sequential && share > 0, ahead: min(r.sequential/blockSize, share)}
}

func (c *blockCache) endRead(r *readPattern) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r.inProgress--
	r.lastRead = time.Now()
}

// release returns a closed handle's share of the read-ahead.
func (c *blockCache) release(r *readPattern) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.readers, r)
}

// get returns a block, which may not be ready yet, or nil if it is not cached.
func (c *blockCache) get(key blockKey) *block {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.getLocked(key)
}

// getOrFetch returns a block from the cache. If the block is missing, it starts fetching it in the background.
func (c *blockCache) getOrFetch(key blockKey, fetch func() (*wire.Reply, error)) *block {
	c.mu.Lock()
	defer c.mu.Unlock()
	if b := c.getLocked(key); b != nil {
		return b
	}
	return c.fetchLocked(key, fetch)
}

func (c *blockCache) getLocked(key blockKey) *block {
	b := c.blocks[key]
	if b != nil {
		c.markReadLocked(b)
	}
	return b
}

// readAhead starts fetching a block, unless it is cached or too many are unused.
func (c *blockCache) readAhead(key blockKey, fetch func() (*wire.Reply, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.blocks[key] == nil && c.unread < maxUnreadBlocks {
		b := c.fetchLocked(key, fetch)
		b.isUnread = true
		c.unread++
	}
}

// fetchLocked inserts a block, and fetches it in the background. c.mu must be held.
func (c *blockCache) fetchLocked(key blockKey, fetch func() (*wire.Reply, error)) *block {
	b := &block{size: blockSize, ready: make(chan struct{})}
	c.putLocked(key, b)
	go func() {
		defer close(b.ready)
		if r, err := fetch(); err == nil {
			b.attr, b.data = r.Attributes, r.Data
		}
	}()
	return b
}

// markReadLocked stops counting a block as unread. c.mu must be held.
func (c *blockCache) markReadLocked(b *block) {
	if b.isUnread {
		b.isUnread = false
		c.unread--
	}
}

// prefetch starts one background fetch of those small files that are not already cached or being fetched.
func (c *blockCache) prefetch(names []string, files []wire.Attributes, fetch func(names []string) (*wire.Reply, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pending := map[wire.FileID]*block{}
	var missing []string
	for i, attr := range files {
		if key := (blockKey{attr.ID, 0}); c.blocks[key] == nil {
			pending[attr.ID] = &block{size: int(attr.Size), ready: make(chan struct{})}
			c.putLocked(key, pending[attr.ID])
			missing = append(missing, names[i])
		}
	}
	if len(missing) == 0 {
		return
	}
	go func() {
		r, err := fetch(missing)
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
	c.blocks[key] = b
	c.order = append(c.order, key)
	c.size += b.size
	for c.size > maxCacheBytes {
		c.removeLocked(c.order[0])
		c.order = c.order[1:]
	}
}

// removeLocked removes a block. c.mu must be held.
func (c *blockCache) removeLocked(key blockKey) {
	if b := c.blocks[key]; b != nil {
		c.markReadLocked(b)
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
func (f *filesystem) Read(cancel <-chan struct{}, in *fuse.ReadIn, buffer []byte) (fuse.ReadResult, fuse.Status) {
	from := f.caller(cancel, &in.InHeader)
	h := f.handle(in.Fh)
	sess, err := f.remote.ready(from)
	if err != nil {
		return nil, status(err)
	}
	if err := h.node.sync(from); err != nil {
		return nil, status(err)
	}
	plan := f.blocks.beginRead(&h.pattern, in.Offset, uint64(in.Size))
	defer f.blocks.endRead(&h.pattern)
	if data, ok := f.readCached(from, sess, h, in.Offset, buffer[:in.Size], plan); ok {
		return fuse.ReadResultData(data), fuse.OK
	}
	r, err := f.callHandleAfterWrites(from, h, &wire.Request{Operation: wire.OpRead, Offset: in.Offset, Size: uint64(in.Size)})
	if b := f.replacedContent(sess, h.node, err); b != nil {
		rest := b.data[min(in.Offset, uint64(len(b.data))):]
		return fuse.ReadResultData(rest[:min(len(rest), int(in.Size))]), fuse.OK
	}
	if err != nil {
		return nil, status(err)
	}
	if r.Attributes.Type == 0 { // the data is not safe to cache: the file could change again without a new ctime
		readAt := time.Now()
		time.AfterFunc(kernelCacheTTL, func() { f.invalidateSince(readAt, h.node.fileID) })
	}
	return fuse.ReadResultData(r.Data), fuse.OK
}

// readCached serves a read from the block cache. It returns false unless all blocks match the file's cached
// attributes.
func (f *filesystem) readCached(from caller, sess *session, h *handle, offset uint64, buffer []byte, plan readPlan) ([]byte, bool) {
	attr, cached := f.cachedAttr(sess, h.node)
	isStreaming := plan.fetchMissing && plan.ahead > 0
	if !cached && isStreaming { // a reconnect or an eviction has emptied the cache
		for _, d := range f.nodes.dentriesOf(h.node) {
			f.ensureListed(from, sess, d.dir)
		}
		attr, cached = f.cachedAttr(sess, h.node)
	}
	if !cached || offset >= attr.Size {
		return nil, false
	}
	length := min(uint64(len(buffer)), attr.Size-offset)
	first := offset / blockSize
	last := (offset + length - 1) / blockSize
	blocks := f.requestBlocks(sess, h, first, last, attr.Size, plan)
	data := buffer[:0]
	for i, b := range blocks {
		if b == nil {
			return nil, false
		}
		if _, err := receive(from, b.ready); err != nil {
			return nil, false
		}
		index := first + uint64(i)
		copied := uint64(len(data))
		start := offset + copied - index*blockSize // within the block
		current, cached := f.cachedAttr(sess, h.node)
		isValid := cached && sameVersion(&current, &attr) && sameVersion(&current, &b.attr)
		if !isValid || start >= uint64(len(b.data)) {
			f.blocks.drop(blockKey{h.node.fileID, index}, b)
			return nil, false
		}
		end := min(uint64(len(b.data)), start+length-copied)
		data = append(data, b.data[start:end]...)
	}
	return data, uint64(len(data)) == length
}

// requestBlocks returns a file's blocks from first to last, and starts the fetches of the plan. A block is nil
// if it is neither cached nor fetched.
func (f *filesystem) requestBlocks(sess *session, h *handle, first, last, fileSize uint64, plan readPlan) (blocks []*block) {
	key := func(index uint64) blockKey { return blockKey{h.node.fileID, index} }
	if !plan.fetchMissing {
		for index := first; index <= last; index++ {
			blocks = append(blocks, f.blocks.get(key(index)))
		}
		return blocks
	}
	fetcher := func(index uint64) func() (*wire.Reply, error) {
		return func() (*wire.Reply, error) {
			return f.callHandle(caller{}, h, sess, &wire.Request{Operation: wire.OpRead, Offset: index * blockSize, Size: blockSize})
		}
	}
	for index := first; index <= last; index++ {
		b := f.blocks.getOrFetch(key(index), fetcher(index))
		blocks = append(blocks, b)
	}
	for index := last + 1; index <= last+plan.ahead && index*blockSize < fileSize; index++ {
		f.blocks.readAhead(key(index), fetcher(index))
	}
	return blocks
}
