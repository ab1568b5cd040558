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

// An edit is the content of a file that is written to here. It lies in one file in the
// cache folder and is stored whole. It lasts as long as the file is open or not stored.
type edit struct {
	file     *os.File
	room     int64 // that it has of the cache
	unstored bool  // the bucket has not got it
	// due says that it is stored without being asked for: somebody was, in vain, or nobody
	// writes to it any more.
	due bool
	// whole says that nothing of it was in an object, and nobody has opened it to change a
	// part or failed to store it: it replaces whatever is there. Otherwise it replaces the
	// version that it was made from, or nothing.
	whole bool
	// writer is what the next object is known by: the answer to a request may be lost. "": none
	// was made since the last one was stored.
	writer string
}

// releaseTime is how long the kernel may take to say that a file that was closed is: it
// gives room.
const releaseTime = time.Second

// block is what a file's size is rounded up to, and what it takes itself.
const block = 4 << 10

func (f *filesystem) newEdit() (*edit, error) {
	e := &edit{}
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
		f.drop(e)
		return nil, err
	}
	return e, nil
}

func (f *filesystem) cut(e *edit, size int64) error {
	defer f.wait()()
	return e.file.Truncate(size)
}

func (f *filesystem) drop(e *edit) {
	f.withoutLock(func() { _ = e.file.Close() })
	f.room += e.room
}

// reserve gives an edit the room for so many bytes.
func (f *filesystem) reserve(e *edit, size int64) error {
	more := (size+block-1)/block*block + block - e.room
	for begun := time.Now(); more > f.room; {
		if time.Since(begun) > releaseTime {
			return syscall.ENOSPC
		}
		f.withoutLock(func() { time.Sleep(10 * time.Millisecond) })
	}
	f.room -= more
	e.room += more
	return nil
}

// changing keeps others from changing a file until what it returns is called. That drops what
// nobody has open, and is stored, removed or lost.
func (f *filesystem) changing(n *inode) (changed func()) {
	for n.changing {
		f.changed.Wait()
	}
	n.changing = true
	return func() {
		defer func() { n.changing = false; f.changed.Broadcast() }()
		if e := n.edit; e != nil && n.handles == 0 && (!e.unstored || !n.hasName()) {
			n.edit = nil
			delete(f.edited, n)
			f.drop(e)
		}
	}
}

// change changes the content of a file, which has so many bytes then. Where that fails, what
// was there is there.
func (f *filesystem) change(n *inode, size int64, do func(*edit) error) (err error) {
	if n.unusable != 0 {
		return n.unusable
	}
	e, there := n.edit, n.length
	if e == nil {
		if e, err = f.newEdit(); err != nil {
			return err
		}
		defer func() {
			if n.edit != e {
				f.drop(e)
			}
		}()
		there = 0
	}
	err = f.reserve(e, max(there, size))
	if keeps := min(n.length, size); err == nil && n.edit == nil && keeps > 0 {
		err = f.fetch(n, keeps, e.file)
	}
	if err == nil {
		err = do(e)
	}
	if err == nil {
		n.edit, n.length, n.written = e, size, time.Now()
		e.unstored, e.due = true, false
		f.edited[n] = struct{}{}
		err = f.reserve(e, size) // it has more
	}
	if errors.Is(err, errReplaced) {
		err = f.lose(n, syscall.ESTALE)
	}
	return err
}

// fetch writes the first bytes of an object to a file.
func (f *filesystem) fetch(n *inode, size int64, to io.WriterAt) error {
	r := f.newReader(n)
	defer f.wait()()
	defer r.close()
	_, err := io.CopyBuffer(io.NewOffsetWriter(to, 0), io.NewSectionReader(r, 0, size), make([]byte, firstRead))
	return err
}

// write changes the content.
func (f *filesystem) write(n *inode, data [][]byte, off int64) (written int, err error) {
	defer f.changing(n)()
	for _, d := range data {
		written += len(d)
	}
	return written, f.spoil(n, f.change(n, max(n.length, off+int64(written)), func(e *edit) error {
		defer f.wait()()
		if e.writer != "" && unix.Fallocate(int(e.file.Fd()), unix.FALLOC_FL_KEEP_SIZE, off, int64(written)) == unix.ENOSPC {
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

// spoil gives up a file after a change that failed: what there is of it is not what the program
// meant. But what was to be stored before still is.
func (f *filesystem) spoil(n *inode, err error) error {
	if err == nil {
		return nil
	}
	errno := syscall.Errno(f.status("write", err))
	f.miss(n, errno)
	if e := n.edit; e == nil || e.writer == "" || e.whole {
		return f.lose(n, errno)
	}
	return errno
}

// truncate changes the size.
func (f *filesystem) truncate(n *inode, size int64) error {
	defer f.changing(n)()
	return f.spoil(n, f.change(n, size, func(e *edit) error {
		// Who has just made a file empties nothing: it may have had to be the first.
		e.whole = e.whole || size == 0 && (n.etag != "" || e.writer != "")
		return f.cut(e, size)
	}))
}

// resize is truncate(2): nobody closes the file, so it is stored at once. Until the bucket
// has it nothing changes here. The kernel hears of a new size only from a call that succeeds:
// it would go on with the old one, and find the end somewhere in between.
func (f *filesystem) resize(n *inode, size int64) error {
	defer f.changing(n)()
	var stored object
	err := f.change(n, size, func(e *edit) (err error) {
		if err = f.cut(e, max(size, n.length)); err == nil {
			// What others have stored since is to be cut, and not what was stored here.
			stored, err = f.replace(n, e, size, size == 0 || e.whole && e.unstored)
		}
		if err == nil {
			err = f.cut(e, size)
		}
		return err
	})
	if err == nil {
		f.stored(n, stored)
	}
	return err
}

// store puts what was written into the bucket. Every close(2) and fsync(2) waits for it.
// What could not be stored stays, and is tried again; but what somebody else has replaced
// meanwhile, or is incomplete, is given up.
func (f *filesystem) store(n *inode) error {
	defer f.changing(n)()
	return f.storeNow(n)
}

// storeNow is store for whoever changes the file already.
func (f *filesystem) storeNow(n *inode) error {
	if n.unusable != 0 {
		return n.unusable
	}
	if !n.isOurs() || !n.hasName() {
		return nil
	}
	// Where nobody writes to it any more, who has stored the file since is not to lose it.
	stored, err := f.replace(n, n.edit, n.length, n.edit.whole && n.writers > 0)
	if err == nil {
		f.stored(n, stored)
	}
	return err
}

// stored takes note that the bucket has the content.
func (f *filesystem) stored(n *inode, is object) {
	e := n.edit
	n.object, n.seen, n.read = is, time.Now(), true
	e.unstored, e.due, e.writer = false, false, ""
	if at, _ := f.path(n); e.whole {
		delete(f.lost, at) // whoever writes a file anew does not miss it
	}
	e.whole = e.whole && !n.inPart
	n.touch()
}

// replace stores an edit in place of the version that it was made from; a whole one, in
// place of any.
func (f *filesystem) replace(n *inode, e *edit, size int64, whole bool) (stored object, err error) {
	at, ok := f.path(n)
	if !ok {
		return object{}, f.lose(n, syscall.ESTALE)
	}
	from, unanswered := n.object, false
	e.writer = cmp.Or(e.writer, rand.Text())
	err = f.bucket.onto(at, from, func(is object) error {
		stored, err = f.bucket.put(at, e.file, size, is, e.writer)
		return err
	}, func(c clash) error {
		unanswered = unanswered || c.unanswered
		switch {
		case c.writer == e.writer, c.now.etag == c.is.etag, f.bucket.isLeft(at, c.now.etag), whole && !unanswered:
			return nil // what this file had before, at most
		case from.etag == "" && !whole:
			return f.lose(n, syscall.EEXIST)
		}
		return f.lose(n, syscall.ESTALE) // it may have been made from what was stored here
	})
	if err == nil {
		return stored, nil
	}
	// The bucket may have it all the same, or what was to be cut.
	e.unstored, e.due, e.whole = true, true, false
	if whole && !unanswered && !isUnanswered(err) && n.edit == e {
		if now, _, err := f.bucket.stands(at); err == nil { // the next try replaces this, and nothing newer
			n.object = now
		}
	}
	return object{}, err
}
