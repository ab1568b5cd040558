package format

import (
	"context"
	"errors"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// ErrCannotGraft means that only [Layers.Flattened] can merge the layers.
var ErrCannotGraft = errors.New("the merge has to read all entries")

// Graft stores the tree of Flattened for changes above one lower layer. It takes over the listing of each directory that
// the changes do not reach, without reading it.
//
// Errors: also ErrCannotGraft if the changes rename a lower directory, have another owner, or touch a directory with a
// hard link, whose other names could be anywhere.
func (l *Layers) Graft(ctx context.Context, to pack.Sink, omitted Omitted) (Result, error) {
	if len(l.lower) != 1 || l.lower[0].Header.Owner != l.Upper.Header.Owner {
		return Result{}, ErrCannotGraft
	}
	lower := l.lower[0].Entries(ctx)
	var read Header // the totals of the lower entries that are not grafted
	counted := &Stream{Read: func() (*Entry, error) {
		e := lower.Pop()
		if e == nil {
			return nil, lower.Err
		}
		read.count(e)
		e.Change = Unchanged
		return refuseLinkOrRename(e, false)
	}}
	w := NewWriter(to, l.Upper.Header, table.Space{})
	f := flattener{omitted: omitted, tables: l.tables, snapshot: func(context.Context, string) *Stream { return counted }}
	upper := l.Upper.Entries(ctx).Mapped(func(e *Entry) (*Entry, error) { return refuseLinkOrRename(e, true) })
	add := func(e *Entry) error {
		if err := w.Add(ctx, e); err != nil || e.Change != Unchanged || !e.IsDir() {
			return err
		}
		w.Reuse(Subtree{Listing: e.Stored})
		lower.Skip(e.Key)
		return lower.Err
	}
	if err := f.runOnTrees(ctx, upper.Each, dropNeedlessWhiteouts(add), l.Upper, l.lower[0]); err != nil {
		return Result{}, err
	}
	whole := &l.lower[0].Header
	w.header.Entries += whole.Entries - read.Entries
	w.header.Bytes += whole.Bytes - read.Bytes
	w.header.DiskBytes += whole.DiskBytes - read.DiskBytes
	return w.Finish(ctx)
}

func refuseLinkOrRename(e *Entry, isUpper bool) (*Entry, error) {
	isRenamed := isUpper && e.Xattr(XattrRedirect) != ""
	if e.Link != 0 || isRenamed {
		return nil, ErrCannotGraft
	}
	return e, nil
}
