package worktree

import (
	"context"
	"errors"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

// MayDiffer reports whether Git may make something else of a file or a directory in one tree than of an identical one in
// another, because their indexes or the rules in their parents differ. It reads nothing beneath the nodes.
func MayDiffer(ctx context.Context, from, to *Tree, before, after *view.Node) (bool, error) {
	if to.options.KeepsAll {
		return false, nil
	}
	if before.Path != after.Path {
		return true, nil
	}
	a, errA := from.parent(ctx, before.Path)
	b, errB := to.parent(ctx, after.Path)
	if err := errors.Join(errA, errB); err != nil {
		return false, err
	}
	isInBase := from.base == from || to.base == to // Git has added all files of the base, so only an index can differ
	if !isInBase && !hasSameRules(a, b) {
		return true, nil
	}
	return IndexesDiffer(ctx, from, to, after.Path)
}

// IndexesDiffer reports whether the indexes of two trees have other paths or IDs at a path or beneath it.
func IndexesDiffer(ctx context.Context, from, to *Tree, name string) (bool, error) {
	x, nameX, errX := from.indexOf(ctx, name)
	y, nameY, errY := to.indexOf(ctx, name)
	if x == y {
		return false, errors.Join(errX, errY)
	}
	return !hasSameIDs(x.at(nameX), y.at(nameY)) || !hasSameIDs(x.beneath(nameX), y.beneath(nameY)), errors.Join(errX, errY)
}

func hasSameRules(a, b *directory) bool {
	hasSameIgnores := a.isExcluded == b.isExcluded && a.ignores.identity() == b.ignores.identity()
	return hasSameIgnores && a.allAttributes().identity() == b.allAttributes().identity()
}

func hasSameIDs(a, b []entry) bool {
	return slices.EqualFunc(a, b, func(a, b entry) bool { return a.name == b.name && a.id == b.id })
}

// SameBlob reports whether Git stores the same for two files with the same path and content. It may not, as after
// `git add --renormalize`. It reads them only if their attributes or their entries in the index say so.
func SameBlob(ctx context.Context, from, to *Tree, before, after *view.Node) (bool, error) {
	if !after.IsStored() || !after.Mode.IsRegular() || !after.IsReadable() || !before.IsReadable() {
		return true, nil
	}
	a, errA := from.conversionOf(ctx, before)
	b, errB := to.conversionOf(ctx, after)
	x, errX := from.staged(ctx, before)
	y, errY := to.staged(ctx, after)
	isRestaged := x.name != "" && y.name != "" && x.id != y.id
	isStagedInBoth := x.id == y.id && x.size == uint32(after.Size) && x.mtime == uint32(before.ModTime.Unix())
	isNeverConverted := a == conversion{} && b == conversion{}
	hasOtherInputs := a != b || x.id != y.id
	isConvertedAgain := hasOtherInputs && !isStagedInBoth && !isNeverConverted
	mayDiffer := isRestaged || isConvertedAgain
	if err := errors.Join(errA, errB, errX, errY); !mayDiffer || err != nil {
		return true, err
	}
	oldBlob, errA := from.Blob(ctx, before)
	newBlob, errB := to.Blob(ctx, after)
	for _, err := range []error{errA, errB} {
		if err != nil && !errors.Is(err, ErrConverted) {
			return false, err
		}
	}
	if errA != nil && errB != nil { // only the indexes know
		return !isRestaged, nil
	}
	return oldBlob.ID == newBlob.ID, nil
}
