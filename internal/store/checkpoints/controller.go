package checkpoints

import (
	"context"
	"crypto/rand"
	"errors"

	"github.com/datalayer/node-mounts/internal/store/records"
)

// ErrOpen means that a writer has the workspace, so that the request is its node agent's to carry out.
var ErrOpen = errors.New("a writer has the workspace's lock")

// updateReleased is records.Series.Update for a change that no writer may overlook. Errors: ErrOpen.
func updateReleased(ctx context.Context, series records.Series, change func(*records.Record) error) (records.Record, error) {
	return series.Update(ctx, func(r *records.Record) error {
		if r.IsOpen() {
			return ErrOpen
		}
		return change(r)
	})
}

// withControllerLock calls change with a Writer for a workspace that no node has, and returns the head afterwards. The
// next writer or controller takes that lock away, and is then protected as the successor of any superseded writer is.
// Errors: ErrOpen, ErrNotLocked, and those of change.
func withControllerLock(ctx context.Context, series records.Series, change func(Writer) error) (records.Record, error) {
	id := rand.Text()
	head, err := updateReleased(ctx, series, func(r *records.Record) error {
		r.ControllerLock = id
		return nil
	})
	if err != nil {
		return records.Record{}, err
	}
	changeErr := change(Writer{Series: series, ID: id, Size: head.Object.Size})
	head, err = series.Update(ctx, func(r *records.Record) error {
		if r.ControllerLock != id {
			return records.ErrUnchanged
		}
		r.ControllerLock = ""
		return nil
	})
	if changeErr != nil {
		return records.Record{}, changeErr
	}
	return head, err
}
