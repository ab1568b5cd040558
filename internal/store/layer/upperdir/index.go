//go:build linux

package upperdir

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"hash"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// index describes the upper directory as one tree records it: for each entry, the state of its inode together with its
// stored form. A save therefore reads neither an unchanged file nor the store.
//
// Its file is named after the tree's root, so no crash can pair it with another tree. The records are followed by a
// SHA-256 of indexVersion, themselves and that root. A file that does not match it counts as missing.
type index struct {
	file *os.File
	size int64 // of the records
	// files holds, for each file with content and a single name, the offset of the attributes in its record.
	files  *table.Dense[int64]
	lookup *reader
}

// indexVersion must change whenever appendRecord does, except for a new flag whose absence is safe.
const indexVersion = "node-mounts index 1\n"

// openIndex returns the index of the tree with that root, or nil if dir contains no intact one. It removes all other
// files.
func openIndex(dir string, root pack.Digest, tables table.Space) *index {
	if dir == "" {
		return nil
	}
	files, _ := os.ReadDir(dir) // without an index, a save reads every file
	for _, f := range files {
		if !f.IsDir() && f.Name() != root.String() {
			_ = os.Remove(filepath.Join(dir, f.Name())) // the next save tries again
		}
	}
	return readIndex(dir, root, tables)
}

// openNewestIndex returns the index that was written last, or nil. Any index is true of the inodes that have not changed
// since, whether or not its tree was committed. It removes no file.
func openNewestIndex(dir string, tables table.Space) *index {
	var newest pack.Digest
	var written time.Time
	files, _ := os.ReadDir(dir) // without an index, no file stays
	for _, f := range files {
		root, _ := pack.ParseDigest(f.Name())
		info, err := f.Info()
		if err == nil && !root.IsZero() && info.ModTime().After(written) {
			newest, written = root, info.ModTime()
		}
	}
	return readIndex(dir, newest, tables)
}

func readIndex(dir string, root pack.Digest, tables table.Space) *index {
	if root.IsZero() {
		return nil
	}
	f, err := os.Open(filepath.Join(dir, root.String()))
	if err != nil {
		return nil
	}
	x := &index{file: f, files: table.NewDense[int64](tables)}
	if !x.verify(root) || !x.findFiles() {
		x.close()
		return nil
	}
	return x
}

func (x *index) close() {
	if x != nil {
		x.file.Close()
	}
}

func newIndexHash() hash.Hash {
	sum := sha256.New()
	sum.Write([]byte(indexVersion))
	return sum
}

func (x *index) verify(root pack.Digest) (isIntact bool) {
	info, err := x.file.Stat()
	if err != nil {
		return false
	}
	x.size = info.Size() - sha256.Size
	sum := newIndexHash()
	if _, err := io.CopyN(sum, x.file, x.size); err != nil {
		return false
	}
	sum.Write(root[:])
	recorded, err := io.ReadAll(x.file)
	return err == nil && bytes.Equal(recorded, sum.Sum(nil))
}

func (x *index) findFiles() (isReadable bool) {
	r := newReader(x.file, x.size)
	for r.offset() < x.size && r.err == nil {
		r.key()
		offset := r.offset()
		if e := r.attributes(); e.HasContent() && e.Link == 0 {
			x.files.Set(e.Inode.Number, offset)
		}
	}
	x.lookup = r
	return r.err == nil
}

// entries returns the records in the order of their keys. x may be nil.
func (x *index) entries() *format.Stream {
	if x == nil {
		return format.NoEntries(nil)
	}
	return &format.Stream{Read: newReader(x.file, x.size).record}
}

// findFile returns the record with the inode number of e, wherever that was, or nil. x may be nil.
func (x *index) findFile(e *format.Entry) (*format.Entry, error) {
	if x == nil || !e.HasContent() {
		return nil, nil
	}
	offset := x.files.Get(e.Inode.Number)
	if offset == 0 {
		return nil, nil
	}
	x.lookup.seek(offset)
	was := x.lookup.attributes()
	return was, x.lookup.err
}

// indexWriter writes a new index. A save succeeds without one, so its errors are kept for commit.
type indexWriter struct {
	dir     string
	file    *os.File // nil if there is to be no index, or it could not be created
	room    int64    // how many more bytes it may take
	space   *reservation
	out     *bufio.Writer
	sum     hash.Hash
	scratch []byte
	err     error
}

const stagedIndex = "staged"

// newIndexWriter returns a writer that does nothing if dir is "". The caller must call close.
func newIndexWriter(dir string, maxBytes int64, space *reservation) *indexWriter {
	w := &indexWriter{dir: dir, room: maxBytes, space: space, sum: newIndexHash()}
	if dir == "" {
		return w
	}
	w.file, w.err = os.OpenFile(filepath.Join(dir, stagedIndex), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	w.out = bufio.NewWriterSize(w.file, 64<<10)
	return w
}

func (w *indexWriter) add(e *format.Entry) {
	if w.file != nil {
		w.scratch = appendRecord(w.scratch[:0], e)
		w.sum.Write(w.scratch)
		w.write(w.scratch)
	}
}

func (w *indexWriter) write(p []byte) {
	w.room -= int64(len(p))
	if w.err == nil && w.room < 0 {
		w.err = ErrNodeLimit
	}
	if w.err == nil {
		w.err = w.space.add(int64(len(p)))
	}
	if w.err == nil {
		_, w.err = w.out.Write(p)
	}
}

// commit makes the records the index of the tree with that root. It syncs nothing, because an index that a power cut
// has torn does not match its checksum.
func (w *indexWriter) commit(root pack.Digest) error {
	if w.dir == "" {
		return nil
	}
	w.sum.Write(root[:])
	w.write(w.sum.Sum(nil))
	if w.err == nil {
		w.err = w.out.Flush()
	}
	if w.err == nil {
		w.err = unix.Rename(w.file.Name(), filepath.Join(w.dir, root.String()))
	}
	return format.FileError("write the index", w.err)
}

func (w *indexWriter) close() {
	if w.file != nil {
		w.file.Close()
		_ = os.Remove(w.file.Name()) // unless commit has renamed it
	}
}

// errNotRestored means that an upper directory differs from the tree that it was restored from.
var errNotRestored = errors.New("the restore has left something out")

// writeIndex replaces the indexes by that of the tree that has just been restored. It reads no file's data. Without an
// index, the next save reads every file, so it ignores errors. It writes none if the restore has left something out.
func (r *restorer) writeIndex(ctx context.Context, restored layer.Tree) {
	defer awaitTick(time.Now())
	openIndex(r.IndexDir, pack.Digest{}, r.stack.Tables).close() // this removes the indexes of earlier content
	if r.hasLeftOut {
		return
	}
	w := newIndexWriter(r.IndexDir, nodeLimitsOf(r.stack).index, &reservation{})
	defer w.close()
	if err := indexRestored(ctx, newUpper(r.stack), restored, w); err == nil {
		_ = w.commit(restored.Root)
	}
}

// indexRestored takes each entry's attributes from the disk, where its owner may be another, and its stored form from
// the tree.
func indexRestored(ctx context.Context, upper *directory, restored layer.Tree, w *indexWriter) error {
	tree, err := format.Open(ctx, restored)
	if err != nil {
		return err
	}
	saved := tree.Entries(ctx)
	defer saved.Close()
	err = upper.walk(ctx, func(e *format.Entry) error {
		was := saved.Pop()
		if saved.Err != nil {
			return saved.Err
		}
		if was == nil || !isRestoredFrom(e, was) {
			return errNotRestored
		}
		e.Covers, e.Same = was.Covers, was.Same
		e.Inode.LacksOrigin = !e.IsDir()
		if e.HasContent() {
			e.Stored = was.Stored
		}
		if len(was.Xattrs) > 0 || was.Target != "" {
			if err := upper.load(e); err != nil {
				return err
			}
		}
		w.add(e)
		return nil
	})
	if err != nil {
		return err
	}
	if saved.Peek() != nil {
		return errNotRestored
	}
	return saved.Err
}

// isRestoredFrom reports whether an entry of the disk is what a restore creates for one of a tree.
func isRestoredFrom(e, was *format.Entry) bool {
	if e.Key != was.Key || e.Repeated != was.Repeated {
		return false
	}
	if was.Repeated { // the tree records the attributes only at the first name
		return true
	}
	isMerged := e.Xattr(format.XattrOpaque) == ""
	wasMerged := was.Xattr(format.XattrOpaque) == ""
	return e.Is(was.Mode&format.TypeMask) && e.Size == was.Size && isMerged == wasMerged
}

// awaitTick returns once every new ctime is later than t. The kernel takes them from a clock that lags by some
// milliseconds.
func awaitTick(t time.Time) {
	for {
		var coarse unix.Timespec
		err := unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &coarse)
		if err != nil || coarse.Nano() > t.UnixNano() {
			return
		}
		if time.Now().UnixNano() < t.UnixNano() { // the clock was set back
			return
		}
		time.Sleep(time.Millisecond)
	}
}
