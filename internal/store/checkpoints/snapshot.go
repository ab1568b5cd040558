package checkpoints

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// SnapshotOptions configures [Snapshot].
type SnapshotOptions struct {
	// MaxBytes limits the snapshot's packs, including those of the Git base and those that it shares with its source.
	MaxBytes int64
	// Progress, unless it is nil, is called after each pack with the bytes of the checkpoint. Its error ends the copy.
	Progress func(done, total int64) error
	// MergeSlots limits the process's large merges, unless it is nil. See layer.Merge.
	MergeSlots *semaphore.Weighted
}

// Snapshot stores a checkpoint as the content of a snapshot's directory in the same storage. It merges the checkpoint with
// its base snapshot, and that of a fork with its parent's. It verifies every chunk, links the packs that it uses entirely,
// and rewrites the others, which hold deleted files. The writers of the source and its parent may save and prune meanwhile.
//
// It returns the head of the snapshot, at once if that is complete already. It holds that directory's lock meanwhile, and
// takes it from an earlier attempt, which then fails with ErrNotLocked. After an error, it deletes its packs.
//
// Errors: *DamageError, pack.ErrLimit, layer.ErrTooLarge, and those of [Open] and records.Series.Update.
func Snapshot(ctx context.Context, from Ref, to records.Series, o SnapshotOptions) (created records.Record, err error) {
	if o.Progress == nil {
		o.Progress = func(int64, int64) error { return nil }
	}
	for range maxAttempts {
		created, err = trySnapshot(ctx, from, to, o)
		if !errors.Is(err, records.ErrConflict) {
			break
		}
		from.Head = nil
	}
	return created, err
}

func (d *draft) copyFrom(ctx context.Context, from Ref) error {
	source, err := Open(ctx, from)
	if err != nil {
		return err
	}
	defer source.Close()
	d.base = source.Head.Base
	if err := d.linkGit(ctx, source.Bases); err != nil {
		return err
	}
	return explainCopyError(ctx, from, source, d.copyCheckpoint(ctx, from, source))
}

// explainCopyError finds out why a copy of source has lacked data, and returns records.ErrConflict for a prune and a
// *DamageError for damage. It returns any other copyErr, and nil, as it is.
func explainCopyError(ctx context.Context, from Ref, source *Opened, copyErr error) error {
	if lacksData := errors.Is(copyErr, pack.ErrDamaged) || errors.Is(copyErr, fs.ErrNotExist); !lacksData {
		return copyErr
	}
	if err := checkNotPruned(ctx, from.ownSeries(), source.Record); err != nil {
		return err
	}
	if source.Pinned != nil {
		if err := explainInParent(ctx, source.Bases); err != nil {
			return source.Bases.attribute(err)
		}
	}
	from.Number = source.Checkpoint.Number
	if err := explainDamage(ctx, from); err != nil {
		return err
	}
	return copyErr
}

func explainInParent(ctx context.Context, b Bases) error {
	if err := checkNotPruned(ctx, b.Series, b.Head); err != nil {
		return err
	}
	return explainDamage(ctx, Ref{Series: b.Series, Number: b.parent.Checkpoint})
}

func (d *draft) copyCheckpoint(ctx context.Context, from Ref, source *Opened) error {
	bases := source.Bases
	others := origins{
		{dir: from.ownSeries().Packs(), packs: source.Record.Packs},
		{dir: bases.Series.Packs(), packs: bases.Pinned.Packs},
		{dir: bases.Series.Packs(), packs: bases.Head.Snapshot.Packs},
	}
	defer others.close()
	if err := others.open(ctx); err != nil {
		return err
	}
	tree, err := d.merge(ctx, source.Content, others)
	if err != nil {
		return fmt.Errorf("merging the checkpoint with its base layers: %w", err)
	}
	header, err := layer.ReadHeader(ctx, tree)
	if err != nil {
		return fmt.Errorf("reading the checkpoint's root: %w", err)
	}
	if header.Git != d.git.Root {
		withGit, err := d.writeTree(ctx, func(to pack.Sink) (layer.Result, error) { return layer.WithGit(ctx, to, tree, d.git.Root) })
		if err != nil {
			return fmt.Errorf("writing the snapshot's root: %w", err)
		}
		tree = withGit
	}
	// A snapshot can be shared, so it has neither the note nor the numbers of the workspace's history.
	d.checkpoint = source.Checkpoint.SameContent()
	d.checkpoint.SavedAt = source.Checkpoint.SavedAt
	d.checkpoint.Root = tree.Root
	d.checkpoint.DiskBytes = header.DiskBytes
	return d.gather(ctx, others)
}

// merge returns one tree for all layers of c above its base. It reads them from chunks, whose indexes are in memory already.
func (d *draft) merge(ctx context.Context, c layer.Content, chunks pack.Source) (layer.Tree, error) {
	layers := layer.Content{Changes: layer.Tree{Chunks: chunks, Root: c.Changes.Root}}
	if c.Pinned == nil && c.Snapshot == nil {
		return layers.Changes, nil
	}
	if c.Pinned != nil {
		layers.Pinned = &layer.Tree{Chunks: chunks, Root: c.Pinned.Root}
	}
	if c.Snapshot != nil {
		layers.Snapshot = &layer.Tree{Chunks: chunks, Root: c.Snapshot.Root}
	}
	return d.writeTree(ctx, func(to pack.Sink) (layer.Result, error) {
		// A snapshot's status cannot list omissions, and the user can still move the path.
		var omission error
		merged, err := layer.Merge(ctx, to, layers, d.MergeSlots, func(path string, why layer.Reason) {
			omission = fmt.Errorf("%w: %.100q cannot be stored because %s: move or delete it", layer.ErrTooLarge, path, why)
		})
		return merged, errors.Join(err, omission)
	})
}

// writeTree adds packs with the chunks that write stores. The tree that it returns can read only those.
func (d *draft) writeTree(ctx context.Context, write LayerFunc) (layer.Tree, error) {
	written, err := writeLayer(ctx, d.writer.Series, d.head, d.room(), write)
	if err != nil {
		return layer.Tree{}, err
	}
	d.packs = append(d.packs, written.Packs...)
	return layer.Tree{Chunks: layerSource(d.writer.Series, written), Root: written.Root}, nil
}
