package checkpoints

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// ErrParentGone means that the store lacks the parent of a fork, or the fork's pin there. The restore of a backup can
// cause that. The fork's own directory is unaffected, so a node must keep its unsaved changes.
var ErrParentGone = errors.New("the checkpoint that the fork started from is no longer kept for it")

// ParentError is an error of reading the parent of a fork.
type ParentError struct {
	Parent records.Parent
	Err    error
}

func (e *ParentError) Error() string {
	return fmt.Sprintf("in the fork's parent %s: %v", e.Parent.Name, e.Err)
}

func (e *ParentError) Unwrap() error { return e.Err }

// Bases locates the layers beneath the checkpoints of a directory.
type Bases struct {
	// Series contains their packs, and Head is its head, which lists the Git base and the base snapshot. For a fork, both
	// are the parent's, and nothing else in Head may reach the fork's readers.
	Series records.Series
	Head   records.Record
	// Pinned is the parent's checkpoint, or the zero value unless the directory is a fork.
	Pinned records.Layer

	parent records.Parent
}

// FindBases returns the base layers of the directory with this head. It calls the storage only for a fork. Errors: a
// *ParentError with ErrParentGone, records.ErrDamaged, records.ErrNewer or an error of the storage.
func FindBases(ctx context.Context, series records.Series, head records.Record) (Bases, error) {
	return FindBasesWith(series, head, func(parent records.Series) (records.Record, error) { return parent.Head(ctx) })
}

// FindBasesWith returns the base layers of a directory, and calls readHead for the record of a fork's parent.
func FindBasesWith(series records.Series, head records.Record, readHead func(records.Series) (records.Record, error)) (_ Bases, err error) {
	if !head.IsFork() {
		return Bases{Series: series, Head: head}, nil
	}
	parent := head.Object.Parent
	b := Bases{Series: series.Sibling(parent.ID), parent: parent}
	if b.Head, err = readHead(b.Series); err != nil {
		return Bases{}, b.attribute(err)
	}
	// The pin is the parent's consent. Without it, the fork's record could name any directory of the namespace.
	_, isPinned := b.Head.PinOf(parent.Checkpoint).Forks[path.Base(series.Dir)]
	checkpoint, err := b.Head.Find(parent.Checkpoint, parent.Root)
	if err != nil || !isPinned {
		return Bases{}, b.attribute(ErrParentGone)
	}
	b.Pinned = records.Layer{Root: checkpoint.Root, Packs: b.Head.Packs, DiskBytes: checkpoint.DiskBytes}
	return b, nil
}

// attribute names the parent of a fork in an error of b.Series. It replaces the errors from which a caller would conclude
// that the fork itself is gone.
func (b Bases) attribute(err error) error {
	if err == nil || b.parent.ID == "" {
		return err
	}
	if errors.Is(err, records.ErrPurged) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, ErrNoCheckpoint) {
		err = ErrParentGone
	}
	return &ParentError{Parent: b.parent, Err: err}
}

// OpenLayer returns b.Pinned, b.Head.Snapshot or b.Head.Git, and reads no pack yet. The tree stays readable while a
// fork's parent saves and prunes.
func (b Bases) OpenLayer(l records.Layer) (_ layer.Tree, closeLayer func()) {
	tree, closeLayer := OpenLayer(b.Series, l)
	tree.Chunks = baseSource{chunks: tree.Chunks, bases: &b}
	return tree, closeLayer
}

// baseSource implements pack.Source for a layer that may be in a fork's parent.
type baseSource struct {
	chunks pack.Source
	bases  *Bases
}

func (s baseSource) Get(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
	chunk, err := s.chunks.Get(ctx, d, buf)
	return chunk, s.bases.attribute(err)
}

// Prefetch implements pack.Prefetcher.
func (s baseSource) Prefetch(ctx context.Context, list pack.ListFunc) error {
	return pack.Prefetch(ctx, s.chunks, list)
}

// CopyStart gives a fork that was never opened a checkpoint of another fork as its first one, and returns its new head.
// Both must have the same parent. The storage copies the packs that the checkpoint uses, so the caller reads no file
// data. Their other chunks cannot be reached from the fork, whose prunes and drops treat them like any unused chunk.
//
// It needs no lock, and can be repeated. Errors: records.ErrConflict if a prune of the origin has interfered,
// *DamageError, and those of [OpenChanges].
func CopyStart(ctx context.Context, from Ref, to records.Series) (records.Record, error) {
	head, err := liveHead(ctx, to)
	if err != nil || head.Newest().Exists() {
		return head, err
	}
	source, err := OpenChanges(ctx, from)
	if err != nil {
		return records.Record{}, err
	}
	defer source.Close()
	if head.WasOpened() || head.Object.Parent != source.Head.Object.Parent {
		return records.Record{}, errors.New("only a new fork with the same parent can start from the checkpoint of a fork")
	}
	if head.Listing.HasLeftovers {
		if head, err = to.DeleteLeftovers(ctx, head); err != nil {
			return records.Record{}, err
		}
	}
	next := head
	if next.Packs, err = linkUsedPacks(ctx, from.ownSeries(), source, to, head); err != nil {
		return records.Record{}, explainCopyError(ctx, from, source, err)
	}
	next.NeedsFullSave = len(onlyMarked(next.Packs)) > 0
	start := source.Checkpoint.SameContent()
	start.Added = pack.TotalSize(next.Packs)
	next.AddCheckpoint(start)
	next.Pins = []records.Pin{{Checkpoint: next.Newest().Number, IsStart: true}}
	// Without the lock, only the direct successor of head is certain to have these packs.
	return to.Commit(ctx, next)
}

// linkUsedPacks copies the packs that contain a chunk of a checkpoint into another series, on top of head.
func linkUsedPacks(ctx context.Context, from records.Series, source *Opened, to records.Series, head records.Record) ([]pack.Pack, error) {
	packs := marked(source.Record.Packs, source.Record.Missing)
	in, err := newInspector(ctx, from.Packs(), packs)
	if err != nil {
		return nil, err
	}
	defer in.close()
	chunks := in.reader.NewSet()
	isIntact, err := in.walk(ctx, source.Checkpoint.Root, func(d pack.Digest) { chunks.Add(d) })
	if err != nil {
		return nil, err
	}
	if !isIntact {
		return nil, fmt.Errorf("finding the chunks that are used: %w", pack.ErrDamaged)
	}
	used := usedPacks(packs, chunks)
	linked, err := linkLayer(ctx, from, records.Layer{Packs: used}, to, head)
	for i, p := range used { // so that no save of the fork relies on a damaged chunk
		linked.Packs[i].Damaged = p.Damaged
	}
	return linked.Packs, err
}
