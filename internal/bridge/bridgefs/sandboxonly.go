package bridgefs

import (
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// FileID implements sandboxonly.Bridge.
func (f *filesystem) FileID(nodeID uint64) wire.FileID { return fileIDOf(f.nodes.get(nodeID)) }

// ChildID implements sandboxonly.Bridge.
func (f *filesystem) ChildID(dirID uint64, name string) wire.FileID {
	return fileIDOf(f.nodes.child(f.nodes.get(dirID), name))
}

func fileIDOf(n *node) wire.FileID {
	if n == nil {
		return wire.FileID{}
	}
	return n.fileID
}

// Path implements sandboxonly.Bridge.
func (f *filesystem) Path(nodeID uint64) (string, bool) {
	ref, err := f.nodes.pathRef(f.nodes.get(nodeID))
	return ref.Path, err == nil
}

// withoutShadowed removes the client's entries that have the name of a sandbox-only one.
func (f *filesystem) withoutShadowed(dir *node, entries []wire.Entry) []wire.Entry {
	return slices.DeleteFunc(entries, func(e wire.Entry) bool { return f.sandboxOnly.Shadows(dir.fileID, e.Name) })
}

// MoveOut implements sandboxonly.Bridge.
func (f *filesystem) MoveOut(cancel <-chan struct{}, in *fuse.InHeader, name, file string, write func([]byte) fuse.Status) fuse.Status {
	from := f.caller(cancel, in)
	dir := f.nodes.child(f.nodes.get(in.NodeId), name)
	content, ok := f.readSoleEntry(from, dir, file)
	if !ok {
		return fuse.EXDEV
	}
	// The kernel moves the old dentry to the new name. It cannot be invalidated while the rename holds
	// the parent's lock, so let it expire.
	defer time.Sleep(3 * kernelCacheTTL)
	if s := write(content); !s.Ok() {
		return s
	}
	if s := f.remove(from, dir.nodeID, file, wire.OpUnlink); !s.Ok() {
		return s
	}
	return f.remove(from, in.NodeId, name, wire.OpRmdir)
}

// readSoleEntry returns the content of a file, or false unless it is the sole entry of dir, a regular file, and
// smaller than a block.
func (f *filesystem) readSoleEntry(from caller, dir *node, name string) (content []byte, ok bool) {
	n := f.nodes.child(dir, name)
	if n == nil || n.typ != wire.TypeRegular {
		return nil, false
	}
	if err := n.sync(from); err != nil {
		return nil, false
	}
	listed, err := f.call(from, dir, &wire.Request{Operation: wire.OpList})
	if err != nil || len(listed.Listings[0].Entries) != 1 {
		return nil, false
	}
	fh := f.newLazyHandle(n, nil)
	defer f.releaseHandle(fh)
	read, err := f.callHandleAfterWrites(from, f.handle(fh), &wire.Request{Operation: wire.OpRead, Size: blockSize})
	if err != nil || len(read.Data) == blockSize {
		return nil, false
	}
	return read.Data, true
}
