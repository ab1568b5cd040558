package overlay

import (
	"context"
	"fmt"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
)

// This file gives the copy of a workspace other content. The copy keeps its ID and its lower layers. The caller holds its
// lock, has made it read-only, has saved it, and lets no other save run. After an error, its content is undefined until
// Replace succeeds. After a success, the content is synced, and Remount mounts it.

// Update changes the upper directory in place. content.Write gets it as it is, without the lower layers.
func (c *Copy) Update(ctx context.Context, content Content) error {
	// Overlayfs caches its layers, so they must not change beneath a mount that is used again.
	if err := c.unmount(ctx, mergedDir); err != nil {
		return err
	}
	if err := c.writeUpper(ctx, content); err != nil {
		return err
	}
	return c.indexAndSync(ctx, content)
}

// Replace restores content into a new image. That takes the space of the old one, so the node needs no room for both.
func (c *Copy) Replace(ctx context.Context, content Content) error {
	if err := c.shutDownDisk(); err != nil {
		return err
	}
	if err := c.unmountAll(ctx); err != nil {
		return err
	}
	if err := beneath.RemoveAll(c.path, indexDir); err != nil {
		return fmt.Errorf("removing the index of the old image: %w", err)
	}
	draft := &Draft{copy: c, lower: lowerLayers{Record: c.Record()}}
	draft.lower.Extra = 0 // populate adds that again if the content needs it, and keeps it from the tenant
	if err := draft.replaceImage(ctx); err != nil {
		return err
	}
	if err := draft.populate(ctx, func() error { return c.fillEmptyImage(ctx, content) }); err != nil {
		return err
	}
	return c.indexAndSync(ctx, content)
}

// fillEmptyImage writes content into the mounted image, and leaves the room that mounting the overlay needs.
func (c *Copy) fillEmptyImage(ctx context.Context, content Content) error {
	if err := c.createDiskLayout(); err != nil {
		return fmt.Errorf("preparing the copy's image for a restore: %w", err)
	}
	disk, err := c.openDisk()
	if err != nil {
		return err
	}
	defer disk.Close()
	createSpares(disk)
	return c.writeUpper(ctx, content)
}

func (c *Copy) writeUpper(ctx context.Context, content Content) error {
	upper, err := c.openUpper()
	if err != nil {
		return err
	}
	defer upper.Close()
	return whileSyncing(upper, func() error { return content.Write(ctx, upperdir.Stack{Upper: upper}) })
}
