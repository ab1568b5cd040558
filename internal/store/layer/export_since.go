package layer

import (
	"context"
	"io"

	"github.com/datalayer/node-mounts/grant"
)

// ExportSince is like [Export], for the changes that turn from into to. A renamed directory is deleted and added.
//
// Errors: also ErrNotStored, if to has files of an image that from does not have at the same path.
func ExportSince(ctx context.Context, w io.Writer, from, to *View, withGit bool) (omissions int, err error) {
	entries := func(next sink) error {
		views, err := Compare(ctx, from, to)
		if err != nil {
			return err
		}
		return difference{views, next}.addDir(ctx, "", from.Root(), to.Root())
	}
	return export(w, &walker{entries: entries, owner: grant.Owner{UID: differenceUID}, tables: exportMemory}, withGit)
}

// differenceUID owns all entries of a difference, so that their modes alone say which are readable. It is not root.
const differenceUID = 1

// difference passes on the layer that would turn one view into another.
type difference struct {
	views *Comparison
	next  sink
}

// add passes on the entries for one path. One of the nodes may be nil.
func (d difference) add(ctx context.Context, key string, before, after *Node) error {
	switch {
	case after == nil:
		return d.next(&entry{key: key, mode: typeWhiteout, covers: coverageOf(before)})
	case after.IsDir():
		return d.addDir(ctx, key, before, after)
	case !after.IsStored():
		return pathError("export", key, ErrNotStored)
	}
	if before != nil && before.Mode == after.Mode {
		isSame, err := d.views.SameContent(ctx, before, after)
		if isSame || err != nil {
			return err
		}
	}
	e := after.withContent(ctx)
	if e.link != 0 { // each layer numbers its own
		e.link |= uint64(after.level) << 32
	}
	return d.next(inDifference(e, before, after))
}

func (d difference) addDir(ctx context.Context, key string, before, after *Node) error {
	isContinued := before.IsDir() && CanPair(before, after)
	if isContinued && before.Mode == after.Mode && d.views.Identical(before, after) {
		return nil
	}
	if !isContinued && after.IsPartial() {
		return pathError("export", key, ErrNotStored)
	}
	e := &entry{key: key, mode: typeDir | 0o755}
	if after.IsStored() {
		e.mode, e.seconds = after.entry.mode, after.entry.seconds
	}
	e = inDifference(e, before, after)
	if !isContinued {
		e.xattrs = []xattr{{xattrOpaque, "y"}}
		before = nil
	}
	isEntered := readable(e, grant.Owner{UID: differenceUID}) && len(key) <= maxExportedKey
	if err := d.next(e); err != nil || !isEntered {
		return err
	}
	return d.views.Entries(ctx, before, after, func(name string, before, after *Node) error {
		return d.add(ctx, join(key, name), before, after)
	})
}

// inDifference makes e an entry that replaces before, and that is readable if both nodes are.
func inDifference(e *entry, before, after *Node) *entry {
	e.uid = differenceUID
	e.covers = coverageOf(before)
	e.same = false
	wasReadable := before == nil || before.isReadable
	switch {
	case !wasReadable || !after.isReadable:
		e.mode &^= 0o700
	case e.isDir():
		e.mode |= 0o500
	default:
		e.mode |= 0o400
	}
	return e
}

func coverageOf(n *Node) coverage {
	switch {
	case n == nil:
		return coversNothing
	case n.IsDir():
		return coversDir
	}
	return coversFile
}
