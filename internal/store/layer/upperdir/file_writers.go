//go:build linux

package upperdir

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// Most of a restore's time goes into reading, decompressing, verifying and writing the data of files. So one goroutine
// creates all names, in order, and hands the open files to others. It does so in batches, because waking a goroutine for
// each small file would cost more than it saves.
const (
	maxWriters = 8
	batchBytes = 256 << 10
	// maxPieces limits those of all batches. Most files have two, and each takes a descriptor.
	maxPieces = 128
)

// fileWriters fills new files, and gives them their attributes. Only one goroutine may call its methods.
type fileWriters struct {
	tree *format.Reader
	// batches is nil if the caller writes each file itself.
	batches chan []piece
	running sync.WaitGroup
	fail    context.CancelCauseFunc

	filling []piece // its capacity is that of a batch
	bytes   int64   // of filling
	buf     []byte  // of the caller
}

// newFile is a file that several goroutines may be writing. The one that ends its last piece closes it.
type newFile struct {
	fd     int
	entry  *format.Entry
	pieces atomic.Int64
}

// piece is an extent of a file. Each file also has one without data, which follows the others.
type piece struct {
	file   *newFile
	extent format.Extent
}

// start makes the writes parallel. The returned context is canceled with the first error. The caller must call wait.
func (w *fileWriters) start(ctx context.Context) context.Context {
	ctx, w.fail = context.WithCancelCause(ctx)
	count := min(max(runtime.GOMAXPROCS(0), 2), maxWriters)
	w.batches = make(chan []piece, count)
	w.filling = make([]piece, 0, maxPieces/(2*count+1)) // the writers and the channel have count batches each
	for range count {
		w.running.Go(func() {
			var buf []byte
			for batch := range w.batches {
				if err := w.write(ctx, batch, &buf); err != nil {
					w.fail(err)
				}
			}
		})
	}
	return ctx
}

// wait returns when all files are closed, with the first error. ctx is the result of start, and err that of the caller.
func (w *fileWriters) wait(ctx context.Context, err error) error {
	defer w.fail(nil)
	if err != nil {
		w.fail(err)
	}
	w.batches <- w.filling
	close(w.batches)
	w.running.Wait()
	return context.Cause(ctx)
}

// add takes over the descriptor of an empty file, which is to become e. It calls progress with the length of each extent.
func (w *fileWriters) add(ctx context.Context, fd int, e *format.Entry, progress func(bytes int64)) error {
	file := &newFile{fd: fd, entry: e}
	file.pieces.Store(1)
	var err error
	// The file may end with a hole. XFS would also preallocate when a further write extends it.
	if e.HasContent() && e.Stored.Form != format.FormChunk {
		err = unix.Ftruncate(fd, e.Size)
	}
	if err == nil {
		err = w.tree.Extents(ctx, e, func(x format.Extent) error {
			progress(x.Length)
			file.pieces.Add(1)
			return w.queue(ctx, piece{file: file, extent: x})
		})
	}
	endErr := w.queue(ctx, piece{file: file})
	if err != nil {
		return err
	}
	return endErr
}

func (w *fileWriters) queue(ctx context.Context, p piece) error {
	if w.batches == nil {
		return w.writePiece(ctx, p, &w.buf)
	}
	w.filling = append(w.filling, p)
	w.bytes += p.extent.Length
	if len(w.filling) == cap(w.filling) || w.bytes >= batchBytes {
		w.batches <- w.filling
		w.filling, w.bytes = make([]piece, 0, cap(w.filling)), 0
	}
	return context.Cause(ctx)
}

// write ends every piece, even after an error, so that all files are closed.
func (w *fileWriters) write(ctx context.Context, batch []piece, buf *[]byte) (first error) {
	for _, p := range batch {
		if err := w.writePiece(ctx, p, buf); first == nil {
			first = explainRestore(p.file.entry, err)
		}
	}
	return first
}

func (w *fileWriters) writePiece(ctx context.Context, p piece, buf *[]byte) (err error) {
	if p.extent.Length > 0 {
		*buf, err = w.tree.ReadExtent(ctx, p.extent, *buf)
	}
	if p.extent.Length > 0 && err == nil {
		err = writeAt(p.file.fd, *buf, p.extent.Offset)
	}
	if isLast := p.file.pieces.Add(-1) == 0; !isLast {
		return err
	}
	if err == nil {
		err = setAttributes(p.file.fd, "", p.file.entry)
	}
	closeErr := unix.Close(p.file.fd)
	return errors.Join(err, closeErr)
}

func writeAt(fd int, data []byte, offset int64) error {
	for len(data) > 0 {
		n, err := unix.Pwrite(fd, data, offset)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return err
		}
		data = data[n:]
		offset += int64(n)
	}
	return nil
}
