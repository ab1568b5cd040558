package main

import (
	"cmp"
	"errors"
	"io"
	"slices"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/runners/s3/internal/blockcache"
	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// object returns an object for the block cache. The key includes the path, because some servers' ETags are
// unique only among the versions of one key. It does not need f.mu.
func (f *filesystem) object(relPath string, version objectstore.Version) blockcache.Object {
	return blockcache.Object{Key: version.ETag + relPath, Size: version.Size, Open: func(off, size int64) io.ReadCloser {
		return f.store.OpenRange(relPath, version, off, size)
	}}
}

// cachedObject returns a file's object, whose key in the block cache survives a rename.
func (f *filesystem) cachedObject(n *inode) blockcache.Object {
	relPath, _ := f.path(n)
	object := f.object(relPath, n.version)
	n.cacheKey = cmp.Or(n.cacheKey, object.Key)
	object.Key = n.cacheKey
	return object
}

// revalidate checks that the object of a newly opened file is still current. For a reader it
// fetches the first range, which is needed anyway unless it is cached. A small file is always in the
// block cache afterwards, so that it stays readable if it is replaced later.
func (f *filesystem) revalidate(h *handle) error {
	n := h.inode
	start := time.Now()
	f.prefetchSiblings(n)
	if n.isDirty() {
		return nil
	}
	if isCurrent := f.usePrefetch(n); isCurrent {
		return nil
	}
	object := f.cachedObject(n)
	inBlockCache := f.blocks.HasStart(object.Key)
	inAnyCache := inBlockCache || n.pagesCached
	if f.readOnly && inAnyCache && time.Since(n.validated) < listingTTL {
		return nil
	}
	readsObject := !h.writable && n.buffer == nil && n.version.Size > 0
	isSmall := n.version.Size <= blockcache.BlockSize
	isWorthFetching := !n.pagesCached || isSmall
	if readsObject && !inBlockCache && isWorthFetching {
		_, err := f.read(h, make([]byte, 1), 0)
		return err
	}
	version := n.version
	relPath, _ := f.path(n)
	current, err := f.head(relPath)
	if err != nil {
		return err
	}
	if current.ETag == version.ETag {
		return nil
	}
	if discarded := f.discardIfReplaced(n, start); discarded {
		return objectstore.ErrReplaced
	}
	return nil
}

// discardIfReplaced is called when a request that started at the given time found the object
// replaced. It discards the inode and returns true, unless this mount has renamed, uploaded or
// modified the file since.
func (f *filesystem) discardIfReplaced(n *inode, start time.Time) bool {
	unlock := f.lockInode(n) // wait for a rename or upload in progress
	unlock()
	changedLocally := n.validated.After(start) || n.isDirty()
	if n.isLinked() && changedLocally {
		return false
	}
	_ = f.discard(n, syscall.ESTALE)
	return true
}

const (
	// prefetchFiles is how many files are prefetched. For prefetchTTL, a prefetch also replaces the check
	// at open.
	prefetchFiles = 16
	prefetchTTL   = time.Second
)

// prefetch is a request for a small file that has not been opened yet.
type prefetch struct {
	key     string // in the block cache
	started time.Time
	done    chan struct{}
	err     error // valid once done is closed
}

// prefetchSiblings prefetches the next small files in n's directory, if its files are being opened
// in listing order. This saves one round trip per file.
func (f *filesystem) prefetchSiblings(n *inode) {
	dir := n.parent.dirState
	i, found := slices.BinarySearch(dir.order, n.name)
	inOrder := found && i == dir.next
	dir.next = i + 1
	if !inOrder {
		return
	}
	following := dir.order[i+1:]
	for _, name := range following[:min(prefetchFiles, len(following))] {
		next := dir.children[name]
		if next == nil || !next.isWorthPrefetching() {
			continue
		}
		object := f.cachedObject(next)
		hasRecentPrefetch := next.prefetched != nil && time.Since(next.prefetched.started) < prefetchTTL
		if f.blocks.HasStart(object.Key) || hasRecentPrefetch {
			continue
		}
		p := &prefetch{key: object.Key, started: time.Now(), done: make(chan struct{})}
		next.prefetched = p
		go func() {
			defer close(p.done)
			_, p.err = f.blocks.ReadAt(new(blockcache.Reader), object, make([]byte, 1), 0)
		}()
	}
}

// isWorthPrefetching reports whether a file is small, and reading it would need its object.
func (n *inode) isWorthPrefetching() bool {
	isSmall := n.version.Size > 0 && n.version.Size <= blockcache.InitialReadSize
	return isSmall && !n.pagesCached && !n.isDirty()
}

// usePrefetch waits for a file's prefetch, and reports whether that proves its object current. Programs
// use mkdir as a lock, so a prefetch from before the last mkdir proves nothing.
func (f *filesystem) usePrefetch(n *inode) bool {
	p := n.prefetched
	n.prefetched = nil
	if p == nil || p.key != n.cacheKey {
		return false
	}
	if time.Since(p.started) > prefetchTTL || p.started.Before(f.lastMkdir) {
		return false
	}
	f.withoutLock(func() { <-p.done })
	return p.err == nil
}

// Read implements [fuse.RawFileSystem].
func (f *filesystem) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	f.mu.Lock()
	defer f.mu.Unlock()
	h := f.handles[in.Fh]
	f.enter(h.inode)
	defer f.leave(h.inode)
	h.inode.pagesCached = true
	count, err := f.read(h, buf[:in.Size], int64(in.Offset))
	if errors.Is(err, objectstore.ErrReplaced) {
		f.logError("read", err)
		err = syscall.EIO
	}
	if err != nil {
		return nil, f.status("read", err) // with a result, go-fuse would report success
	}
	return fuse.ReadResultData(buf[:count]), fuse.OK
}

// read reads from the file's write buffer if it has one, and otherwise from its object.
func (f *filesystem) read(h *handle, buf []byte, off int64) (count int, err error) {
	n := h.inode
	for {
		start := time.Now()
		wb := n.buffer
		expectsOwnWrites := wb != nil || h.writable
		if n.staleErr != 0 && expectsOwnWrites {
			return 0, n.staleErr
		}
		if wb != nil {
			count, err = f.readBuffer(wb, &h.reader, buf, off)
			if n.buffer == wb {
				return count, err
			}
			continue
		}
		object := f.cachedObject(n)
		f.withoutLock(func() { count, err = f.blocks.ReadAt(&h.reader, object, buf, off) })
		// Retry if this mount wrote, renamed or uploaded the file during the read.
		if n.buffer != nil || n.cacheKey != object.Key {
			continue
		}
		if !errors.Is(err, objectstore.ErrReplaced) {
			return count, err
		}
		if discarded := f.discardIfReplaced(n, start); discarded {
			return count, err
		}
	}
}

// readBuffer reads from a write buffer. The result is valid only if wb is still the file's buffer afterwards.
func (f *filesystem) readBuffer(wb *writeBuffer, reader *blockcache.Reader, buf []byte, off int64) (count int, err error) {
	n := wb.inode
	if wb.stream != nil {
		unlock := f.lockInode(n) // the stream may end during this wait
		defer unlock()
	}
	buf = buf[:max(0, min(int64(len(buf)), n.length-off))]
	if wb.stream != nil {
		err = f.readStream(wb, reader, buf, off)
		return len(buf), err
	}
	f.withoutLock(func() { count, err = wb.file.ReadAt(buf, off) })
	switch {
	case n.staleErr != 0:
		return 0, n.staleErr
	case wb.stream != nil: // a part may have been punched out meanwhile
		return f.readBuffer(wb, reader, buf, off)
	case errors.Is(err, io.EOF): // truncated meanwhile
		return count, nil
	}
	return count, err
}
