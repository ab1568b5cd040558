//go:build linux

package layer

import (
	"encoding/binary"
	"errors"
	"io"
	"slices"
)

// The index and the spool are sequences of records, one for each entry. They never leave the node, and only this
// program writes them. Unlike an entry of a tree, a record has all attributes, and the state of the inode.

// The flags of a record. The lowest two bits are its coverage.
const (
	recordSame = 4 << iota
	recordRepeated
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
	b = appendString(appendNumbers(b, uint64(len(parent))), name)
	b = appendNumbers(b, flags, uint64(e.change), uint64(e.mode), e.link)
	if e.isOnlyAName() {
		return b
	}
	b = appendNumbers(b, uint64(e.uid), uint64(e.gid), uint64(e.seconds), uint64(e.nanos), uint64(e.size))
	b = appendNumbers(b, e.inode.number, uint64(e.inode.ctime), uint64(e.stored.data), uint64(e.stored.blocks))
	b = appendRef(b, e.stored)
	b = appendString(b, e.target)
	return appendXattrs(b, e.xattrs)
}

// isOnlyAName reports whether e takes nothing but its name on the disk, so that its record must be as small.
func (e *entry) isOnlyAName() bool { return e.repeated || e.is(typeWhiteout) }

// reader reads a file of the node. After an error, its calls return zero values.
type reader struct {
	file   io.ReaderAt
	size   int64
	end    int64 // of buf, in the file
	buf    []byte
	unread []byte // the rest of buf
	last   string // the key of the previous record
	text   []byte // the latest string
	err    error
}

// newReader returns a reader of the first size bytes of file.
func newReader(file io.ReaderAt, size int64) *reader {
	return &reader{file: file, size: size, buf: make([]byte, 0, 32<<10)}
}

func (r *reader) offset() int64 { return r.end - int64(len(r.unread)) }

func (r *reader) seek(offset int64) {
	start := r.end - int64(len(r.buf))
	if offset >= start && offset <= r.end {
		r.unread = r.buf[offset-start:]
		return
	}
	r.end, r.buf, r.unread = offset, r.buf[:0], nil
}

// fill reads more once all of buf has been consumed.
func (r *reader) fill() {
	buf := r.buf[:min(int64(cap(r.buf)), r.size-r.end)]
	n, err := r.file.ReadAt(buf, r.end)
	if n == 0 || n < len(buf) {
		r.err = fileError("read a file on the node", errors.Join(io.ErrUnexpectedEOF, errors.Unwrap(err)))
		return
	}
	r.buf, r.unread = buf, buf
	r.end += int64(n)
}

// read fills p.
func (r *reader) read(p []byte) {
	for len(p) > 0 && r.err == nil {
		if len(r.unread) == 0 {
			r.fill()
		}
		n := copy(p, r.unread)
		p, r.unread = p[n:], r.unread[n:]
	}
}

// ReadByte implements io.ByteReader.
func (r *reader) ReadByte() (byte, error) {
	var b [1]byte
	r.read(b[:])
	return b[0], r.err
}

func (r *reader) number() int64 {
	if n, size := binary.Uvarint(r.unread); size > 0 {
		r.unread = r.unread[size:]
		return int64(n)
	}
	n, err := binary.ReadUvarint(r) // it continues beyond buf
	r.err = err
	return int64(n)
}

// length reads a number that says how much to allocate, or where to cut.
func (r *reader) length(limit int) int {
	n := r.number()
	if n < 0 || n > int64(limit) {
		r.err = errors.New("read a file on the node: it has changed since it was written")
		r.unread = nil
		return 0
	}
	return int(n)
}

func (r *reader) string(limit int) string {
	length := r.length(limit)
	r.text = slices.Grow(r.text[:0], length)[:length]
	r.read(r.text)
	return string(r.text)
}

// record returns the next record, or nil after the last.
func (r *reader) record() (*entry, error) {
	if r.offset() == r.size {
		return nil, r.err
	}
	key := r.key()
	e := r.attributes()
	e.key = key
	return e, r.err
}

// key reads the first part of a record.
func (r *reader) key() string {
	parent := r.last[:r.length(len(r.last))]
	if name := r.string(maxName); name != "" { // only the root has none
		r.last = join(parent, name)
	}
	return r.last
}

// attributes reads the part of a record that follows its key.
func (r *reader) attributes() *entry {
	flags := r.number()
	e := &entry{covers: coverage(flags % recordSame), same: flags&recordSame != 0, repeated: flags&recordRepeated != 0}
	e.change = change(r.number())
	e.mode = uint32(r.number())
	e.link = uint64(r.number())
	if e.isOnlyAName() {
		return e
	}
	e.uid = uint32(r.number())
	e.gid = uint32(r.number())
	e.seconds = r.number()
	e.nanos = r.number()
	e.size = r.number()
	e.inode.number = uint64(r.number())
	e.inode.ctime = r.number()
	e.stored.data = r.number()
	e.stored.blocks = r.number()
	e.stored.form = form(r.number())
	if e.stored.form != formNone {
		r.read(e.stored.digest[:])
	}
	e.target = r.string(maxKey)
	for range r.length(maxXattrs) {
		name := r.string(maxName)
		value := r.string(maxXattrs)
		e.xattrs = append(e.xattrs, xattr{name, value})
	}
	return e
}
