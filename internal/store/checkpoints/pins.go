package checkpoints

import (
	"context"
	"fmt"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// CheckPins returns an error unless all pinned checkpoints of a record together fit its history's budget. proposed is
// the head with a newly pinned checkpoint or a lowered budget, which the caller is about to commit. It needs no lock. It
// makes no request if all packs together fit, and otherwise reads their indexes and the pinned listings.
//
// Errors: records.ErrPinLimit, and records.ErrConflict if a prune has interfered.
func CheckPins(ctx context.Context, series records.Series, proposed records.Record) error {
	if !MustMeasurePins(proposed) {
		return nil
	}
	pinned, err := measurePins(ctx, series, proposed)
	if err != nil {
		return fmt.Errorf("measuring the pinned checkpoints: %w", err)
	}
	return proposed.NameForksIn(limitsOf(proposed.Object, proposed.Object.Size).checkPinned(pinned))
}

// MustMeasurePins reports whether [CheckPins] reads the store, because the record alone does not show that the pins fit.
func MustMeasurePins(proposed records.Record) bool {
	all := totalsOf(proposed.Packs)
	excess := limitsOf(proposed.Object, proposed.Object.Size).checkPinned(pack.Usage{Bytes: all.Bytes, Chunks: all.Chunks})
	return len(proposed.Pins) > 0 && excess != nil
}

func (l limits) checkPinned(pinned pack.Usage) error {
	const remedy = "unpin a checkpoint, or delete its forks"
	switch {
	case pinned.Bytes > l.budget:
		return fmt.Errorf("%w: the pinned and forked checkpoints would take %s in the store, and the history's budget is %s: raise history.budget, %s",
			records.ErrPinLimit, formatRoundedUp(pinned.Bytes), grant.FormatSize(l.budget), remedy)
	case pinned.Chunks > maxOlderChunks:
		return fmt.Errorf("%w: the pinned and forked checkpoints would have %d chunks, and the limit is %d: take a snapshot instead, %s",
			records.ErrPinLimit, pinned.Chunks, maxOlderChunks, remedy)
	case pinned.Chunks > l.pinnedChunks():
		return fmt.Errorf("%w: the pinned and forked checkpoints would have %d chunks, and the history's budget allows %d: raise history.budget, %s",
			records.ErrPinLimit, pinned.Chunks, l.pinnedChunks(), remedy)
	}
	return nil
}

// formatRoundedUp formats bytes as whole mebibytes.
func formatRoundedUp(bytes int64) string {
	const mebibyte = 1 << 20
	return grant.FormatSize((bytes + mebibyte - 1) / mebibyte * mebibyte)
}

// measurePins returns what a prune would keep of the pinned checkpoints. A damaged one counts with what is left of it.
func measurePins(ctx context.Context, series records.Series, r records.Record) (pack.Usage, error) {
	in, err := newInspector(ctx, series.Packs(), r.Packs)
	if err != nil {
		return pack.Usage{}, err
	}
	defer in.close()
	chunks := in.reader.NewSet()
	for _, c := range r.Pinned() {
		isIntact, err := in.walk(ctx, c.Root, func(d pack.Digest) { chunks.Add(d) })
		if err == nil && !isIntact {
			err = checkNotPruned(ctx, series, r)
		}
		if err != nil {
			return pack.Usage{}, err
		}
	}
	return usageOf(chunks, r.Packs), nil
}
