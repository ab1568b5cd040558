package main

import (
	"path"
	"sync"
	"syscall"
	"time"
)

// A turn is held by whoever answers a call, but not while that waits for the server or the
// disk. What is known of files changes only in somebody's turn.
type turn struct{ sync.Mutex }

// take begins a turn, and wait interrupts it, until what they return is called. Always defer that
// call: go-fuse recovers a handler's panic, and the filesystem keeps running.
func (t *turn) take() (end func())  { t.Lock(); return t.Unlock }
func (t *turn) wait() (goOn func()) { t.Unlock(); return t.Lock }

// withLock calls do with the lock held, and withoutLock with the lock released.
func (t *turn) withLock(do func())    { defer t.take()(); do() }
func (t *turn) withoutLock(do func()) { defer t.wait()(); do() }

// listingTTL is for how long an answer of the server about names is believed. Tests
// shorten it.
var listingTTL = 60 * time.Second

// negativeTTL is the same for a name that is not there: programs on other nodes make files
// and tell each other at once.
const negativeTTL = time.Second

// An inode is a file or a folder, whatever its name is now. Its content changes only by
// what is done through this mount: an object that somebody else stores under the same
// name is another inode. So the kernel's pages of one are never of two objects, and
// what is written to one never lands in another.
type inode struct {
	id   uint64
	busy bool // somebody changes the content, the name or the object

	parent        *inode     // nil: the root
	name          string     // in it, as long as that leads here
	dir           *directory // nil: a file
	lookups       uint64     // that the kernel has not given back
	handles       int        // open descriptors
	writers       int        // those that may write
	partialWriter bool       // one of these did not empty the file: it changes a part
	validated     time.Time  // when the server was last asked and had it

	object            // what is stored, as far as this mount knows; no etag: nothing is
	length      int64 // of the content, stored or not
	mtime       time.Time
	buffer      *writeBuffer  // content that was written here, and may not be stored yet
	pagesCached bool          // the kernel may have pages of it
	prefetched  *reader       // of a file that is expected to be opened
	staleErr    syscall.Errno // why it has lost its name, and what was written to it; 0: it has not
}

type directory struct {
	children  map[string]*inode
	listed    time.Time // when the server was last asked for all names
	large     bool      // the names did not fit into one page
	hasMarker bool      // keep has looked after it
	order     []string  // of the names when somebody read them last
	next      int       // of order, after the file that was opened last

	listings int // requests about the names that are under way
	// changed is when a name was changed here meanwhile: that is newer than the answer. Under
	// "" it is when there may have come a name that neither the answer nor this mount has.
	changed map[string]time.Time
}

func (f *filesystem) newInode(isDir bool) *inode {
	f.lastID++
	n := &inode{id: f.lastID, validated: time.Now(), mtime: time.Now()}
	if isDir {
		n.dir = &directory{children: map[string]*inode{}, changed: map[string]time.Time{}}
	}
	return n
}

// path is where an inode is in the bucket, without slashes around it, or was when it still had
// its name.
func (f *filesystem) path(n *inode) (at string, linked bool) {
	for linked = true; n != f.root; n = n.parent {
		at, linked = path.Join(n.name, at), linked && n.isLinked()
	}
	return at, linked
}

func (n *inode) isLinked() bool { return n.parent != nil && n.parent.dir.children[n.name] == n }

// lookup returns what has a name in a folder, or ENOENT. What was seen there is believed for so long.
func (f *filesystem) lookup(dir *inode, name string, ttl time.Duration) (n *inode, err error) {
	n = dir.dir.children[name]
	if n == nil && time.Since(dir.dir.listed) > negativeTTL || n != nil && time.Since(n.validated) > ttl && !n.isDirty() {
		err = f.refresh(dir, name)
		n = dir.dir.children[name]
	}
	if err == nil && n == nil {
		err = syscall.ENOENT
	}
	return n, err
}

// isDirty says whether there is something of this mount in an inode that the server does
// not have yet: what it says of the name does not count then.
func (n *inode) isDirty() bool {
	if n.dir == nil {
		return n.buffer != nil && n.buffer.dirty
	}
	for _, child := range n.dir.children {
		if child.isDirty() {
			return true
		}
	}
	return false
}

// refresh takes over what the server says of a folder, or at least of one name in it. Whoever wants
// all names does not wait for ever for one that others replace all the time.
func (f *filesystem) refresh(dir *inode, name string) error {
	d := dir.dir
	for complete, tries := false, 0; !complete && (name != "" || tries < 3); tries++ {
		at, ok := f.path(dir)
		if !ok {
			return syscall.ESTALE
		}
		if d.listings == 0 {
			clear(d.changed)
		}
		start := time.Now()
		d.listings++
		is, all, err := f.bucket.listDir(at, name, d.large)
		d.listings--
		if err != nil {
			return err
		}
		complete = d.changed[""].Before(start)
		for name, now := range is {
			f.applyEntry(dir, name, now, start)
		}
		if d.large = !all || len(is) > pageSize; !all {
			continue
		}
		for name := range d.children {
			if _, there := is[name]; !there {
				f.applyEntry(dir, name, entry{}, start)
			}
		}
		if complete {
			d.listed = start
		}
	}
	return nil
}

// applyEntry takes over what the server says of a name, which may be nothing.
func (f *filesystem) applyEntry(dir *inode, name string, is entry, start time.Time) {
	known := dir.dir.children[name]
	if !dir.dir.changed[name].Before(start) || known != nil && (known.isDirty() || known.busy) {
		return // while it changes, the server has the one or the other of it
	}
	exists := is != entry{}
	if known != nil && exists && known.etag == is.etag && (known.dir != nil) == is.isDir {
		known.validated = start
		return
	}
	if known != nil {
		f.markStale(known, syscall.ESTALE) // to who would write to it
	}
	if exists {
		n := f.newInode(is.isDir)
		n.attach(dir, name)
		n.object, n.length, n.validated = is.object, is.size, start
		if !is.isDir { // that has no time, and must not seem old: scripts remove what is
			n.mtime = is.modified
		}
	} else if dir.dir.listings > 0 {
		dir.dir.changed[name] = start // whoever has asked later may find it again
	}
}

// attach gives an inode a name, and detach takes it away.
func (n *inode) attach(dir *inode, name string) {
	n.parent, n.name = dir, name
	dir.dir.children[name] = n
	n.touch()
}

func (n *inode) detach() {
	if n.isLinked() {
		delete(n.parent.dir.children, n.name)
		n.touch()
	}
}

// touch tells whoever asks about a folder that an inode in it, or somewhere beneath, has
// changed: a folder may come and go with its last file.
func (n *inode) touch() {
	for ; n.parent != nil; n = n.parent {
		if f := n.parent.dir; f.listings > 0 {
			f.changed[n.name] = time.Now()
		}
	}
}

// invalidate has the server asked anew for what is in a folder, also by who is asking now.
func (f *directory) invalidate() {
	f.listed, f.changed[""] = time.Time{}, time.Now()
}

// markStale takes the name of an inode that is not what has it in the bucket.
func (f *filesystem) markStale(n *inode, errno syscall.Errno) {
	n.detach()
	n.staleErr = errno
	if n.writers > 0 {
		f.stale = append(f.stale, n.id)
	}
}

// discard gives up what was written to an inode, or what it was: whoever has it open is
// told why, and its name is asked for anew.
func (f *filesystem) discard(n *inode, errno syscall.Errno) error {
	if n.isLinked() {
		if n.isDirty() {
			f.recordLostWrite(n, errno)
		}
		f.markStale(n, errno)
		n.parent.dir.invalidate()
	}
	return errno
}

// recordLostWrite takes note that something that was written to a file is given up.
func (f *filesystem) recordLostWrite(n *inode, errno syscall.Errno) {
	if at, _ := f.path(n); n.isLinked() || n.staleErr != 0 {
		f.lostWrites[at] = errno
	}
}

// prune drops what the kernel does not hold and the server would be asked for anyway. It says
// whether nothing of an inode is worth keeping.
func (n *inode) prune() bool {
	if n.handles > 0 {
		return false
	}
	if n.dir != nil {
		for name, child := range n.dir.children {
			if child.prune() {
				delete(n.dir.children, name)
				n.dir.listed = time.Time{}
			}
		}
		if len(n.dir.children) > 0 || n.dir.listings > 0 {
			return false
		}
	}
	return n.lookups == 0 && !n.isDirty() && time.Since(n.validated) > listingTTL
}
