package view

import (
	"context"
	"io"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// ExportSince writes a tar of the changes that turn from into to, under the safety rules of [Export]. A renamed
// directory is deleted and added.
//
// Errors: also ErrNotStored, if to contains files of an image that from does not contain at the same path.
func ExportSince(ctx context.Context, w io.Writer, from, to *View, withGit bool) (omissions int, err error) {
	entries := func(next format.Sink) error {
		views, err := Compare(ctx, from, to)
		if err != nil {
			return err
		}
		return difference{views: views, next: next}.addDir(ctx, "", from.Root(), to.Root())
	}
	return export(w, &walker{entries: entries, owner: grant.Owner{UID: differenceUID}, tables: format.ExportBudget}, withGit)
}

// Selector reports whether a node belongs in an export. A directory that does not is not entered.
type Selector func(*Node) (bool, error)

// ExportTree writes a tar of the selected files of v, under the safety rules of [Export]. It calls start before each of
// its walks. It exports only stored files: see [Node.IsPartial].
//
// Errors: also those of start and of the Selector.
func ExportTree(ctx context.Context, w io.Writer, v *View, start func() (Selector, error)) (omissions int, err error) {
	entries := func(next format.Sink) error {
		selects, err := start()
		if err != nil {
			return err
		}
		return difference{views: &Comparison{from: v, to: v}, next: next, selects: selects}.addDir(ctx, "", nil, v.Root())
	}
	return export(w, &walker{entries: entries, owner: grant.Owner{UID: differenceUID}, tables: format.ExportBudget}, false)
}

// differenceUID owns all entries of a difference, so that their modes alone say which are readable. It is not root.
const differenceUID = 1

// difference passes on the layer that would turn one view into another.
type difference struct {
	views *Comparison
	next  format.Sink
	// selects is nil, unless the earlier view is empty.
	selects Selector
}

// add passes on the entries for one path. One of the nodes may be nil.
func (d difference) add(ctx context.Context, key string, before, after *Node) error {
	if d.selects != nil {
		if isSelected, err := d.selects(after); !isSelected || err != nil {
			return err
		}
	}
	switch {
	case after == nil:
		return d.next(&format.Entry{Key: key, Mode: format.TypeWhiteout, Covers: coverageOf(before)})
	case after.IsDir():
		return d.addDir(ctx, key, before, after)
	case !after.IsStored():
		return format.PathError("export", key, ErrNotStored)
	}
	if before != nil && before.Mode == after.Mode {
		isSame, err := d.views.SameContent(ctx, before, after)
		if isSame || err != nil {
			return err
		}
	}
	e := after.withContent(ctx)
	if e.Link != 0 { // each layer numbers its own
		e.Link |= uint64(after.level) << 32
	}
	return d.next(inDifference(e, before, after))
}

func (d difference) addDir(ctx context.Context, key string, before, after *Node) error {
	isContinued := before.IsDir() && CanPair(before, after)
	if isContinued && before.Mode == after.Mode && d.views.Identical(before, after) {
		return nil
	}
	if !isContinued && after.IsPartial() && d.selects == nil {
		return format.PathError("export", key, ErrNotStored)
	}
	e := &format.Entry{Key: key, Mode: format.TypeDir | 0o755}
	if after.IsStored() {
		e.Mode, e.Seconds = after.entry.Mode, after.entry.Seconds
	}
	e = inDifference(e, before, after)
	if !isContinued {
		e.Xattrs = []format.Xattr{{Name: format.XattrOpaque, Value: "y"}}
		before = nil
	}
	isEntered := format.IsReadable(e, grant.Owner{UID: differenceUID}) && len(key) <= maxExportedKey
	if err := d.next(e); err != nil || !isEntered {
		return err
	}
	return d.views.Entries(ctx, before, after, func(name string, before, after *Node) error {
		return d.add(ctx, format.Join(key, name), before, after)
	})
}

// inDifference makes e an entry that replaces before, and that is readable if both nodes are.
func inDifference(e *format.Entry, before, after *Node) *format.Entry {
	e.UID = differenceUID
	e.Covers = coverageOf(before)
	e.Same = false
	wasReadable := before == nil || before.isReadable
	switch {
	case !wasReadable || !after.isReadable:
		e.Mode &^= 0o700
	case e.IsDir():
		e.Mode |= 0o500
	default:
		e.Mode |= 0o400
	}
	return e
}

func coverageOf(n *Node) format.Coverage {
	switch {
	case n == nil:
		return format.CoversNothing
	case n.IsDir():
		return format.CoversDir
	}
	return format.CoversFile
}
