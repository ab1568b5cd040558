package checkpoints

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// ErrOpen means that a writer has locked the workspace, so that the request is its node agent's to carry out.
var ErrOpen = errors.New("a writer has the workspace's lock")

// updateReleased commits a change only while no node holds the lock, so that no writer can overlook it. Errors:
// ErrOpen.
func updateReleased(ctx context.Context, series records.Series, change func(*records.Record) error) (records.Record, error) {
	return series.Update(ctx, func(r *records.Record) error {
		if r.IsOpen() {
			return ErrOpen
		}
		return change(r)
	})
}

// withControllerLock calls change with a Writer for a workspace that is not mounted, and returns the head afterwards. The
// next writer or controller preempts that lock, and is then protected as the successor of any superseded writer is.
// Errors: ErrOpen, ErrNotLocked, and those of change.
func withControllerLock(ctx context.Context, series records.Series, change func(Writer) error) (records.Record, error) {
	id := rand.Text()
	series.Session = &records.Session{}
	head, err := updateReleased(ctx, series, func(r *records.Record) error {
		r.ControllerLock = id
		return nil
	})
	if err != nil {
		return records.Record{}, err
	}
	changeErr := change(Writer{Series: series, ID: id, Size: head.Object.Size})
	head, err = series.Update(ctx, func(r *records.Record) error {
		hasLostLock := r.ControllerLock != id
		if hasLostLock && changeErr != nil { // the successor has deleted its files, which explains any error
			changeErr = ErrNotLocked
		}
		if hasLostLock {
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

// ErrNeedsMount means that the first checkpoint of a workspace needs a node, because the store lacks its base.
var ErrNeedsMount = errors.New("the workspace has no checkpoint yet, and the store does not have its base")

// SaveReleased is the save of a workspace that is not mounted, and returns the head, whose newest checkpoint is its result.
// It adds one for a new note, and an empty one if there is none. Errors: ErrOpen, ErrNotLocked, ErrNeedsMount,
// pack.ErrDamaged, and those of records.Series.Update.
func SaveReleased(ctx context.Context, series records.Series, note string) (records.Record, error) {
	head, err := updateReleased(ctx, series, func(r *records.Record) error {
		if r.Newest().Exists() {
			return r.MarkRequested(note)
		}
		base, isStored := storedBase(*r)
		switch {
		case !isStored:
			return ErrNeedsMount
		case r.Base == base:
			return records.ErrUnchanged
		}
		r.Base = base
		return nil
	})
	if err != nil || head.Newest().Exists() {
		return head, err
	}
	return withControllerLock(ctx, series, func(w Writer) error {
		_, err := w.Save(ctx, records.Record{}, SaveOptions{Note: note}, func(to pack.Sink, _ pack.Digest) (records.Checkpoint, error) {
			return writeUnchanged(ctx, to, series)
		})
		return err
	})
}

// storedBase returns the base of a workspace, and reports whether the store contains all of its layers.
func storedBase(r records.Record) (_ grant.Base, isStored bool) {
	origin := r.Object.Origin
	switch {
	case r.LacksGit(), r.NeedsStart():
		return grant.Base{}, false
	case r.IsFork(), r.Snapshot.Exists():
		return r.Base, true
	case origin.Snapshot != "":
		return grant.Base{}, false
	case r.Git.Exists():
		return r.Base, true
	}
	return origin.Base, origin.Base.Kind == grant.KindEmpty
}

// writeUnchanged stores the first checkpoint, unless a writer has saved one since the caller has looked.
func writeUnchanged(ctx context.Context, to pack.Sink, series records.Series) (records.Checkpoint, error) {
	bases, err := OpenBases(ctx, Ref{Series: series})
	if err != nil {
		return records.Checkpoint{}, err
	}
	defer bases.Close()
	if bases.Head.Newest().Exists() {
		return records.Checkpoint{}, records.ErrConflict
	}
	result, err := layer.Unchanged(ctx, to, bases.Head.Base, cmp.Or(bases.Pinned, bases.Snapshot))
	return records.Checkpoint{Root: result.Root, DiskBytes: result.Header.DiskBytes}, err
}
