package layer

import (
	"encoding/binary"
	"iter"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/grant"
)

// The types of entries, as in st_mode on Linux.
const (
	typeMask     = 0o170000
	typeFIFO     = 0o010000
	typeWhiteout = 0o020000 // a character device
	typeDir      = 0o040000
	typeFile     = 0o100000
	typeSymlink  = 0o120000
	typeSocket   = 0o140000
)

// These types are never stored.
const (
	// typeAbsent is a name that must not exist in the mount. It becomes a whiteout or typeRemoved.
	typeAbsent = 0o060000
	// typeRemoved is a name that the layer does not need.
	typeRemoved = 0
	// typeLost stands for entries that cannot be read. See entry.loss.
	typeLost = typeMask
)

// See "whiteouts and opaque directories" and "renaming directories" in the kernel's overlayfs.rst.
const (
	xattrOpaque   = "trusted.overlay.opaque"
	xattrRedirect = "trusted.overlay.redirect"
	// Overlayfs adds these two when it looks up a merged directory that lacks them, and the lookup fails if the
	// filesystem is full. The origin is a file handle of one node, so it is stored empty, which means unknown.
	xattrOrigin = "trusted.overlay.origin"
	xattrImpure = "trusted.overlay.impure"

	xattrACL        = "system.posix_acl_access"
	xattrDefaultACL = "system.posix_acl_default"
)

// coverage is what the lower layers have in the place of an entry.
type coverage uint8

const (
	coversNothing coverage = iota
	coversFile
	coversDir
	coversUnknown
)

// entry is one name in a layer.
type entry struct {
	key            string
	mode           uint32 // st_mode
	uid, gid       uint32
	seconds, nanos int64 // of the mtime
	size           int64 // of a regular file
	target         string
	// xattrs are in the order of listxattr(2). Set in that order, they fit into an inode of ext4 as they did before.
	xattrs []xattr
	// link identifies a file with several hard links, and is 0 for any other. repeated is set for each of its
	// names but the first, which alone has the content.
	link     uint64
	repeated bool
	covers   coverage
	// same is set if the entry differs from what it covers at most in its times, owners and extended attributes.
	same bool
	// change is set only during a save or an update.
	change change

	// stored locates the data of a file, or the entries of a directory, in a tree.
	stored stored
	// content visits the data of a regular file in ascending order, without its holes. For an entry that was read
	// from a directory, it is valid until its stream is read again.
	content func(visit visitData) error
	// chunks replaces content for a file that a freeze has captured.
	chunks func(visit visitChunk) error
	inode  inode // the zero value unless the entry was read from a directory
	loss   *loss // set for typeLost
}

// change is how an entry of the upper directory differs from the index, or that of a tree from another tree.
type change uint8

const (
	changed change = iota
	// moved is a file that has not changed, but whose directory was renamed.
	moved
	unchanged
)

// visitChunk receives a chunk of a file: its data, or nil if x has its digest. It must neither change nor keep data.
type visitChunk func(x extent, data []byte) error

// inode locates an entry on the disk, and identifies its state.
type inode struct {
	dir       int // the descriptor of its parent
	number    uint64
	ctime     int64 // in nanoseconds
	allocated int64 // in bytes
}

// loss describes the entries of a directory that a tree has lost.
type loss struct {
	// end is the name before which the lost ones end, or "" if they reach the end of the directory. They start at the
	// name of the entry, which may be "" or another that no file has.
	end string
	// isOneEntry is set if the name and the coverage of the only lost entry are known.
	isOneEntry bool
	err        error
}

// loses reports whether e, which has typeLost, stands for that name of its directory.
func (e *entry) loses(name string) bool {
	isBeforeEnd := e.loss.end == "" || name < e.loss.end
	return name >= e.name() && isBeforeEnd
}

// reportedKey returns the key by which users know e. For a part of a listing, that is its directory.
func (e *entry) reportedKey() (key string, isDir bool) {
	if e.is(typeLost) && !e.loss.isOneEntry {
		dir, _ := split(e.key)
		return dir, true
	}
	return e.key, e.isDir()
}

func (e *entry) displayPath() string { return displayPath(e.reportedKey()) }

type xattr struct{ name, value string }

// visitData receives a part of a file's content. It must neither change nor keep data.
type visitData func(offset int64, data []byte) error

func (e *entry) is(fileType uint32) bool { return e.mode&typeMask == fileType }
func (e *entry) isDir() bool             { return e.is(typeDir) }
func (e *entry) hasContent() bool        { return e.size > 0 && !e.repeated }

func (e *entry) name() string {
	_, name := split(e.key)
	return name
}

func (e *entry) xattr(name string) string {
	if i := slices.IndexFunc(e.xattrs, func(x xattr) bool { return x.name == name }); i >= 0 {
		return e.xattrs[i].value
	}
	return ""
}

func (e *entry) xattrsWithout(names ...string) []xattr {
	return slices.DeleteFunc(slices.Clone(e.xattrs), func(x xattr) bool { return slices.Contains(names, x.name) })
}

// mayHave reports whether a tree may give e an extended attribute. Any other could confer privileges, or
// direct overlayfs.
func (e *entry) mayHave(x xattr) bool {
	isSubdir := e.isDir() && e.key != ""
	switch x.name {
	case xattrImpure:
		return e.isDir() && x.value == "y"
	case xattrOrigin:
		return isSubdir && x.value == ""
	case xattrOpaque:
		return isSubdir && x.value == "y"
	case xattrRedirect:
		return isSubdir && isValidRedirect(x.value)
	case xattrACL, xattrDefaultACL:
		return true
	}
	return strings.HasPrefix(x.name, "user.")
}

// isValidRedirect reports whether a redirect is an absolute path, or a single name.
func isValidRedirect(redirect string) bool {
	path, isAbsolute := strings.CutPrefix(redirect, "/")
	names := strings.Split(path, "/")
	if !isAbsolute && len(names) > 1 {
		return false
	}
	return len(path) < maxKey && !slices.ContainsFunc(names, invalidName)
}

func invalidName(name string) bool {
	switch name {
	case "", ".", "..":
		return true
	}
	return len(name) > maxName || strings.ContainsAny(name, "/\x00")
}

// mergesWith returns the key of the directory in the next layer that overlayfs merges the directory e with, or
// nowhere. parent is that result for e's parent.
func (e *entry) mergesWith(parent string) string {
	redirect := e.xattr(xattrRedirect)
	switch {
	case e.key == "":
		return ""
	case e.xattr(xattrOpaque) != "":
		return nowhere
	case redirect == "":
		return join(parent, e.name())
	case redirect[0] == '/':
		return keyOf(redirect[1:])
	default:
		return join(parent, redirect)
	}
}

// ownerMap replaces one user and one group, and keeps all others. The zero value keeps all.
type ownerMap struct {
	from, to grant.Owner
	// onlyTop leaves all entries as they are but the top directory, which is the mount's own.
	onlyTop bool
}

// newOwnerMap returns the map that gives a tree to the owner of another mount.
//
// In an image, root owns the system, and the other IDs are those of its /etc/passwd. A user who got root's files would
// own /etc/sudoers, and root needs nobody's files to use them. So nothing in it is given from or to root.
func newOwnerMap(h Header, to grant.Owner) ownerMap {
	involvesRoot := h.Owner.UID == 0 || to.UID == 0
	return ownerMap{from: h.Owner, to: to, onlyTop: h.Base.Kind == grant.KindImage && involvesRoot}
}

func (m ownerMap) uid(id uint32) uint32 {
	if id == uint32(m.from.UID) {
		return uint32(m.to.UID)
	}
	return id
}

func (m ownerMap) gid(id uint32) uint32 {
	if id == uint32(m.from.GID) {
		return uint32(m.to.GID)
	}
	return id
}

// apply translates the owners of e, and the IDs in its ACLs. It does nothing if e is nil.
func (m ownerMap) apply(e *entry) {
	if m.from == m.to || e == nil {
		return
	}
	if m.onlyTop && e.key != "" {
		return
	}
	e.uid = m.uid(e.uid)
	e.gid = m.gid(e.gid)
	for i, x := range e.xattrs {
		if x.name != xattrACL && x.name != xattrDefaultACL {
			continue
		}
		acl := []byte(x.value)
		for item := range aclItems(acl) {
			switch item.tag() {
			case aclUser:
				item.setID(m.uid(item.id()))
			case aclGroup:
				item.setID(m.gid(item.id()))
			}
		}
		e.xattrs[i].value = string(acl)
	}
}

// aclItem is a posix_acl_xattr_entry of the kernel.
type aclItem []byte

const aclUser, aclOwningGroup, aclGroup = 0x02, 0x04, 0x08

func (a aclItem) tag() uint16         { return binary.LittleEndian.Uint16(a) }
func (a aclItem) permissions() uint32 { return uint32(a[2]) }
func (a aclItem) id() uint32          { return binary.LittleEndian.Uint32(a[4:]) }
func (a aclItem) setID(id uint32)     { binary.LittleEndian.PutUint32(a[4:], id) }

func aclItems(acl []byte) iter.Seq[aclItem] {
	const headerSize, itemSize = 4, 8
	return func(yield func(aclItem) bool) {
		for at := headerSize; at+itemSize <= len(acl); at += itemSize {
			if !yield(acl[at : at+itemSize]) {
				return
			}
		}
	}
}

// stream is a sequence of entries in the order of their keys. It ends at the first error.
type stream struct {
	read    func() (*entry, error) // returns nil at the end
	release func()                 // may be nil
	// bypass, unless it is nil, makes read pass over what is beneath dir, if dir is the entry that it returned last.
	bypass func(dir string)
	head   *entry // the next entry, if loaded is set
	loaded bool
	err    error
}

// noEntries returns a stream that ends at once, with err.
func noEntries(err error) *stream { return &stream{loaded: true, err: err} }

// peek returns the next entry, or nil.
func (s *stream) peek() *entry {
	if !s.loaded {
		s.head, s.err = s.read()
		s.loaded = true
	}
	if s.err != nil {
		return nil
	}
	return s.head
}

// pop is like peek, and consumes the entry.
func (s *stream) pop() *entry {
	e := s.peek()
	if e != nil {
		s.loaded = false
	}
	return e
}

// nextIs reports whether the next entry has this key.
func (s *stream) nextIs(key string) bool {
	e := s.peek()
	return e != nil && e.key == key
}

// skip drops the next entries that are beneath dir.
func (s *stream) skip(dir string) {
	if s.bypass != nil && !s.loaded {
		s.bypass(dir)
	}
	for s.peek() != nil && inside(s.head.key, dir) {
		s.pop()
	}
}

// mapped returns a stream that replaces s, and has the results of convert for its entries.
func (s *stream) mapped(convert func(*entry) (*entry, error)) *stream {
	return &stream{release: s.release, bypass: s.bypass, read: func() (*entry, error) {
		e := s.pop()
		if e == nil {
			return nil, s.err
		}
		return convert(e)
	}}
}

// intact returns a stream that replaces s, and ends with ErrDamaged at the first entry that is lost.
func (s *stream) intact() *stream {
	return s.mapped(func(e *entry) (*entry, error) { return e, e.damage() })
}

// damage returns an error that names the path if e has typeLost, and otherwise nil.
func (e *entry) damage() error {
	if !e.is(typeLost) {
		return nil
	}
	key, _ := e.reportedKey()
	return pathError("read", key, e.loss.err)
}

func (s *stream) close() {
	if s.release != nil {
		s.release()
	}
}

// sink receives entries in the order of their keys, each after its parent. It may change them.
type sink func(*entry) error

// each passes all entries to next, and closes s.
func (s *stream) each(next sink) error {
	defer s.close()
	for e := s.pop(); e != nil; e = s.pop() {
		if err := next(e); err != nil {
			return err
		}
	}
	return s.err
}
