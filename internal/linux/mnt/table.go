// Package mnt creates, inspects and removes mounts. No other package of the agent calls the mount
// system calls (.golangci.yml enforces this). See mount_namespaces(7) for peer groups, slaves and
// propagation.
//
// A mount is identified by its device, its root within that device and its flags, not by its path.
// Directories are passed as beneath.Dir descriptors, so that no path is resolved again between a
// check and a mount call.
//
// Each Pod has a tree: a small tmpfs in which its grants are mounted. A publication is a read-only
// slave clone of the tree on the Pod's volume, through which the grants propagate into the
// containers.
package mnt

import (
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// ErrBusy is returned by Unmount for EBUSY: a process has an open file or its working directory in
// the mount, or the mount has child mounts.
var ErrBusy = errors.New("busy")

// ErrNotMounted is returned by Unmount and Swap if the path is not a mount point.
var ErrNotMounted = errors.New("not a mount point")

// ErrUnsupported is returned by Probe if the kernel lacks the system calls that are needed to mount
// safely.
var ErrUnsupported = errors.New("this kernel cannot set mount attributes before a mount is attached (mount_setattr, Linux 5.12)")

// Flags are the per-mount attributes of a grant. Every flag is a restriction, and only CloneOwn and package pivot
// clear one on a mount that a Pod can reach.
type Flags uint8

// The attributes, as in mount_setattr(2).
const (
	ReadOnly Flags = 1 << iota
	NoSUID
	NoDev
	NoExec
)

// PublicationFlags are the flags of a publication's top mount. The grants below it keep their own
// flags.
const PublicationFlags = ReadOnly | NoSUID | NoDev | NoExec

var flagTable = [...]struct {
	flag Flags
	name string // in mountinfo
	attr uint64 // in mount_setattr
}{
	{ReadOnly, "ro", unix.MOUNT_ATTR_RDONLY},
	{NoSUID, "nosuid", unix.MOUNT_ATTR_NOSUID},
	{NoDev, "nodev", unix.MOUNT_ATTR_NODEV},
	{NoExec, "noexec", unix.MOUNT_ATTR_NOEXEC},
}

// String formats f as mount options, such as "rw,nosuid,nodev".
func (f Flags) String() string {
	var names []string
	if f&ReadOnly == 0 {
		names = append(names, "rw")
	}
	for _, n := range flagTable {
		if f&n.flag != 0 {
			names = append(names, n.name)
		}
	}
	return strings.Join(names, ",")
}

// attrs returns f as the MOUNT_ATTR_* bits of mount_setattr(2) and fsmount(2).
func (f Flags) attrs() uint64 {
	var attrs uint64
	for _, n := range flagTable {
		if f&n.flag != 0 {
			attrs |= n.attr
		}
	}
	return attrs
}

// ParseFlags parses the per-mount options of mountinfo, such as "ro,nosuid,relatime". It ignores
// options that have no corresponding flag.
func ParseFlags(options string) Flags {
	var f Flags
	for opt := range strings.SplitSeq(options, ",") {
		for _, n := range flagTable {
			if opt == n.name {
				f |= n.flag
			}
		}
	}
	return f
}

// Dev is the device number that identifies a filesystem in mountinfo and statx(2).
type Dev struct {
	Major, Minor uint32
}

// String returns "major:minor".
func (d Dev) String() string { return fmt.Sprintf("%d:%d", d.Major, d.Minor) }

// Record identifies a mount as it was when it was attached. The agent stores it in its journal to
// recognize the mount after a restart.
type Record struct {
	Dev  Dev    `json:"dev"`
	Root string `json:"root"` // the mounted directory, as a path within the filesystem
	// Inode is the inode number of Root. Unlike Root, it survives a rename.
	Inode uint64 `json:"inode,omitempty"`
	Flags Flags  `json:"flags"`
	// ID is the unique mount ID (Linux 6.8), or 0 on older kernels. It is never reused, but the
	// counterpart of a mount in another mount namespace has a different ID.
	ID uint64 `json:"id,omitempty"`
	// Note is an optional message about the mount for the user who requested it.
	Note string `json:"note,omitempty"`
}

// IsMountedAt reports whether dir is the root of a mount of the recorded directory, even if that
// directory has been renamed.
func (r Record) IsMountedAt(dir DirInfo) bool {
	sameInode := r.Inode != 0 && dir.Inode == r.Inode
	return dir.MountRoot && dir.Dev == r.Dev && sameInode
}

// WithCurrentRoot returns r with Root updated from dir if r is mounted at dir. The directory may have
// been renamed since it was mounted.
func (r Record) WithCurrentRoot(dir DirInfo) Record {
	if dir.Root != "" && r.IsMountedAt(dir) {
		r.Root = dir.Root
	}
	return r
}

// Matches reports whether m is the recorded mount: it has the same device and root, and at least
// the recorded flags.
func (r Record) Matches(m Mount) bool {
	return m.Dev == r.Dev && m.Root == r.Root && m.Flags&r.Flags == r.Flags
}

// Covers reports whether m mounts the recorded directory or one below it. That includes deleted
// directories, which mountinfo shows as "root//deleted".
func (r Record) Covers(m Mount) bool {
	const deleted = "//deleted"
	return m.Dev == r.Dev && Within(strings.TrimSuffix(r.Root, deleted), strings.TrimSuffix(m.Root, deleted))
}

// Mount is one line of mountinfo; see proc_pid_mountinfo(5).
type Mount struct {
	ID, Parent int // reused after an unmount
	Dev        Dev
	Root       string // directory within the filesystem
	Point      string // mount point, as seen by the process whose table this is
	Flags      Flags  // per-mount flags, not those of the superblock
	FSType     string
	Source     string
	Peer       int // peer group ("shared:N"), or 0
	Master     int // peer group that it is a slave of ("master:N"), or 0
}

// RelativeTo returns the mount point relative to dir, or "" if it is not strictly below dir or is too long
// for a system call.
func (m Mount) RelativeTo(dir string) string {
	rel, ok := strings.CutPrefix(m.Point, dir+"/")
	if !ok || len(rel) >= unix.PathMax {
		return ""
	}
	return rel
}

// DirInfo describes an open directory and the mount that contains it.
type DirInfo struct {
	Dev   Dev
	Inode uint64
	// Root is the current path of the mount's root within its filesystem. It is "" before Linux
	// 6.8.
	Root string
	ID   uint64 // unique mount ID; 0 before Linux 6.8
	// MountRoot is true if the directory is the root of a mount.
	MountRoot bool
}

// FUSEConnection is a handle to one FUSE connection. It never refers to another one, even if the
// device number is reused.
type FUSEConnection interface {
	// Abort makes all pending and future requests to the filesystem fail. It does nothing if the
	// connection no longer exists.
	Abort() error
	Close()
}

// Table creates, inspects and removes mounts. Implementations are safe for concurrent use. Kernel
// is the real one and mnttest.Table an in-memory fake; both pass mnttest.RunConformance.
type Table interface {
	// NewTree mounts a small tmpfs on the directory, in a new peer group. The grants of one Pod are
	// attached inside it.
	NewTree(on *beneath.Dir) (Record, error)

	// Publish attaches a read-only slave clone of tree, including its current grants, on the Pod's
	// volume. Later mounts in the tree propagate to the volume, but never the other way.
	Publish(tree, volume *beneath.Dir) (Record, error)

	// SetImmutable sets or clears the immutable flag of the file or directory rel of tree, or of its root for
	// ".". Unlike a read-only mount, the flag applies to every mount of the tree. It does nothing if rel is missing,
	// of another type or a mount point, or if tmpfs lacks the flag (before Linux 6.0).
	SetImmutable(tree *beneath.Dir, rel string, immutable bool) error

	// Clone returns a detached, private, recursive bind mount of source. It sets flags, and always
	// NoSUID and NoDev, on every mount in the clone.
	Clone(source *beneath.Dir, flags Flags) (Detached, error)
	// CloneOwn returns a detached, private, recursive bind mount of a directory that the agent has filled itself. Its
	// top mount does not inherit NoExec from the node's disk.
	CloneOwn(source *beneath.Dir, flags Flags) (Detached, error)
	// Mount returns a detached mount of fs that is created with flags, and always with NoSUID and
	// NoDev. It contacts the filesystem's server, if there is one, and may block forever, so
	// callers must apply a timeout. A network filesystem keeps using the network namespace of the
	// calling thread. Errors: ErrNoFilesystem, *KernelError.
	Mount(fs Filesystem, flags Flags) (Detached, error)

	// CloneWritable returns a detached, writable bind mount of the mount whose root is given, without its
	// submounts. It is for changing the files of a read-only mount, and must not be attached.
	CloneWritable(root *beneath.Dir) (Detached, error)
	// Reconfigure makes the superblock of the mount whose root is given read-only or writable, for all
	// its mounts in all namespaces. Errors: ErrBusy if a file is open for writing, or deleted but open.
	Reconfigure(root *beneath.Dir, readOnly bool) error

	// Attach attaches a mount from Clone or Mount on target.
	Attach(m Detached, target *beneath.Dir) (Record, error)
	// Swap replaces the mount at rel inside dir with m, and detaches the old mount even if it is in
	// use. Since Linux 6.5 the mount point is never empty in between. After a failure the old mount
	// is still in place, possibly with a hidden one beneath it that the next Swap cleans up.
	// Errors: ErrNotMounted.
	Swap(m Detached, dir *beneath.Dir, rel string) (Record, error)
	// OpenFUSEConnection opens the connection of the FUSE filesystem that currently has the device
	// number dev. Device numbers are reused immediately, so call it while the filesystem is known
	// to be mounted, and keep the handle for later.
	OpenFUSEConnection(dev Dev) (FUSEConnection, error)

	// Unmount removes only the topmost mount at rel inside dir. With lazy (MNT_DETACH) it succeeds
	// even if the mount is in use: the mount leaves the table immediately, and processes keep their
	// existing references. Errors: ErrBusy, ErrNotMounted.
	Unmount(dir *beneath.Dir, rel string, lazy bool) error

	// Stat describes dir and its mount. It neither reads mountinfo nor contacts a server.
	Stat(dir *beneath.Dir) (DirInfo, error)

	// IsTmpfs reports whether dir is on a tmpfs. It calls statfs(2), which may contact the
	// filesystem's server.
	IsTmpfs(dir *beneath.Dir) (bool, error)

	// Probe checks that this process can mount safely, by creating and discarding a detached clone
	// of dir. Errors: ErrUnsupported, EPERM.
	Probe(dir *beneath.Dir) error

	// Children returns the direct children of the mount that contains dir, with empty FSType and
	// Source. Before Linux 6.8 it reads the whole mount table.
	Children(dir *beneath.Dir) ([]Mount, error)

	// List reads the whole mount table, which takes 5–10 µs per mount. Use it at startup and in the
	// periodic resync, never for a single grant.
	List() ([]Mount, error)
}
