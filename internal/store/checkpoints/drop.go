package checkpoints

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// ErrRewindPending means that a drop must wait, because it would take the target of a pending rewind, or the packs
// of a pending promotion.
var ErrRewindPending = errors.New("a rewind to one of the checkpoints is pending")

// DropHistory carries out the pending drop with this request number, and returns the head, whose Drop has the result.
// When that is a success, no file of the series contains a chunk, a path or a note that only the dropped checkpoints had.
// Recovered changes and base layers stay as they are. After an error the request is still pending, and the next call
// continues, also that of another holder of the lock.
//
// It refuses while a checkpoint that stays is damaged. The chunks beneath a lost listing look unused, so it could not tell
// what to remove. Errors: *DamageError, ErrRewindPending, storage.ErrFull, and those of [Writer.Update].
func (w Writer) DropHistory(ctx context.Context, request int64) (head records.Record, err error) {
	for range maxAttempts {
		head, err = w.tryDrop(ctx, request)
		if !errors.Is(err, records.ErrConflict) {
			break
		}
	}
	if err != nil {
		return records.Record{}, fmt.Errorf("dropping the workspace's history: %w", err)
	}
	return head, nil
}

// DropHistory carries out the pending drop of a workspace that no node has locked, and returns the head. A mount does
// not wait for it, and ends it with ErrNotLocked. Other errors: ErrOpen.
func DropHistory(ctx context.Context, series records.Series, request int64) (records.Record, error) {
	head, err := liveHead(ctx, series)
	if err != nil || !head.Drop.IsPending(request) {
		return head, err
	}
	return withControllerLock(ctx, series, func(w Writer) error {
		_, err := w.DropHistory(ctx, request)
		return err
	})
}

func (w Writer) tryDrop(ctx context.Context, request int64) (records.Record, error) {
	d := dropping{pruning: pruning{Writer: w}, request: request}
	err := d.run(ctx)
	if errors.Is(err, pack.ErrDamaged) {
		err = d.explainDamage(ctx)
	}
	if errors.Is(err, records.ErrUnchanged) {
		return liveHead(ctx, w.Series)
	}
	return d.head, err
}

// dropping is one attempt to drop history. It is a prune that leaves no unused chunk. Its steps return
// records.ErrUnchanged if the request is no longer pending.
type dropping struct {
	pruning
	request int64
}

func (d *dropping) run(ctx context.Context) (err error) {
	if d.head, err = d.begin(ctx); err != nil {
		return err
	}
	if err := d.checkRequest(d.head); err != nil {
		return err
	}
	in, err := newInspector(ctx, d.Series.Packs(), d.head.Packs)
	if err != nil {
		return err
	}
	defer in.close()
	kept, err := d.findKept(ctx, in)
	if err != nil {
		return err
	}
	if err := d.forget(ctx); err != nil {
		return err
	}
	if err := d.keepOnly(ctx, kept, in.reader); err != nil {
		return err
	}
	return d.finish(ctx)
}

// checkRequest returns nil if the drop may go ahead on top of r.
func (d *dropping) checkRequest(r records.Record) error {
	affectsRewind := r.Rewind.IsPromotion() || r.Rewind.Target < r.Drop.Before
	switch {
	case !r.Drop.IsPending(d.request):
		return records.ErrUnchanged
	case r.Rewind.Pending && affectsRewind:
		return ErrRewindPending
	}
	return nil
}

// findKept returns the checkpoints that stay, with their chunks.
func (d *dropping) findKept(ctx context.Context, in *inspector) (choice, error) {
	kept := choice{chunks: in.reader.NewSet()}
	for _, c := range d.head.Checkpoints {
		if c.Number < d.head.Drop.Before {
			continue
		}
		isIntact, err := in.walk(ctx, c.Root, func(chunk pack.Digest) { kept.chunks.Add(chunk) })
		if err != nil {
			return choice{}, err
		}
		if !isIntact {
			return choice{}, fmt.Errorf("finding the chunks that are used: %w", pack.ErrDamaged)
		}
		kept.checkpoints = append(kept.checkpoints, c)
	}
	return kept, nil
}

// forget commits a record without the dropped checkpoints.
func (d *dropping) forget(ctx context.Context) error {
	forgotten, err := d.Update(ctx, func(r *records.Record) error {
		if d.checkRequest(*r) != nil || !contentOf(*r).equal(contentOf(d.head)) {
			return records.ErrConflict
		}
		r.ForgetBefore(r.Drop.Before)
		return nil
	})
	if err != nil {
		return err
	}
	d.head = forgotten
	return nil
}

// finish deletes all other files that can contain something of the dropped checkpoints, and then commits the success.
func (d *dropping) finish(ctx context.Context) (err error) {
	if d.head.Damage.Exists() { // the damaged checkpoints are gone
		d.head = d.reviewDamage(ctx, d.head)
	}
	if err := d.Series.DeleteOldIncoming(ctx, d.head); err != nil {
		return err
	}
	if err := d.Series.EraseOlderRecords(ctx, d.head); err != nil {
		return err
	}
	d.head, err = d.Update(ctx, func(r *records.Record) error {
		// A drop does not apply the budget, so the prune for a lowered one stays due.
		r.Pruned = records.Pruned{Totals: totalsOf(r.Packs), Budget: max(r.Pruned.Budget, d.limits(*r).budget)}
		return r.CompleteDrop(d.request)
	})
	return err
}

// explainDamage records the damage that the attempt has met. It returns a *DamageError if a checkpoint that stays has
// damaged files, and otherwise records.ErrConflict, because the next attempt knows which packs to distrust.
func (d *dropping) explainDamage(ctx context.Context) error {
	report, err := Check(ctx, Ref{Series: d.Series})
	if err != nil {
		return err
	}
	head, err := RecordCheck(ctx, d.Series, report)
	if err != nil {
		return err
	}
	for _, damaged := range slices.Backward(report.Checkpoints) {
		if damaged.Number >= head.Drop.Before {
			return fmt.Errorf("the checkpoint %d would stay, but %w", damaged.Number, &DamageError{Object: head.Object, Files: damaged.Files})
		}
	}
	return records.ErrConflict
}
