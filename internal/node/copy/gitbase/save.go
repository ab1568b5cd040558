package gitbase

import (
	"context"
	"errors"
	"fmt"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/unpacked"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// ErrTooLarge means that the base would take more of the store than the workspace controller has charged for it.
var ErrTooLarge error = &grant.Refusal{
	Code:    grant.CodeLimitExceeded,
	Message: "the changes are stored, but not the Git base, which exceeds kinds.git.checkoutSize: have that limit raised",
}

var errLost error = &grant.Refusal{
	Code:    grant.CodeSaveFailed,
	Message: "the Git base cannot be stored, because the node has lost its checkout: mount it again while the Git server has the commit",
}

// Save stores the base of a workspace's copy if the store lacks it or has a damaged one, and returns the number of the
// newest record, or 0 if that is unknown. It must not run during another save of the workspace, whose session it shares.
// Errors: ErrTooLarge.
func (b *Bases) Save(ctx context.Context, rec overlay.Record, session *records.Session) (record int64, _ error) {
	writer := checkpoints.Writer{Series: unpacked.Directory(b.Store, rec), ID: rec.ID, Size: rec.Size}
	writer.Series.Session = session
	head, err := writer.Series.Head(ctx)
	if err != nil {
		return 0, fmt.Errorf("reading the newest record: %w", err)
	}
	switch {
	case !head.IsLockedBy(rec.ID): // the next writer stores it
		return 0, nil
	case !head.NeedsGit(), unpacked.IsIncomplete(rec.BaseDir):
		return head.Number, nil
	}
	base, err := b.open(rec)
	if err != nil {
		return head.Number, err
	}
	defer base.Close()
	write := func(to pack.Sink) (layer.Result, error) { return writeTree(ctx, to, base, rec) }
	stored, err := writer.StoreGit(ctx, b.maxStoredBytes(head), write)
	if errors.Is(err, pack.ErrLimit) {
		return head.Number, ErrTooLarge
	}
	return stored.Number, err
}

// open opens the base in its cache, because a save after a reboot has no mount of it.
func (b *Bases) open(rec overlay.Record) (*beneath.Dir, error) {
	dir, err := b.Trees.Current(rec)
	if err != nil {
		return nil, err
	}
	if dir == "" {
		dir = b.Checkouts.Dir(rec.BaseKey, rec.Name())
	}
	if dir == "" {
		return nil, errLost
	}
	return beneath.OpenRoot(dir)
}

// writeTree stores the base of a copy as a tree.
func writeTree(ctx context.Context, to pack.Sink, base *beneath.Dir, rec overlay.Record) (layer.Result, error) {
	var omission error
	options := upperdir.SaveOptions{
		Header: layer.Header{Base: rec.Base, Owner: rec.Owner},
		Omitted: func(path string, why layer.Reason) {
			omission = fmt.Errorf("%.100q cannot be stored because %s", path, why)
		},
	}
	result, err := upperdir.Save(ctx, to, upperdir.Stack{Upper: base}, options)
	if err != nil {
		return layer.Result{}, err
	}
	// A checkout that an administrator has deleted meanwhile would seem to have fewer files.
	if err := mountcheck.ReadDir(base); err != nil {
		return layer.Result{}, errLost
	}
	return result, omission
}

// maxStoredBytes limits the packs of a new base. The workspace controller charges the size limit of a checkout until a
// base is stored, and that base's size afterwards.
func (b *Bases) maxStoredBytes(head records.Record) int64 {
	charged := max(b.Checkouts.MaxBytes(), pack.TotalSize(head.Git.Packs))
	// Incompressible files take a few percent more in packs than on a disk, and every allowed checkout should fit.
	return charged + charged/16
}
