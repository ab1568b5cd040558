package layer

import (
	"context"
	"errors"
)

// visitAll visits every entry that a mount of c would have, in the order of their keys and whatever their permissions.
// Each name of a file has its attributes, and content that can be read at any time before visitAll returns. That fails
// with ErrDamaged if the data is. Links are unique across the layers. The entries have no extended attributes.
//
// omitted gets each path that is Damaged, as [RestoreOptions.OnDamage] does, or that is too long. The version of a
// lower layer is never visited in its place.
//
// Errors: ErrDamaged if the root of c.Changes is or a tree exceeds its totals, ErrTooLarge, and those of the chunks and
// of visit.
func visitAll(ctx context.Context, c Content, visit sink, omitted Omitted) error {
	tables := extractMemory
	upper, err := openTree(ctx, c.Changes)
	if err != nil {
		return err
	}
	trees := []*treeReader{upper}
	entries := upper.linked(ctx, "", &tables).each
	for _, t := range []*Tree{c.Snapshot, c.Base} {
		if t == nil {
			continue
		}
		lower, err := openLowerTree(ctx, *t)
		if err != nil {
			return err
		}
		trees = append(trees, lower)
		f := flattener{omitted: omitted, tables: &tables}
		f.snapshot = func(ctx context.Context, key string) *stream { return lower.linked(ctx, key, &tables) }
		above, sources := entries, trees
		entries = func(next sink) error { return f.runOnTrees(ctx, above, keepWhiteouts(next), sources...) }
	}
	return entries(func(e *entry) error {
		if e.is(typeLost) && omitted != nil {
			omitted(e.displayPath(), Damaged)
		}
		if e.is(typeLost) || e.is(typeWhiteout) {
			return nil
		}
		e.xattrs = nil
		return visit(e)
	})
}

// keepWhiteouts makes a whiteout of every absent name. Like overlayfs, visitAll does not rely on what an entry says that
// it covers: the base may have been fetched again since.
func keepWhiteouts(next sink) sink {
	return func(e *entry) error {
		if e.is(typeAbsent) {
			e.mode = typeWhiteout
		}
		return next(e)
	}
}

// openLowerTree is like openTree, but takes a tree whose root is damaged for one that has lost all its entries.
func openLowerTree(ctx context.Context, t Tree) (*treeReader, error) {
	r, err := openTree(ctx, t)
	if !errors.Is(err, ErrDamaged) {
		return r, err
	}
	root := &entry{mode: typeDir, stored: stored{form: formList}} // no chunk has the zero digest
	return &treeReader{chunks: chunkReader{source: t.Chunks}, root: root, header: Header{Entries: maxTotal, DiskBytes: maxTotal}}, nil
}
