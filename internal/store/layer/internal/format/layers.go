package format

import (
	"context"
)

// Layers is the changes of a copy, and the trees between those and its base.
type Layers struct {
	Upper  *Reader
	lower  []*Reader // from top to bottom
	tables *Budget
}

// OpenLayers reads the roots of all layers of c, except that of c.Base.
func OpenLayers(ctx context.Context, c Content, tables *Budget) (*Layers, error) {
	upper, err := Open(ctx, c.Changes)
	if err != nil {
		return nil, err
	}
	l := &Layers{Upper: upper, tables: tables}
	for _, t := range []*Tree{c.Pinned, c.Snapshot} {
		if t == nil {
			continue
		}
		lower, err := Open(ctx, *t)
		if err != nil {
			return nil, err
		}
		if !lower.Header.Base.SameContent(upper.Header.Base) {
			return nil, Damagef("a lower layer has another base than %s", upper.Header.Base)
		}
		l.lower = append(l.lower, lower)
	}
	return l, nil
}

// openerOf returns an opener for a lower layer, with the owners that its files have in the mount.
func (l *Layers) openerOf(lower *Reader) Opener {
	ids := NewOwnerMap(lower.Header, l.Upper.Header.Owner)
	return func(ctx context.Context, key string) *Stream {
		return lower.linked(ctx, key, l.tables).intact().Mapped(func(e *Entry) (*Entry, error) {
			ids.Apply(e)
			return e, nil
		})
	}
}

// Flattened passes on the one layer that has the effect of all. Every name of a file has its attributes and content.
func (l *Layers) Flattened(ctx context.Context, omitted Omitted, next Sink) error {
	trees := []*Reader{l.Upper}
	entries := l.Upper.linked(ctx, "", l.tables).intact().Each
	for _, lower := range l.lower {
		trees = append(trees, lower)
		f := flattener{snapshot: l.openerOf(lower), omitted: omitted, tables: l.tables}
		above, sources := entries, trees
		entries = func(next Sink) error { return f.runOnTrees(ctx, above, dropNeedlessWhiteouts(next), sources...) }
	}
	return entries(next)
}

func dropNeedlessWhiteouts(next Sink) Sink {
	return func(e *Entry) error {
		if ResolveAbsent(e).Is(TypeRemoved) {
			return nil
		}
		return next(e)
	}
}

// runOnTrees runs f on layers that were read from these trees, and passes the result to next. It gives back the memory
// of its table, so that it can run again.
func (f *flattener) runOnTrees(ctx context.Context, upper func(Sink) error, next Sink, trees ...*Reader) error {
	defer func() { *f.tables += Budget(len(f.links) * linkItem) }()
	var totals, limit Header
	for _, t := range trees { // only many redirects to one directory exceed this
		limit.Entries += 2 * t.Header.Entries
		limit.Bytes += 2 * t.Header.Bytes
		limit.DiskBytes += 2 * t.Header.DiskBytes
	}
	f.next = func(e *Entry) error {
		totals.count(e)
		if totals.exceeds(&limit) {
			return Damagef("at %s, the redirects of the tree repeat its lower layer", Quote(e.Key))
		}
		return next(e)
	}
	return f.run(ctx, upper)
}
