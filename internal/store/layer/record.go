//go:build linux

package layer

import (
	"bufio"
	"context"
	"errors"
	"io"
	"math"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

// The temporary files and indexes on a node are sequences of records. Unlike a tree, each has all attributes.

// The flags of a record. The lowest two bits are its coverage.
const (
	recordSame = 4 << iota
	recordRepeated
	recordFlagsEnd
)

// appendRecord names the entry's parent by the length of its key, which is a prefix of the previous record's.
func appendRecord(b []byte, e *entry) []byte {
	parent, name := split(e.key)
	flags := uint64(e.covers)
	if e.same {
		flags |= recordSame
	}
	if e.repeated {
		flags |= recordRepeated
	}
	b = appendString(appendNumbers(b, uint64(len(parent))+1), name)
	b = appendNumbers(b, flags, uint64(e.mode), uint64(e.uid), uint64(e.gid), uint64(e.seconds), uint64(e.nanos), uint64(e.size), e.link, e.note)
	b = appendNumbers(b, uint64(e.stored.form), uint64(e.stored.data), uint64(e.stored.blocks))
	b = append(b, e.stored.digest[:]...)
	b = appendNumbers(appendString(b, e.target), uint64(len(e.xattrs)))
	for _, x := range e.xattrs {
		b = appendString(appendString(b, x.name), x.value)
	}
	return b
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// writer writes records and content. After an error, all its calls fail.
type writer struct {
	out     *bufio.Writer
	size    int64 // including what is buffered
	scratch []byte
}

// newWriter returns a writer that calls write with blocks of at least that size.
func newWriter(ctx context.Context, blockSize int, write func([]byte) error) *writer {
	return &writer{out: bufio.NewWriterSize(writerFunc(func(p []byte) (int, error) {
		if err := context.Cause(ctx); err != nil {
			return 0, err
		}
		return len(p), write(p)
	}), blockSize)}
}

func (w *writer) write(p []byte) error {
	w.size += int64(len(p))
	_, err := w.out.Write(p)
	return err
}

func (w *writer) record(e *entry) error {
	w.scratch = appendRecord(w.scratch[:0], e)
	return w.write(w.scratch)
}

func (w *writer) content(content func(visitData) error) error {
	err := content(func(offset int64, data []byte) error {
		w.scratch = appendNumbers(w.scratch[:0], uint64(len(data)), uint64(offset))
		_ = w.write(w.scratch) // the next call fails too
		return w.write(data)
	})
	if err != nil {
		return err
	}
	return w.write([]byte{0})
}

// finish ends a sequence of records.
func (w *writer) finish() error {
	_ = w.write([]byte{0}) // Flush fails too
	return w.out.Flush()
}

// localFile is a file of records.
type localFile struct {
	io.ReaderAt
	Size int64
}

// reader reads hostile records and content. After an error, its calls return zero values.
type reader struct {
	ctx       context.Context //nolint:containedctx // it lives for one call of the package
	file      localFile
	end       int64 // of chunk, in the file
	chunk     []byte
	unread    []byte // the rest of chunk
	err       error
	last      string // the key of the previous record
	lastIsDir bool
	started   bool // the root has been read
}

// newReader returns a reader that can seek.
func newReader(ctx context.Context, f localFile) *reader {
	const chunkSize = 32 << 10
	return &reader{ctx: ctx, file: f, chunk: make([]byte, 0, chunkSize)}
}

func (r *reader) offset() int64 { return r.end - int64(len(r.unread)) }

func (r *reader) seek(offset int64) *reader {
	if start := r.end - int64(len(r.chunk)); offset >= start && offset <= r.end {
		r.unread = r.chunk[offset-start:]
	} else {
		r.end, r.chunk, r.unread = offset, r.chunk[:0], nil
	}
	return r
}

func (r *reader) fail(format string, args ...any) {
	if r.err == nil {
		r.err = damaged(format, args...)
	}
}

func (r *reader) fill() {
	chunk := r.chunk[:min(int64(cap(r.chunk)), max(r.file.Size-r.end, 0))]
	n, err := r.file.ReadAt(chunk, r.end)
	switch {
	case n < len(chunk) && !errors.Is(err, io.EOF):
		r.err = fileError("read a file on the node", err)
	case n < len(chunk) || n == 0:
		r.fail("it is truncated")
	default:
		r.chunk, r.unread = chunk, chunk
		r.end += int64(n)
		r.err = context.Cause(r.ctx)
	}
}

// take returns from 1 to limit bytes, which are valid until the next call.
func (r *reader) take(limit uint64) (data []byte) {
	if len(r.unread) == 0 && r.err == nil {
		r.fill()
	}
	if r.err == nil {
		n := min(limit, uint64(len(r.unread)))
		data, r.unread = r.unread[:n], r.unread[n:]
	}
	return data
}

func (r *reader) number(limit uint64) (n uint64) {
	for shift := 0; shift < 64; shift += 7 {
		b := r.take(1)
		if b == nil {
			return 0
		}
		n |= uint64(b[0]&0x7f) << shift
		if b[0] >= 0x80 {
			continue // more bytes follow
		}
		if n <= limit {
			return n
		}
		break
	}
	r.fail("a number before the offset %d is too large", r.offset())
	return 0
}

func (r *reader) bytes(n uint64) (b []byte) {
	for uint64(len(b)) < n && r.err == nil {
		b = append(b, r.take(n-uint64(len(b)))...)
	}
	return b
}

func (r *reader) string(limit int) string {
	length := r.number(uint64(limit))
	return string(r.bytes(length))
}

// record returns the next record, or nil after the last. It ensures that they form a tree, in the order of their keys.
func (r *reader) record() (*entry, error) {
	parent := int(r.number(uint64(len(r.last))+1)) - 1
	if parent < 0 {
		r.checkEnd()
		return nil, r.err
	}
	name := r.string(maxName)
	e := r.attributes()
	var isValid bool
	if r.started {
		parentKey := r.last[:parent]
		e.key = join(parentKey, name)
		isInOrder := r.isOpenDir(parentKey) && e.key > r.last
		isValid = isInOrder && !invalidName(name) && len(e.key) <= maxKey
	} else {
		isValid = name == "" && e.isDir() // the root
	}
	if !isValid {
		r.fail("the name %s is not valid, or out of order", quote(e.key))
	}
	r.last = e.key
	r.lastIsDir = e.isDir()
	r.started = true
	return e, r.err
}

// isOpenDir reports whether a key is that of a directory which may get more entries: the previous record or one of its
// parents.
func (r *reader) isOpenDir(key string) bool {
	if key == r.last {
		return r.lastIsDir
	}
	return inside(r.last, key)
}

// attributes reads the part of a record that follows its name.
func (r *reader) attributes() *entry {
	flags := r.number(recordFlagsEnd - 1)
	e := &entry{covers: coverage(flags % recordSame), same: flags&recordSame != 0, repeated: flags&recordRepeated != 0}
	e.mode = uint32(r.number(math.MaxUint16))
	e.uid = uint32(r.number(math.MaxUint32 - 1))
	e.gid = uint32(r.number(math.MaxUint32 - 1))
	e.seconds = int64(r.number(math.MaxUint64))
	e.nanos = int64(r.number(1e9 - 1))
	e.size = int64(r.number(math.MaxInt64))
	e.link = r.number(math.MaxUint64)
	e.note = r.number(math.MaxUint64)
	e.stored.form = form(r.number(uint64(formList)))
	e.stored.data = int64(r.number(math.MaxInt64))
	e.stored.blocks = int64(r.number(math.MaxInt64))
	copy(e.stored.digest[:], r.bytes(uint64(len(pack.Digest{}))))
	e.target = r.string(maxKey - 1)
	const minXattr = 16
	count := r.number(maxXattrs / minXattr)
	room := maxXattrs
	for range count {
		name := r.string(maxName)
		value := r.string(max(room, 0))
		e.xattrs = append(e.xattrs, xattr{name, value})
		room -= len(name) + len(value)
	}
	return e
}

func (r *reader) checkEnd() {
	if !r.started || r.offset() != r.file.Size {
		r.fail("it has no root, or continues after its end")
	}
}

// content reads the content of a file of that size.
func (r *reader) content(size int64, visit visitData) error {
	var end uint64 // of the previous part
	for {
		length := r.number(uint64(size) - end)
		if length == 0 {
			return r.err
		}
		offset := r.number(uint64(size) - length)
		if offset < end {
			r.fail("the data of a file is out of order")
		}
		for end = offset + length; offset < end; {
			data := r.take(end - offset)
			if r.err != nil {
				return r.err
			}
			if err := visit(int64(offset), data); err != nil {
				return err
			}
			offset += uint64(len(data))
		}
	}
}
