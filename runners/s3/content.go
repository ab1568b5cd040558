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

// An writeBuffer is the content of a file that is written to here. It lies in one file in the
// cache folder and is stored whole. It lasts as long as the file is open or not stored.
type writeBuffer struct {
	file     *os.File
	reserved int64 // that it has of the cache
	dirty    bool  // the bucket has not got it
	// writeback says that it is stored without being asked for: somebody was, in vain, or nobody
	// writes to it any more.
	writeback bool
	// overwrite says that nothing of it was in an object, and nobody has opened it to change a
	// part or failed to store it: it replaces whatever is there. Otherwise it replaces the
	// version that it was made from, or nothing.
	overwrite bool
	// writerID is what the next object is known by: the answer to a request may be lost. "": none
	// was made since the last one was stored.
	writerID string
}

// releaseTimeout is how long the kernel may take to say that a file that was closed is: it
// gives room.
const releaseTimeout = time.Second

// cacheBlockSize is what a file's size is rounded up to, and what it takes itself.
const cacheBlockSize = 4 << 10

func (f *filesystem) newWriteBuffer() (*writeBuffer, error) {
	e := &writeBuffer{}
	var err error
	f.withoutLock(func() {
		if e.file, err = os.CreateTemp(f.cacheDir, "edit-"); err == nil {
			_ = os.Remove(e.file.Name()) // whoever is killed leaves nothing
		}
	})
	if err != nil {
		return nil, err
	}
	if err := f.reserve(e, 0); err != nil {
		f.freeBuffer(e)
		return nil, err
	}
	return e, nil
}

func (f *filesystem) truncateBuffer(e *writeBuffer, size int64) error {
	defer f.wait()()
	return e.file.Truncate(size)
}

func (f *filesystem) freeBuffer(e *writeBuffer) {
	f.withoutLock(func() { _ = e.file.Close() })
	f.cacheFree += e.reserved
}

// reserve gives an edit the room for so many bytes.
func (f *filesystem) reserve(e *writeBuffer, size int64) error {
	more := (size+cacheBlockSize-1)/cacheBlockSize*cacheBlockSize + cacheBlockSize - e.reserved
	for start := time.Now(); more > f.cacheFree; {
		if time.Since(start) > releaseTimeout {
			return syscall.ENOSPC
		}
		f.withoutLock(func() { time.Sleep(10 * time.Millisecond) })
	}
	f.cacheFree -= more
	e.reserved += more
	return nil
}

// lockInode keeps others from changing a file until what it returns is called. That drops what
// nobody has open, and is stored, removed or lost.
func (f *filesystem) lockInode(n *inode) (changed func()) {
	for n.busy {
		f.inodeUnlocked.Wait()
	}
	n.busy = true
	return func() {
		defer func() { n.busy = false; f.inodeUnlocked.Broadcast() }()
		if e := n.buffer; e != nil && n.handles == 0 && (!e.dirty || !n.isLinked()) {
			n.buffer = nil
			delete(f.buffered, n)
			f.freeBuffer(e)
		}
	}
}

// modify changes the content of a file, which has so many bytes then. Where that fails, what
// was there is there.
func (f *filesystem) modify(n *inode, size int64, do func(*writeBuffer) error) (err error) {
	if n.staleErr != 0 {
		return n.staleErr
	}
	e, there := n.buffer, n.length
	if e == nil {
		if e, err = f.newWriteBuffer(); err != nil {
			return err
		}
		defer func() {
			if n.buffer != e {
				f.freeBuffer(e)
			}
		}()
		there = 0
	}
	err = f.reserve(e, max(there, size))
	if keeps := min(n.length, size); err == nil && n.buffer == nil && keeps > 0 {
		err = f.download(n, keeps, e.file)
	}
	if err == nil {
		err = do(e)
	}
	if err == nil {
		n.buffer, n.length, n.mtime = e, size, time.Now()
		e.dirty, e.writeback = true, false
		f.buffered[n] = struct{}{}
		err = f.reserve(e, size) // it has more
	}
	if errors.Is(err, errReplaced) {
		err = f.discard(n, syscall.ESTALE)
	}
	return err
}

// download writes the first bytes of an object to a file.
func (f *filesystem) download(n *inode, size int64, to io.WriterAt) error {
	r := f.newReader(n)
	defer f.wait()()
	defer r.close()
	_, err := io.CopyBuffer(io.NewOffsetWriter(to, 0), io.NewSectionReader(r, 0, size), make([]byte, initialReadSize))
	return err
}

// write changes the content.
func (f *filesystem) write(n *inode, data [][]byte, off int64) (written int, err error) {
	defer f.lockInode(n)()
	for _, d := range data {
		written += len(d)
	}
	return written, f.failWrite(n, f.modify(n, max(n.length, off+int64(written)), func(e *writeBuffer) error {
		defer f.wait()()
		if e.writerID != "" && unix.Fallocate(int(e.file.Fd()), unix.FALLOC_FL_KEEP_SIZE, off, int64(written)) == unix.ENOSPC {
			return syscall.ENOSPC // half of it would change what is still to be stored
		}
		for _, d := range data {
			if _, err := e.file.WriteAt(d, off); err != nil {
				return err
			}
			off += int64(len(d))
		}
		return nil
	}))
}

// failWrite gives up a file after a change that failed: what there is of it is not what the program
// meant. But what was to be stored before still is.
func (f *filesystem) failWrite(n *inode, err error) error {
	if err == nil {
		return nil
	}
	errno := syscall.Errno(f.status("write", err))
	f.recordLostWrite(n, errno)
	if e := n.buffer; e == nil || e.writerID == "" || e.overwrite {
		return f.discard(n, errno)
	}
	return errno
}

// truncate changes the size.
func (f *filesystem) truncate(n *inode, size int64) error {
	defer f.lockInode(n)()
	return f.failWrite(n, f.modify(n, size, func(e *writeBuffer) error {
		// Who has just made a file empties nothing: it may have had to be the first.
		e.overwrite = e.overwrite || size == 0 && (n.etag != "" || e.writerID != "")
		return f.truncateBuffer(e, size)
	}))
}

// truncateAndUpload is truncate(2): nobody closes the file, so it is stored at once. Until the bucket
// has it nothing changes here. The kernel hears of a new size only from a call that succeeds:
// it would go on with the old one, and find the end somewhere in between.
func (f *filesystem) truncateAndUpload(n *inode, size int64) error {
	defer f.lockInode(n)()
	var stored object
	err := f.modify(n, size, func(e *writeBuffer) (err error) {
		if err = f.truncateBuffer(e, max(size, n.length)); err == nil {
			// What others have stored since is to be cut, and not what was stored here.
			stored, err = f.putBuffer(n, e, size, size == 0 || e.overwrite && e.dirty)
		}
		if err == nil {
			err = f.truncateBuffer(e, size)
		}
		return err
	})
	if err == nil {
		f.markUploaded(n, stored)
	}
	return err
}

// upload puts what was written into the bucket. Every close(2) and fsync(2) waits for it.
// What could not be stored stays, and is tried again; but what somebody else has replaced
// meanwhile, or is incomplete, is given up.
func (f *filesystem) upload(n *inode) error {
	defer f.lockInode(n)()
	return f.uploadLocked(n)
}

// uploadLocked is store for whoever changes the file already.
func (f *filesystem) uploadLocked(n *inode) error {
	if n.staleErr != 0 {
		return n.staleErr
	}
	if !n.isDirty() || !n.isLinked() {
		return nil
	}
	// Where nobody writes to it any more, who has stored the file since is not to lose it.
	stored, err := f.putBuffer(n, n.buffer, n.length, n.buffer.overwrite && n.writers > 0)
	if err == nil {
		f.markUploaded(n, stored)
	}
	return err
}

// markUploaded takes note that the bucket has the content.
func (f *filesystem) markUploaded(n *inode, is object) {
	e := n.buffer
	n.object, n.validated, n.pagesCached = is, time.Now(), true
	e.dirty, e.writeback, e.writerID = false, false, ""
	if at, _ := f.path(n); e.overwrite {
		delete(f.lostWrites, at) // whoever writes a file anew does not miss it
	}
	e.overwrite = e.overwrite && !n.partialWriter
	n.touch()
}

// putBuffer stores an edit in place of the version that it was made from; a whole one, in
// place of any.
func (f *filesystem) putBuffer(n *inode, e *writeBuffer, size int64, whole bool) (stored object, err error) {
	at, ok := f.path(n)
	if !ok {
		return object{}, f.discard(n, syscall.ESTALE)
	}
	from, inDoubt := n.object, false
	e.writerID = cmp.Or(e.writerID, rand.Text())
	err = f.bucket.retryConditionalWrite(at, from, func(is object) error {
		stored, err = f.bucket.putObject(at, e.file, size, is, e.writerID)
		return err
	}, func(c writeConflict) error {
		inDoubt = inDoubt || c.inDoubt
		switch {
		case c.writer == e.writerID, c.current.etag == c.expected.etag, f.bucket.isInDoubtResult(at, c.current.etag), whole && !inDoubt:
			return nil // what this file had before, at most
		case from.etag == "" && !whole:
			return f.discard(n, syscall.EEXIST)
		}
		return f.discard(n, syscall.ESTALE) // it may have been made from what was stored here
	})
	if err == nil {
		return stored, nil
	}
	// The bucket may have it all the same, or what was to be cut.
	e.dirty, e.writeback, e.overwrite = true, true, false
	if whole && !inDoubt && !isInDoubt(err) && n.buffer == e {
		if now, _, err := f.bucket.headObject(at); err == nil { // the next try replaces this, and nothing newer
			n.object = now
		}
	}
	return object{}, err
}
