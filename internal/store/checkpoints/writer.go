// Package checkpoints saves, rewinds, prunes, drops, reads and checks the content of one directory of the store. It
// joins the records (package records), the packs that they list (package pack), and the trees in those packs (package
// layer). docs/design/store.md#checkpoints gives the reasons for this design, and the arithmetic of its limit on
// storage.
//
// Every change has the same three steps: write new packs, commit a record that lists them, and delete the packs that
// this record has dropped. A crash at any point leaves only packs that no record lists, and the next change deletes those
// before it writes.
package checkpoints

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// maxAttempts limits how often an operation starts again because of another's commit.
const maxAttempts = 8

// ErrNotLocked means that another writer has taken the lock, or that this one has released it.
var ErrNotLocked = errors.New("the writer no longer has the workspace's lock")

// Writer is the holder of a directory's lock. Only one of its methods may run at a time, because each deletes the packs
// that are not committed yet.
type Writer struct {
	// Series should have the same Session for all calls. Without one, each save or prune starts with a commit.
	Series records.Series
	// ID is the records.Writer.ID of the lock, or the records.Record.ControllerLock.
	ID string
	// Size is that of the workspace in bytes. The series takes at most grant.StoreFactor times that, the budget of
	// its history, and its base layers.
	Size int64
	// MergeSlots limits the process's large merges for promotions, unless it is nil. See layer.Merge.
	MergeSlots *semaphore.Weighted

	isRecovered bool
}

// Recovered returns the Writer of the changes that w saves after a takeover, which keeps only its newest checkpoint. The
// caller commits the first record of that series, with w.ID as its writer.
func (w Writer) Recovered() Writer {
	return Writer{Series: w.Series.Recovered(w.ID), ID: w.ID, Size: w.Size, isRecovered: true}
}

// Update commits a change if the writer still holds the lock, and returns the new head. Errors: ErrNotLocked, and those
// of records.Series.Update.
func (w Writer) Update(ctx context.Context, change func(*records.Record) error) (records.Record, error) {
	return w.Series.Update(ctx, func(r *records.Record) error {
		if err := w.checkLock(*r); err != nil {
			return err
		}
		return change(r)
	})
}

func (w Writer) checkLock(r records.Record) error {
	if r.Purged {
		return records.ErrPurged
	}
	hasControllerLock := r.ControllerLock != "" && r.ControllerLock == w.ID
	if !r.IsLockedBy(w.ID) && !hasControllerLock {
		return ErrNotLocked
	}
	return nil
}

// FencePendingCommits makes sure that no commit which the writer has abandoned can still take effect, and returns the
// head. If such a commit or another's arrives first, the result includes it. Errors: those of [Writer.Update].
func (w Writer) FencePendingCommits(ctx context.Context, head records.Record) (records.Record, error) {
	return w.retryFrom(ctx, head, w.Series.FencePendingCommits)
}

// retryFrom calls step with head, and with the new one after each conflict, as long as that holds the writer's lock.
func (w Writer) retryFrom(
	ctx context.Context, head records.Record, step func(context.Context, records.Record) (records.Record, error),
) (records.Record, error) {
	for range records.MaxAttempts {
		if err := w.checkLock(head); err != nil {
			return records.Record{}, err
		}
		next, err := step(ctx, head)
		if !errors.Is(err, records.ErrConflict) {
			return next, err
		}
		if head, err = w.Series.Head(ctx); err != nil {
			return records.Record{}, err
		}
	}
	return records.Record{}, records.ErrConflict
}

// begin returns the head on top of which the writer may add packs. Nothing is left of its earlier attempts then, none
// of them can still be committed, and the packs that are missing are marked as damaged.
func (w Writer) begin(ctx context.Context) (records.Record, error) {
	head, err := w.Series.Head(ctx)
	if err != nil {
		return records.Record{}, err
	}
	return w.retryFrom(ctx, head, w.tryBegin)
}

// beginFrom prepares the series for new packs, and returns its head. known is a recently read head, which saves a
// listing, or zero.
func (w Writer) beginFrom(ctx context.Context, known records.Record) (records.Record, error) {
	if !known.Listing.Exists() {
		return w.begin(ctx)
	}
	return w.retryFrom(ctx, known, w.tryBegin)
}

func (w Writer) tryBegin(ctx context.Context, head records.Record) (_ records.Record, err error) {
	if head.Listing.HasLeftovers {
		if head, err = w.Series.DeleteLeftovers(ctx, head); err != nil {
			return records.Record{}, err
		}
	}
	head, err = w.Series.FencePendingCommits(ctx, head)
	if err != nil || !hasUnmarked(head.Packs, head.Missing) {
		return head, err
	}
	next := contentOf(head)
	next.packs = marked(head.Packs, head.Missing)
	next.needsFullSave = true
	return w.replace(ctx, head, next)
}

// content is the part of a record that saves and prunes change.
type content struct {
	checkpoints   []records.Checkpoint
	packs         []pack.Pack
	needsFullSave bool
	pruned        records.Pruned
	// added, unless it is the zero value, is a new checkpoint. Its commit numbers it, and thins the others.
	added records.Checkpoint
	// droppedForSpace are reported in the record by the commit that drops them.
	droppedForSpace []records.Checkpoint
}

func contentOf(r records.Record) content {
	return content{checkpoints: r.Checkpoints, packs: r.Packs, needsFullSave: r.NeedsFullSave, pruned: r.Pruned}
}

// equal ignores added and droppedForSpace.
func (c content) equal(other content) bool {
	sameNumber := func(a, b records.Checkpoint) bool { return a.Number == b.Number }
	sameCheckpoints := slices.EqualFunc(c.checkpoints, other.checkpoints, sameNumber)
	sameMarks := c.needsFullSave == other.needsFullSave && c.pruned == other.pruned
	return sameCheckpoints && sameMarks && slices.Equal(c.packs, other.packs)
}

// isIn reports whether r has this content.
func (c content) isIn(r records.Record) bool {
	if !c.added.Exists() {
		return c.equal(contentOf(r))
	}
	hasAdded := r.Newest().Root == c.added.Root && r.Newest().SavedAt.Equal(c.added.SavedAt)
	c.checkpoints = r.Checkpoints
	return hasAdded && c.equal(contentOf(r))
}

// dropsProtected reports whether c lacks a checkpoint that r protects.
func (c content) dropsProtected(r records.Record) bool {
	return slices.ContainsFunc(r.Checkpoints, func(old records.Checkpoint) bool {
		isSame := func(kept records.Checkpoint) bool { return kept.Number == old.Number }
		return r.IsProtected(old) && !slices.ContainsFunc(c.checkpoints, isSame)
	})
}

// replace commits new content in place of that of head, and deletes the packs that it has dropped. Others may have
// committed since head. The error is records.ErrConflict if they have marked a pack, or if one has gone missing, because
// next may rely on it, and if they have protected a checkpoint that next lacks, or have raised the budget for it.
func (w Writer) replace(ctx context.Context, head records.Record, next content) (records.Record, error) {
	committed, err := w.Update(ctx, func(r *records.Record) error {
		switch {
		case hasUnmarked(next.packs, r.Missing):
			return records.ErrConflict
		case next.isIn(*r): // perhaps through a commit whose result was lost
			return records.ErrUnchanged
		case !contentOf(*r).equal(contentOf(head)), next.dropsProtected(*r):
			return records.ErrConflict
		case len(next.droppedForSpace) > 0 && w.limits(*r).budget > w.limits(head).budget:
			return records.ErrConflict
		}
		r.Checkpoints = next.checkpoints
		r.Packs = next.packs
		r.NeedsFullSave = next.needsFullSave
		if r.AwaitsRepair() && !r.NeedsFullSave {
			r.Rollback.Repaired = true
		}
		r.Pruned = next.pruned
		r.ReportDropped(next.droppedForSpace)
		if w.isRecovered {
			r.Keep = records.Keep{Last: 1}
		}
		if next.added.Exists() {
			r.AddCheckpoint(next.added)
		}
		return nil
	})
	if err != nil {
		w.discard(ctx, next.packs, head)
		return records.Record{}, err
	}
	if hasDropped(head.Packs, committed.Packs) {
		// Without the space of those packs, the next step could exceed the bound.
		return committed, w.Series.DeleteUnused(ctx, committed)
	}
	return committed, nil
}

// discard deletes the packs that were written on top of parent, after their commit has failed. That commit may have
// taken effect all the same, so the head decides. After an error, the packs remain as leftovers.
func (w Writer) discard(ctx context.Context, packs []pack.Pack, parent records.Record) {
	head, err := w.Series.Head(ctx)
	if err != nil {
		return
	}
	if w.checkLock(head) == nil {
		_, _ = w.Series.DeleteLeftovers(ctx, head)
		return
	}
	// A later record has ended the lock, so no commit of this writer can become the head any more.
	listed := namesOf(slices.Concat(parent.AllPacks(), head.AllPacks()))
	for _, p := range packs {
		if !listed[p.Name] {
			_ = w.deletePack(ctx, p)
		}
	}
}

func (w Writer) deletePack(ctx context.Context, p pack.Pack) error {
	if err := w.Series.Storage.Delete(ctx, path.Join(w.Series.Packs().Path, p.Name)); err != nil {
		return fmt.Errorf("deleting a pack: %w", err)
	}
	return nil
}

// writePacks returns the new packs with the chunks that write has stored. After an error, it deletes them.
func writePacks(ctx context.Context, dir pack.Dir, o pack.WriterOptions, write func(*pack.Writer) error) ([]pack.Pack, error) {
	writer := pack.NewWriter(dir, o)
	defer writer.Abort(ctx)
	if err := write(writer); err != nil {
		return nil, err
	}
	return writer.Finish(ctx)
}
