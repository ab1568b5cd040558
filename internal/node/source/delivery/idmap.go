package delivery

import (
	"errors"
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// errImageNotIDMappable is an mnt.ErrNotIDMappable that concerns an image, and not the disk of its copy.
var errImageNotIDMappable = fmt.Errorf("the layers of the image: %w", mnt.ErrNotIDMappable)

// layersNotIDMappable explains errImageNotIDMappable to a user.
const layersNotIDMappable = "this node cannot idmap the image's layers (see the log of the node agent): " +
	"use containerd's overlayfs snapshotter on ext4, XFS or Btrfs, or remove hostUsers and isolate the Pod with gVisor"

// idmapFor idmaps m for the user namespace of the grant's Pod. See docs/design/mounts.md#user-namespaces.
func (m *Mount) idmapFor(g Grant) error {
	err := g.IDs.Apply(m.Detached)
	if errors.Is(err, mnt.ErrNotIDMappable) && g.Kind() == grant.KindImage {
		// An image is still useful without the mapping: it is read-only, and most are readable by all users.
		m.Warning = "the image's files belong to the user nobody, and the Pod can read only those that all users may read, because " + layersNotIDMappable
		return nil
	}
	return explainIDMap(err)
}

// explainIDMap replaces mnt.ErrNotIDMappable by an Error with a remedy, and returns other errors as they are.
func explainIDMap(err error) error {
	if !errors.Is(err, mnt.ErrNotIDMappable) {
		return err
	}
	cause := "this node cannot idmap the storage (NFS never can be): " +
		"keep the files in a bucket or on ext4, XFS, Btrfs or CephFS, or remove hostUsers and isolate the Pod with gVisor"
	if errors.Is(err, errImageNotIDMappable) {
		cause = layersNotIDMappable
	}
	return &Error{
		Code: grant.CodePodUnsupported, MinBackoff: time.Minute, MaxBackoff: time.Hour, Err: err,
		Reason: "the Pod has hostUsers: false, and " + cause,
	}
}
