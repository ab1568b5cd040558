package overlay

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/linux/loop"
)

// resize grows the mounted view to size. If it cannot, it returns a warning.
func (v *view) resize(ctx context.Context, size int64) (warning string) {
	rec := v.current()
	reason := "it cannot shrink"
	if size == rec.Size {
		return ""
	}
	if size > rec.Size {
		err := v.grow(ctx, rec, size+rec.Extra)
		if err == nil {
			return ""
		}
		v.store.cfg.Log.Warn("growing a copy-on-write mount", "view", v.id, "error", err)
		reason = "the node cannot grow a mounted filesystem"
		if refusal, ok := errors.AsType[*grant.Refusal](explainDiskFull(err)); ok {
			reason = refusal.Message
		} else if errors.Is(err, fsfreeze.ErrBlocked) {
			reason = "a snapshot has paused its writes"
		}
	}
	remedy := "a reset applies the new one, so take a snapshot and fork it to keep the changes"
	if rec.Key.Workspace != "" {
		remedy = "the new one applies when the workspace is opened again"
	}
	return fmt.Sprintf("the size stays %s, because %s; %s", grant.FormatSize(rec.Size), reason, remedy)
}

// grow can be repeated after an interruption at any step, because it changes the record last.
func (v *view) grow(ctx context.Context, rec record, size int64) error {
	upper, err := v.openUpper()
	if err != nil {
		return err
	}
	defer upper.Close()
	info, err := v.table.Stat(upper)
	if err != nil {
		return err
	}
	resize := func(size int64) error {
		return fsfreeze.WhileThawed(ctx, upper, v.store.cfg.MaxPause, func() error {
			err := resizeFilesystem(upper, size)
			if err == nil && rec.Key.Workspace != "" {
				v.keepFromTenant(layer.Slack(size))
			}
			return err
		})
	}
	image, allocated := v.join(imageFile), v.imageSize()
	if allocated == rec.Size { // allocate nothing if the node lacks the permission
		if err := resize(rec.Size); err != nil {
			return err
		}
	}
	space, err := v.admit(size)
	if err != nil {
		return err
	}
	err = space.Commit(func() error {
		if err := diskspace.Allocate(image, size); err != nil {
			return errors.Join(err, os.Truncate(image, allocated))
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := loop.SetCapacity(info.Dev.Minor); err != nil {
		return err
	}
	if err := resize(size); err != nil {
		return err
	}
	rec.Size = size - rec.Extra
	return errors.Join(diskspace.Allocate(image, size), v.save(rec))
}
