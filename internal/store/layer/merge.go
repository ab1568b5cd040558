package layer

import (
	"context"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// Merge stores one tree with the effect of c.Changes, c.Pinned and c.Snapshot, which applies to what lay beneath those.
// It ignores c.Base, and omitted may be nil. The header is that of the changes, with other totals.
//
// It writes the root chunk and the directories. The data of the files and their lists stay where they are, and are not
// read. After an error, the caller discards what was written.
//
// Errors: ErrDamaged, ErrTooLarge, and those of the chunks and of to.
func Merge(ctx context.Context, to pack.Sink, c Content, omitted Omitted) (Result, error) {
	tables := format.MergeBudget
	l, err := format.OpenLayers(ctx, c, &tables)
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
