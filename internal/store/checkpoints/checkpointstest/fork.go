package checkpointstest

import (
	"context"
	"path"

	"github.com/datalayer/node-mounts/internal/store/records"
)

// Fork makes an existing directory without content a fork of the newest checkpoint of origin, and pins it in the parent,
// as the workspace controller does. If origin is a fork too, the caller continues with checkpoints.CopyStart.
func Fork(ctx context.Context, origin, fork records.Series) error {
	from, err := origin.Head(ctx)
	if err != nil {
		return err
	}
	newest := from.Newest()
	start := records.CheckpointRef{ID: path.Base(origin.Dir), Name: from.Object.Name, Checkpoint: newest.Number, Root: newest.Root}
	parent := records.Parent{CheckpointRef: start, DiskBytes: newest.DiskBytes}
	if from.IsFork() {
		parent = from.Object.Parent
	}
	head, err := fork.Update(ctx, func(r *records.Record) error {
		r.Base = from.Base
		r.Object.Parent = parent
		r.Object.Origin.Fork = start
		r.Object.Temporary = true
		return nil
	})
	if err != nil {
		return err
	}
	pin := records.Pin{Checkpoint: parent.Checkpoint, Forks: map[string]string{path.Base(fork.Dir): head.Object.Name}}
	_, err = fork.Sibling(parent.ID).Update(ctx, func(r *records.Record) error { return r.AddPin(pin, parent.Root) })
	return err
}
