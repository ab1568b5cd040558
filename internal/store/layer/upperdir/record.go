//go:build linux

package upperdir

import (
	"encoding/binary"
	"errors"
	"io"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// The index and the spool are sequences of records, one for each entry. They never leave the node, and only this
// program writes them. Unlike an entry of a tree, a record contains all attributes. Each of the two puts the state of
// the inode before it.

// The flags of a record. The lowest two bits are its coverage.
const (
	recordSame = 4 << iota
	recordRepeated
	recordLacksOrigin
)

// appendRecord names the entry's parent by the length of its key, which is a prefix of the previous record's.
func appendRecord(b []byte, e *format.Entry) []byte {
	parent, name := format.Split(e.Key)
	flags := uint64(e.Covers)
	if e.Same {
		flags |= recordSame
	}
	if e.Repeated {
		flags |= recordRepeated
	}
	if e.Inode.LacksOrigin {
		flags |= recordLacksOrigin
	}
	b = format.AppendString(format.AppendNumbers(b, uint64(len(parent))), name)
	b = format.AppendNumbers(b, flags, uint64(e.Mode), e.Link)
	if isOnlyAName(e) {
		return b
	}
	b = format.AppendNumbers(b, uint64(e.UID), uint64(e.GID), uint64(e.Seconds), uint64(e.Nanos), uint64(e.Size))
	b = format.AppendNumbers(b, uint64(e.Stored.Data), uint64(e.Stored.Blocks))
	b = format.AppendRef(b, e.Stored)
	b = format.AppendString(b, e.Target)
	return format.AppendXattrs(b, e.Xattrs)
}

// isOnlyAName reports whether e takes nothing but its name on the disk, so that its record must be as small.
func isOnlyAName(e *format.Entry) bool { return e.Repeated || e.Is(format.TypeWhiteout) }

// hasOwnRecord reports whether e is the first name of an inode other than a directory, a whiteout or a device.
func hasOwnRecord(e *format.Entry) bool {
	return !e.IsDir() && !isOnlyAName(e) && !e.Is(format.TypeAbsent)
}

// reader reads a file of the node. After an error, its calls return zero values.
type reader struct {
	file   io.ReaderAt
	size   int64
	end    int64 // of buf, in the file
	buf    []byte
	unread []byte // the rest of buf
	last   string // the key of the previous record
	text   []byte // for take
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
		r.err = format.FileError("read a file on the node", errors.Join(io.ErrUnexpectedEOF, errors.Unwrap(err)))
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

// take returns the next n bytes, which are valid until the next call.
func (r *reader) take(n int) []byte {
	if n <= len(r.unread) {
		taken := r.unread[:n]
		r.unread = r.unread[n:]
		return taken
	}
	r.text = slices.Grow(r.text[:0], n)[:n]
	r.read(r.text)
	return r.text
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

func (r *reader) string(limit int) string { return string(r.take(r.length(limit))) }

func (r *reader) record() *format.Entry {
	key := r.key()
	e := r.attributes()
	e.Key = key
	return e
}

// key reads the first part of a record.
func (r *reader) key() string {
	parent := r.last[:r.length(len(r.last))]
	if name := r.string(format.MaxName); name != "" { // only the root has none
		r.last = format.Join(parent, name)
	}
	return r.last
}

// attributes reads the part of a record that follows its key.
func (r *reader) attributes() *format.Entry {
	flags := r.number()
	e := &format.Entry{Covers: format.Coverage(flags % recordSame), Same: flags&recordSame != 0, Repeated: flags&recordRepeated != 0}
	e.Inode.LacksOrigin = flags&recordLacksOrigin != 0
	e.Mode = uint32(r.number())
	e.Link = uint64(r.number())
	if isOnlyAName(e) {
		return e
	}
	e.UID = uint32(r.number())
	e.GID = uint32(r.number())
	e.Seconds = r.number()
	e.Nanos = r.number()
	e.Size = r.number()
	e.Stored.Data = r.number()
	e.Stored.Blocks = r.number()
	e.Stored.Form = format.Form(r.number())
	if e.Stored.Form != format.FormNone {
		r.read(e.Stored.Digest[:])
	}
	e.Target = r.string(format.MaxKey)
	for range r.length(format.MaxXattrs) {
		name := r.string(format.MaxName)
		value := r.string(format.MaxXattrs)
		e.Xattrs = append(e.Xattrs, format.Xattr{Name: name, Value: value})
	}
	return e
}
