package layer

import (
	"bytes"
	"context"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

const (
	// chunkSize is small enough that a changed page of a database stores little, and large enough to compress well.
	chunkSize = 64 << 10
	// From largeOffset on, a file's chunks have pack.MaxChunk bytes. Every chunk costs the readers of its pack memory.
	largeOffset = 1 << 30
)

// chunkEnd returns the next offset after this one at which a file is cut. It is also cut at holes, and by
// splitReserved.
func chunkEnd(offset int64) int64 {
	if offset < largeOffset {
		return roundUp(offset+1, chunkSize)
	}
	return roundUp(offset+1, pack.MaxChunk)
}

// splitReserved passes a part of a file to visit as one chunk, or as two if it starts with the magic.
//
// Otherwise a tenant could write a file that equals a node. If a prune came across the file first, it would take the
// node for visited, and delete the chunks beneath it.
func splitReserved(offset int64, data []byte, visit visitData) error {
	if !bytes.HasPrefix(data, []byte(magic)) {
		return visit(offset, data)
	}
	if err := visit(offset, data[:1]); err != nil {
		return err
	}
	return visit(offset+1, data[1:])
}

// cutter cuts files into chunks. It keeps a buffer from one file to the next.
type cutter struct {
	offset  int64 // of pending
	pending []byte
}

// cut calls visit with each chunk of a file, in whatever parts content has it.
func (c *cutter) cut(content func(visitData) error, visit visitData) error {
	c.pending = c.pending[:0]
	err := content(func(offset int64, data []byte) error {
		for len(data) > 0 {
			isAfterHole := offset != c.offset+int64(len(c.pending))
			if isAfterHole || offset == chunkEnd(c.offset) {
				if err := c.flush(visit); err != nil {
					return err
				}
				c.offset = offset
			}
			n := min(int64(len(data)), chunkEnd(offset)-offset)
			c.pending = append(c.pending, data[:n]...)
			data = data[n:]
			offset += n
		}
		return nil
	})
	if err != nil {
		return err
	}
	return c.flush(visit)
}

func (c *cutter) flush(visit visitData) error {
	chunk := c.pending
	c.pending = c.pending[:0]
	if len(chunk) == 0 {
		return nil
	}
	return splitReserved(c.offset, chunk, visit)
}

// contentWriter stores the list of one file's extents.
type contentWriter struct {
	list         listWriter
	last         extent
	data, blocks int64
}

func newContentWriter(to pack.Sink) *contentWriter {
	return &contentWriter{list: listWriter{sink: to, kind: kindExtents, full: fullNode}}
}

// add adds an extent that starts at or after the end of the previous one.
func (w *contentWriter) add(ctx context.Context, x extent) error {
	previousEnd := w.last.end()
	w.last = x
	w.data += x.length
	w.blocks += x.blocks()
	return w.list.add(ctx, offsetKey(x.offset), func(node []byte, isFirst bool) []byte {
		if isFirst {
			previousEnd = 0
		}
		node = appendNumbers(node, uint64(x.offset-previousEnd), uint64(x.length))
		return append(node, x.digest[:]...)
	})
}

// finish returns the reference to the content of a file of that size.
func (w *contentWriter) finish(ctx context.Context, size int64) (s stored, err error) {
	if size > 0 && w.last.length == size {
		s = stored{form: formChunk, digest: w.last.digest}
	} else {
		s, err = w.list.finish(ctx)
	}
	s.data, s.blocks = w.data, w.blocks
	return s, err
}

// extents visits the extents of a file in ascending order. They never exceed the size and the totals of e.
func (r *treeReader) extents(ctx context.Context, e *entry, visit func(extent) error) error {
	switch e.stored.form {
	case formNone:
		return nil
	case formChunk:
		return visit(extent{length: e.size, digest: e.stored.digest})
	}
	var end int64
	left := e.stored
	err := r.listedExtents(ctx, e.stored.digest, func(x extent) error {
		left.data -= x.length
		left.blocks -= x.blocks()
		isInPlace := x.offset >= end && x.end() <= e.size
		if !isInPlace || left.data < 0 || left.blocks < 0 {
			return damaged("the extents of the file overlap, or exceed its size")
		}
		end = x.end()
		return visit(x)
	})
	if err == nil && left.data > 0 {
		return damaged("the file lacks extents")
	}
	return err
}

func (r *treeReader) listedExtents(ctx context.Context, list pack.Digest, visit func(extent) error) error {
	for from := ""; ; {
		leaf, err := r.chunks.findLeaf(ctx, list, kindExtents, from)
		if err != nil {
			return err
		}
		for x := (extent{}); len(leaf.rest) > 0; {
			x = leaf.extent(x.end())
			leaf.checkKey(offsetKey(x.offset))
			if leaf.err != nil {
				return leaf.err
			}
			if err := visit(x); err != nil {
				return err
			}
		}
		if leaf.high == "" {
			return nil
		}
		from = leaf.high
	}
}

// readContent visits the data of a file.
func (r *treeReader) readContent(ctx context.Context, e *entry, visit visitData) error {
	return r.extents(ctx, e, func(x extent) error {
		data, err := r.readExtent(ctx, x, r.data)
		if err != nil {
			return err
		}
		r.data = data
		return visit(x.offset, data)
	})
}

// readExtent returns the data of an extent, in buf if that has room.
func (r *treeReader) readExtent(ctx context.Context, x extent, buf []byte) ([]byte, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	data, err := r.chunks.source.Get(ctx, x.digest, buf)
	if err == nil && int64(len(data)) != x.length {
		return nil, damaged("a chunk of the file has the wrong length")
	}
	return data, err
}
