package bridgefs

import (
	"slices"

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
	ref, err := f.nodes.fileRef(f.nodes.get(nodeID), nil)
	return ref.Path, err == nil
}

// withoutShadowed removes the client's entries that have the name of a sandbox-only one.
func (f *filesystem) withoutShadowed(dir *node, entries []wire.Entry) []wire.Entry {
	return slices.DeleteFunc(entries, func(e wire.Entry) bool { return f.sandboxOnly.Shadows(dir.fileID, e.Name) })
}
