// Package recordstest makes the workspace controller's changes to a store, for tests and the demo, which run a node
// agent without that controller.
package recordstest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Dir is the directory of a workspace or a snapshot on a shared volume. It need not exist.
type Dir struct {
	// Volume is the path of the shared volume.
	Volume    string
	Namespace string
	// Ref is "NAME@ID", as in a grant.
	Ref string
}

func (d Dir) ref() grant.ObjectRef {
	ref, _ := grant.ParseObjectRef(d.Ref) // Create refuses an invalid one
	return ref
}

func (d Dir) root() string { return filepath.Join(d.Volume, storedir.Root) }

// Path returns the directory's path.
func (d Dir) Path() string { return filepath.Join(d.root(), d.Series().Dir) }

// Series returns the directory's records. Its Storage is the whole store.
func (d Dir) Series() records.Series {
	return records.Series{Storage: storage.Local(d.root()), Dir: storedir.Dir(d.Namespace, d.ref().ID)}
}

// Create commits the first record, unless the directory has one.
func (d Dir) Create(ctx context.Context, kind records.Kind) error {
	ref, err := grant.ParseObjectRef(d.Ref)
	if err != nil {
		return fmt.Errorf("parsing %q: %w", d.Ref, err)
	}
	if err := os.MkdirAll(d.root(), 0o700); err != nil {
		return err
	}
	if _, err := d.Series().Head(ctx); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	_, err = d.Series().Commit(ctx, records.Record{Object: records.Object{Kind: kind, Namespace: d.Namespace, Name: ref.Name}})
	return err
}

// MakePruneDue makes the head look as if many packs had been added since the last prune. Its Pruned.Packs is not
// positive until the next one has ended.
func (d Dir) MakePruneDue(ctx context.Context) error {
	const packsPerPrune = 64 // as in package checkpoints
	_, err := d.Series().Update(ctx, func(r *records.Record) error {
		r.Pruned.Packs = -packsPerPrune
		return nil
	})
	return err
}

// RequestRewind makes the next rewind pending, to the checkpoint with this number, and returns the head.
func (d Dir) RequestRewind(ctx context.Context, target int64) (records.Record, error) {
	return d.Series().Update(ctx, func(r *records.Record) error { return r.RequestRewind(r.Rewind.Request+1, target, pack.Digest{}) })
}

// CancelRewind ends the pending rewind, if there is one.
func (d Dir) CancelRewind(ctx context.Context) error {
	_, err := d.Series().Update(ctx, func(r *records.Record) error { return r.FailRewind(r.Rewind.Request, "RequestCanceled", "") })
	return err
}

// RequestDrop makes the next drop pending, of all checkpoints but the newest, and returns the head.
func (d Dir) RequestDrop(ctx context.Context) (records.Record, error) {
	return d.Series().Update(ctx, func(r *records.Record) error { return r.RequestDrop(r.Drop.Request+1, 0, pack.Digest{}) })
}

// Retain marks the directory as that of a deleted object.
func (d Dir) Retain(ctx context.Context) error {
	_, err := d.Series().Update(ctx, func(r *records.Record) error {
		r.DeletedAt = time.Now().UTC()
		return nil
	})
	return err
}

// Purge commits a tombstone, and deletes the directory's content.
func (d Dir) Purge(ctx context.Context) error {
	_, err := d.Series().Update(ctx, func(r *records.Record) error {
		*r = r.Tombstone()
		return nil
	})
	if err != nil {
		return err
	}
	return d.Series().DeleteContent(ctx)
}
