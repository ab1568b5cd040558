package overlay

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/linux/loop"
)

// allReaders is the weight of Copy.readers.
const allReaders = math.MaxInt32

// The errors of CutOff that a user can make sense of.
var (
	// ErrBeingRead means that a save has not ended in time.
	ErrBeingRead = errors.New("a save of it is still running")
	// ErrBeingWritten means that the writes to the copy have not reached the disk in time.
	ErrBeingWritten = errors.New("its writes have not reached the disk yet")
	// ErrCannotFence means that the node cannot cut off any copy.
	ErrCannotFence = errors.New("the node's kernel cannot limit a loop device that is in use, which needs Linux 5.19")
)

// CutOff makes all existing mounts of the copy fail, with their open files, and keeps every write that has succeeded. The
// copy's image is then mounted again, but its overlay is not until Remount.
// docs/design/mounts.md#cutting-off-a-copy-under-gvisor gives the reasons.
//
// CutOff takes the copy's lock, and ctx limits all that it waits for. It can be repeated, and no error loses data. Errors:
// ErrBeingRead, ErrBeingWritten, ErrCannotFence.
func (c *Copy) CutOff(ctx context.Context) error {
	if err := c.Lock(ctx); err != nil {
		return ErrBeingRead
	}
	defer c.Unlock()
	if !c.Record().Exists() {
		return ErrDiscarded
	}
	// A reader of the fenced device could take a directory for shorter than it is, and save that.
	if err := c.readers.Acquire(ctx, allReaders); err != nil {
		return ErrBeingRead
	}
	defer c.readers.Release(allReaders)
	if c.isMounted(diskDir) && !c.isPartlyCutOff() {
		if err := c.shutDownLosslessly(ctx); err != nil {
			return err
		}
	}
	return c.completeCutOff(ctx)
}

// addReader makes CutOff wait until the returned function is called. It requires the copy's lock, so it never waits itself.
func (c *Copy) addReader() (done func()) {
	_ = c.readers.Acquire(context.Background(), 1) // it fails only with its context
	return sync.OnceFunc(func() { c.readers.Release(1) })
}

// shutDownLosslessly shuts the copy's filesystem down under a freeze, which leaves all of its changes in the image.
func (c *Copy) shutDownLosslessly(ctx context.Context) error {
	disk, err := c.statMount(diskDir)
	if err != nil {
		return err
	}
	// Without the fence, the image could not be mounted again, so that must be known to work before the shutdown.
	err = loop.PrepareFence(disk.Dev.Minor)
	if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EBUSY) {
		return ErrCannotFence
	}
	if err != nil {
		return fmt.Errorf("preparing the fence of the copy's loop device: %w", err)
	}
	upper, err := c.openUpper()
	if err != nil {
		return err
	}
	defer upper.Close()
	freezer, err := fsfreeze.Start(upper)
	if err != nil {
		return err
	}
	defer freezer.Close()
	err = freezer.ShutDown(ctx, c.copies.cfg.MaxPause)
	if err == nil {
		return nil
	}
	tookTooLong := errors.Is(err, fsfreeze.ErrBlocked) || errors.Is(err, fsfreeze.ErrTimeout)
	if tookTooLong || ctx.Err() != nil {
		return ErrBeingWritten
	}
	return fmt.Errorf("shutting down the copy's filesystem: %w", err)
}

// isPartlyCutOff reports whether CutOff has shut down the filesystem that is still mounted. The kernel keeps both facts, so
// they survive the agent.
func (d directory) isPartlyCutOff() bool {
	disk, err := d.statMount(diskDir)
	return err == nil && loop.IsFencePrepared(disk.Dev.Minor) && d.isShutDown()
}

// completeCutOff replaces a filesystem that CutOff has shut down by a new mount of its image. It does nothing for any other.
// It must precede each use of the copy, because an agent can die in between. It requires the copy's lock.
func (c *Copy) completeCutOff(ctx context.Context) error {
	if !c.isPartlyCutOff() {
		return nil
	}
	// A watchdog that was killed may have left it frozen, with the Pod's writers blocked.
	if err := c.thaw(); err != nil {
		c.copies.cfg.Log.Warn("thawing a copy that is cut off", "copy", c.name, "error", err)
	}
	disk, err := c.statMount(diskDir)
	if err != nil {
		return err
	}
	// The old filesystem lives until its last file is closed, and some kernels then write its superblock.
	if err := loop.Fence(disk.Dev.Minor); err != nil {
		return fmt.Errorf("fencing the copy's loop device: %w", err)
	}
	// The base stays, because a save reads it. The disk goes last, because it shows that these steps are still due.
	if err := c.unmount(ctx, overlayAnd(diskDir)...); err != nil {
		return err
	}
	return c.mountDisk(context.WithoutCancel(ctx))
}
