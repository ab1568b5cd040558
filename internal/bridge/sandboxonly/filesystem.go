// Package sandboxonly keeps directories such as node_modules on the sandbox's side of a bridge. [FS]
// wraps the bridge's filesystem, and serves these directories itself.
//
// Names and attributes are in memory. Each file's content is on disk, in a file that is named after
// its inode number, so no name, link or mode that the sandbox chose reaches a system call. See
// docs/design/filesystems.md#sandbox-only-directories.
//
// The kernel checks permissions (default_permissions) and file types, serializes changes to a
// directory, and implements locks, FIFOs and sockets.
package sandboxonly

import (
	"io"
	"path"
	"slices"
	"sync/atomic"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
)

// Bridge is the filesystem of the shared folder. Its node IDs must be below firstInode, and its
// directory offsets below firstOffset.
type Bridge interface {
	fuse.RawFileSystem
	// FileID returns the identity of a node, which outlasts its node ID, renames and reconnects.
	FileID(nodeID uint64) wire.FileID
	// ChildID returns the identity of a directory's child, or zero if the kernel has not looked up that name.
	ChildID(dirID uint64, name string) wire.FileID
	// Path returns the path of a node relative to the shared folder, or false if it is unlinked.
	Path(nodeID uint64) (string, bool)
	// MoveOut passes the content of a directory's only file to write, and then removes both. It returns
	// EXDEV unless the directory holds exactly that file, which must be small.
	MoveOut(cancel <-chan struct{}, in *fuse.InHeader, dir, file string, write func([]byte) fuse.Status) fuse.Status
}

// Storage configures where the content of sandbox-only files is kept.
type Storage struct {
	Dir       string              // the parent of a private directory that is created on first use; "" means os.TempDir
	Size      uint64              // the limit for all sandbox-only directories of the mount, in bytes
	Threshold diskspace.Threshold // for the disk of Dir
}

// FS routes each request to the bridge or to the sandbox-only files. An operation that it does not
// override goes to the bridge for every node, so it must override all that the bridge implements.
type FS struct {
	Bridge
	local  *localFiles
	config atomic.Pointer[config]
}

// config is what the client announced.
type config struct {
	patterns []string // see wire.Reply.SandboxOnly
	readOnly bool
}

// New wraps a bridge. Nothing is sandbox-only until [FS.Configure] is called. Failures to create or
// delete the backing directory are written to log.
func New(bridge Bridge, storage Storage, owner fuse.Owner, log io.Writer) *FS {
	f := &FS{Bridge: bridge, local: newLocalFiles(storage, owner, log)}
	f.config.Store(&config{})
	return f
}

// Configure applies the client's reply to OpHello. Existing files are kept.
func (f *FS) Configure(hello *wire.Reply) {
	f.config.Store(&config{patterns: hello.SandboxOnly, readOnly: hello.ReadOnly != 0})
}

// Close deletes the content of all files.
func (f *FS) Close() { f.local.close() }

// Shadows reports whether a directory of the shared folder has a sandbox-only entry with this name.
// The client can have one too, if the directory was renamed so that the name no longer matches. The
// bridge must not list it.
func (f *FS) Shadows(dir wire.FileID, name string) bool {
	return f.local.has(dirKey{shared: dir}, name)
}

// isLocal reports whether a node ID is that of a sandbox-only file.
func isLocal(nodeID uint64) bool { return nodeID >= firstInode }

func (f *FS) key(dirID uint64) dirKey {
	if isLocal(dirID) {
		return dirKey{local: dirID}
	}
	return dirKey{shared: f.FileID(dirID)}
}

// owns reports whether a name in a directory is sandbox-only, whether or not it exists.
func (f *FS) owns(dirID uint64, name string) bool {
	if isLocal(dirID) || f.local.has(f.key(dirID), name) {
		return true
	}
	return slices.ContainsFunc(f.config.Load().patterns, func(pattern string) bool { return f.matches(pattern, dirID, name) })
}

// matches reports whether a name in a directory of the shared folder matches a pattern of wire.Reply.SandboxOnly.
func (f *FS) matches(pattern string, dirID uint64, name string) bool {
	if !path.IsAbs(pattern) {
		return pattern == name
	}
	if path.Base(pattern) != name {
		return false // without the cost of building the directory's path
	}
	dir, ok := f.Path(dirID)
	return ok && path.Join("/", dir, name) == pattern
}

// hasEntries reports whether a name in the shared folder is a directory with sandbox-only entries.
// The client would consider it empty.
func (f *FS) hasEntries(dirID uint64, name string) bool {
	return !f.local.isEmpty(dirKey{shared: f.ChildID(dirID, name)})
}

func (f *FS) create(dirID uint64, name string, mode uint32, content string, out *fuse.EntryOut) fuse.Status {
	if f.config.Load().readOnly {
		return fuse.EROFS
	}
	return f.local.create(f.key(dirID), name, mode, content, out)
}

// Lookup implements [fuse.RawFileSystem].
func (f *FS) Lookup(cancel <-chan struct{}, in *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if !f.owns(in.NodeId, name) {
		return f.Bridge.Lookup(cancel, in, name, out)
	}
	return f.local.lookup(f.key(in.NodeId), name, out)
}

// Mkdir implements [fuse.RawFileSystem].
func (f *FS) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	if !f.owns(in.NodeId, name) {
		return f.Bridge.Mkdir(cancel, in, name, out)
	}
	return f.create(in.NodeId, name, syscall.S_IFDIR|in.Mode&permissionBits, "", out)
}

// Mknod implements [fuse.RawFileSystem]. It refuses devices.
func (f *FS) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	if !f.owns(in.NodeId, name) {
		return f.Bridge.Mknod(cancel, in, name, out)
	}
	switch typ := in.Mode & syscall.S_IFMT; typ {
	case syscall.S_IFREG, syscall.S_IFIFO, syscall.S_IFSOCK:
		return f.create(in.NodeId, name, typ|in.Mode&permissionBits, "", out)
	}
	return fuse.EPERM
}

// Symlink implements [fuse.RawFileSystem].
func (f *FS) Symlink(cancel <-chan struct{}, in *fuse.InHeader, target, name string, out *fuse.EntryOut) fuse.Status {
	if !f.owns(in.NodeId, name) {
		return f.Bridge.Symlink(cancel, in, target, name, out)
	}
	return f.create(in.NodeId, name, syscall.S_IFLNK|0o777, target, out)
}

// Create implements [fuse.RawFileSystem].
func (f *FS) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	if !f.owns(in.NodeId, name) {
		return f.Bridge.Create(cancel, in, name, out)
	}
	out.OpenFlags = openFlags
	return f.create(in.NodeId, name, syscall.S_IFREG|in.Mode&permissionBits, "", &out.EntryOut)
}

// Link implements [fuse.RawFileSystem].
func (f *FS) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	fromLocal := isLocal(in.Oldnodeid)
	toLocal := f.owns(in.NodeId, name)
	switch {
	case fromLocal != toLocal:
		return fuse.EXDEV
	case fromLocal:
		return f.local.link(in.Oldnodeid, f.key(in.NodeId), name, out)
	}
	return f.Bridge.Link(cancel, in, name, out)
}

// Unlink implements [fuse.RawFileSystem].
func (f *FS) Unlink(cancel <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	if !f.owns(in.NodeId, name) {
		return f.Bridge.Unlink(cancel, in, name)
	}
	return f.local.remove(f.key(in.NodeId), name)
}

// Rmdir implements [fuse.RawFileSystem].
func (f *FS) Rmdir(cancel <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	switch {
	case f.owns(in.NodeId, name):
		return f.local.remove(f.key(in.NodeId), name)
	case f.hasEntries(in.NodeId, name):
		return errNotEmpty
	}
	return f.Bridge.Rmdir(cancel, in, name)
}

// Rename implements [fuse.RawFileSystem].
func (f *FS) Rename(cancel <-chan struct{}, in *fuse.RenameIn, name, newName string) fuse.Status {
	fromLocal := f.owns(in.NodeId, name)
	toLocal := f.owns(in.Newdir, newName)
	switch {
	case !fromLocal && toLocal:
		return f.adoptCacheDir(cancel, in, name, newName)
	case fromLocal && !toLocal:
		return fuse.EXDEV
	case fromLocal:
		return f.local.rename(f.key(in.NodeId), name, f.key(in.Newdir), newName, in.Flags)
	case f.hasEntries(in.Newdir, newName):
		return errNotEmpty
	}
	return f.Bridge.Rename(cancel, in, name, newName)
}

// adoptCacheDir renames a shared directory that holds only a CACHEDIR.TAG to a sandbox-only name. Cargo
// creates "target" that way, and does not copy after EXDEV, which is the result for any other file.
func (f *FS) adoptCacheDir(cancel <-chan struct{}, in *fuse.RenameIn, name, newName string) fuse.Status {
	const tag = "CACHEDIR.TAG"
	if f.hasEntries(in.NodeId, name) || f.local.has(f.key(in.Newdir), newName) {
		return fuse.EXDEV
	}
	var dir, file fuse.EntryOut
	s := f.MoveOut(cancel, &in.InHeader, name, tag, func(content []byte) fuse.Status {
		if s := f.create(in.Newdir, newName, syscall.S_IFDIR|0o755, "", &dir); !s.Ok() {
			return s
		}
		return f.create(dir.NodeId, tag, syscall.S_IFREG|0o644, string(content), &file)
	})
	if !s.Ok() && dir.NodeId != 0 {
		f.local.remove(f.key(dir.NodeId), tag)
		f.local.remove(f.key(in.Newdir), newName)
	}
	f.Forget(file.NodeId, 1) // the kernel has received neither
	f.Forget(dir.NodeId, 1)
	return s
}

// ReadDir implements [fuse.RawFileSystem].
func (f *FS) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	add := func(e fuse.DirEntry, _ *inode) bool { return out.AddDirEntry(e) }
	return f.readDir(in, out, add, func() fuse.Status { return f.Bridge.ReadDir(cancel, in, out) })
}

// ReadDirPlus implements [fuse.RawFileSystem].
func (f *FS) ReadDirPlus(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	add := func(e fuse.DirEntry, n *inode) bool {
		to := out.AddDirLookupEntry(e)
		if to != nil && n != nil {
			f.local.fillEntryLocked(n, to)
		}
		return to != nil
	}
	return f.readDir(in, out, add, func() fuse.Status { return f.Bridge.ReadDirPlus(cancel, in, out) })
}

// readDir lists the bridge's entries of a directory, and once there are no more, the sandbox-only ones.
func (f *FS) readDir(in *fuse.ReadIn, out *fuse.DirEntryList, add addEntryFunc, readBridge func() fuse.Status) fuse.Status {
	if !isLocal(in.NodeId) && in.Offset < firstOffset {
		if s := readBridge(); !s.Ok() || len(out.Bytes()) > 0 {
			return s
		}
	}
	f.local.list(f.key(in.NodeId), in.Offset, add)
	return fuse.OK
}
