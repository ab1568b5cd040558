package sandboxonly

import (
	"cmp"
	"slices"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// firstOffset is the lowest directory offset of an entry. Lower ones are the bridge's, "." and "..".
const firstOffset = 1 << 30

// dirKey identifies a directory. One of its fields is set.
type dirKey struct {
	local  uint64      // the inode number of a sandbox-only directory
	shared wire.FileID // a directory of the shared folder
}

// directory holds the sandbox-only entries of a directory.
type directory struct {
	byName   map[string]*entry
	byOffset []*entry // in ascending order
}

// entry is a name in a directory. Its offset never changes, so that a listing can continue after
// other entries were removed.
type entry struct {
	name   string
	offset uint64
	inode  *inode
}

// index returns the number of entries with a lower offset.
func (d *directory) index(offset uint64) int {
	i, _ := slices.BinarySearchFunc(d.byOffset, offset, func(e *entry, offset uint64) int { return cmp.Compare(e.offset, offset) })
	return i
}

func (s *localFiles) entryLocked(dir dirKey, name string) *entry {
	if d := s.dirs[dir]; d != nil {
		return d.byName[name]
	}
	return nil
}

func (s *localFiles) has(dir dirKey, name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.entryLocked(dir, name) != nil
}

func (s *localFiles) isEmpty(dir dirKey) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.dirs[dir] == nil
}

// setEntryLocked points a name at an inode. It does not change link counts.
func (s *localFiles) setEntryLocked(dir dirKey, name string, n *inode) {
	d := s.dirs[dir]
	if d == nil {
		d = &directory{byName: map[string]*entry{}}
		s.dirs[dir] = d
	}
	e := d.byName[name]
	if e == nil {
		e = &entry{name: name, offset: s.nextOffset}
		s.nextOffset++
		d.byName[name] = e
		d.byOffset = append(d.byOffset, e)
	}
	e.inode = n
	s.touchDirLocked(dir)
}

// removeEntryLocked removes a name, which must exist. It does not change link counts.
func (s *localFiles) removeEntryLocked(dir dirKey, name string) {
	d := s.dirs[dir]
	i := d.index(d.byName[name].offset)
	d.byOffset = slices.Delete(d.byOffset, i, i+1)
	delete(d.byName, name)
	if len(d.byName) == 0 {
		delete(s.dirs, dir)
	}
	s.touchDirLocked(dir)
}

// touchDirLocked updates the times of a directory, unless it is one of the shared folder.
func (s *localFiles) touchDirLocked(dir dirKey) {
	if n := s.inodes[dir.local]; n != nil {
		n.touch()
	}
}

// hasEntriesLocked reports whether an inode is a directory that is not empty.
func (s *localFiles) hasEntriesLocked(n *inode) bool { return s.dirs[dirKey{local: n.id}] != nil }

// dropLinkLocked accounts for a removed name.
func (s *localFiles) dropLinkLocked(n *inode) {
	n.ctime = now()
	n.links--
	if n.links > 0 { // the last link is released together with the inode
		s.usedInodes--
	}
	s.freeIfUnusedLocked(n)
}

// checkNewLocked reports whether a name can be added to a directory.
func (s *localFiles) checkNewLocked(dir dirKey, name string) fuse.Status {
	switch {
	case s.entryLocked(dir, name) != nil:
		return fuse.Status(syscall.EEXIST)
	case s.usedInodes >= s.maxInodes:
		return errNoSpace
	}
	return fuse.OK
}

// lookup also enforces NAME_MAX: the kernel looks up every name before it creates it.
func (s *localFiles) lookup(dir dirKey, name string, out *fuse.EntryOut) fuse.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entryLocked(dir, name)
	switch {
	case len(name) > unix.NAME_MAX:
		return fuse.Status(syscall.ENAMETOOLONG)
	case e == nil:
		return fuse.ENOENT
	}
	s.fillEntryLocked(e.inode, out)
	return fuse.OK
}

func (s *localFiles) create(dir dirKey, name string, mode uint32, content string, out *fuse.EntryOut) fuse.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	if status := s.checkNewLocked(dir, name); !status.Ok() {
		return status
	}
	if status := s.openRootLocked(); !status.Ok() {
		return status
	}
	n := &inode{id: s.nextInode, mode: mode, atime: now()}
	n.touch()
	s.nextInode++
	s.usedInodes++
	if content != "" {
		if status := s.writeLocked(n, 0, []byte(content)); !status.Ok() {
			s.freeIfUnusedLocked(n)
			return status
		}
	}
	n.links = 1
	s.inodes[n.id] = n
	s.setEntryLocked(dir, name, n)
	s.fillEntryLocked(n, out)
	return fuse.OK
}

func (s *localFiles) link(id uint64, dir dirKey, name string, out *fuse.EntryOut) fuse.Status {
	return s.withInode(id, func(n *inode) fuse.Status {
		if n.links == 0 {
			return fuse.ENOENT
		}
		if status := s.checkNewLocked(dir, name); !status.Ok() {
			return status
		}
		s.usedInodes++
		n.links++
		n.ctime = now()
		s.setEntryLocked(dir, name, n)
		s.fillEntryLocked(n, out)
		return fuse.OK
	})
}

// remove implements both unlink and rmdir.
func (s *localFiles) remove(dir dirKey, name string) fuse.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entryLocked(dir, name)
	switch {
	case e == nil:
		return fuse.ENOENT
	case s.hasEntriesLocked(e.inode):
		return errNotEmpty
	}
	s.removeEntryLocked(dir, name)
	s.dropLinkLocked(e.inode)
	return fuse.OK
}

// rename relies on the kernel to enforce RENAME_NOREPLACE, and to skip renaming a file to itself.
func (s *localFiles) rename(from dirKey, name string, to dirKey, newName string, flags uint32) fuse.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	source := s.entryLocked(from, name)
	var replaced *inode
	if target := s.entryLocked(to, newName); target != nil {
		replaced = target.inode
	}
	exchange := flags == unix.RENAME_EXCHANGE
	switch {
	case flags&^unix.RENAME_NOREPLACE != 0 && !exchange:
		return fuse.EINVAL
	case source == nil, exchange && replaced == nil:
		return fuse.ENOENT
	case replaced != nil && !exchange && s.hasEntriesLocked(replaced):
		return errNotEmpty
	}
	source.inode.ctime = now()
	s.setEntryLocked(to, newName, source.inode)
	if exchange {
		s.setEntryLocked(from, name, replaced)
		return fuse.OK
	}
	s.removeEntryLocked(from, name)
	if replaced != nil {
		s.dropLinkLocked(replaced)
	}
	return fuse.OK
}

// addEntryFunc adds an entry to the response to a readdir request, or returns false if that is full. n is nil
// for "." and "..". It is called with the lock held.
type addEntryFunc func(e fuse.DirEntry, n *inode) bool

// list calls add for the entries that follow an offset, until it returns false. It lists the newest first, so a
// process that renames each entry it reads reaches the end.
func (s *localFiles) list(dir dirKey, offset uint64, add addEntryFunc) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if dir.local != 0 { // otherwise the bridge has listed these two
		dots := [...]string{".", ".."}
		for i := offset; i < uint64(len(dots)); i++ { // both fit in any buffer
			add(fuse.DirEntry{Name: dots[i], Mode: syscall.S_IFDIR, Ino: dir.local, Off: i + 1}, nil)
		}
	}
	d := s.dirs[dir]
	if d == nil {
		return
	}
	remaining := d.byOffset
	if offset >= firstOffset {
		remaining = remaining[:d.index(offset)]
	}
	for _, e := range slices.Backward(remaining) {
		if !add(fuse.DirEntry{Name: e.name, Mode: e.inode.mode, Ino: e.inode.id, Off: e.offset}, e.inode) {
			return
		}
	}
}
