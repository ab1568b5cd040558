package layer

import (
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
	n, err := r.file.ReadAt(chunk, r.end)
	switch {
	case n < len(chunk) && !errors.Is(err, io.EOF):
		r.err = fileError("read the archive", err)
	case n < len(chunk) || n == 0:
		r.fail("it is truncated")
	default:
		r.chunk, r.unread = chunk, chunk
		r.end += int64(n)
		r.err = context.Cause(r.ctx)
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

func (r *reader) header() (h Header, _ error) {
	const maxHeader = 32 << 10
	const complaint = "it does not start with the header of this version's archives"
	start := r.bytes(uint64(len(magic)))
	if string(start) != magic {
		r.fail(complaint)
		return h, r.err
	}
	encoded := r.string(maxHeader)
	if err := json.Unmarshal([]byte(encoded), &h); err != nil {
		r.fail(complaint)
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
	flags := r.number(flagsEnd - 1)
	e := &entry{covers: coverage(flags % flagSame), same: flags&flagSame != 0, repeated: flags&flagRepeated != 0}
	e.mode = uint32(r.number(math.MaxUint16))
	e.uid = uint32(r.number(math.MaxUint32 - 1))
	e.gid = uint32(r.number(math.MaxUint32 - 1))
	e.seconds = int64(r.number(math.MaxUint64))
	e.nanos = int64(r.number(1e9 - 1))
	e.size = int64(r.number(math.MaxInt64))
	e.link = r.number(math.MaxUint64)
	e.note = r.number(math.MaxUint64)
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

// valid reports whether an archive may contain an entry with this type and these attributes.
func valid(e *entry) bool {
	for _, x := range e.xattrs {
		if !e.mayHave(x) {
			return false
		}
	}
	sizeFitsType := e.size == 0 || e.is(unix.S_IFREG)
	targetFitsType := (e.target != "") == e.is(unix.S_IFLNK)
	if !sizeFitsType || !targetFitsType {
		return false
	}
	repeatsNothing := e.repeated && e.link == 0
	if repeatsNothing || e.note != 0 {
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
	entries = noEntries(nil)
	parent := ""
	for _, f := range chain {
		previousOwner := h.Owner
		r := newVerifier(ctx, f, totalSize(chain))
		h, _ = r.header() // r.err has the error
		if h.Parent != parent {
			r.fail("it does not continue the previous archive of its chain")
		}
		if r.err != nil {
			return noEntries(r.err), h, nil
		}
		entries = applyDelta(entries, &stream{read: r.entry}, ownerMap{from: previousOwner, to: h.Owner})
		parent = f.Digest
		readers = append(readers, r)
	}
	return entries, h, func() (bytes int64) {
		for _, r := range readers {
			bytes += r.end
		}
		return bytes
	}
}

// applyDelta returns older as newer has changed it. ids is what a restore between the two has done to the owners.
func applyDelta(older, newer *stream, ids ownerMap) *stream {
	return &stream{read: func() (*entry, error) {
		for {
			was := older.peek()
			is := newer.peek()
			if older.err != nil {
				return nil, older.err
			}
			if newer.err != nil {
				return nil, newer.err
			}
			isOlderFirst := was != nil && is != nil && was.key < is.key
			if is == nil || isOlderFirst {
				older.pop()
				ids.apply(was)
				return was, nil // nil at the end of both
			}
			if older.nextIs(is.key) {
				older.pop()
			}
			newer.pop()
			if !is.isDir() {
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
