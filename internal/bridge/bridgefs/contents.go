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
	// farthestAhead is how many blocks are on their way for one reader.
	farthestAhead = 32
	// mostKept is in bytes, of all blocks.
	mostKept = 64 << 20
)

// contents are blocks of files. Each counts for as long as its file is known to be as it was
// when the block was read.
type contents struct {
	mu     sync.Mutex
	blocks map[place]*block
	order  []place // in which they were asked for
	kept   int     // bytes
}

type place struct {
	of     wire.ID
	number uint64
}

type block struct {
	size int           // in bytes, at most
	here chan struct{} // closed when the rest is there
	is   wire.Attributes
	data []byte
}

// reader is how far somebody has read a file, one piece after the other; the contents' mu
// guards it.
type reader struct{ end, run uint64 }

// follows says whether a read goes on where the last ones were, and how many blocks beyond
// it to ask for: as much as was read so far. The kernel sends some reads at once.
func (c *contents) follows(r *reader, offset, size uint64) (bool, uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	const near = 1 << 20
	follows := offset <= r.end+near && r.end <= offset+near
	if !follows {
		r.run = 0
	}
	r.end = offset + size
	r.run += size
	return follows, min(r.run/blockSize, farthestAhead)
}

// get returns a block, and asks for it if fetch is given.
func (c *contents) get(at place, fetch func() (*wire.Reply, error)) *block {
	c.mu.Lock()
	defer c.mu.Unlock()
	b := c.blocks[at]
	if b != nil || fetch == nil {
		return b
	}
	b = &block{size: blockSize, here: make(chan struct{})}
	c.put(at, b)
	go func() {
		defer close(b.here)
		if r, err := fetch(); err == nil {
			b.is, b.data = r.Attributes, r.Data
		}
	}()
	return b
}

// ask has the contents of small files sent, those that are not here or on their way.
func (c *contents) ask(files []wire.Attributes, fetch func() (*wire.Reply, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	coming := map[wire.ID]*block{}
	for _, is := range files {
		if at := (place{is.ID, 0}); c.blocks[at] == nil {
			coming[is.ID] = &block{size: int(is.Size), here: make(chan struct{})}
			c.put(at, coming[is.ID])
		}
	}
	go func() {
		r, err := fetch()
		if err == nil {
			for _, e := range r.Listings[0].Entries {
				if b := coming[e.Attributes.ID]; b != nil {
					b.is, b.data = e.Attributes, e.Data
				}
			}
		}
		for id, b := range coming {
			if b.data == nil {
				c.drop(place{id, 0}, b)
			}
			close(b.here)
		}
	}()
}

// put keeps a block, and drops the oldest where there are too many; called with mu held.
func (c *contents) put(at place, b *block) {
	c.take(at)
	c.blocks[at], c.order, c.kept = b, append(c.order, at), c.kept+b.size
	for c.kept > mostKept {
		c.take(c.order[0])
		c.order = c.order[1:]
	}
}

// take drops a block; called with mu held.
func (c *contents) take(at place) {
	if b := c.blocks[at]; b != nil {
		c.kept -= b.size
		delete(c.blocks, at)
	}
}

// add keeps the content of a whole small file.
func (c *contents) add(is *wire.Attributes, data []byte) {
	b := &block{size: len(data), here: make(chan struct{}), is: *is, data: data}
	close(b.here)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.put(place{is.ID, 0}, b)
}

func (c *contents) drop(at place, b *block) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.blocks[at] == b {
		c.take(at)
	}
}

// Read implements [fuse.RawFileSystem].
func (f *filesystem) Read(_ <-chan struct{}, in *fuse.ReadIn, buffer []byte) (fuse.ReadResult, fuse.Status) {
	h, t := f.handle(in.Fh), f.remote.now()
	h.of.writes.settle()
	follows, ahead := f.contents.follows(&h.reader, in.Offset, uint64(in.Size))
	if data, ok := f.readKnown(t, h, in.Offset, buffer[:in.Size], follows, ahead); ok {
		return fuse.ReadResultData(data), fuse.OK
	}
	r, err := f.askOpen(in.Fh, &wire.Request{Operation: wire.Read, Offset: in.Offset, Size: uint64(in.Size)})
	if b := f.replaced(t, h.of, err); b != nil {
		from := min(in.Offset, uint64(len(b.data)))
		return fuse.ReadResultData(b.data[from:min(uint64(len(b.data)), from+uint64(in.Size))]), fuse.OK
	}
	if err != nil {
		return nil, status(err)
	}
	if r.Attributes.Kind == 0 { // the file may change once more, and no time of it shows that
		time.AfterFunc(believed, func() { f.changed([]wire.ID{h.of.id}) })
	}
	return fuse.ReadResultData(r.Data), fuse.OK
}

// readKnown reads from blocks, and asks for those that are missing if fetches is true. It
// fails where the file is not known to be what they are of.
func (f *filesystem) readKnown(t *talk, h *handle, offset uint64, buffer []byte, fetches bool, ahead uint64) ([]byte, bool) {
	is, known := f.known(t, h.of)
	if !known || offset >= is.Size {
		return nil, false
	}
	want := buffer[:min(uint64(len(buffer)), is.Size-offset)]
	fetch := func(number uint64) func() (*wire.Reply, error) {
		if !fetches {
			return nil
		}
		return func() (*wire.Reply, error) {
			return f.askWith(h, t, &wire.Request{Operation: wire.Read, Offset: number * blockSize, Size: blockSize})
		}
	}
	first, last := offset/blockSize, (offset+uint64(len(want))-1)/blockSize
	for number := first; number <= last+ahead && number*blockSize < is.Size; number++ {
		f.contents.get(place{h.of.id, number}, fetch(number))
	}
	got := want[:0]
	for number := first; number <= last; number++ {
		at := place{h.of.id, number}
		b := f.contents.get(at, fetch(number))
		if b == nil {
			return nil, false
		}
		<-b.here
		now, known := f.known(t, h.of)
		from := offset + uint64(len(got)) - number*blockSize
		if !known || !isSame(&now, &is) || !isSame(&now, &b.is) || from >= uint64(len(b.data)) {
			f.contents.drop(at, b)
			return nil, false
		}
		got = append(got, b.data[from:min(uint64(len(b.data)), from+uint64(len(want)-len(got)))]...)
	}
	return got, len(got) == len(want)
}
