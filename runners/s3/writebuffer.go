package main

import (
	"cmp"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// writeBuffer holds the whole content of a file that is being written, in an unlinked file in the
// cache directory. It is always uploaded as a whole, and exists while the file is open or dirty.
type writeBuffer struct {
	file     *os.File
	reserved int64 // bytes of the cache reserved for it
	dirty    bool  // it has changes that are not uploaded
	// writeback schedules a background upload. It is set after an upload has failed, or when the
	// last writer has closed the file.
	writeback bool
	// overwrite allows the upload to replace any version of the object. It is set if the content
	// does not derive from an object, no process has opened the file for a partial update, and no
	// upload has failed. Otherwise the upload replaces only the version that the content is based
	// on.
	overwrite bool
	// writerID is a random ID stored in the object's metadata, so that we recognize our own upload
	// if its response is lost. It is empty if no upload has been attempted since the last
	// successful one.
	writerID string
}

// releaseTimeout is how long reserve waits for cache space. The kernel sends RELEASE asynchronously
// after close(2), so space may be about to be freed.
const releaseTimeout = time.Second

// cacheBlockSize is the unit of cache accounting. Sizes are rounded up to it, and each file is
// charged one extra block.
const cacheBlockSize = 4 << 10

func (f *filesystem) newWriteBuffer() (*writeBuffer, error) {
	wb := &writeBuffer{}
	var err error
	f.withoutLock(func() {
		if wb.file, err = os.CreateTemp(f.cacheDir, "edit-"); err == nil {
			_ = os.Remove(wb.file.Name()) // so that a killed process leaves no file behind
		}
	})
	if err != nil {
		return nil, err
	}
	if err := f.reserve(wb, 0); err != nil {
		f.freeBuffer(wb)
		return nil, err
	}
	return wb, nil
}

func (f *filesystem) truncateBuffer(wb *writeBuffer, size int64) error {
	f.mu.Unlock()
	defer f.mu.Lock()
	return wb.file.Truncate(size)
}

func (f *filesystem) freeBuffer(wb *writeBuffer) {
	f.withoutLock(func() { _ = wb.file.Close() })
	f.cacheFree += wb.reserved
}

// reserve adjusts a buffer's cache reservation to fit size bytes. It returns ENOSPC if the cache
// stays full.
func (f *filesystem) reserve(wb *writeBuffer, size int64) error {
	extra := (size+cacheBlockSize-1)/cacheBlockSize*cacheBlockSize + cacheBlockSize - wb.reserved
	for start := time.Now(); extra > f.cacheFree; {
		if time.Since(start) > releaseTimeout {
			return syscall.ENOSPC
		}
		f.withoutLock(func() { time.Sleep(10 * time.Millisecond) })
	}
	f.cacheFree -= extra
	wb.reserved += extra
	return nil
}

// lockInode waits for exclusive access to an inode's content, name and object. Unlike f.mu, this
// lock is held across requests. The returned function releases it, and frees the write buffer if
// the file is closed and either clean or unlinked. f.mu must be held for both calls.
func (f *filesystem) lockInode(n *inode) (unlock func()) {
	for n.busy {
		f.inodeUnlocked.Wait()
	}
	n.busy = true
	return func() {
		defer func() { n.busy = false; f.inodeUnlocked.Broadcast() }()
		if wb := n.buffer; wb != nil && n.handles == 0 && (!wb.dirty || !n.isLinked()) {
			n.buffer = nil
			delete(f.buffered, n)
			f.freeBuffer(wb)
		}
	}
}

// modify applies do to the file's write buffer, and sets the file's length to size. If there is no
// buffer, it creates one and downloads the existing content. If it fails, the file keeps its
// previous buffer and length. The inode must be locked.
func (f *filesystem) modify(n *inode, size int64, do func(*writeBuffer) error) (err error) {
	if n.staleErr != 0 {
		return n.staleErr
	}
	wb, bufferSize := n.buffer, n.length
	if wb == nil {
		if wb, err = f.newWriteBuffer(); err != nil {
			return err
		}
		defer func() {
			if n.buffer != wb {
				f.freeBuffer(wb)
			}
		}()
		bufferSize = 0
	}
	err = f.reserve(wb, max(bufferSize, size))
	if keep := min(n.length, size); err == nil && n.buffer == nil && keep > 0 {
		err = f.download(n, keep, wb.file)
	}
	if err == nil {
		err = do(wb)
	}
	if err == nil {
		n.buffer, n.length, n.mtime = wb, size, time.Now()
		wb.dirty, wb.writeback = true, false
		f.buffered[n] = struct{}{}
		err = f.reserve(wb, size) // only shrinks the reservation
	}
	if errors.Is(err, errReplaced) {
		err = f.discard(n, syscall.ESTALE)
	}
	return err
}

// download copies the first size bytes of a file's object to a local file.
func (f *filesystem) download(n *inode, size int64, to io.WriterAt) error {
	r := f.newReader(n)
	f.mu.Unlock()
	defer f.mu.Lock()
	defer r.close()
	_, err := io.CopyBuffer(io.NewOffsetWriter(to, 0), io.NewSectionReader(r, 0, size), make([]byte, initialReadSize))
	return err
}

// write writes data to the file's write buffer.
func (f *filesystem) write(n *inode, data [][]byte, off int64) (written int, err error) {
	unlock := f.lockInode(n)
	defer unlock()
	for _, d := range data {
		written += len(d)
	}
	return written, f.failWrite(n, f.modify(n, max(n.length, off+int64(written)), func(wb *writeBuffer) error {
		f.mu.Unlock()
		defer f.mu.Lock()
		if wb.writerID != "" && unix.Fallocate(int(wb.file.Fd()), unix.FALLOC_FL_KEEP_SIZE, off, int64(written)) == unix.ENOSPC {
			return syscall.ENOSPC // a partial write would corrupt content that still awaits its upload
		}
		for _, d := range data {
			if _, err := wb.file.WriteAt(d, off); err != nil {
				return err
			}
			off += int64(len(d))
		}
		return nil
	}))
}

// failWrite handles the error of a write or truncate. It discards the buffer, whose content is no
// longer what the process intended, unless the buffer holds earlier content whose upload is being
// retried.
func (f *filesystem) failWrite(n *inode, err error) error {
	if err == nil {
		return nil
	}
	errno := syscall.Errno(f.status("write", err))
	f.recordLostWrite(n, errno)
	if wb := n.buffer; wb == nil || wb.writerID == "" || wb.overwrite {
		return f.discard(n, errno)
	}
	return errno
}

// truncate changes the size of an open file, in its write buffer.
func (f *filesystem) truncate(n *inode, size int64) error {
	unlock := f.lockInode(n)
	defer unlock()
	return f.failWrite(n, f.modify(n, size, func(wb *writeBuffer) error {
		// Truncating a file that was just created does not allow overwriting: it may have been
		// created with O_EXCL.
		wb.overwrite = wb.overwrite || size == 0 && (n.etag != "" || wb.writerID != "")
		return f.truncateBuffer(wb, size)
	}))
}

// truncateAndUpload implements truncate(2) by path. No close follows, so it uploads immediately.
// The local size changes only after the upload: the kernel adopts a new size only from a successful
// call, and would otherwise hit EOF before the size it has cached.
func (f *filesystem) truncateAndUpload(n *inode, size int64) error {
	unlock := f.lockInode(n)
	defer unlock()
	var uploaded object
	err := f.modify(n, size, func(wb *writeBuffer) (err error) {
		if err = f.truncateBuffer(wb, max(size, n.length)); err == nil {
			// If another client has replaced the object, truncate that version instead of
			// overwriting it with ours.
			uploaded, err = f.putBuffer(n, wb, size, size == 0 || wb.overwrite && wb.dirty)
		}
		if err == nil {
			err = f.truncateBuffer(wb, size)
		}
		return err
	})
	if err == nil {
		f.markUploaded(n, uploaded)
	}
	return err
}

// upload uploads a file if it is dirty. close(2) and fsync(2) wait for it. After a failure the
// buffer is kept and retried in the background, unless another client has replaced the object or a
// write has failed.
func (f *filesystem) upload(n *inode) error {
	unlock := f.lockInode(n)
	defer unlock()
	return f.uploadLocked(n)
}

// uploadLocked is upload for callers that have locked the inode.
func (f *filesystem) uploadLocked(n *inode) error {
	if n.staleErr != 0 {
		return n.staleErr
	}
	if !n.isDirty() || !n.isLinked() {
		return nil
	}
	// Once the last writer has closed the file, do not overwrite what another client has uploaded
	// since.
	uploaded, err := f.putBuffer(n, n.buffer, n.length, n.buffer.overwrite && n.writers > 0)
	if err == nil {
		f.markUploaded(n, uploaded)
	}
	return err
}

// markUploaded records a successful upload.
func (f *filesystem) markUploaded(n *inode, version object) {
	wb := n.buffer
	n.object, n.validated, n.pagesCached = version, time.Now(), true
	wb.dirty, wb.writeback, wb.writerID = false, false, ""
	if relPath, _ := f.path(n); wb.overwrite {
		delete(f.lostWrites, relPath) // the file was rewritten from scratch, so earlier lost writes no longer matter
	}
	wb.overwrite = wb.overwrite && !n.partialWriter
	n.touch()
}

// putBuffer uploads the first size bytes of a buffer. It replaces only the version that the buffer
// is based on, or any version if overwrite is set.
func (f *filesystem) putBuffer(n *inode, wb *writeBuffer, size int64, overwrite bool) (uploaded object, err error) {
	relPath, ok := f.path(n)
	if !ok {
		return object{}, f.discard(n, syscall.ESTALE)
	}
	from, inDoubt := n.object, false
	wb.writerID = cmp.Or(wb.writerID, rand.Text())
	err = f.bucket.retryConditionalWrite(relPath, from, func(version object) error {
		uploaded, err = f.bucket.putObject(relPath, wb.file, size, version, wb.writerID)
		return err
	}, func(c writeConflict) error {
		inDoubt = inDoubt || c.inDoubt
		switch {
		case c.writer == wb.writerID, c.current.etag == c.expected.etag, f.bucket.isInDoubtResult(relPath, c.current.etag), overwrite && !inDoubt:
			return nil // the current object is our own, or may be overwritten
		case from.etag == "" && !overwrite:
			return f.discard(n, syscall.EEXIST)
		}
		return f.discard(n, syscall.ESTALE) // the other client's version may be based on our upload
	})
	if err == nil {
		return uploaded, nil
	}
	// The server may have applied the upload despite the error, so the object may differ even from
	// a clean buffer.
	wb.dirty, wb.writeback, wb.overwrite = true, true, false
	if overwrite && !inDoubt && !isInDoubt(err) && n.buffer == wb {
		if current, _, err := f.bucket.headObject(relPath); err == nil { // the retry may replace this version, but no newer one
			n.object = current
		}
	}
	return object{}, err
}
