package main

import (
	"path"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// listingTTL is how long the result of a listing is cached. Tests shorten it.
var listingTTL = 60 * time.Second

// negativeTTL is how long the absence of a name is cached. It is short because a process on another
// node may create a file and immediately signal its readers.
const negativeTTL = time.Second

// inode is a file or directory, independent of its current name. Its content changes only through
// this mount: an object that another client uploads under the same key gets a new inode. So the
// kernel's page cache never mixes two objects, and a write to one never lands in another.
type inode struct {
	id   uint64
	busy bool // the inode lock, see lockInode

	parent        *inode    // nil for the root
	name          string    // in parent; the last name if it is no longer linked
	dirState      *dirState // nil for a file
	lookups       uint64    // the kernel's lookup count
	handles       int       // open handles
	writeHandles  int       // open handles that are writable
	partialWriter bool      // a writer opened the file without truncating it
	randomAccess  bool      // a writer opened it with O_RDWR, or has written out of order; see stream
	validated     time.Time // when the server last confirmed it

	version     objectstore.Version // the last known one in the bucket; zero if there is none
	cacheKey    string              // of version in the block cache; "" until it is first read
	length      int64               // of the content, including buffered writes
	mtime       time.Time
	created     time.Time          // when this mount created or first saw it
	stored      time.Time          // when this mount last uploaded or renamed it; zero if it has not
	buffer      *writeBuffer       // nil unless the file has been written through this mount
	writers     map[processID]bool // the processes that have changed it since it was opened for writing
	pagesCached bool               // the kernel may have pages of it
	prefetched  *prefetch          // started before the file is opened, see prefetchSiblings
	staleErr    syscall.Errno      // why the inode was unlinked and its writes discarded; 0 if it is usable
}

// dirState is the cached state of a directory inode.
type dirState struct {
	children    map[string]*inode
	listed      time.Time // when the last complete listing started; zero if invalidated
	requested   time.Time // when the last listing or lookup started, or the last call of invalidate
	renaming    bool      // the directory is being renamed, so requests on inodes in it wait; see enter
	nameLookups int       // successful lookups of single names since the last listing or prune
	fullPages   int       // the listing is known to exceed this many pages
	hasMarker   bool      // ensureDirMarker has run
	order       []string  // the sorted names of the last readdir
	next        int       // the index in order after the file that was opened last

	listings int // listing requests in progress
	// changed records when each name changed locally during a listing, whose result is then
	// outdated for that name.
	changed map[string]time.Time
	// invalidated is the time of the last call of invalidate. A listing that started earlier may lack a name that
	// this mount has not seen either.
	invalidated time.Time
}

// newFile returns the inode of an empty file, which is not linked yet.
func (f *filesystem) newFile() *inode {
	f.lastID++
	now := time.Now()
	return &inode{id: f.lastID, created: now, validated: now, mtime: now}
}

// newDir returns the inode of an empty directory, which is not linked yet.
func (f *filesystem) newDir() *inode {
	n := f.newFile()
	n.dirState = &dirState{children: map[string]*inode{}, changed: map[string]time.Time{}}
	return n
}

func (n *inode) isDir() bool { return n.dirState != nil }

// path returns an inode's path relative to the prefix, without leading or trailing slash. If the
// inode or an ancestor is unlinked, it returns the last path and false.
func (f *filesystem) path(n *inode) (relPath string, linked bool) {
	for at := n; at != f.root; at = at.parent {
		relPath = path.Join(at.name, relPath)
	}
	return relPath, f.isReachable(n)
}

// isReachable reports whether an inode and all its ancestors are linked.
func (f *filesystem) isReachable(n *inode) bool {
	for ; n != f.root; n = n.parent {
		if !n.isLinked() {
			return false
		}
	}
	return true
}

// isLinked reports whether an inode's name in its parent still leads to it.
func (n *inode) isLinked() bool { return n.parent != nil && n.parent.dirState.children[n.name] == n }

// knownSince returns when this mount last uploaded or renamed a file, or else when it first had it.
func (n *inode) knownSince() time.Time {
	if n.stored.IsZero() {
		return n.created
	}
	return n.stored
}

// setVersion records that the file's object has other content now.
func (n *inode) setVersion(version objectstore.Version) {
	n.version = version
	n.cacheKey = ""
}

// lockInode waits for exclusive access to an inode's content, name and object. Unlike f.mu, this
// lock is held across requests. The returned function releases it, and frees the write buffer if
// it is no longer needed. f.mu must be held for both calls.
func (f *filesystem) lockInode(n *inode) (unlock func()) {
	for n.busy {
		f.changed.Wait()
	}
	n.busy = true
	return func() {
		defer func() {
			n.busy = false
			f.changed.Broadcast()
		}()
		f.releaseUnusedBuffer(n)
	}
}

// releaseUnusedBuffer frees an inode's write buffer, or its space, if it will be neither read nor uploaded. The inode
// must be locked.
func (f *filesystem) releaseUnusedBuffer(n *inode) {
	wb := n.buffer
	if wb == nil {
		return
	}
	needsUpload := wb.state != clean && n.isLinked()
	switch {
	case n.handles == 0 && !needsUpload:
		f.freeBuffer(wb)
	case n.staleErr != 0:
		f.emptyBuffer(wb)
	}
}

// isDirty reports whether a file, or any file under a directory, has changes that are not uploaded.
// Listings do not override a dirty inode.
func (n *inode) isDirty() bool {
	if !n.isDir() {
		return n.buffer != nil && n.buffer.state != clean
	}
	for _, child := range n.dirState.children {
		if child.isDirty() {
			return true
		}
	}
	return false
}

// awaitsWriteback reports whether a file is uploaded in the background.
func (n *inode) awaitsWriteback() bool { return n.buffer != nil && n.buffer.state == writeback }

// attach links an inode into a directory.
func (n *inode) attach(dir *inode, name string) {
	n.parent, n.name = dir, name
	dir.dirState.children[name] = n
	n.touch()
}

// detach unlinks an inode from its directory. It keeps its parent and name, for path.
func (n *inode) detach() {
	if n.isLinked() {
		delete(n.parent.dirState.children, n.name)
		n.touch()
	}
}

// touch records a local change of n for the listings in progress in all its ancestors. An implicit
// directory appears and disappears with the files under it.
func (n *inode) touch() {
	for ; n.parent != nil; n = n.parent {
		if parent := n.parent.dirState; parent.listings > 0 {
			parent.changed[n.name] = time.Now()
		}
	}
}

// invalidate expires the directory's listing, including any that is in progress.
func (d *dirState) invalidate() {
	now := time.Now()
	d.listed = time.Time{}
	d.invalidated = now
	d.requested = now
}

// markStale unlinks an inode that no longer matches the object under its key.
func (f *filesystem) markStale(n *inode, errno syscall.Errno) {
	n.detach()
	n.staleErr = errno
	if n.writeHandles > 0 {
		f.stale = append(f.stale, n.id)
	}
}

// discard marks an inode stale and abandons its buffered writes. Its open handles then fail with
// errno, and the next lookup goes to the server. It returns errno.
func (f *filesystem) discard(n *inode, errno syscall.Errno) error {
	if n.isLinked() {
		if n.isDirty() {
			f.recordLostWrite(n, errno)
		}
		f.markStale(n, errno)
		n.parent.dirState.invalidate()
	}
	return errno
}

// recordLostWrite records that data written to a file was discarded, for Fsync and warn to report.
func (f *filesystem) recordLostWrite(n *inode, errno syscall.Errno) {
	wasRemovedOnPurpose := !n.isLinked() && n.staleErr == 0
	if wasRemovedOnPurpose {
		return
	}
	relPath, _ := f.path(n)
	if f.lostWrites[relPath] == 0 {
		f.warnings.lostFiles++
	}
	f.lostWrites[relPath] = errno
	f.warnings.lostCause = errno
}

// prune removes the expired descendants that the kernel does not reference. It reports whether n
// itself can be removed.
func (n *inode) prune() bool {
	if n.handles > 0 {
		return false
	}
	if n.isDir() {
		n.dirState.nameLookups = 0
		for name, child := range n.dirState.children {
			if child.prune() {
				delete(n.dirState.children, name)
				n.dirState.listed = time.Time{}
			}
		}
		if len(n.dirState.children) > 0 || n.dirState.listings > 0 {
			return false
		}
	}
	return n.lookups == 0 && !n.isDirty() && time.Since(n.validated) > listingTTL
}
