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

func (s *store) entryLocked(dir dirKey, name string) *entry {
	if d := s.dirs[dir]; d != nil {
		return d.byName[name]
	}
	return nil
}

func (s *store) has(dir dirKey, name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.entryLocked(dir, name) != nil
}

func (s *store) isEmpty(dir dirKey) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.dirs[dir] == nil
}

// setEntryLocked points a name at an inode, or removes an existing name if n is nil. It does not
// change link counts.
func (s *store) setEntryLocked(dir dirKey, name string, n *inode) {
	d := s.dirs[dir]
	if d == nil {
		d = &directory{byName: map[string]*entry{}}
		s.dirs[dir] = d
	}
	switch e := d.byName[name]; {
	case e == nil:
		e = &entry{name: name, offset: s.nextOffset, inode: n}
		s.nextOffset++
		d.byName[name], d.byOffset = e, append(d.byOffset, e)
	case n != nil:
		e.inode = n
	case len(d.byName) == 1:
		delete(s.dirs, dir)
	default:
		i := d.index(e.offset)
		d.byOffset = slices.Delete(d.byOffset, i, i+1)
		delete(d.byName, name)
	}
	if parent := s.inodes[dir.local]; parent != nil {
		parent.touch()
	}
}

// dropLinkLocked accounts for a removed name.
func (s *store) dropLinkLocked(n *inode) {
	n.ctime = now()
	n.links--
	if n.links > 0 {
		s.usedInodes--
	}
	s.freeIfUnusedLocked(n)
}

// checkNewLocked reports whether a name can be added to a directory.
func (s *store) checkNewLocked(dir dirKey, name string) fuse.Status {
	switch {
	case s.entryLocked(dir, name) != nil:
		return fuse.Status(syscall.EEXIST)
	case s.usedInodes >= s.maxInodes:
		return errNoSpace
	}
	return fuse.OK
}

// lookup also enforces NAME_MAX: the kernel looks up every name before it creates it.
func (s *store) lookup(dir dirKey, name string, out *fuse.EntryOut) fuse.Status {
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

func (s *store) create(dir dirKey, name string, mode uint32, content string, out *fuse.EntryOut) fuse.Status {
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
	n.links, s.inodes[n.id] = 1, n
	s.setEntryLocked(dir, name, n)
	s.fillEntryLocked(n, out)
	return fuse.OK
}

func (s *store) link(id uint64, dir dirKey, name string, out *fuse.EntryOut) fuse.Status {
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
func (s *store) remove(dir dirKey, name string) fuse.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entryLocked(dir, name)
	switch {
	case e == nil:
		return fuse.ENOENT
	case s.dirs[dirKey{local: e.inode.id}] != nil:
		return errNotEmpty
	}
	s.setEntryLocked(dir, name, nil)
	s.dropLinkLocked(e.inode)
	return fuse.OK
}

// rename relies on the kernel to enforce RENAME_NOREPLACE, and to skip renaming a file to itself.
func (s *store) rename(from dirKey, name string, to dirKey, newName string, flags uint32) fuse.Status {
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
	case source == nil:
		return fuse.ENOENT
	case replaced != nil && !exchange && s.dirs[dirKey{local: replaced.id}] != nil:
		return errNotEmpty
	}
	source.inode.ctime = now()
	s.setEntryLocked(to, newName, source.inode)
	if exchange {
		s.setEntryLocked(from, name, replaced)
		return fuse.OK
	}
	s.setEntryLocked(from, name, nil)
	if replaced != nil {
		s.dropLinkLocked(replaced)
	}
	return fuse.OK
}

// list adds the entries that follow an offset, until out is full. It lists the newest first, so a
// process that renames each entry it reads reaches the end.
func (s *store) list(dir dirKey, offset uint64, plus bool, out *fuse.DirEntryList) {
	s.mu.Lock()
	defer s.mu.Unlock()
	add := func(e fuse.DirEntry, n *inode) bool {
		if !plus {
			return out.AddDirEntry(e)
		}
		to := out.AddDirLookupEntry(e)
		if to != nil && n != nil {
			s.fillEntryLocked(n, to)
		}
		return to != nil
	}
	for ; dir.local != 0 && offset < 2; offset++ { // both fit in any buffer
		add(fuse.DirEntry{Name: ".."[:offset+1], Mode: syscall.S_IFDIR, Ino: dir.local, Off: offset + 1}, nil)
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
