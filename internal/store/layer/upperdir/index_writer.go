//go:build linux

package upperdir

import (
	"bufio"
	"context"
	"encoding/binary"
	"hash"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// indexWriter writes a new index. A save succeeds without one, so its errors are kept for commit.
type indexWriter struct {
	dir         string
	file        *os.File // nil if there is to be no index, or it could not be created
	room        int64    // how many more bytes it may take
	space       *reservation
	out         *bufio.Writer
	sum         hash.Hash
	newestCtime int64
	scratch     []byte
	err         error
}

const stagedIndex = "staged"

// newIndexWriter returns a writer that does nothing if dir is "". The caller must call close.
func newIndexWriter(dir string, maxBytes int64, space *reservation) *indexWriter {
	w := &indexWriter{dir: dir, room: maxBytes, space: space, sum: newIndexHash()}
	if dir == "" {
		return w
	}
	w.file, w.err = os.OpenFile(filepath.Join(dir, stagedIndex), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	w.out = bufio.NewWriterSize(io.MultiWriter(w.sum, w.file), 64<<10)
	return w
}

func (w *indexWriter) add(f *frame, body []byte) {
	if w.file != nil {
		f.length = uint16(len(body)) // a name, a target and the attributes take a third of that at most
		w.newestCtime = max(w.newestCtime, f.ctime)
		w.scratch = append(f.appendTo(w.scratch[:0]), body...)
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

func (w *indexWriter) flush() {
	if w.err == nil {
		w.err = w.out.Flush()
	}
}

// commit makes the frames the index of the tree with that root. It syncs nothing, because an index that a power cut
// has torn does not match its checksum.
func (w *indexWriter) commit(root pack.Digest) error {
	if w.dir == "" {
		return nil
	}
	w.write(binary.LittleEndian.AppendUint64(nil, uint64(w.newestCtime)))
	w.flush()
	w.sum.Write(root[:])
	w.write(w.sum.Sum(nil))
	w.flush()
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

// builder writes a tree and its index from the entries of a walk. It takes a skipped subtree from the previous index.
type builder struct {
	tree     *format.Writer
	index    *indexWriter
	previous *reader // nil without an index
	// isStored, unless it is nil, reports whether the store has the listing that the builder has made for a directory.
	isStored func(key string, s format.Subtree) bool
	scratch  []byte
}

func newBuilder(tree *format.Writer, next *indexWriter, previous *index) *builder {
	b := &builder{tree: tree, index: next}
	if previous != nil {
		b.previous = previous.readerAt(0)
	}
	tree.OnLeave = b.endDir
	return b
}

// add takes an entry with all its attributes. Errors: also format.ErrLinksChanged.
func (b *builder) add(ctx context.Context, e *format.Entry) error {
	stored := *e
	if err := b.tree.Add(ctx, format.ResolveAbsent(&stored)); err != nil {
		return err
	}
	f := frameOf(e, b.tree.Placement())
	b.scratch = appendRecord(b.scratch[:0], e)
	b.index.add(&f, b.scratch)
	if e.Change != format.Skipped {
		return nil
	}
	return b.copySubtree(e.Indexed.Offset)
}

func (b *builder) endDir(key string, s format.Subtree) {
	f := frame{flags: frameEnd}
	f.set(frameVolatile, b.isStored != nil && !b.isStored(key, s))
	b.index.add(&f, s.AppendTo(nil))
}

// copySubtree adds what is beneath the directory whose frame has that offset in the previous index.
func (b *builder) copySubtree(offset int64) error {
	depth := 0
	b.previous.seek(offset)
	for f, body := range b.previous.subtree() {
		if f.has(frameDir) {
			depth++
		} else if f.has(frameEnd) {
			depth--
		}
		switch {
		case f.offset == offset: // add has written the directory's own frame
		case depth == 0:
			b.tree.Reuse(format.ParseSubtree(body))
		default:
			b.index.add(f, body)
		}
		if !f.has(frameLink) {
			continue
		}
		if err := b.tree.ReuseLink(f.inode, f.link, f.has(frameRepeated)); err != nil {
			return err
		}
	}
	return b.previous.err
}
