package overlay

import (
	"context"
	"fmt"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
)

// Draft is a copy that has a record and an image, while it gets its content. The caller holds the copy's lock until Close.
type Draft struct {
	copy  *Copy
	lower lowerLayers
	// isEmpty is true while the image is as it was formatted.
	isEmpty bool
	version string
	// isRewind is true if the lower layers have not been opened.
	isRewind bool
}

// Content makes the upper directory of a stack equal to what a copy is to contain. indexDir is
// Layers.IndexDir. It is called a second time if the content did not fit.
type Content func(ctx context.Context, to upperdir.Stack, indexDir string) error

// Prepare creates a copy with the record rec, which comes from r.NewRecord. If the node has kept a suitable image of the
// same workspace, the copy gets that image. Prepare requires the copy's lock. After an error, the caller removes the copy.
func (c *Copy) Prepare(ctx context.Context, r Request, rec Record) (*Draft, error) {
	if err := c.discardChanges(ctx); err != nil {
		return nil, err
	}
	rec.BaseKey = c.copies.images.baseKeyFor(rec)
	lower, err := c.openLower(ctx, r, rec)
	if err != nil {
		return nil, err
	}
	d := &Draft{copy: c, lower: lower}
	var kept KeptImage
	if !c.copies.images.isInUse(ctx, rec) {
		kept = c.copies.images.take(c.directory, rec)
	}
	if kept.Exists() {
		err = d.adoptImage(ctx, kept)
	} else {
		err = d.replaceImage(ctx)
	}
	if err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

// adoptImage gives a kept image its space back, and mounts it. It replaces one that is damaged.
func (d *Draft) adoptImage(ctx context.Context, kept KeptImage) error {
	c := d.copy
	if err := c.fillHoles(); err != nil {
		c.copies.images.add(c.directory, kept)
		return err
	}
	d.version = kept.Version
	err := c.mountDisk(ctx)
	if err == nil {
		var upper *beneath.Dir
		upper, err = c.openUpper()
		upper.Close()
	}
	if err != nil {
		c.copies.cfg.Log.Warn("replacing a kept image that cannot be used", "copy", c.name, "error", err)
		return d.replaceImage(ctx)
	}
	return c.writeRecord(d.lower.Record)
}

// Redraft returns a draft that gives the existing copy of a workspace other content. The copy keeps its ID and its lower
// layers. The caller has made it read-only, has saved it, and lets no other save run. Remount mounts the result.
func (c *Copy) Redraft() *Draft {
	return &Draft{copy: c, lower: lowerLayers{Record: c.Record()}, isRewind: true}
}

// replaceImage gives the copy an empty image, and records its size. That takes the space of the old one, so the node needs
// no room for both.
func (d *Draft) replaceImage(ctx context.Context) error {
	c := d.copy
	d.version = ""
	if err := c.shutDownDisk(); err != nil {
		return err
	}
	if err := c.unmountAll(ctx); err != nil {
		return err
	}
	if err := beneath.RemoveAll(c.path, indexDir); ignoreMissing(err) != nil {
		return fmt.Errorf("removing the index of the old image: %w", err)
	}
	if err := c.allocate(ctx, d.lower.Size+d.lower.Extra); err != nil {
		return err
	}
	d.isEmpty = true
	return c.writeRecord(d.lower.Record)
}

// Close closes the draft's descriptors. The copy stays.
func (d *Draft) Close() { d.lower.close() }

// Version returns the KeptImage.Version of the image that Prepare has given the copy, or "" if that is a new one.
func (d *Draft) Version() string { return d.version }

// Initialize mounts the copy without any changes, and syncs it.
func (d *Draft) Initialize(ctx context.Context) error {
	if err := d.populate(ctx, func() error { return d.copy.initialize(ctx, d.lower) }); err != nil {
		return err
	}
	upper, err := d.copy.openUpper()
	if err != nil {
		return err
	}
	defer upper.Close()
	d.evictOtherImages()
	return withFile(upper, syncFilesystem)
}

// Update writes content into the image as it is, which must be mounted, and syncs it. After an error, only Replace may follow.
func (d *Draft) Update(ctx context.Context, content Content) error {
	// Overlayfs caches its layers, so they must not change beneath a mount that is used again.
	if err := d.copy.unmount(ctx, mergedDir); err != nil {
		return err
	}
	stack, err := d.openStack()
	if err != nil {
		return err
	}
	defer closeStack(stack)
	return whileSyncing(stack.Upper, func() error { return content(ctx, stack, d.copy.makeIndexDir()) })
}

// Replace writes content into an empty image, and syncs it.
func (d *Draft) Replace(ctx context.Context, content Content) error {
	return d.populate(ctx, func() error {
		if err := d.copy.createDiskLayout(); err != nil {
			return fmt.Errorf("preparing the copy's image for a restore: %w", err)
		}
		return d.Update(ctx, content)
	})
}

// Mount mounts a new copy that has its content.
func (d *Draft) Mount(ctx context.Context) error {
	if err := d.copy.mountAll(ctx, d.lower); err != nil {
		return err
	}
	d.evictOtherImages()
	return nil
}

func (d *Draft) evictOtherImages() {
	d.copy.copies.images.evict(func(image KeptImage) bool { return image.isOfWorkspace(d.lower.Record) })
}

// populate mounts an empty image and calls fill. If the image is too small for that, it tries once more with a larger one,
// whose additional space it keeps from the tenant.
func (d *Draft) populate(ctx context.Context, fill func() error) error {
	c := d.copy
	if !d.isEmpty {
		d.lower.Extra = 0 // enlarge adds that again if the content needs it
		if err := d.replaceImage(ctx); err != nil {
			return err
		}
	}
	if err := c.mountDisk(ctx); err != nil {
		return err
	}
	defer func() { d.isEmpty = false }()
	requestedBlocks := c.statfs(diskDir).Blocks
	err := fill()
	if IsFull(err) {
		if err := d.enlarge(ctx); err != nil {
			return err
		}
		err = fill()
	}
	if IsFull(err) {
		return refuse(grant.CodeNoSpace, "the workspace's content does not fit into %s: increase its size", grant.FormatSize(d.lower.Size))
	}
	if err != nil {
		return err
	}
	addedBytes := int64(c.statfs(diskDir).Blocks-requestedBlocks) * blockSize
	c.keepFromTenant(upperdir.Slack(d.lower.Size) + addedBytes)
	return nil
}

// enlarge replaces the image by an empty one that exceeds the copy's size by a quarter and 128 MiB. Content can need that
// although it once fitted: a filesystem that has grown has less metadata than a new one of its size, or more inodes.
// It at most doubles the image, which is all that limits.nodeDisk charges, and has room for both.
func (d *Draft) enlarge(ctx context.Context) error {
	const mebibyte = 1 << 20
	size := d.lower.Size / mebibyte
	d.lower.Extra = min(size/4+128, size) * mebibyte
	if err := d.replaceImage(ctx); err != nil {
		return err
	}
	return d.copy.mountDisk(ctx)
}

// openStack opens the layers of a draft whose image is mounted. An empty base is left out, and a rewind needs no lower layer.
func (d *Draft) openStack() (stack upperdir.Stack, err error) {
	stack.Upper, err = d.copy.openUpper()
	stack.Oversize = d.lower.Extra
	if err == nil && !d.isRewind {
		err = d.lower.openStoredLayers(&stack)
	}
	if err == nil && d.lower.base.Detached != nil {
		stack.Base, err = d.lower.base.Root()
	}
	if err != nil {
		closeStack(stack)
		return upperdir.Stack{}, fmt.Errorf("opening the copy's layers for a restore: %w", err)
	}
	openDevice(&stack)
	return stack, nil
}

// createDiskLayout creates the entries of the image's root before the content can use all inodes. Because the work
// directory exists, newOverlay leaves the upper directory the attributes that it is restored with.
func (d directory) createDiskLayout() error {
	disk, err := d.openDisk()
	if err != nil {
		return err
	}
	defer disk.Close()
	if err := disk.Touch(slackFile); err != nil {
		return err
	}
	if err := disk.Mkdir(upperDir, 0o755); err != nil {
		return err
	}
	createSpares(disk)
	return disk.Mkdir(workDir, 0o700)
}

// keepFromTenant allocates that many bytes of the copy's filesystem, or as many as are free. The file is not part of a
// save, so the next restore has that space to spare.
func (d directory) keepFromTenant(bytes int64) {
	_ = diskspace.Allocate(d.join(diskDir, slackFile), bytes)
}
