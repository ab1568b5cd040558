package layer

import (
	"context"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// Merge stores one tree, which needs only the base, from changes and the snapshot that was their lower layer. The root
// of snapshot is zero if there was none, and omitted may be nil. The header is that of changes, with other totals.
//
// It writes the root chunk and the directories. The data of the files and their lists stay where they are, and are not
// read. After an error, the caller discards what was written.
//
// Errors: ErrDamaged, ErrTooLarge, and those of the chunks and of to.
func Merge(ctx context.Context, to pack.Sink, snapshot, changes Tree, omitted Omitted) (Result, error) {
	lower := &snapshot
	if snapshot.Root.IsZero() {
		lower = nil
	}
	tables := mergeMemory
	l, err := openLayers(ctx, changes, lower, &tables)
	if err != nil {
		return Result{}, err
	}
	w := newTreeWriter(to, l.upper.header, table.Space{})
	err = l.flattened(ctx, omitted, func(e *entry) error {
		if e.link != 0 && !e.repeated { // for the writer's tables
			if err := tables.take(2 * numberItem); err != nil {
				return err
			}
		}
		return w.add(ctx, e)
	})
	if err != nil {
		return Result{}, err
	}
	return w.finish(ctx)
}

// layers is a tree and the snapshot beneath it.
type layers struct {
	upper    *treeReader
	snapshot *treeReader // may be nil
	tables   *memory
}

func openLayers(ctx context.Context, changes Tree, snapshot *Tree, tables *memory) (*layers, error) {
	upper, err := openTree(ctx, changes)
	if err != nil {
		return nil, err
	}
	l := &layers{upper: upper, tables: tables}
	if snapshot == nil {
		return l, nil
	}
	l.snapshot, err = openTree(ctx, *snapshot)
	if err != nil {
		return nil, err
	}
	if !l.snapshot.header.Base.SameContent(upper.header.Base) {
		return nil, damaged("the snapshot has another base than %s", upper.header.Base)
	}
	return l, nil
}

func (l *layers) openUpper(ctx context.Context, key string) *stream {
	return l.upper.linked(ctx, key, l.tables).intact()
}

// openSnapshot is an opener for the snapshot, with the owners that a fork has given its files.
func (l *layers) openSnapshot(ctx context.Context, key string) *stream {
	if l.snapshot == nil {
		return noEntries(nil)
	}
	ids := newOwnerMap(l.snapshot.header, l.upper.header.Owner)
	return l.snapshot.linked(ctx, key, l.tables).intact().mapped(func(e *entry) (*entry, error) {
		ids.apply(e)
		return e, nil
	})
}

// flattened passes on the one layer that has the effect of both. Every name of a file has its attributes and content.
func (l *layers) flattened(ctx context.Context, omitted Omitted, next sink) error {
	upper := l.openUpper(ctx, "").each
	if l.snapshot == nil {
		return upper(next)
	}
	f := flattener{snapshot: l.openSnapshot, omitted: omitted, tables: l.tables}
	resolved := func(e *entry) error {
		if resolveAbsent(e).is(typeRemoved) {
			return nil
		}
		return next(e)
	}
	return f.runOnTrees(ctx, upper, resolved, l.upper, l.snapshot)
}

// runOnTrees runs f on layers that were read from these trees, and passes the result to next. It gives back the memory
// of its table, so that it can run again.
func (f *flattener) runOnTrees(ctx context.Context, upper func(sink) error, next sink, trees ...*treeReader) error {
	defer func() { *f.tables += memory(len(f.links) * linkItem) }()
	var totals, limit Header
	for _, t := range trees { // only many redirects to one directory exceed this
		limit.Entries += 2 * t.header.Entries
		limit.Bytes += 2 * t.header.Bytes
		limit.DiskBytes += 2 * t.header.DiskBytes
	}
	f.next = func(e *entry) error {
		totals.count(e)
		if totals.exceeds(&limit) {
			return damaged("at %s, the redirects of the tree repeat its lower layer", quote(e.key))
		}
		return next(e)
	}
	return f.run(ctx, upper)
}
