package main

import (
	"errors"
	"io"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/runners/s3/internal/blockcache"
	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// writeState is the state of a write buffer:
//
//	any              write, truncate                      → dirty
//	dirty            close by a writer, fsync, rename     → uploading
//	dirty            last write handle released, shutdown → writeback
//	uploading        the upload fails                     → writeback
//	uploading        the upload succeeds                  → clean
//	writeback        a later upload succeeds              → clean
type writeState int

const (
	clean     writeState = iota // it equals the object
	dirty                       // it has changes, and waits for close(2) or fsync(2)
	uploading                   // the first attempt to upload these changes is in progress
	writeback                   // it is uploaded in the background, every writebackInterval
)

// writeBuffer holds the content of a file that is being written, in a file in the cache
// directory. It exists while the file is open or has changes. It has the whole content, unless that does
// not fit: see stream.
type writeBuffer struct {
	inode         *inode // its field buffer points back to this one after the first successful change
	file          *os.File
	state         writeState
	extent        int64     // the file occupies no space beyond this offset
	reserved      int64     // bytes of the cache reserved for it
	stream        *stream   // nil unless parts of it are no longer in file
	unchanged     int64     // up to this offset, the content equals the object
	uploadStarted time.Time // when state last became uploading
	uploadErr     error     // of the last upload
	// overwrite allows the upload to replace any version of the object. It is set if the content
	// does not derive from an object, no process has opened the file for a partial update, and no
	// upload has failed. Otherwise the upload replaces only the version that the content is based
	// on.
	overwrite bool
	// writerID is random, and starts the ID in the object's metadata, so that we recognize our own
	// upload if its response is lost. It is empty if no upload has been attempted since the last
	// successful one.
	writerID string
	revision int // counts the changes, so that uploads of different contents have different IDs
}

// awaitsRetry reports whether the buffer has content whose upload has failed. A later write that fails
// must not destroy it.
func (wb *writeBuffer) awaitsRetry() bool { return wb.writerID != "" && !wb.overwrite }

// isCurrent reports whether the buffer holds the content of a file that still has its name.
func (wb *writeBuffer) isCurrent() bool { return wb.inode.buffer == wb && wb.inode.isLinked() }

// isSealed reports whether the buffer is a stream that accepts no more changes, because its upload has begun.
func (wb *writeBuffer) isSealed() bool { return wb.stream != nil && wb.stream.sealed }

// isRewritten reports whether the buffer has changes that do not derive from any version of the object.
func (wb *writeBuffer) isRewritten() bool { return wb.overwrite && wb.state != clean }

// change describes a write to the range from off to end. If that range is empty, it describes a truncation.
type change struct {
	off, end int64
	length   int64 // of the file afterwards
}

// maxFileSize is S3's limit for an object, in bytes.
const maxFileSize = 5 << 40

func (f *filesystem) truncateBuffer(wb *writeBuffer, size int64) (err error) {
	f.withoutLock(func() { err = wb.file.Truncate(size) })
	return err
}

// modify makes a change by applying do to the file's write buffer. If there is no buffer, it creates one
// with the existing content. If it fails, the file keeps its previous content and length, or is
// discarded. The inode must be locked.
func (f *filesystem) modify(n *inode, c change, do func(*writeBuffer) error) (err error) {
	switch {
	case f.readOnly:
		return syscall.EROFS
	case n.staleErr != 0:
		return n.staleErr
	case c.length > maxFileSize:
		return syscall.EFBIG
	}
	if n.buffer != nil && n.buffer.isSealed() && c.length > 0 {
		if err := f.uploadLocked(n); err != nil { // the file has no buffer afterwards
			return err
		}
	}
	wb := n.buffer
	if wb == nil {
		wb, err = f.newWriteBuffer(n)
		if err != nil {
			return err
		}
		defer func() {
			if n.buffer != wb { // the change has failed
				f.freeBuffer(wb)
			}
		}()
	}
	err = f.applyChange(wb, c, do)
	if errors.Is(err, objectstore.ErrReplaced) {
		return f.discard(n, syscall.ESTALE)
	}
	return err
}

// applyChange applies do to a write buffer. It first fills a new buffer with the file's existing content.
func (f *filesystem) applyChange(wb *writeBuffer, c change, do func(*writeBuffer) error) error {
	n := wb.inode
	if isNew := n.buffer != wb; isNew {
		if err := f.fill(wb, min(n.length, c.length)); err != nil {
			return err
		}
	}
	wb.unchanged = min(wb.unchanged, c.length)
	if isWrite := c.off < c.end; isWrite {
		wb.unchanged = min(wb.unchanged, c.off)
		if c.off != wb.extent {
			n.randomAccess = true
		}
	}
	if err := f.prepare(wb, c); err != nil {
		return err
	}
	wb.revision++
	if err := do(wb); err != nil {
		return err
	}
	shrinks := c.length < n.length
	n.buffer = wb
	n.length = c.length
	n.mtime = time.Now()
	wb.state = dirty
	wb.extent = min(max(wb.extent, c.end), c.length)
	if shrinks && wb.stream != nil {
		f.truncateStream(wb)
	}
	f.adjustReservation(wb, c)
	return nil
}

// fill copies the first size bytes of the object into a new buffer. If they do not fit, the buffer becomes
// a stream.
func (f *filesystem) fill(wb *writeBuffer, size int64) error {
	n := wb.inode
	// A download would notice that the object is replaced. If the block cache saves it, ask the server, so that the
	// write fails now and not at close.
	if size > 0 && f.blocks.HasStart(n.cacheKey) {
		relPath, _ := f.path(n)
		current, err := f.head(relPath)
		if err != nil {
			return err
		}
		if current.ETag != n.version.ETag {
			return objectstore.ErrReplaced
		}
	}
	err := errCacheFull
	if size < f.cacheSize {
		err = f.reserve(wb, change{end: size, length: size})
	}
	switch {
	case err == nil && size > 0:
		object := f.cachedObject(n)
		err = f.download(wb, object, 0, 0, size)
	case errors.Is(err, syscall.ENOSPC) && f.canStream(wb, size):
		err = f.streamFromObject(wb, size)
	}
	wb.extent = size
	wb.unchanged = size
	return err
}

// download fills the range from off to end of a buffer from an object. base is the offset in the file at which the
// object starts. It releases f.mu meanwhile.
func (f *filesystem) download(wb *writeBuffer, object blockcache.Object, base, off, end int64) (err error) {
	f.withoutLock(func() { err = f.copyRange(wb.file, object, base, off, end) })
	return err
}

// copyRange fills the range from off to end of a file from an object, which starts at the offset base. It runs without
// f.mu.
func (f *filesystem) copyRange(to *os.File, object blockcache.Object, base, off, end int64) error {
	data := make([]byte, min(end-off, blockcache.InitialReadSize))
	reader := new(blockcache.Reader)
	for off < end {
		piece := data[:min(int64(len(data)), end-off)]
		count, err := f.blocks.ReadAt(reader, object, piece, off-base)
		if err != nil {
			return err
		}
		if count == 0 {
			return io.ErrUnexpectedEOF
		}
		err = f.writeToDisk(int64(count), func() error {
			_, err := to.WriteAt(piece[:count], off)
			return err
		})
		if err != nil {
			return err
		}
		off += int64(count)
	}
	return nil
}

// prepare reserves the space for a change, and gets the parts of a stream that it touches into the cache.
func (f *filesystem) prepare(wb *writeBuffer, c change) error {
	if err := f.awaitEvictions(wb, c); err != nil {
		return err
	}
	if err := f.reserve(wb, c); err != nil {
		return err
	}
	if wb.stream == nil {
		return nil
	}
	return f.loadParts(wb, c)
}

// write writes data to the file's write buffer.
func (f *filesystem) write(n *inode, data [][]byte, off int64) (written int, err error) {
	unlock := f.lockInode(n)
	defer unlock()
	for _, d := range data {
		written += len(d)
	}
	end := off + int64(written)
	c := change{off: off, end: end, length: max(n.length, end)}
	err = f.modify(n, c, func(wb *writeBuffer) error { return f.writeToBuffer(wb, data, c) })
	if err != nil {
		return written, f.failWrite(n, err)
	}
	return written, nil
}

// writeToBuffer writes the data of a change to a buffer's file. It releases f.mu meanwhile.
func (f *filesystem) writeToBuffer(wb *writeBuffer, data [][]byte, c change) (err error) {
	// A write that fills the disk halfway would corrupt content that still awaits its upload.
	mustBeAtomic := wb.writerID != ""
	size := c.end - c.off
	write := func() error {
		if mustBeAtomic {
			err := unix.Fallocate(int(wb.file.Fd()), unix.FALLOC_FL_KEEP_SIZE, c.off, size)
			if errors.Is(err, syscall.ENOSPC) { // other errors mean that the disk cannot allocate in advance
				return syscall.ENOSPC
			}
		}
		return writeAll(wb.file, data, c.off)
	}
	f.withoutLock(func() { err = f.writeToDisk(size, write) })
	return err
}

func writeAll(file *os.File, data [][]byte, off int64) error {
	for _, piece := range data {
		if _, err := file.WriteAt(piece, off); err != nil {
			return err
		}
		off += int64(len(piece))
	}
	return nil
}

// failWrite handles the error of a write or truncate. It discards the buffer, whose content is no
// longer what the process intended, unless the buffer holds earlier content whose upload is being
// retried.
func (f *filesystem) failWrite(n *inode, err error) error {
	errno := syscall.Errno(f.status("write", err))
	f.recordLostWrite(n, errno)
	if n.buffer != nil && n.buffer.awaitsRetry() {
		return errno
	}
	return f.discard(n, errno)
}

// truncate changes the size of an open file, in its write buffer.
func (f *filesystem) truncate(n *inode, size int64) error {
	unlock := f.lockInode(n)
	defer unlock()
	err := f.modify(n, change{length: size}, func(wb *writeBuffer) error {
		// Truncating a file that was just created does not allow overwriting: it may have been
		// created with O_EXCL.
		mayHaveObject := n.version.ETag != "" || wb.writerID != ""
		if size == 0 && mayHaveObject {
			wb.overwrite = true
		}
		return f.truncateBuffer(wb, size)
	})
	if err != nil {
		return f.failWrite(n, err)
	}
	return nil
}

// truncateAndUpload implements truncate(2) by path. No close follows, so it uploads immediately.
// The local size changes only after the upload: the kernel adopts a new size only from a successful
// call, and would otherwise hit EOF before the size it has cached.
func (f *filesystem) truncateAndUpload(n *inode, size int64) error {
	unlock := f.lockInode(n)
	defer unlock()
	// A stream cannot be restored if the upload below fails.
	if wb := n.buffer; wb != nil && wb.stream != nil {
		if err := f.uploadLocked(n); err != nil {
			return err
		}
	}
	var uploaded objectstore.Version
	err := f.modify(n, change{length: size}, func(wb *writeBuffer) (err error) {
		// The file grows before the upload, but shrinks only after it.
		if err := f.truncateBuffer(wb, max(size, n.length)); err != nil {
			return err
		}
		// If another client has replaced the object, truncate that version instead of overwriting it with ours.
		policy := replaceBaseVersion
		if size == 0 || wb.isRewritten() {
			policy = replaceAnyVersion
		}
		uploaded, err = f.putBuffer(wb, size, policy)
		if err != nil {
			return err
		}
		return f.truncateBuffer(wb, size)
	})
	if err != nil {
		return err
	}
	f.markUploaded(n, uploaded)
	return nil
}
