package overlay

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
)

// spliceInterval is how long a splice(2) of the Pod can block a freeze, and with it the Pod's writers.
const spliceInterval = 500 * time.Millisecond

// Layers are the open directories of a copy, from which a save reads its changes. They can be used without
// the copy's lock.
type Layers struct {
	copy  *Copy
	stack upperdir.Stack
	// lease is canceled before the base loses its content.
	lease context.Context //nolint:containedctx // it is a signal, and limits no call
	// endReading lets Copy.CutOff proceed.
	endReading func()
}

// newLayers requires the copy's lock.
func (c *Copy) newLayers(lease context.Context, stack upperdir.Stack) *Layers {
	stack.Salvage = c.HasFailed()
	openDevice(&stack)
	return &Layers{copy: c, stack: stack, lease: lease, endReading: c.addReader()}
}

// OpenForSave needs only the copy's image, which it mounts if necessary. It requires the copy's lock.
//
// The result has the lower layers only if they are certain to be intact. A save would take a file that is missing
// there for absent, and drop the whiteout that records its deletion.
func (c *Copy) OpenForSave(ctx context.Context) (*Layers, error) {
	if err := c.mountDiskForSave(ctx); err != nil {
		return nil, err
	}
	rec := c.Record()
	lease := c.baseLease(rec)
	if lease.Err() == nil {
		if stack, ok := c.openIntactStack(rec); ok {
			return c.newLayers(lease, stack), nil
		}
	}
	upper, err := c.openUpper()
	if err != nil {
		return nil, errors.Join(err, c.noticeFailure())
	}
	return c.newLayers(context.Background(), upperdir.Stack{Upper: upper, Oversize: rec.Extra}), nil
}

// baseLease returns a context that is canceled before the base loses its content.
func (c *Copy) baseLease(rec Record) context.Context {
	if kind, _ := rec.Base.Kind.Info(); kind.Delivery == grant.DeliveryHolder {
		return c.copies.cfg.Lease(rec.Holder)
	}
	return context.Background()
}

// openIntactStack opens all layers, or returns false if one is missing or the base cannot be read.
func (c *Copy) openIntactStack(rec Record) (upperdir.Stack, bool) {
	needsMount := rec.Base.Source != "" // without a source, the base is an empty directory
	if needsMount && !c.isMounted(baseDir) {
		return upperdir.Stack{}, false
	}
	stack, err := c.openStack(rec)
	if err != nil {
		return upperdir.Stack{}, false
	}
	if err := mountcheck.ReadDir(stack.Base); err != nil {
		closeStack(stack)
		return upperdir.Stack{}, false
	}
	return stack, true
}

// Close closes the directories.
func (l *Layers) Close() {
	_ = l.copy.noticeFailure() // or the next save does
	closeStack(l.stack)
	l.endReading()
}

// Stack returns the directories, which stay open until Close.
func (l *Layers) Stack() upperdir.Stack { return l.stack }

// IndexDir returns a directory in which saves can keep what they know of the upper directory. It stays with the image,
// and is emptied if a reboot ends its mount. It does not exist if the node's disk was too full to create it.
func (l *Layers) IndexDir() string { return l.copy.makeIndexDir() }

func (d directory) makeIndexDir() string {
	_ = os.MkdirAll(d.join(indexDir), 0o700) // without an index, a save reads all files
	return d.join(indexDir)
}

// Usage is how much of a copy's filesystem is in use.
type Usage struct {
	// Bytes is what the tenant's changes take.
	Bytes int64
	// UsedInodes and Inodes are those that df(1) shows in the mount.
	UsedInodes, Inodes int64
}

// Usage returns the present usage of the image.
func (l *Layers) Usage() Usage {
	disk := l.copy.statfs(diskDir)
	allocated := int64(disk.Blocks-disk.Bfree) * blockSize
	slack := sizeOf(l.copy.join(diskDir, slackFile))
	return Usage{Bytes: max(0, allocated-slack), UsedInodes: int64(disk.Files - disk.Ffree), Inodes: int64(disk.Files)}
}

// Check returns an error if a layer may have lost content since OpenForSave. What was read is then invalid. ext4 skips some
// damaged blocks of a directory without an error.
func (l *Layers) Check() error {
	switch {
	case l.lease.Err() != nil:
		return errors.New("the holder Pod of the image was killed")
	case l.copy.isShutDown(), !l.stack.Salvage && l.copy.refusesWrites():
		return errFailed
	}
	return nil
}

// WithFreeze calls capture with the settings for freezing the copy. capture calls reserve with the total size of the
// spool before that grows on the node's disk. Meanwhile, the Pod's splice(2) calls are restarted, so that they cannot
// block the freeze.
func (l *Layers) WithFreeze(ctx context.Context, capture func(freeze *upperdir.Freeze, reserve func(total int64) error) error) error {
	c := l.copy
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go c.keepRestartingSplices(ctx)
	space := c.newAllocation()
	defer space.Release()
	freeze := &upperdir.Freeze{Spool: c.join(saveSpoolFile), MaxPause: c.copies.cfg.MaxPause, Log: c.copies.cfg.Log}
	return capture(freeze, ReserveInSteps(space, diskspace.Writes, 0))
}

func (c *Copy) keepRestartingSplices(ctx context.Context) {
	merged, err := c.statMount(mergedDir)
	if err != nil {
		return // without an overlay, the Pod has no file of the copy
	}
	ticks := time.Tick(spliceInterval)
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
			c.copies.restartSplices(podOf(c.name), merged.Dev)
		}
	}
}

// ReserveInSteps returns a Reserve function for the options of package layer, which keeps room for at least expected
// bytes in all. At each call, the total of the previous call has been written.
func ReserveInSteps(space *diskspace.Allocation, class diskspace.Class, expected int64) func(total int64) error {
	var written int64
	return func(total int64) error {
		err := space.Set(class, written, diskspace.Amount{Bytes: max(total, expected) - written})
		written = total
		return err
	}
}

// openStack opens the layers of a mounted copy.
func (d directory) openStack(rec Record) (upperdir.Stack, error) {
	upper, err := d.openUpper()
	if err != nil {
		return upperdir.Stack{}, err
	}
	stack := upperdir.Stack{Upper: upper, Oversize: rec.Extra}
	stack.Base, err = beneath.OpenRoot(d.join(baseDir))
	if err != nil {
		closeStack(stack)
		return upperdir.Stack{}, fmt.Errorf("opening the copy's base: %w", err)
	}
	if err := rec.openStoredLayers(&stack); err != nil {
		closeStack(stack)
		return upperdir.Stack{}, err
	}
	return stack, nil
}

// openStoredLayers adds the layers between the upper directory and the base to a stack.
func (rec Record) openStoredLayers(stack *upperdir.Stack) (err error) {
	if rec.IsFork() {
		if stack.Pinned, err = beneath.OpenRoot(rec.PinnedDir); err != nil {
			return fmt.Errorf("opening the checkpoint of the fork's parent: %w", err)
		}
	}
	if rec.HasSnapshot() {
		if stack.Snapshot, err = beneath.OpenRoot(rec.SnapshotDir); err != nil {
			return fmt.Errorf("opening the copy's snapshot: %w", err)
		}
	}
	return nil
}

// openDevice lets saves and restores skip what is unchanged. If it fails, they walk.
func openDevice(stack *upperdir.Stack) {
	if device, err := loop.OpenUnder(stack.Upper.Fd()); err == nil {
		stack.Device = device
	}
}

func closeStack(s upperdir.Stack) {
	if device, isOpen := s.Device.(*os.File); isOpen {
		device.Close()
	}
	s.Upper.Close()
	s.Pinned.Close()
	s.Snapshot.Close()
	s.Base.Close()
}

// Probe reads the root directories of the copy's upper layer and base. It avoids the overlay, whose locks a writer can
// hold while a freeze has it blocked. It may block indefinitely.
func (c *Copy) Probe() error {
	stack, err := c.openStack(c.Record())
	if err != nil {
		return err
	}
	defer closeStack(stack)
	upperErr := mountcheck.ReadDir(stack.Upper)
	baseErr := mountcheck.ReadDir(stack.Base)
	return errors.Join(upperErr, baseErr)
}
