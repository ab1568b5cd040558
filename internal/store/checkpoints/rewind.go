package checkpoints

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// Verify reads every chunk of a checkpoint, but none of its base layers. It needs no lock. If one is damaged, it records
// that. Errors: *DamageError, and those of [Open].
func Verify(ctx context.Context, ref Ref) error {
	opened, err := Open(ctx, ref)
	if err != nil {
		return err
	}
	defer opened.Close()
	var buffer []byte
	readErr := forEachChunk(ctx, opened.Changes, ref.Series.Tables, func(d pack.Digest) (err error) {
		buffer, err = opened.Changes.Chunks.Get(ctx, d, buffer)
		return err
	})
	if !errors.Is(readErr, pack.ErrDamaged) {
		return readErr
	}
	ref.Head = nil
	report, err := Check(ctx, ref)
	if err != nil {
		return err
	}
	_, _ = RecordCheck(ctx, ref.ownSeries(), report) // or the next check does
	files := report.Of(opened.Checkpoint.Number)
	if files.Count == 0 {
		return fmt.Errorf("a chunk of the checkpoint could not be read, but can be now: %w", records.ErrConflict)
	}
	return &DamageError{Object: opened.Head.Object, Files: files}
}

// forEachChunk calls use once for each chunk of a tree, until that fails.
func forEachChunk(ctx context.Context, tree layer.Tree, tables table.Space, use func(pack.Digest) error) error {
	seen := table.NewMap[pack.Digest, struct{}](tables)
	var useErr error
	err := layer.Walk(ctx, tree, func(d pack.Digest) (isNew bool) {
		if useErr != nil || seen.Has(d) {
			return false
		}
		seen.Set(d, struct{}{})
		useErr = use(d)
		return useErr == nil
	})
	if useErr != nil {
		return useErr
	}
	return err
}

// Rewind commits the pending rewind with this request number, and returns the head. The writer has saved its copy, and
// has found the target intact. Only a promotion needs prepared, the result of [Writer.PrepareRewind]. The head's Rewind has
// the result: the request may have ended otherwise, and then nothing has changed. Errors: those of [Writer.Update].
func (w Writer) Rewind(ctx context.Context, request int64, prepared records.Checkpoint) (records.Record, error) {
	head, err := w.Update(ctx, func(r *records.Record) error {
		if r.Rewind.IsPromotion() {
			return r.CompletePromotion(request, prepared)
		}
		return r.CompleteRewind(request)
	})
	if err != nil || !head.Damage.Exists() {
		return head, err
	}
	return w.reviewDamage(ctx, head), nil // the damaged checkpoint may no longer be the newest
}

// Rewind carries out the pending rewind of an unmounted workspace: it reads the whole target to rule out damage, and then
// commits. After an error, the request is still pending, unless its commit has taken effect all the same. Errors:
// ErrOpen, *DamageError, those of records.Series.Update, and for a promotion those of [Writer.PrepareRewind].
// mergeSlots is Writer.MergeSlots.
func Rewind(ctx context.Context, series records.Series, request int64, mergeSlots *semaphore.Weighted) (records.Record, error) {
	head, err := liveHead(ctx, series)
	switch {
	case err != nil, !head.Rewind.IsPending(request):
		return head, err
	case head.IsOpen():
		return records.Record{}, ErrOpen
	case head.Rewind.IsPromotion():
		return promoteReleased(ctx, series, head, mergeSlots)
	}
	if err := Verify(ctx, Ref{Series: series, Number: head.Rewind.Target, Head: &head}); err != nil {
		return records.Record{}, err
	}
	head, err = updateReleased(ctx, series, func(r *records.Record) error { return r.CompleteRewind(request) })
	if err != nil || !head.Damage.Exists() {
		return head, err
	}
	return reviewDamage(ctx, series, head), nil
}
