package delivery

import (
	"context"
	"errors"
	"fmt"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
)

// Mount calls the grant's mounter, and adapts the result to the Pod.
func (m Mounters) Mount(ctx context.Context, g Grant) (Mount, error) {
	// An ID outside the Pod's range would map to one that the node has given to another Pod.
	if owner := g.Owner(); !g.IDs.Contains(owner.UID, owner.GID) {
		return Mount{}, &Error{
			Code: grant.CodeInvalidGrant, Reason: fmt.Sprintf("the owner %s does not exist in the Pod's user namespace: use IDs below %d", owner, g.IDs.Size),
		}
	}
	mount, err := m.For(g.Identity()).Mount(ctx, g)
	if err != nil {
		return mount, explainIDMap(err)
	}
	if err := m.adapt(ctx, &mount, g); err != nil {
		endLease(mount)
		mount.Close()
		return Mount{}, err
	}
	return mount, nil
}

// adapt gives a mount the IDs of the Pod's user namespace, and its own inodes if its files are cached. Through a bind
// mount, a Pod could lock, lease and watch the files of every Pod with the same content. See
// docs/design/mounts.md#cached-files.
func (m Mounters) adapt(ctx context.Context, mount *Mount, g Grant) error {
	if mount.CloneLayers != nil { // which does both
		clone, err := mount.CloneLayers(g.IDs)
		if err == nil {
			mount.replace(clone)
			return nil
		}
		if layersAreUnusable := errors.Is(err, mnt.ErrNotIDMappable); !layersAreUnusable {
			return err
		}
	}
	if needsIDMap := !g.IDs.IsZero() && !m.For(g.Identity()).Traits().MapsIDs; needsIDMap {
		if err := mount.idmapFor(g); err != nil {
			return err
		}
	}
	if mount.CacheKey == "" {
		return nil
	}
	return m.replaceByOverlay(ctx, mount, g)
}

// replace closes m.Detached, and puts another mount of the same files in its place.
func (m *Mount) replace(other mnt.Detached) {
	m.Detached.Close()
	m.Detached = other
}

// replaceByOverlay replaces a mount by a read-only overlay that has it as its layer.
func (m Mounters) replaceByOverlay(ctx context.Context, mount *Mount, g Grant) error {
	root, err := mount.Root()
	if err != nil {
		return err
	}
	defer root.Close()
	newOverlay := func(lower *beneath.Dir) (mnt.Detached, error) {
		overlay, err := mnt.NewOverlay(lower, g.Flags())
		if err != nil {
			reason := "the node cannot mount an overlay of the files (see its kernel log, and the log of the node agent): " + errorText(err)
			return nil, &Error{Code: grant.CodeMountFailed, Reason: reason, Err: err}
		}
		return overlay, nil
	}
	overlay, err := deadline.GetWithDup(ctx, m.budget, m.timeout, root, newOverlay, mnt.Detached.Close, mountcheck.PodKey(g.Pod.UID))
	if err != nil {
		return err
	}
	mount.replace(overlay)
	return nil
}
