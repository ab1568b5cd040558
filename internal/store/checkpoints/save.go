package checkpoints

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

var errNoTree = errors.New("a save without a parent has stored no tree")

// SaveOptions configures [Writer.Save].
type SaveOptions struct {
	// Final marks the last save of a copy. If that lacks room even without the history, it exceeds the bound.
	Final bool
	// Note is that of the new checkpoint. If it differs from the newest one's, an unchanged tree adds a checkpoint too.
	Note string
	// Automatic is that of the new checkpoint.
	Automatic bool
}

// WriteFunc stores a tree, and describes it. It may assume that the sink contains all chunks of the tree whose root is parent,
// unless that is zero. It returns a zero Root if nothing has changed since parent. [Writer.Save] sets Number, SavedAt,
// Added, Note and Automatic.
type WriteFunc func(to pack.Sink, parent pack.Digest) (records.Checkpoint, error)

// Parent returns the root with which the writer of head may compare its copy. That is zero if there is no checkpoint, or
// if the store may have lost a chunk of it. The next save must then offer every chunk again.
func Parent(head records.Record) pack.Digest {
	if head.NeedsFullSave || hasUnmarked(head.Packs, head.Missing) {
		return pack.Digest{}
	}
	return head.Newest().Root
}

// Save commits the tree that write stores, and returns the new head. An unchanged tree adds no checkpoint unless it has a
// new note, but the chunks that replace damaged ones are committed. head is the newest record that the caller knows.
// If that is a result of records.Series.Head, it must be a recent one, because the save starts from it.
//
// If the save would exceed the workspace's bound, older checkpoints are dropped, and write is called again. A full volume
// drops none, because any user can fill it. After an error, the save may have been committed all the same. Errors:
// ErrNotLocked, pack.ErrLimit, storage.ErrFull, those of write and of [Writer.Update].
func (w Writer) Save(ctx context.Context, head records.Record, o SaveOptions, write WriteFunc) (records.Record, error) {
	write = withOptions(write, o)
	return w.withinBound(ctx, head, o.Final, func(head records.Record, capacity int64) (records.Record, error) {
		return w.save(ctx, head, capacity, write)
	})
}

func withOptions(write WriteFunc, o SaveOptions) WriteFunc {
	return func(to pack.Sink, parent pack.Digest) (records.Checkpoint, error) {
		checkpoint, err := write(to, parent)
		checkpoint.Note, checkpoint.Automatic = o.Note, o.Automatic
		return checkpoint, err
	}
}

// addFunc commits new packs on top of a result of begin, and returns the new head. It fails with pack.ErrLimit if the
// checkpoints' packs would then have more than capacity bytes.
type addFunc func(head records.Record, capacity int64) (records.Record, error)

// withinBound tries add with the room that is left, and then prunes more and more of the history until the new packs fit.
// known is a recently read head, or zero. With mayExceed, the last attempt has no limit.
func (w Writer) withinBound(ctx context.Context, known records.Record, mayExceed bool, add addFunc) (records.Record, error) {
	if w.isPruneOverdue(known) {
		// A prune that fails must not keep the changes from being saved. If they need its room, its error returns below.
		known, _ = w.Prune(ctx, known)
	}
	head, err := w.beginFrom(ctx, known)
	if err != nil {
		return records.Record{}, err
	}
	stored, err := w.usage(ctx, head)
	if err != nil {
		return records.Record{}, err
	}
	first := routine
	if isPruned := pack.TotalSize(head.Packs) <= w.limits(head).routineGoal().packBytes; isPruned {
		first = downToBudget
	}
	added, err := add(head, w.limits(head).capacity(stored))
	for u := first; u <= lastResort && errors.Is(err, pack.ErrLimit); u++ {
		head, err = w.prune(ctx, func(r records.Record) goal { return w.limits(r).goalForRoom(u, stored) })
		if err != nil {
			return records.Record{}, fmt.Errorf("making room in the store: %w", err)
		}
		capacity := w.limits(head).capacity(stored)
		if mayExceed && u == lastResort {
			capacity = pack.NoLimit
		}
		added, err = add(head, capacity)
	}
	return added, err
}

func (w Writer) usage(ctx context.Context, head records.Record) (records.Usage, error) {
	if head.Listing.Exists() {
		return head.Listing.Usage, nil
	}
	return w.Series.Usage(ctx)
}

// save saves on top of a result of begin. Afterwards the checkpoints' packs have at most capacity bytes.
func (w Writer) save(ctx context.Context, head records.Record, capacity int64, write WriteFunc) (records.Record, error) {
	saved, err := w.trySave(ctx, head, capacity, write)
	if errors.Is(err, records.ErrConflict) { // a pack was found damaged meanwhile, and the copy can still replace it
		if head, err = w.begin(ctx); err != nil {
			return records.Record{}, err
		}
		saved, err = w.trySave(ctx, head, capacity, write)
	}
	if err != nil {
		return records.Record{}, err
	}
	if head.NeedsFullSave {
		return w.reviewDamage(ctx, saved), nil
	}
	return saved, nil
}

func (w Writer) trySave(ctx context.Context, head records.Record, capacity int64, write WriteFunc) (records.Record, error) {
	started := time.Now().UTC()
	checkpoint, added, err := w.writeChanges(ctx, head, capacity, write)
	if err != nil {
		return records.Record{}, err
	}
	if isUnchanged := !checkpoint.Exists(); isUnchanged {
		note := checkpoint.Note
		switch {
		case len(added) > 0:
		case head.NeedsNote(note):
			return w.Update(ctx, func(r *records.Record) error { return r.AddNote(note) })
		default:
			return head, nil
		}
		checkpoint = head.Newest().SameContent()
		checkpoint.Note = note
	}
	checkpoint.SavedAt = started
	checkpoint.Added = pack.TotalSize(added)
	return w.replace(ctx, head, w.contentAfterSave(head, checkpoint, added))
}

// writeChanges writes the chunks that head lacks into new packs, and returns those with the result of write.
func (w Writer) writeChanges(
	ctx context.Context, head records.Record, capacity int64, write WriteFunc,
) (checkpoint records.Checkpoint, added []pack.Pack, _ error) {
	// Only the head says which packs the store has. A cached index says what one of those contains.
	dir := w.Series.Packs()
	dir.CacheUse = pack.Prefer
	existing, err := pack.Open(ctx, dir, head.Packs)
	if err != nil {
		return records.Checkpoint{}, nil, fmt.Errorf("reading the packs' indexes: %w", err)
	}
	defer existing.Close()
	options := pack.WriterOptions{
		Existing: existing, NewName: head.NewPackName, PackSize: w.limits(head).packSize(),
		MaxBytes: max(capacity-pack.TotalSize(head.Packs), 0),
	}
	added, err = writePacks(ctx, w.Series.Packs(), options, func(to *pack.Writer) (err error) {
		checkpoint, err = write(to, Parent(head))
		if lacksTree := head.NeedsFullSave && !checkpoint.Exists(); err == nil && lacksTree {
			return errNoTree
		}
		return err
	})
	if err != nil {
		return records.Checkpoint{}, nil, fmt.Errorf("writing the workspace's changes: %w", err)
	}
	return checkpoint, added, nil
}

func (w Writer) contentAfterSave(head records.Record, checkpoint records.Checkpoint, added []pack.Pack) content {
	next := contentOf(head)
	next.packs = slices.Concat(head.Packs, added)
	next.needsFullSave = false
	if checkpoint.Root != head.Newest().Root || head.NeedsNote(checkpoint.Note) {
		next.added = checkpoint
	}
	if hasNothingToPrune := len(head.Packs) == 0 && checkpoint.Added <= w.Size; hasNothingToPrune {
		next.pruned = w.limits(head).pruned(added)
	}
	return next
}
