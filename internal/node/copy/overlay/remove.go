package overlay

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Retention says what becomes of a Pod's copies. The zero value changes nothing.
type Retention struct {
	// Desired is nil if the Pod's grant is unknown. Copies that it does not use are kept, but access to their bases
	// is checked again before they are mounted.
	Desired *plan.Plan
	// Discards name the copies to delete, which must have been unmounted from the Pod.
	Discards grant.Discards
	// PodEnded deletes all copies, but those of workspaces only after their final save.
	PodEnded bool
	// InUse are the workspaces that a process of the Pod may be able to write to.
	InUse []string
}

func (r Retention) knowsGrant() bool { return r.Desired != nil && !r.Desired.Unreadable }

func (r Retention) grants(key plan.CopyKey) bool { return r.knowsGrant() && r.Desired.UsesCopy(key) }

// Revokes reports whether the Pod's grant is known, and has no entry with this key.
func (r Retention) Revokes(key plan.CopyKey) bool { return r.knowsGrant() && !r.Desired.UsesCopy(key) }

// Retain applies r to the copies of a Pod, except for those of workspaces. After an error, it must be called again.
func (s *Copies) Retain(ctx context.Context, podUID string, r Retention) error {
	var errs []error
	for _, c := range s.ofPod(podUID) {
		errs = append(errs, c.retain(ctx, r))
	}
	return errors.Join(errs...)
}

func (c *Copy) retain(ctx context.Context, r Retention) error {
	if c.Record().IsWorkspace() {
		return nil // without waiting for its lock, which a final save can hold for long
	}
	if c.newer != nil { // it may be a workspace with unsaved work
		if r.Revokes(c.newer.Key) {
			return c.ClearGranted()
		}
		return nil
	}
	info := c.info()
	exists := info.ID != ""
	discarded := exists && slices.Contains(r.Discards, info.Discard())
	switch {
	case discarded && r.grants(info.Key):
		return c.reset(ctx)
	case discarded, r.PodEnded:
		return c.removeUnless(ctx, c.mayHoldWorkspace)
	case !r.Revokes(info.Key):
		return nil
	case exists:
		return c.ClearGranted()
	}
	removeErr := c.removeIfEmpty(ctx)
	revokeErr := c.ClearGranted() // its creation may have been completed meanwhile
	return errors.Join(removeErr, revokeErr)
}

// mayHoldWorkspace reports whether the copy is that of a workspace, even if its record is damaged.
func (c *Copy) mayHoldWorkspace() bool {
	if c.isUnreadable() {
		return c.IsUnsaved()
	}
	return c.Record().IsWorkspace()
}

// removeIfEmpty removes the directory, unless it holds a copy.
func (c *Copy) removeIfEmpty(ctx context.Context) error {
	return c.removeUnless(ctx, func() bool { return c.info().ID != "" })
}

// removeUnless waits for the copy's lock, and only then asks whether to keep it: it may have been created meanwhile.
func (c *Copy) removeUnless(ctx context.Context, keep func() bool) error {
	if err := c.Lock(context.WithoutCancel(ctx)); err != nil {
		return err
	}
	defer c.Unlock()
	if keep() {
		return nil
	}
	return c.Remove(ctx)
}

// Remove deletes the copy with all its changes. It requires the copy's lock. The record is the first thing to go, and
// if a later step fails, Resync completes the removal.
func (c *Copy) Remove(ctx context.Context) error {
	if c.removed {
		return nil // the directory may belong to another Copy by now
	}
	if err := c.discard(ctx); err != nil {
		return err
	}
	c.removed = true
	c.copies.mu.Lock()
	defer c.copies.mu.Unlock()
	delete(c.copies.byName, c.name)
	return nil
}

// reset discards the changes, but keeps the space and the layers for the entry's next copy.
func (c *Copy) reset(ctx context.Context) error {
	if err := c.Lock(context.WithoutCancel(ctx)); err != nil {
		return err
	}
	defer c.Unlock()
	old := c.Record()
	err := c.discardChanges(ctx)
	if !c.Record().Exists() {
		c.previous = old
	}
	return err
}

// discardChanges removes the record and the mounts. The image keeps its space until removeImage.
func (c *Copy) discardChanges(ctx context.Context) error {
	if err := c.removeRecord(); err != nil {
		return err
	}
	if err := c.removeContentMarkers(); err != nil {
		return err
	}
	c.publish(Record{})
	if err := c.shutDownDisk(); err != nil {
		return err
	}
	return c.unmountAll(ctx)
}

// shutDownDisk gives errors to a process that still has files open, instead of letting it write what is already lost.
func (d directory) shutDownDisk() error {
	disk, err := d.openDisk()
	if err != nil {
		return nil // the image is not mounted
	}
	defer disk.Close()
	if err := shutDown(disk); err != nil {
		return fmt.Errorf("shutting down the copy's filesystem: %w", err)
	}
	return nil
}

// discard removes the copy's directory, and releases its layers. It removes as much as it can.
func (c *Copy) discard(ctx context.Context) error {
	if err := c.discardChanges(ctx); err != nil {
		return err
	}
	c.previous = Record{}
	c.copies.cfg.ReleaseLayers(c.name)
	imageErr := c.newAllocation().Free(c.imageSize(), c.removeImage)
	indexErr := beneath.RemoveAll(c.path, indexDir)
	initLayerErr := beneath.RemoveAll(c.path, initLayerDir)
	errs := []error{imageErr, indexErr, initLayerErr}
	// Not recursively: base/ would lead to a user's files if it were still mounted.
	const itself = "."
	for _, name := range overlayAnd(baseDir, diskDir, saveSpoolFile, stagedRecordFile, grantedFile, itself) {
		err := os.Remove(c.join(name))
		errs = append(errs, ignoreMissing(err))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("removing the copy's directory: %w", err)
	}
	return nil
}

// removeImage also truncates the image, or a process with open files would keep its disk space.
func (d directory) removeImage() error {
	truncateErr := os.Truncate(d.join(imageFile), 0)
	removeErr := os.Remove(d.join(imageFile))
	return errors.Join(ignoreMissing(truncateErr), ignoreMissing(removeErr))
}
