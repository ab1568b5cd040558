package unpacked

import (
	"context"
	"errors"
	"fmt"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// OpenPinned unpacks the checkpoint that a fork has started from into trees.
//
// A new copy always looks for its pin in the parent's record, even if the node has the checkpoint: that is what
// authorizes the Pod. An existing copy keeps its checkpoint, whatever becomes of the parent.
func (o *Origin) OpenPinned(ctx context.Context, trees *Trees, rec overlay.Record) (dir string, _ error) {
	dir, err := trees.Current(rec)
	if dir != "" || err != nil {
		return dir, err
	}
	bases, err := o.Find(ctx, rec)
	if err != nil {
		return "", fmt.Errorf("looking for the checkpoint that the fork started from: %w", err)
	}
	if bases.Head.Snapshot.Exists() && !rec.HasSnapshot() {
		return "", refuse(grant.CodeWorkspaceRefused, "the fork's parent %s starts from a snapshot: give the mount that snapshot", rec.Parent.Name)
	}
	dir, err = trees.Get(ctx, rec, Source{Bases: bases, Layer: bases.Pinned, Family: rec.Parent.ID})
	if errors.Is(err, layer.ErrDamaged) {
		return "", ExplainDamage(ctx, o.Store, rec, "the forked checkpoint")
	}
	return dir, err
}

// ExplainParent returns a *grant.Refusal if err means that the parent of a fork is gone or unreadable, and otherwise err.
func ExplainParent(err error) error {
	inParent, ok := errors.AsType[*checkpoints.ParentError](err)
	switch {
	case !ok:
		return err
	case errors.Is(err, checkpoints.ErrParentGone), errors.Is(err, records.ErrDamaged):
		return refuse(grant.CodeWorkspaceRefused, "%v: restore the parent from a backup, or delete the fork", inParent)
	case errors.Is(err, records.ErrNewer):
		return refuse(grant.CodeWorkspaceRefused, "%v", inParent)
	}
	return err
}
