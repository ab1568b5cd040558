package layer

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// smallBudget is the memory for which a merge needs no slot. It holds the tables of several thousand hard links.
const smallBudget format.Budget = 4 << 20

// withTables calls merge with a small budget, which nearly every tree fits. If that runs out, it waits for one of the slots,
// and calls merge again with the whole budget. So an ordinary merge waits for no other, and the memory of a process is
// bounded. slots may be nil for no limit.
func withTables[T any](ctx context.Context, slots *semaphore.Weighted, merge func(tables *format.Budget) (T, error)) (T, error) {
	if slots == nil {
		return merge(new(format.MergeBudget))
	}
	result, err := merge(new(smallBudget))
	if !errors.Is(err, ErrTooLarge) {
		return result, err
	}
	if err := slots.Acquire(ctx, 1); err != nil {
		return result, fmt.Errorf("waiting for another large merge: %w", err)
	}
	defer slots.Release(1)
	return merge(new(format.MergeBudget))
}

// Merge stores one tree with the effect of c.Changes, c.Pinned and c.Snapshot, which applies to what lay beneath those.
// It ignores c.Base, and omitted may be nil. The header is that of the changes, with other totals.
//
// It writes the root chunk and the directories. The data of the files and their lists stay where they are, and are not
// read. After an error, the caller discards what was written. slots, unless it is nil, limits how many merges take up to
// 64 MiB of memory at once, as those with very many hard links do.
//
// Errors: ErrDamaged, ErrTooLarge, and those of the chunks and of to.
func Merge(ctx context.Context, to pack.Sink, c Content, slots *semaphore.Weighted, omitted Omitted) (Result, error) {
	return withTables(ctx, slots, func(tables *format.Budget) (Result, error) { return merge(ctx, to, c, tables, omitted) })
}

// Graft is like [Merge], but reads only the directories of a single lower layer that the changes reach, unless hard links or
// renamed directories are involved. It therefore notices no damage in the others.
func Graft(ctx context.Context, to pack.Sink, c Content, slots *semaphore.Weighted, omitted Omitted) (Result, error) {
	l, err := format.OpenLayers(ctx, c, new(smallBudget))
	if err != nil {
		return Result{}, err
	}
	if grafted, err := l.Graft(ctx, to, omitted); !errors.Is(err, format.ErrCannotGraft) {
		return grafted, err
	}
	return Merge(ctx, to, c, slots, omitted)
}

func merge(ctx context.Context, to pack.Sink, c Content, tables *format.Budget, omitted Omitted) (Result, error) {
	l, err := format.OpenLayers(ctx, c, tables)
	if err != nil {
		return Result{}, err
	}
	w := format.NewWriter(to, l.Upper.Header, table.Space{})
	err = l.Flattened(ctx, omitted, func(e *format.Entry) error {
		if e.Link != 0 && !e.Repeated { // for the writer's tables
			if err := tables.Take(2 * format.NumberItem); err != nil {
				return err
			}
		}
		return w.Add(ctx, e)
	})
	if err != nil {
		return Result{}, err
	}
	return w.Finish(ctx)
}
