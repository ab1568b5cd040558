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

// listingTime is for how long an answer of the server about names is believed. Tests
// shorten it.
var listingTime = 60 * time.Second

// absentTime is the same for a name that is not there: programs on other nodes make files
// and tell each other at once.
const absentTime = time.Second

// An inode is a file or a folder, whatever its name is now. Its content changes only by
// what is done through this mount: an object that somebody else stores under the same
// name is another inode. So the kernel's pages of one are never of two objects, and
// what is written to one never lands in another.
type inode struct {
	id       uint64
	changing bool // somebody changes the content, the name or the object

	parent  *inode    // nil: the root
	name    string    // in it, as long as that leads here
	folder  *folder   // nil: a file
	lookups uint64    // that the kernel has not given back
	handles int       // open descriptors
	writers int       // those that may write
	inPart  bool      // one of these did not empty the file: it changes a part
	seen    time.Time // when the server was last asked and had it

	object         // what is stored, as far as this mount knows; no etag: nothing is
	length   int64 // of the content, stored or not
	written  time.Time
	edit     *edit         // content that was written here, and may not be stored yet
	read     bool          // the kernel may have pages of it
	early    *reader       // of a file that is expected to be opened
	unusable syscall.Errno // why it has lost its name, and what was written to it; 0: it has not
}

type folder struct {
	children map[string]*inode
	listed   time.Time // when the server was last asked for all names
	large    bool      // the names did not fit into one page
	kept     bool      // keep has looked after it
	order    []string  // of the names when somebody read them last
	next     int       // of order, after the file that was opened last

	asking int // requests about the names that are under way
	// changed is when a name was changed here meanwhile: that is newer than the answer. Under
	// "" it is when there may have come a name that neither the answer nor this mount has.
	changed map[string]time.Time
}

func (f *filesystem) make(isFolder bool) *inode {
	f.lastID++
	n := &inode{id: f.lastID, seen: time.Now(), written: time.Now()}
	if isFolder {
		n.folder = &folder{children: map[string]*inode{}, changed: map[string]time.Time{}}
	}
	return n
}

// path is where an inode is in the bucket, without slashes around it, or was when it still had
// its name.
func (f *filesystem) path(n *inode) (at string, hasName bool) {
	for hasName = true; n != f.root; n = n.parent {
		at, hasName = path.Join(n.name, at), hasName && n.hasName()
	}
	return at, hasName
}

func (n *inode) hasName() bool { return n.parent != nil && n.parent.folder.children[n.name] == n }

// find returns what has a name in a folder, or ENOENT. What was seen there is believed for so long.
func (f *filesystem) find(dir *inode, name string, believed time.Duration) (n *inode, err error) {
	n = dir.folder.children[name]
	if n == nil && time.Since(dir.folder.listed) > absentTime || n != nil && time.Since(n.seen) > believed && !n.isOurs() {
		err = f.ask(dir, name)
		n = dir.folder.children[name]
	}
	if err == nil && n == nil {
		err = syscall.ENOENT
	}
	return n, err
}

// isOurs says whether there is something of this mount in an inode that the server does
// not have yet: what it says of the name does not count then.
func (n *inode) isOurs() bool {
	if n.folder == nil {
		return n.edit != nil && n.edit.unstored
	}
	for _, child := range n.folder.children {
		if child.isOurs() {
			return true
		}
	}
	return false
}

// ask takes over what the server says of a folder, or at least of one name in it. Whoever wants
// all names does not wait for ever for one that others replace all the time.
func (f *filesystem) ask(dir *inode, name string) error {
	d := dir.folder
	for isSure, tries := false, 0; !isSure && (name != "" || tries < 3); tries++ {
		at, ok := f.path(dir)
		if !ok {
			return syscall.ESTALE
		}
		if d.asking == 0 {
			clear(d.changed)
		}
		begun := time.Now()
		d.asking++
		is, all, err := f.bucket.names(at, name, d.large)
		d.asking--
		if err != nil {
			return err
		}
		isSure = d.changed[""].Before(begun)
		for name, now := range is {
			f.settle(dir, name, now, begun)
		}
		if d.large = !all || len(is) > pageSize; !all {
			continue
		}
		for name := range d.children {
			if _, there := is[name]; !there {
				f.settle(dir, name, entry{}, begun)
			}
		}
		if isSure {
			d.listed = begun
		}
	}
	return nil
}

// settle takes over what the server says of a name, which may be nothing.
func (f *filesystem) settle(dir *inode, name string, is entry, begun time.Time) {
	known := dir.folder.children[name]
	if !dir.folder.changed[name].Before(begun) || known != nil && (known.isOurs() || known.changing) {
		return // while it changes, the server has the one or the other of it
	}
	isThere := is != entry{}
	if known != nil && isThere && known.etag == is.etag && (known.folder != nil) == is.isFolder {
		known.seen = begun
		return
	}
	if known != nil {
		f.disown(known, syscall.ESTALE) // to who would write to it
	}
	if isThere {
		n := f.make(is.isFolder)
		n.attach(dir, name)
		n.object, n.length, n.seen = is.object, is.size, begun
		if !is.isFolder { // that has no time, and must not seem old: scripts remove what is
			n.written = is.modified
		}
	} else if dir.folder.asking > 0 {
		dir.folder.changed[name] = begun // whoever has asked later may find it again
	}
}

// attach gives an inode a name, and detach takes it away.
func (n *inode) attach(dir *inode, name string) {
	n.parent, n.name = dir, name
	dir.folder.children[name] = n
	n.touch()
}

func (n *inode) detach() {
	if n.hasName() {
		delete(n.parent.folder.children, n.name)
		n.touch()
	}
}

// touch tells whoever asks about a folder that an inode in it, or somewhere beneath, has
// changed: a folder may come and go with its last file.
func (n *inode) touch() {
	for ; n.parent != nil; n = n.parent {
		if f := n.parent.folder; f.asking > 0 {
			f.changed[n.name] = time.Now()
		}
	}
}

// doubt has the server asked anew for what is in a folder, also by who is asking now.
func (f *folder) doubt() {
	f.listed, f.changed[""] = time.Time{}, time.Now()
}

// disown takes the name of an inode that is not what has it in the bucket.
func (f *filesystem) disown(n *inode, why syscall.Errno) {
	n.detach()
	n.unusable = why
	if n.writers > 0 {
		f.stale = append(f.stale, n.id)
	}
}

// lose gives up what was written to an inode, or what it was: whoever has it open is
// told why, and its name is asked for anew.
func (f *filesystem) lose(n *inode, why syscall.Errno) error {
	if n.hasName() {
		if n.isOurs() {
			f.miss(n, why)
		}
		f.disown(n, why)
		n.parent.folder.doubt()
	}
	return why
}

// miss takes note that something that was written to a file is given up.
func (f *filesystem) miss(n *inode, why syscall.Errno) {
	if at, _ := f.path(n); n.hasName() || n.unusable != 0 {
		f.lost[at] = why
	}
}

// tidy drops what the kernel does not hold and the server would be asked for anyway. It says
// whether nothing of an inode is worth keeping.
func (n *inode) tidy() bool {
	if n.handles > 0 {
		return false
	}
	if n.folder != nil {
		for name, child := range n.folder.children {
			if child.tidy() {
				delete(n.folder.children, name)
				n.folder.listed = time.Time{}
			}
		}
		if len(n.folder.children) > 0 || n.folder.asking > 0 {
			return false
		}
	}
	return n.lookups == 0 && !n.isOurs() && time.Since(n.seen) > listingTime
}
