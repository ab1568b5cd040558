//go:build linux

package upperdir

import (
	"cmp"
	"context"
	"io"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// Stack is the layers of an overlay, from top to bottom. Only Upper may change.
type Stack struct {
	Upper *beneath.Dir
	// Pinned is the checkpoint that a fork has started from, and Snapshot is the base snapshot. [Restore] has created
	// both, and each is nil if the mount has none.
	Pinned, Snapshot *beneath.Dir
	// Base is an empty directory for the kind empty. It must be nil if any lower layer is not available. A
	// save is complete all the same, but view.Export then reports some of its additions as replacements.
	Base *beneath.Dir
	// Device, unless it is nil, is the block device of Upper's filesystem, as ext4.ScanInodes needs it. Calls then list
	// only the directories that have changed since the index, and those that lead to them.
	Device io.ReaderAt
	// IsSealed has that effect without a device. It is true if nothing but [Restore] ever changes Upper.
	IsSealed bool
	// Oversize is by how many bytes the filesystem of Upper exceeds the size of its copy. A save takes that much less of
	// the node's disk.
	Oversize int64
	// Salvage is true if the filesystem of Upper is damaged, and has no writers. A save then omits what it cannot read.
	Salvage bool
	// ListingSlots, unless it is nil, limits how many saves use 50 MiB for huge directories of Upper. The others do
	// not wait, but read those more often.
	ListingSlots *semaphore.Weighted
	// Tables is where a save keeps what it knows of each inode of Upper.
	Tables table.Space
}

// CopyRoot gives Upper the attributes of Pinned, or else of Snapshot, because the root of an overlay shows those of its
// upper directory.
func (s Stack) CopyRoot() error {
	root, err := newDirectory(cmp.Or(s.Pinned, s.Snapshot)).opener().Lookup(context.Background(), "")
	if root != nil {
		root.Xattrs = root.XattrsWithout(format.XattrImpure)
		err = setAttributes(s.Upper.Fd(), ".", root)
	}
	return format.FileError("copy the attributes of the lower layer's root", err)
}
