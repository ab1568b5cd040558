package bridgefs

import (
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// blockSize is in bytes: what is read at a time by whoever reads a file from one end to
	// the other.
	blockSize = 256 << 10
	// maxReadAheadBlocks is how many blocks are on their way for one reader.
	maxReadAheadBlocks = 32
	// maxCacheBytes is in bytes, of all blocks.
	maxCacheBytes = 64 << 20
)

// blockCache are blocks of files. Each counts for as long as its file is known to be as it was
// when the block was read.
type blockCache struct {
	mu     sync.Mutex
	blocks map[blockKey]*block
	order  []blockKey // in which they were asked for
	size   int        // bytes
}

type blockKey struct {
	file  wire.FileID
	index uint64
}

type block struct {
	size  int           // in bytes, at most
	ready chan struct{} // closed when the rest is there
	attr  wire.Attributes
	data  []byte
}

// readPattern is how far somebody has read a file, one piece after the other; the contents' mu
// guards it.
type readPattern struct{ end, sequential uint64 }

// trackRead says whether a read goes on where the last ones were, and how many blocks beyond
// it to ask for: as much as was read so far. The kernel sends some reads at once.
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

// get returns a block, and asks for it if fetch is given.
func (c *blockCache) get(at blockKey, fetch func() (*wire.Reply, error)) *block {
	c.mu.Lock()
	defer c.mu.Unlock()
	b := c.blocks[at]
	if b != nil || fetch == nil {
		return b
	}
	b = &block{size: blockSize, ready: make(chan struct{})}
	c.putLocked(at, b)
	go func() {
		defer close(b.ready)
		if r, err := fetch(); err == nil {
			b.attr, b.data = r.Attributes, r.Data
		}
	}()
	return b
}

// prefetch has the contents of small files sent, those that are not here or on their way.
func (c *blockCache) prefetch(files []wire.Attributes, fetch func() (*wire.Reply, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pending := map[wire.FileID]*block{}
	for _, attr := range files {
		if at := (blockKey{attr.ID, 0}); c.blocks[at] == nil {
			pending[attr.ID] = &block{size: int(attr.Size), ready: make(chan struct{})}
			c.putLocked(at, pending[attr.ID])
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

// putLocked keeps a block, and drops the oldest where there are too many; called with mu held.
func (c *blockCache) putLocked(at blockKey, b *block) {
	c.removeLocked(at)
	c.blocks[at], c.order, c.size = b, append(c.order, at), c.size+b.size
	for c.size > maxCacheBytes {
		c.removeLocked(c.order[0])
		c.order = c.order[1:]
	}
}

// removeLocked drops a block; called with mu held.
func (c *blockCache) removeLocked(at blockKey) {
	if b := c.blocks[at]; b != nil {
		c.size -= b.size
		delete(c.blocks, at)
	}
}

// add keeps the content of a whole small file.
func (c *blockCache) add(attr *wire.Attributes, data []byte) {
	b := &block{size: len(data), ready: make(chan struct{}), attr: *attr, data: data}
	close(b.ready)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.putLocked(blockKey{attr.ID, 0}, b)
}

func (c *blockCache) drop(at blockKey, b *block) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.blocks[at] == b {
		c.removeLocked(at)
	}
}

// Read implements [fuse.RawFileSystem].
func (f *filesystem) Read(_ <-chan struct{}, in *fuse.ReadIn, buffer []byte) (fuse.ReadResult, fuse.Status) {
	h, t := f.handle(in.Fh), f.remote.current()
	h.node.writes.wait()
	sequential, ahead := f.blocks.trackRead(&h.pattern, in.Offset, uint64(in.Size))
	if data, ok := f.readCached(t, h, in.Offset, buffer[:in.Size], sequential, ahead); ok {
		return fuse.ReadResultData(data), fuse.OK
	}
	r, err := f.callHandleAfterWrites(in.Fh, &wire.Request{Operation: wire.OpRead, Offset: in.Offset, Size: uint64(in.Size)})
	if b := f.replacedContent(t, h.node, err); b != nil {
		from := min(in.Offset, uint64(len(b.data)))
		return fuse.ReadResultData(b.data[from:min(uint64(len(b.data)), from+uint64(in.Size))]), fuse.OK
	}
	if err != nil {
		return nil, status(err)
	}
	if r.Attributes.Type == 0 { // the file may change once more, and no time of it shows that
		time.AfterFunc(kernelCacheTTL, func() { f.invalidate([]wire.FileID{h.node.fileID}) })
	}
	return fuse.ReadResultData(r.Data), fuse.OK
}

// readCached reads from blocks, and asks for those that are missing if fetches is true. It
// fails where the file is not known to be what they are of.
func (f *filesystem) readCached(t *session, h *handle, offset uint64, buffer []byte, fetchMissing bool, ahead uint64) ([]byte, bool) {
	attr, cached := f.cached(t, h.node)
	if !cached || offset >= attr.Size {
		return nil, false
	}
	want := buffer[:min(uint64(len(buffer)), attr.Size-offset)]
	fetch := func(number uint64) func() (*wire.Reply, error) {
		if !fetchMissing {
			return nil
		}
		return func() (*wire.Reply, error) {
			return f.callHandle(h, t, &wire.Request{Operation: wire.OpRead, Offset: number * blockSize, Size: blockSize})
		}
	}
	first, last := offset/blockSize, (offset+uint64(len(want))-1)/blockSize
	for number := first; number <= last+ahead && number*blockSize < attr.Size; number++ {
		f.blocks.get(blockKey{h.node.fileID, number}, fetch(number))
	}
	got := want[:0]
	for number := first; number <= last; number++ {
		at := blockKey{h.node.fileID, number}
		b := f.blocks.get(at, fetch(number))
		if b == nil {
			return nil, false
		}
		<-b.ready
		now, cached := f.cached(t, h.node)
		from := offset + uint64(len(got)) - number*blockSize
		if !cached || !sameVersion(&now, &attr) || !sameVersion(&now, &b.attr) || from >= uint64(len(b.data)) {
			f.blocks.drop(at, b)
			return nil, false
		}
		got = append(got, b.data[from:min(uint64(len(b.data)), from+uint64(len(want)-len(got)))]...)
	}
	return got, len(got) == len(want)
}
