package format

import (
	"context"
	"errors"
)

// VisitAll visits every entry that a mount of c would show, in the order of their keys and whatever their permissions.
// Each name of a file carries its attributes, and content that can be read at any time before VisitAll returns. That
// fails with ErrDamaged if the data is. Links are unique across the layers. The entries carry no extended attributes.
//
// omitted gets each path that is Damaged, as upperdir.RestoreOptions.OnDamage does, or that is too long. The version of a
// lower layer is never visited in its place.
//
// Errors: ErrDamaged if the root of c.Changes is or a tree exceeds its totals, ErrTooLarge, and those of the chunks and
// of visit.
func VisitAll(ctx context.Context, c Content, visit Sink, omitted Omitted) error {
	tables := ExtractBudget
	upper, err := Open(ctx, c.Changes)
	if err != nil {
		return err
	}
	trees := []*Reader{upper}
	entries := upper.linked(ctx, "", &tables).Each
	for _, t := range []*Tree{c.Pinned, c.Snapshot, c.Base} {
		if t == nil {
			continue
		}
		lower, err := OpenLower(ctx, *t)
		if err != nil {
			return err
		}
		trees = append(trees, lower)
		f := flattener{omitted: omitted, tables: &tables}
		f.snapshot = func(ctx context.Context, key string) *Stream { return lower.linked(ctx, key, &tables) }
		above, sources := entries, trees
		entries = func(next Sink) error { return f.runOnTrees(ctx, above, keepWhiteouts(next), sources...) }
	}
	return entries(func(e *Entry) error {
		if e.Is(TypeLost) && omitted != nil {
			omitted(e.DisplayPath(), Damaged)
		}
		if e.Is(TypeLost) || e.Is(TypeWhiteout) {
			return nil
		}
		e.Xattrs = nil
		return visit(e)
	})
}

// keepWhiteouts makes a whiteout of every absent name. Like overlayfs, VisitAll does not rely on what an entry says that
// it covers: the base may have been fetched again since.
func keepWhiteouts(next Sink) Sink {
	return func(e *Entry) error {
		if e.Is(TypeAbsent) {
			e.Mode = TypeWhiteout
		}
		return next(e)
	}
}

// OpenLower reads the root of a lower layer. If that root is damaged, the result is a tree whose entries are all lost.
func OpenLower(ctx context.Context, t Tree) (*Reader, error) {
	r, err := Open(ctx, t)
	if !errors.Is(err, ErrDamaged) {
		return r, err
	}
	root := &Entry{Mode: TypeDir, Stored: Ref{Form: FormList}} // no chunk has the zero digest
	return &Reader{chunks: chunkReader{source: t.Chunks}, Root: root, Header: Header{Entries: MaxTotal, DiskBytes: MaxTotal}}, nil
}
