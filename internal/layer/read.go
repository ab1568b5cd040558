package layer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"math"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
)

// File is a stored archive. Its Size and Digest are those of its [Result].
type File struct {
	io.ReaderAt
	Size   int64
	Digest string
}

// maxXattrs limits the bytes of one file's extended attributes. Those of ext4 always fit.
const maxXattrs = 16 << 10

// reader reads hostile records and content. After an error, its calls return zero values.
type reader struct {
	ctx         context.Context //nolint:containedctx // it lives for one call of the package
	file        File
	end         int64 // of chunk, in the file
	chunk       []byte
	unread      []byte // the rest of chunk
	err         error
	last        string // the key of the previous record
	lastIsDir   bool
	started     bool   // the root has been read
	withContent *entry // the entry whose content is next, or nil

	// A reader that verifies the digest hashes one chunk while it reads the next into spare.
	digest  hash.Hash
	hashing sync.WaitGroup
	spare   []byte
}

// newReader returns a reader that can seek. It does not verify the digest.
func newReader(ctx context.Context, f File) *reader {
	const chunkSize = 32 << 10
	return &reader{ctx: ctx, file: f, chunk: make([]byte, 0, chunkSize)}
}

// newVerifier returns a reader whose last entry is followed by an error if the file does not have its digest.
// chainSize is that of all the files which are read together, and share the memory.
func newVerifier(ctx context.Context, f File, chainSize int64) *reader {
	size := max(diskBlock, min(f.Size, roundUp(bufferSize*f.Size/max(chainSize, 1), diskBlock)))
	return &reader{ctx: ctx, file: f, chunk: make([]byte, 0, size), spare: make([]byte, 0, size), digest: sha256.New()}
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
	if r.digest != nil {
		r.chunk, r.spare = r.spare, r.chunk
	}
	chunk := r.chunk[:min(int64(cap(r.chunk)), max(r.file.Size-r.end, 0))]
	switch n, err := r.file.ReadAt(chunk, r.end); {
	case n < len(chunk) && !errors.Is(err, io.EOF):
		r.err = fileError("read the archive", err)
	case n < len(chunk) || n == 0:
		r.fail("it is truncated")
	default:
		r.chunk, r.unread, r.end, r.err = chunk, chunk, r.end+int64(n), context.Cause(r.ctx)
	}
	if r.digest != nil && r.err == nil {
		r.hashing.Wait()
		r.hashing.Go(func() { r.digest.Write(chunk) })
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
		if n |= uint64(b[0]&0x7f) << shift; b[0] < 0x80 && n <= limit {
			return n
		} else if b[0] < 0x80 {
			break
		}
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

func (r *reader) string(limit int) string { return string(r.bytes(r.number(uint64(limit)))) }

func (r *reader) header() (h Header, _ error) {
	const maxHeader = 32 << 10
	if string(r.bytes(uint64(len(magic)))) != magic || json.Unmarshal([]byte(r.string(maxHeader)), &h) != nil {
		r.fail("it does not start with the header of this version's archives")
	}
	return h, r.err
}

// ReadHeader returns the header of an archive, without verifying its digest. Errors: ErrDamaged, and those of f.
func ReadHeader(f File) (Header, error) { return newReader(context.Background(), f).header() }

// record returns the next record, or nil after the last. It ensures that they form a tree, in the order of their keys.
func (r *reader) record() (*entry, error) {
	parent := int(r.number(uint64(len(r.last))+1)) - 1
	if parent < 0 {
		r.checkEnd()
		return nil, r.err
	}
	name, flags := r.string(maxName), r.number(flagsEnd-1)
	e := &entry{
		covers: coverage(flags % flagSame), same: flags&flagSame != 0, repeated: flags&flagRepeated != 0,
		mode: uint32(r.number(math.MaxUint16)), uid: uint32(r.number(math.MaxUint32 - 1)), gid: uint32(r.number(math.MaxUint32 - 1)),
		seconds: int64(r.number(math.MaxUint64)), nanos: int64(r.number(1e9 - 1)), size: int64(r.number(math.MaxInt64)),
		link: r.number(math.MaxUint64), note: r.number(math.MaxUint64), target: r.string(maxKey - 1),
	}
	const minXattr = 16
	for n, room := r.number(maxXattrs/minXattr), maxXattrs; n > 0; n-- {
		x := xattr{r.string(maxName), r.string(max(room, 0))}
		e.xattrs, room = append(e.xattrs, x), room-len(x.name)-len(x.value)
	}
	valid := name == "" && e.isDir()
	if r.started {
		e.key = join(r.last[:parent], name)
		inDir := inside(r.last, r.last[:parent]) || (parent == len(r.last) && r.lastIsDir)
		valid = inDir && !invalidName(name) && e.key > r.last && len(e.key) <= maxKey
	}
	if !valid {
		r.fail("the name %s is not valid, or out of order", quote(e.key))
	}
	r.last, r.lastIsDir, r.started = e.key, e.isDir(), true
	return e, r.err
}

func (r *reader) checkEnd() {
	r.hashing.Wait()
	switch {
	case !r.started || r.offset() != r.file.Size:
		r.fail("it has no root, or continues after its end")
	case r.digest != nil && fmt.Sprintf("sha256:%x", r.digest.Sum(nil)) != r.file.Digest:
		r.fail("its content does not match its digest")
	}
}

// content reads the content of a file of that size.
func (r *reader) content(size int64, visit visitData) error {
	for end := uint64(0); ; {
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

// entry returns the next entry of an archive, or nil after the last.
func (r *reader) entry() (*entry, error) {
	r.skipContent()
	e, err := r.record()
	if e == nil || err != nil {
		return nil, err
	}
	if !valid(e) {
		return nil, damaged("%s has a type or an attribute that is not allowed", quote(e.key))
	}
	if e.hasContent() {
		r.withContent = e
		e.content = func(visit visitData) error {
			r.withContent = nil
			return r.content(e.size, visit)
		}
	}
	return e, nil
}

func (r *reader) skipContent() {
	if r.withContent != nil {
		_ = r.withContent.content(func(int64, []byte) error { return nil }) // r.err has it
	}
}

func valid(e *entry) bool {
	for _, x := range e.xattrs {
		if !e.mayHave(x) {
			return false
		}
	}
	if (e.size > 0 && !e.is(unix.S_IFREG)) || (e.target != "") != e.is(unix.S_IFLNK) || (e.repeated && e.link == 0) || e.note != 0 {
		return false
	}
	switch e.mode & unix.S_IFMT {
	case unix.S_IFREG, unix.S_IFLNK, unix.S_IFIFO, unix.S_IFSOCK:
		return true
	case unix.S_IFDIR, typeWhiteout, typeRemoved:
		return e.link == 0
	}
	return false
}

// openChain returns the entries that survive in a chain, and the header of its last archive. The digests are
// verified only at the end of the stream. consumed returns how many bytes have been read.
func openChain(ctx context.Context, chain []File) (entries *stream, h Header, consumed func() int64) {
	if len(chain) == 0 {
		return noEntries(damaged("the chain is empty")), h, nil
	}
	var readers []*reader
	entries, parent := noEntries(nil), ""
	for _, f := range chain {
		r, previous := newVerifier(ctx, f, totalSize(chain)), h.Owner
		if h, _ = r.header(); h.Parent != parent {
			r.fail("it does not continue the previous archive of its chain")
		}
		if r.err != nil {
			return noEntries(r.err), h, nil
		}
		entries, parent = applyDelta(entries, &stream{read: r.entry}, previous, h.Owner), f.Digest
		readers = append(readers, r)
	}
	return entries, h, func() (bytes int64) {
		for _, r := range readers {
			bytes += r.end
		}
		return bytes
	}
}

// applyDelta returns older as newer has changed it. Between the two, a restore has replaced the owner from with to.
func applyDelta(older, newer *stream, from, to grant.Owner) *stream {
	ids := replaceOwner(from, to)
	return &stream{read: func() (*entry, error) {
		for {
			was, is := older.peek(), newer.peek()
			if err := cmp.Or(older.err, newer.err); err != nil {
				return nil, err
			}
			if is == nil || (was != nil && was.key < is.key) {
				return ids.apply(older.pop()), nil
			}
			if was != nil && was.key == is.key {
				older.pop()
			}
			if newer.pop(); !is.isDir() {
				older.skip(is.key)
			}
			if !is.is(typeRemoved) {
				return is, nil
			}
		}
	}}
}

func totalSize(files []File) (bytes int64) {
	for _, f := range files {
		bytes += f.Size
	}
	return bytes
}
