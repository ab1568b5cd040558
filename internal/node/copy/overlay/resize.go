package overlay

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
)

// resize grows the mounted copy to size. If the copy keeps another size, it returns a warning.
func (c *Copy) resize(ctx context.Context, size int64) (warning string) {
	rec := c.Record()
	if size == rec.Size {
		return ""
	}
	if size < rec.Size {
		return rec.warnOfSize("it cannot shrink")
	}
	err := c.grow(ctx, rec, size)
	if err == nil {
		return ""
	}
	c.copies.cfg.Log.Warn("growing a copy", "copy", c.name, "error", err)
	if refusal, ok := errors.AsType[*grant.Refusal](ExplainDiskFull(err)); ok {
		return rec.warnOfFailedGrowth(refusal.Message)
	}
	if errors.Is(err, fsfreeze.ErrBlocked) {
		return rec.warnOfFailedGrowth("a save has paused its writes")
	}
	return rec.warnOfSize("the node cannot grow a mounted filesystem")
}

// warnOfFailedGrowth returns the warning that the copy could not grow, for a reason that may be temporary.
func (rec Record) warnOfFailedGrowth(reason string) string {
	return fmt.Sprintf("the size stays %s, because %s; unmount it and mount it again to retry", grant.FormatSize(rec.Size), reason)
}

func (rec Record) warnOfSize(reason string) string {
	remedy := "a reset applies the new one, so copy your changes out first"
	if rec.IsWorkspace() {
		remedy = "the new one applies once the workspace is unmounted, saved, and mounted again"
	}
	return fmt.Sprintf("the size stays %s, because %s; %s", grant.FormatSize(rec.Size), reason, remedy)
}

// grow can be repeated after an interruption at any step, because it changes the record last.
func (c *Copy) grow(ctx context.Context, rec Record, size int64) error {
	upper, err := c.openUpper()
	if err != nil {
		return err
	}
	defer upper.Close()
	info, err := c.table.Stat(upper)
	if err != nil {
		return fmt.Errorf("finding the copy's loop device: %w", err)
	}
	if c.imageSize() == rec.Size {
		// A resize to the present size fails if the node lacks the permission, before any space is allocated.
		if err := c.growFilesystem(ctx, upper, rec.Size); err != nil {
			return err
		}
	}
	imageSize := size + rec.Extra
	if err := c.growImage(imageSize); err != nil {
		return err
	}
	if err := loop.SetCapacity(info.Dev.Minor); err != nil {
		return fmt.Errorf("growing the loop device: %w", err)
	}
	if err := c.growFilesystem(ctx, upper, imageSize); err != nil {
		return err
	}
	// The resize has zeroed ranges, for which the loop driver punches holes. The filesystem has its new size even if
	// they cannot be filled now, so the record is written in any case.
	fillErr := diskspace.Allocate(c.join(imageFile), imageSize)
	rec.Size = size
	recordErr := c.writeRecord(rec)
	return errors.Join(fillErr, recordErr)
}

// growImage extends the image's file, or leaves it as it is.
func (c *Copy) growImage(size int64) error {
	image := c.join(imageFile)
	oldSize := c.imageSize()
	space, err := c.admit(size)
	if err != nil {
		return err
	}
	return space.Commit(func() error {
		err := diskspace.Allocate(image, size)
		if err == nil {
			return nil
		}
		undoErr := os.Truncate(image, oldSize)
		return fmt.Errorf("growing the copy's image: %w", errors.Join(err, undoErr))
	})
}

// growFilesystem excludes freezes meanwhile, because it would block behind one.
func (c *Copy) growFilesystem(ctx context.Context, upper *beneath.Dir, size int64) error {
	return fsfreeze.WhileThawed(ctx, upper, c.copies.cfg.MaxPause, func() error {
		if err := resizeFilesystem(upper, size); err != nil {
			return fmt.Errorf("growing the copy's filesystem: %w", err)
		}
		if c.Record().IsWorkspace() {
			c.keepFromTenant(upperdir.Slack(size))
		}
		return nil
	})
}
