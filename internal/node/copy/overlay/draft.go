package overlay

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
)

// Draft is a new copy that has a record, its lower layers and an image, but is not mounted yet. The caller completes it
// with one of Mount, Initialize and Restore, and holds the copy's lock until Close.
type Draft struct {
	copy       *Copy
	lower      lowerLayers
	hasContent bool
}

// Content is what Draft.Restore, Copy.Replace and Copy.Update put into a copy.
type Content interface {
	// Write fills the upper directory of a stack, which is empty except in an update. An empty one is tried a second time
	// if the content did not fit.
	Write(ctx context.Context, to upperdir.Stack) error
	// Index describes the complete upper directory of a stack in dir, which is Layers.IndexDir.
	Index(ctx context.Context, of upperdir.Stack, dir string)
}

// Prepare creates a copy with the record rec, which comes from r.NewRecord. If the node has kept a suitable image of the
// same workspace under this version, the copy gets that image. Prepare requires the copy's lock. After an error, the
// caller removes the copy.
func (c *Copy) Prepare(ctx context.Context, r Request, rec Record, version string) (*Draft, error) {
	if err := c.discardChanges(ctx); err != nil {
		return nil, err
	}
	rec.BaseKey = c.copies.images.baseKeyFor(rec)
	lower, err := c.openLower(ctx, r, rec)
	if err != nil {
		return nil, err
	}
	draft := &Draft{copy: c, lower: lower}
	draft.hasContent = !c.copies.images.isInUse(ctx, rec) && c.copies.images.take(c.directory, rec, version)
	if draft.hasContent {
		err = c.writeRecord(lower.Record)
	} else {
		err = draft.replaceImage(ctx)
	}
	if err != nil {
		draft.Close()
		return nil, err
	}
	return draft, nil
}

// replaceImage gives the copy an empty image, and records its size.
func (d *Draft) replaceImage(ctx context.Context) error {
	if err := d.copy.allocate(ctx, d.lower.Size+d.lower.Extra); err != nil {
		return err
	}
	return d.copy.writeRecord(d.lower.Record)
}

// Close closes the draft's descriptors. The copy stays.
func (d *Draft) Close() { d.lower.close() }

// HasContent reports whether the copy has got a kept image, and needs only Mount.
func (d *Draft) HasContent() bool { return d.hasContent }

// IndexDir returns the directory in which the copy's saves will find their indexes.
func (d *Draft) IndexDir() string { return d.copy.makeIndexDir() }

// Mount mounts a copy that has its content.
func (d *Draft) Mount(ctx context.Context) error { return d.copy.mountAll(ctx, d.lower) }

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
	return withFile(upper, syncFilesystem)
}

// Restore mounts the copy with content in its upper directory, and syncs it.
func (d *Draft) Restore(ctx context.Context, content Content) error {
	if err := d.populate(ctx, func() error { return d.writeAndMount(ctx, content) }); err != nil {
		return err
	}
	return d.copy.indexAndSync(ctx, content)
}

// indexAndSync completes the writing of content.
func (c *Copy) indexAndSync(ctx context.Context, content Content) error {
	upper, err := c.openUpper()
	if err != nil {
		return err
	}
	defer upper.Close()
	content.Index(ctx, upperdir.Stack{Upper: upper, Oversize: c.Record().Extra}, c.makeIndexDir())
	return withFile(upper, syncFilesystem)
}

// populate mounts the image and calls fill. If the image is too small for that, it tries once more with a larger one,
// whose additional space it keeps from the tenant.
func (d *Draft) populate(ctx context.Context, fill func() error) error {
	c := d.copy
	if err := c.mountDisk(ctx); err != nil {
		return err
	}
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
	c.copies.images.evict(func(image KeptImage) bool { return image.isOfWorkspace(d.lower.Record) })
	return nil
}

// enlarge replaces the image by an empty one that exceeds the copy's size by a quarter and 128 MiB. Content can need that
// although it once fitted: a filesystem that has grown has less metadata than a new one of its size, or more inodes.
// It at most doubles the image, which is all that limits.nodeDisk charges, and has room for both.
func (d *Draft) enlarge(ctx context.Context) error {
	const mebibyte = 1 << 20
	size := d.lower.Size / mebibyte
	d.lower.Extra = min(size/4+128, size) * mebibyte
	if err := d.copy.unmountAll(ctx); err != nil {
		return err
	}
	if err := d.replaceImage(ctx); err != nil {
		return err
	}
	return d.copy.mountDisk(ctx)
}

// writeAndMount writes content into the upper directory of the mounted image, and mounts the overlay.
func (d *Draft) writeAndMount(ctx context.Context, content Content) error {
	c := d.copy
	if err := c.createDiskLayout(); err != nil {
		return fmt.Errorf("preparing the copy's image for a restore: %w", err)
	}
	stack, err := d.openStack()
	if err != nil {
		return err
	}
	defer closeStack(stack)
	if err := whileSyncing(stack.Upper, func() error { return content.Write(ctx, stack) }); err != nil {
		return err
	}
	if err := c.mountAll(ctx, d.lower); err != nil {
		return err
	}
	if !c.isWritable() {
		return unix.ENOSPC // overlayfs falls back to read-only if it cannot use its work directory
	}
	return nil
}

// openStack opens the layers of a draft whose image is mounted. An empty base is left out.
func (d *Draft) openStack() (stack upperdir.Stack, err error) {
	stack.Upper, err = d.copy.openUpper()
	if err == nil {
		err = d.lower.openStoredLayers(&stack)
	}
	if err == nil && d.lower.base.Detached != nil {
		stack.Base, err = d.lower.base.Root()
	}
	if err != nil {
		closeStack(stack)
		return upperdir.Stack{}, fmt.Errorf("opening the copy's layers for a restore: %w", err)
	}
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
	return disk.Mkdir(workDir, 0o700)
}

// whileSyncing keeps writing back the filesystem of dir while write runs. The sync would take a third of a restore's time
// if it came afterwards. An error of write takes precedence.
func whileSyncing(dir *beneath.Dir, write func() error) (err error) {
	written := make(chan struct{})
	synced := make(chan error, 1)
	go func() { synced <- withFile(dir, func(f *os.File) error { return syncUntil(f, written) }) }()
	defer func() {
		close(written)
		syncErr := <-synced
		if err == nil {
			err = syncErr
		}
	}()
	return write()
}

// syncUntil ends early if the filesystem is nearly full. Writeback preallocates up to 8 MiB for a file, and a write that
// needs those blocks meanwhile fails with ENOSPC although they are free.
func syncUntil(f *os.File, done <-chan struct{}) error {
	const interval, minFreeBytes = 20 * time.Millisecond, 64 << 20
	for {
		select {
		case <-done:
			return nil
		case <-time.After(interval):
		}
		var disk unix.Statfs_t
		if err := unix.Fstatfs(int(f.Fd()), &disk); err != nil {
			return os.NewSyscallError("fstatfs", err)
		}
		if disk.Bavail*blockSize < minFreeBytes {
			return nil
		}
		if err := syncFilesystem(f); err != nil {
			return err
		}
	}
}

func syncFilesystem(f *os.File) error {
	return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
}

// keepFromTenant allocates that many bytes of the copy's filesystem, or as many as are free. The file is not part of a
// save, so the next restore has that space to spare.
func (d directory) keepFromTenant(bytes int64) {
	_ = diskspace.Allocate(d.join(diskDir, slackFile), bytes)
}
