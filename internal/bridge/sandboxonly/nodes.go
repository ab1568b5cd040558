package sandboxonly

import (
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// openFlags keep the page cache across opens, because every change goes through this kernel.
// Sandbox-only files have no file handles.
const openFlags = fuse.FOPEN_KEEP_CACHE | fuse.FOPEN_NOFLUSH

// Forget implements [fuse.RawFileSystem].
func (f *FS) Forget(nodeID, nlookup uint64) {
	if !isLocal(nodeID) {
		f.Bridge.Forget(nodeID, nlookup)
		return
	}
	f.local.withInode(nodeID, func(n *inode) fuse.Status {
		n.lookups -= min(nlookup, n.lookups)
		f.local.freeIfUnusedLocked(n)
		return fuse.OK
	})
}

// GetAttr implements [fuse.RawFileSystem].
func (f *FS) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	if !isLocal(in.NodeId) {
		return f.Bridge.GetAttr(cancel, in, out)
	}
	return f.local.withInode(in.NodeId, func(n *inode) fuse.Status {
		out.SetTimeout(kernelCacheTTL)
		out.Attr = f.local.attrLocked(n)
		return fuse.OK
	})
}

// SetAttr implements [fuse.RawFileSystem]. It ignores the owner, which only root can change, so that
// root can unpack archives.
func (f *FS) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	if !isLocal(in.NodeId) {
		return f.Bridge.SetAttr(cancel, in, out)
	}
	return f.local.withInode(in.NodeId, func(n *inode) fuse.Status {
		if size, ok := in.GetSize(); ok {
			if s := f.local.truncateLocked(n, size); !s.Ok() {
				return s
			}
		}
		if mode, ok := in.GetMode(); ok {
			n.mode = n.mode&syscall.S_IFMT | mode&permissionBits
		}
		if atime, ok := in.GetATime(); ok {
			n.atime = atime.UnixNano()
		}
		if mtime, ok := in.GetMTime(); ok {
			n.mtime = mtime.UnixNano()
		}
		n.ctime = now()
		out.SetTimeout(kernelCacheTTL)
		out.Attr = f.local.attrLocked(n)
		return fuse.OK
	})
}

// Readlink implements [fuse.RawFileSystem].
func (f *FS) Readlink(cancel <-chan struct{}, in *fuse.InHeader) ([]byte, fuse.Status) {
	if !isLocal(in.NodeId) {
		return f.Bridge.Readlink(cancel, in)
	}
	return f.local.read(in.NodeId, 0, make([]byte, unix.PathMax))
}

// Open implements [fuse.RawFileSystem].
func (f *FS) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if !isLocal(in.NodeId) {
		return f.Bridge.Open(cancel, in, out)
	}
	out.OpenFlags = openFlags
	if in.Flags&syscall.O_TRUNC == 0 {
		return fuse.OK
	}
	return f.local.withInode(in.NodeId, func(n *inode) fuse.Status { return f.local.truncateLocked(n, 0) })
}

// Read implements [fuse.RawFileSystem].
func (f *FS) Read(cancel <-chan struct{}, in *fuse.ReadIn, buffer []byte) (fuse.ReadResult, fuse.Status) {
	if !isLocal(in.NodeId) {
		return f.Bridge.Read(cancel, in, buffer)
	}
	data, s := f.local.read(in.NodeId, in.Offset, buffer[:in.Size])
	if !s.Ok() {
		return nil, s // with a result, go-fuse would report success
	}
	return fuse.ReadResultData(data), s
}

// Write implements [fuse.RawFileSystem].
func (f *FS) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	if !isLocal(in.NodeId) {
		return f.Bridge.Write(cancel, in, data)
	}
	s := f.local.withInode(in.NodeId, func(n *inode) fuse.Status { return f.local.writeLocked(n, in.Offset, data) })
	return uint32(len(data)), s
}

// Fallocate implements [fuse.RawFileSystem]. It reserves space within the limit, not on the disk.
func (f *FS) Fallocate(cancel <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	switch {
	case !isLocal(in.NodeId):
		return f.Bridge.Fallocate(cancel, in)
	case in.Mode&^unix.FALLOC_FL_KEEP_SIZE != 0:
		return fuse.ENOTSUP
	}
	return f.local.withInode(in.NodeId, func(n *inode) fuse.Status {
		end := in.Offset + in.Length
		if in.Mode == 0 && end > n.size {
			return f.local.truncateLocked(n, end)
		}
		return f.local.reserveLocked(n, end)
	})
}

// Flush implements [fuse.RawFileSystem].
func (f *FS) Flush(cancel <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	if !isLocal(in.NodeId) {
		return f.Bridge.Flush(cancel, in)
	}
	return fuse.OK
}

// Fsync implements [fuse.RawFileSystem]. A crash discards the sandbox-only files, so there is nothing
// to make durable.
func (f *FS) Fsync(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	if !isLocal(in.NodeId) {
		return f.Bridge.Fsync(cancel, in)
	}
	return fuse.OK
}

// Release implements [fuse.RawFileSystem].
func (f *FS) Release(cancel <-chan struct{}, in *fuse.ReleaseIn) {
	if !isLocal(in.NodeId) {
		f.Bridge.Release(cancel, in)
	}
}

// OpenDir implements [fuse.RawFileSystem].
func (f *FS) OpenDir(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if !isLocal(in.NodeId) {
		return f.Bridge.OpenDir(cancel, in, out)
	}
	return fuse.OK
}

// FsyncDir implements [fuse.RawFileSystem].
func (f *FS) FsyncDir(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	if !isLocal(in.NodeId) {
		return f.Bridge.FsyncDir(cancel, in)
	}
	return fuse.OK
}

// ReleaseDir implements [fuse.RawFileSystem].
func (f *FS) ReleaseDir(in *fuse.ReleaseIn) {
	if !isLocal(in.NodeId) {
		f.Bridge.ReleaseDir(in)
	}
}

// StatFs implements [fuse.RawFileSystem].
func (f *FS) StatFs(cancel <-chan struct{}, in *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	if !isLocal(in.NodeId) {
		return f.Bridge.StatFs(cancel, in, out)
	}
	return f.local.statFS(out)
}
