package checkpoints

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// FindOverwritten returns what a workspace's newest checkpoint has gained since the last state that a fork knows, and
// what a promotion of that fork would therefore drop. Both refs need their Head.
//
// Errors: ErrNoCheckpoint if that state is no longer kept, and those of [OpenBases] and of package diff.
func FindOverwritten(ctx context.Context, workspace, fork Ref, rules diff.Protection) (found records.Overwritten, _ error) {
	if !workspace.Head.Newest().Exists() {
		return found, nil
	}
	own, err := OpenBases(ctx, workspace)
	if err != nil {
		return found, err
	}
	defer own.Close()
	known, err := knownState(ctx, own, workspace, fork)
	if err != nil {
		return found, fmt.Errorf("finding the state that the fork has started from: %w", err)
	}
	defer known.Close()
	if known.Checkpoint.Root == own.Head.Newest().Root {
		return found, nil
	}
	newest, err := own.Other(0, pack.Digest{})
	if err != nil {
		return found, err
	}
	from, err := known.View(ctx)
	if err != nil {
		return found, err
	}
	to, err := newest.View(ctx)
	if err != nil {
		return found, err
	}
	leftOut, err := diff.Edits(ctx, from, to, rules, found.Changed.Add)
	for _, name := range leftOut.First {
		found.Ignored.Add(name)
	}
	found.Ignored.More += int64(leftOut.Count - len(leftOut.First))
	for errors.Unwrap(err) != nil { // the wrappers name the file, and the error is shown in the workspace's status
		err = errors.Unwrap(err)
	}
	return found, err
}

// knownState returns the newest state of a workspace whose work the fork contains or has replaced already. own is the
// workspace's base layers. Where the history cannot tell, it returns an older state, from which more has changed.
func knownState(ctx context.Context, own *Opened, workspace, fork Ref) (*Opened, error) {
	ownID := path.Base(workspace.Series.Dir)
	forkID := path.Base(fork.Series.Dir)
	if promoted := lastPromotion(own.Head, forkID); promoted.Exists() {
		return own.Other(promoted.Number, promoted.Root)
	}
	ownOrigin, forkOrigin := own.Head.Object.Origin.Fork, fork.Head.Object.Origin.Fork
	switch parent := fork.Head.Object.Parent; {
	case !own.Head.IsFork():
		return own.Other(parent.Checkpoint, parent.Root)
	case ownOrigin.ID == forkID, ownOrigin == forkOrigin:
		return own.Start()
	case forkOrigin.ID != ownID:
		return own, nil // both lie above the same pinned checkpoint
	}
	// Nothing pins the origin's checkpoint of a fork of a fork, but that fork has a copy.
	bases, err := OpenBases(ctx, fork)
	if err != nil {
		return nil, err
	}
	return bases.Start()
}

// lastPromotion returns the checkpoint of the last promotion of a fork that no rewind has undone, or the zero value if
// none is kept.
func lastPromotion(head records.Record, forkID string) records.Checkpoint {
	ancestor := head.Newest().Number
	for _, c := range slices.Backward(head.Checkpoints) {
		switch {
		case c.Number > ancestor:
		case c.PromotedFromID == forkID:
			return c
		case c.RewoundTo != 0:
			ancestor = c.RewoundTo
		}
	}
	return records.Checkpoint{}
}

// View returns the files of the checkpoint, or those of the base layers if o has none.
func (o *Opened) View(ctx context.Context) (*view.View, error) {
	if !o.Checkpoint.Exists() {
		return view.OpenLower(ctx, o.Content, cmp.Or(o.Head.Base, o.Head.Object.Origin.Base)) // only an opened workspace has Base
	}
	return view.Open(ctx, o.Content)
}
