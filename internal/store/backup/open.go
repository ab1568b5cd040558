package backup

import (
	"context"
	"errors"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Opened is as much of a checkpoint as a store has.
type Opened struct {
	layer.Content
	// RecordErr is records.ErrDamaged if the content is that of an older record, which may lack later saves.
	RecordErr error
	// ParentErr is why the content is only a fork's own changes, or nil.
	ParentErr error
	// MissingBase is an image, or a commit that was not stored. It is the zero value if the content is complete.
	MissingBase grant.Base

	closers []func()
}

// Open returns the checkpoint with this number, or the newest for 0. Unlike checkpoints.Open, it goes on past damaged
// records, and returns the base layers of a workspace that was never saved. Errors: checkpoints.ErrNoCheckpoint,
// records.ErrPurged, and those of records.Series.Head.
func Open(ctx context.Context, store storage.Storage, d Directory, number int64) (*Opened, error) {
	own, ownErr := BestRecord(ctx, d.In(store))
	switch {
	case own.Number == 0:
		return nil, ownErr
	case own.Purged:
		return nil, records.ErrPurged
	}
	o := &Opened{RecordErr: ownErr}
	head := own
	if d.Recovered != "" {
		var err error
		head, err = BestRecord(ctx, d.Enclosing().In(store))
		if err != nil && !errors.Is(err, records.ErrDamaged) {
			return nil, err
		}
		o.RecordErr = errors.Join(ownErr, err)
	}
	if err := o.openBases(ctx, d.Enclosing().In(store), head); err != nil {
		return nil, err
	}
	if err := o.openChanges(ctx, checkpoints.Ref{Series: d.In(store), Head: &own, Number: number}); err != nil {
		return nil, errors.Join(err, o.RecordErr, o.ParentErr)
	}
	return o, nil
}

func (o *Opened) openBases(ctx context.Context, series records.Series, head records.Record) error {
	bases, err := FindBases(ctx, series, head)
	if errors.Is(err, checkpoints.ErrParentGone) || errors.Is(err, records.ErrDamaged) {
		o.ParentErr = err
		return nil
	}
	if err != nil {
		return err
	}
	o.Pinned = o.openLayer(bases, bases.Pinned)
	o.Snapshot = o.openLayer(bases, bases.Head.Snapshot)
	o.Base = o.openLayer(bases, bases.Head.Git)
	if o.Base == nil && head.Base.Source != "" {
		o.MissingBase = head.Base
	}
	return nil
}

func (o *Opened) openLayer(bases checkpoints.Bases, l records.Layer) *layer.Tree {
	if !l.Exists() {
		return nil
	}
	tree, closeLayer := bases.OpenLayer(l)
	o.closers = append(o.closers, closeLayer)
	return &tree
}

func (o *Opened) openChanges(ctx context.Context, ref checkpoints.Ref) error {
	isBare := ref.Number == 0 && len(ref.Head.Checkpoints) == 0 && !ref.Head.NeedsStart()
	switch {
	case isBare && o.Pinned != nil:
		o.Changes, o.Pinned = *o.Pinned, nil
		return nil
	case isBare && o.Snapshot != nil:
		o.Changes, o.Snapshot = *o.Snapshot, nil
		return nil
	case isBare && o.Base != nil:
		o.Changes, o.Base = *o.Base, nil
		return nil
	}
	checkpoint, err := checkpoints.OpenChanges(ctx, ref)
	if err != nil {
		return err
	}
	o.Changes = checkpoint.Changes
	o.closers = append(o.closers, checkpoint.Close)
	return nil
}

// Close frees the memory of the packs' indexes.
func (o *Opened) Close() {
	for _, closeTree := range o.closers {
		closeTree()
	}
}
