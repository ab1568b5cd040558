package recordstest

import (
	"context"
	"fmt"

	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// newestRef names the newest checkpoint of head, which is the directory's.
func (d Dir) newestRef(head records.Record) records.CheckpointRef {
	return records.CheckpointRef{ID: d.ref().ID, Name: d.ref().Name, Checkpoint: head.Newest().Number, Root: head.Newest().Root}
}

// CreateFork creates the directory as a fork of the newest checkpoint of origin, which may be a fork itself. The fork's
// grant is that of origin, with d.Ref as its workspace.
func (d Dir) CreateFork(ctx context.Context, origin Dir) error {
	head, err := origin.Series().Head(ctx)
	if err != nil {
		return fmt.Errorf("reading the fork's origin: %w", err)
	}
	from := origin.newestRef(head)
	parent := records.Parent{CheckpointRef: from, DiskBytes: head.Newest().DiskBytes}
	if head.IsFork() {
		parent = head.Object.Parent
	}
	object := records.Object{
		Kind: records.KindWorkspace, Namespace: d.Namespace, Name: d.ref().Name, Temporary: true, Parent: parent, Origin: records.Origin{Fork: from},
	}
	if _, err := d.Series().Commit(ctx, records.Record{Object: object, Base: head.Base, Generation: head.Generation}); err != nil {
		return fmt.Errorf("committing the fork's first record: %w", err)
	}
	pin := records.Pin{Checkpoint: parent.Checkpoint, Forks: map[string]string{d.ref().ID: object.Name}}
	if _, err := d.Series().Sibling(parent.ID).Update(ctx, func(r *records.Record) error { return r.AddPin(pin, parent.Root) }); err != nil {
		return fmt.Errorf("pinning the parent's checkpoint: %w", err)
	}
	if head.IsFork() {
		_, err = checkpoints.CopyStart(ctx, checkpoints.Ref{Series: origin.Series(), Number: from.Checkpoint}, d.Series())
	}
	return err
}

// RequestPromotion makes the promotion of a fork's newest checkpoint pending, and returns the head.
func (d Dir) RequestPromotion(ctx context.Context, fork Dir) (records.Record, error) {
	head, err := fork.Series().Head(ctx)
	if err != nil {
		return records.Record{}, fmt.Errorf("reading the fork: %w", err)
	}
	return d.Series().Update(ctx, func(r *records.Record) error { return r.RequestPromotion(r.Rewind.Request+1, fork.newestRef(head)) })
}

// CreateSnapshot creates the directory as a snapshot of a workspace's newest checkpoint, and returns its head.
func (d Dir) CreateSnapshot(ctx context.Context, of Dir) (records.Record, error) {
	if err := d.Create(ctx, records.KindSnapshot); err != nil {
		return records.Record{}, err
	}
	return checkpoints.Snapshot(ctx, checkpoints.Ref{Series: of.Series()}, d.Series(), checkpoints.SnapshotOptions{MaxBytes: pack.NoLimit})
}
