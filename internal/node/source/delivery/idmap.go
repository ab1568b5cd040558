package delivery

import (
	"context"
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

// Mount calls the grant's mounter, and idmaps the result for a Pod with a user namespace. See docs/adr/0045.
func (m Mounters) Mount(ctx context.Context, g Grant) (Mount, error) {
	// An ID outside the Pod's range would map to one that the node has given to another Pod.
	if owner := g.Owner(); !g.IDs.Contains(owner.UID, owner.GID) {
		return Mount{}, &Error{
			Code: grant.CodeInvalidGrant, Reason: fmt.Sprintf("the owner %s does not exist in the Pod's user namespace: use IDs below %d", owner, g.IDs.Size),
		}
	}
	mounter := m.For(g.Identity())
	mount, err := mounter.Mount(ctx, g)
	if err != nil {
		return mount, explainIDMap(err)
	}
	if g.IDs.IsZero() || mounter.Traits().MapsIDs {
		return mount, nil
	}
	err = mount.idmap(g.IDs)
	if errors.Is(err, mnt.ErrNotIDMappable) && g.Kind() == grant.KindImage {
		// An image is still useful without the mapping: it is read-only, and most are readable by all users.
		mount.Warning = "the image's files belong to the user nobody, and the Pod can read only those that all users may read, because " + layersNotIDMappable
		return mount, nil
	}
	if err != nil {
		if mount.Done != nil {
			mount.Done(false)
		}
		mount.Close()
		return Mount{}, explainIDMap(err)
	}
	return mount, nil
}

// idmap idmaps m.Detached, or replaces it by an idmapped mount of the same files. After an error, m is unchanged.
func (m *Mount) idmap(ids mnt.IDMap) error {
	err := ids.Apply(m.Detached)
	if !errors.Is(err, mnt.ErrNotIDMappable) || m.CloneIDMapped == nil {
		return err
	}
	clone, err := m.CloneIDMapped(ids)
	if err != nil {
		return err
	}
	m.Detached.Close()
	m.Detached = clone
	return nil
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
