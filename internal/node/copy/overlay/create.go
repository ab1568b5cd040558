package overlay

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
)

// create creates and mounts a copy without changes. It requires the copy's lock.
func (c *Copy) create(ctx context.Context, r Request) (err error) {
	rec := r.NewRecord()
	if c.canKeepLayers(r) {
		rec.Base.Depth = c.previous.Base.Depth
		rec.BaseKey = c.previous.BaseKey
		rec.BaseDir = c.previous.BaseDir
		rec.SnapshotDir = c.previous.SnapshotDir
	}
	defer func() { // also after a panic
		if c.Record().Exists() {
			c.previous = Record{}
			return
		}
		if wasReset := c.previous.Exists(); !wasReset { // after a reset, the next attempt needs the space and the layers
			cleanupErr := c.discard(context.WithoutCancel(ctx))
			err = errors.Join(err, cleanupErr)
		}
	}()
	if err := c.discardChanges(ctx); err != nil {
		return err
	}
	lower, err := c.openLower(ctx, r, rec)
	if err != nil {
		return err
	}
	defer lower.close()
	if err := c.allocate(ctx, r.Size); err != nil {
		return err
	}
	// Staging the record and mounting both wait for the disk, so they run concurrently.
	staged := make(chan error, 1)
	go func() { staged <- c.stageRecord(lower.Record) }()
	mountErr := c.initialize(ctx, lower)
	if err := errors.Join(mountErr, <-staged); err != nil {
		return err
	}
	return c.commitRecord(lower.Record)
}

// canKeepLayers reports whether a new copy can use the layers from before a reset. A reset then works although the
// snapshot has been deleted or a token has expired.
func (c *Copy) canKeepLayers(r Request) bool {
	old := c.previous
	if !old.Exists() {
		return false
	}
	sameContent := old.Owner == r.Owner && old.hasDepth(r)
	return sameContent && c.isAuthorized(old, r)
}

// allocate replaces the copy's image, which must not be mounted, by an empty filesystem.
func (c *Copy) allocate(ctx context.Context, size int64) error {
	space, err := c.admit(size)
	if err != nil {
		return err
	}
	defer space.Release()
	if err := os.MkdirAll(c.path, 0o700); err != nil {
		return fmt.Errorf("creating the copy's directory: %w", err)
	}
	err = space.Commit(func() error {
		if err := c.removeImage(); err != nil {
			return err
		}
		// A write into a hole would fail, after it was acknowledged, once something else has filled the disk.
		return diskspace.Allocate(c.join(imageFile), size)
	})
	if err != nil {
		return fmt.Errorf("allocating the copy's image: %w", err)
	}
	return c.copies.formatter.format(ctx, c.join(imageFile), size)
}

// admit asks the node's disk for what the image lacks to have size bytes. A reset therefore keeps the space that the
// copy has, also on a disk that admits nothing new.
func (c *Copy) admit(size int64) (*diskspace.Allocation, error) {
	space := c.newAllocation()
	missing := size - c.imageSize()
	if missing <= 0 {
		return space, nil
	}
	err := space.Set(diskspace.Admission, 0, diskspace.Amount{Bytes: missing})
	return space, err
}

// fillHoles allocates what a kept image lacks of its size.
func (c *Copy) fillHoles() error {
	info, err := os.Stat(c.join(imageFile))
	if err != nil {
		return err
	}
	space := c.newAllocation()
	defer space.Release()
	if err := space.Set(diskspace.Admission, 0, diskspace.Amount{Bytes: max(info.Size()-allocated(info), 0)}); err != nil {
		return err
	}
	return space.Commit(func() error { return diskspace.Allocate(c.join(imageFile), info.Size()) })
}

func (c *Copy) newAllocation() *diskspace.Allocation {
	return c.copies.cfg.Disk.NewAllocation(podOf(c.name))
}

// initialize mounts a copy that has no changes yet, and runs its base's Init hook.
func (c *Copy) initialize(ctx context.Context, lower lowerLayers) error {
	if err := c.mountAll(ctx, lower); err != nil {
		return err
	}
	if lower.base.Init == nil || lower.hasStoredLayer() {
		return nil
	}
	ownerOnNode := grant.Owner{UID: lower.ids.UID + lower.Owner.UID, GID: lower.ids.GID + lower.Owner.GID}
	if err := lower.base.Init(c.join(mergedDir), ownerOnNode); err != nil {
		return fmt.Errorf("initializing the copy: %w", err)
	}
	return nil
}
