package format

import (
	"slices"
	"strings"
)

// The types of entries, as in st_mode on Linux.
const (
	TypeMask     = 0o170000
	TypeFIFO     = 0o010000
	TypeWhiteout = 0o020000 // a character device
	TypeDir      = 0o040000
	TypeFile     = 0o100000
	TypeSymlink  = 0o120000
	TypeSocket   = 0o140000
)

// These types are never stored.
const (
	// TypeAbsent is a name that must not exist in the mount. It becomes a whiteout or TypeRemoved.
	TypeAbsent = 0o060000
	// TypeRemoved is a name that the layer does not need.
	TypeRemoved = 0
	// TypeLost stands for entries that cannot be read. See Entry.Loss.
	TypeLost = TypeMask
)

// See "whiteouts and opaque directories" and "renaming directories" in the kernel's overlayfs.rst.
const (
	XattrOpaque   = "trusted.overlay.opaque"
	XattrRedirect = "trusted.overlay.redirect"
	// Overlayfs adds these two when it looks up a merged directory that lacks them, and the lookup fails if the
	// filesystem is full. The origin is a file handle of one node, so it is stored empty, which means unknown.
	XattrOrigin = "trusted.overlay.origin"
	XattrImpure = "trusted.overlay.impure"

	XattrACL        = "system.posix_acl_access"
	XattrDefaultACL = "system.posix_acl_default"
)

// Coverage is what the lower layers contain in the place of an entry.
type Coverage uint8

// The values of Coverage are stored in the flags of an entry.
const (
	CoversNothing Coverage = iota
	CoversFile
	CoversDir
	CoversUnknown
)

// Entry is one name in a layer.
type Entry struct {
	Key            string
	Mode           uint32 // st_mode
	UID, GID       uint32
	Seconds, Nanos int64 // of the mtime
	Size           int64 // of a regular file
	Target         string
	// Xattrs are in the order of listxattr(2). Set in that order, they fit into an inode of ext4 as they did before.
	Xattrs []Xattr
	// Link identifies a file with several hard links, and is 0 for any other. Repeated is set for each of its
	// names but the first, which alone carries the content.
	Link     uint64
	Repeated bool
	Covers   Coverage
	// Same is set if the entry differs from what it covers at most in its times, owners and extended attributes.
	Same bool
	// Change is set only during a save or an update.
	Change Change

	// Stored locates the data of a file, or the entries of a directory, in a tree.
	Stored Ref
	// Content visits the data of a regular file in ascending order, without its holes. For an entry that was read
	// from a directory, it is valid until its stream is read again.
	Content func(visit VisitData) error
	// Chunks replaces Content for a file that a freeze has captured.
	Chunks  func(visit VisitChunk) error
	Inode   Inode // the zero value unless the entry was read from a directory
	Indexed Indexed
	Loss    *Loss // set for TypeLost
}

// Change is how an entry of the upper directory differs from the index, or that of a tree from another tree.
type Change uint8

// An entry counts as changed until a comparison shows otherwise.
const (
	Changed Change = iota
	// Moved is a file that has not changed, but whose directory was renamed.
	Moved
	Unchanged
	// Skipped is a directory that is unchanged with all beneath it. Its stream omits those entries.
	Skipped
)

// Indexed is what the index of an upper directory knows of an entry that is as recorded there.
type Indexed struct {
	Offset int64  // in the index
	Link   uint32 // in the index's tree
}

// VisitChunk receives a chunk of a file: its data, or nil if x has its digest. It must neither change nor keep data.
type VisitChunk func(x Extent, data []byte) error

// Inode locates an entry on the disk, and identifies its state.
type Inode struct {
	Dir       int // the descriptor of its parent
	Number    uint64
	Ctime     int64 // in nanoseconds
	Allocated int64 // in bytes
	// LacksOrigin is set for a file that is known not to have XattrOrigin.
	LacksOrigin bool
}

// Loss describes the entries of a directory that a tree has lost.
type Loss struct {
	// End is the name before which the lost ones end, or "" if they reach the end of the directory. They start at the
	// name of the entry, which may be "" or another that no file has.
	End string
	// IsOneEntry is set if the name and the coverage of the only lost entry are known.
	IsOneEntry bool
	Err        error
}

// Loses reports whether e, which has TypeLost, stands for that name of its directory.
func (e *Entry) Loses(name string) bool {
	isBeforeEnd := e.Loss.End == "" || name < e.Loss.End
	return name >= e.Name() && isBeforeEnd
}

// ReportedKey returns the key by which users know e. For a part of a listing, that is its directory.
func (e *Entry) ReportedKey() (key string, isDir bool) {
	if e.Is(TypeLost) && !e.Loss.IsOneEntry {
		dir, _ := Split(e.Key)
		return dir, true
	}
	return e.Key, e.IsDir()
}

// DisplayPath returns the path by which users know the entry.
func (e *Entry) DisplayPath() string { return DisplayPath(e.ReportedKey()) }

// Xattr is an extended attribute.
type Xattr struct{ Name, Value string }

// VisitData receives a part of a file's content. It must neither change nor keep data.
type VisitData func(offset int64, data []byte) error

// Is reports whether the entry is of this type, such as TypeFile.
func (e *Entry) Is(fileType uint32) bool { return e.Mode&TypeMask == fileType }

// IsDir reports whether the entry is a directory.
func (e *Entry) IsDir() bool { return e.Is(TypeDir) }

// HasContent reports whether the entry is the first name of a regular file that is not empty.
func (e *Entry) HasContent() bool { return e.Size > 0 && !e.Repeated }

// Name returns the last component of the key.
func (e *Entry) Name() string {
	_, name := Split(e.Key)
	return name
}

// Xattr returns the value of an extended attribute, or "".
func (e *Entry) Xattr(name string) string {
	if i := slices.IndexFunc(e.Xattrs, func(x Xattr) bool { return x.Name == name }); i >= 0 {
		return e.Xattrs[i].Value
	}
	return ""
}

// XattrsWithout returns a copy of the extended attributes, except those with these names.
func (e *Entry) XattrsWithout(names ...string) []Xattr {
	return slices.DeleteFunc(slices.Clone(e.Xattrs), func(x Xattr) bool { return slices.Contains(names, x.Name) })
}

// AllowsXattr reports whether a tree may give e an extended attribute. Any other could confer privileges, or
// direct overlayfs.
func (e *Entry) AllowsXattr(x Xattr) bool {
	isSubdir := e.IsDir() && e.Key != ""
	switch x.Name {
	case XattrImpure:
		return e.IsDir() && x.Value == "y"
	case XattrOrigin:
		return isSubdir && x.Value == ""
	case XattrOpaque:
		return isSubdir && x.Value == "y"
	case XattrRedirect:
		return isSubdir && isValidRedirect(x.Value)
	case XattrACL, XattrDefaultACL:
		return true
	}
	return strings.HasPrefix(x.Name, "user.")
}

// isValidRedirect reports whether a redirect is an absolute path, or a single name.
func isValidRedirect(redirect string) bool {
	path, isAbsolute := strings.CutPrefix(redirect, "/")
	names := strings.Split(path, "/")
	if !isAbsolute && len(names) > 1 {
		return false
	}
	return len(path) < MaxKey && !slices.ContainsFunc(names, IsInvalidName)
}

// IsInvalidName reports whether Linux would refuse a name for an entry of a directory.
func IsInvalidName(name string) bool {
	switch name {
	case "", ".", "..":
		return true
	}
	return len(name) > MaxName || strings.ContainsAny(name, "/\x00")
}

// MergesWith returns the key of the directory in the next layer that overlayfs merges the directory e with, or
// nowhere. parent is that result for e's parent.
func (e *Entry) MergesWith(parent string) string {
	redirect := e.Xattr(XattrRedirect)
	switch {
	case e.Key == "":
		return ""
	case e.Xattr(XattrOpaque) != "":
		return Nowhere
	case redirect == "":
		return Join(parent, e.Name())
	case redirect[0] == '/':
		return KeyOf(redirect[1:])
	default:
		return Join(parent, redirect)
	}
}
