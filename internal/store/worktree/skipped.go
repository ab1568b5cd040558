package worktree

import (
	"context"
	"fmt"
	"path"
	"strings"
)

// For a path that the index marks as skip-worktree, as a sparse checkout does, Git keeps what the index has, whatever is
// in the working tree. That content is in Git's objects, so it can only be reported.

// IsSkipped reports whether a file, or all files of a directory, are marked.
func (t *Tree) IsSkipped(ctx context.Context, name string, isDir bool) (bool, error) {
	x, inIndex, err := t.indexOf(ctx, name)
	if x != nil || err != nil {
		return x.isSkipped(inIndex, isDir), err
	}
	// Without an index, any path that a sparse checkout lacks may be marked.
	parent, err := t.parent(ctx, name)
	if err != nil || !t.LacksIndex {
		return false, err
	}
	patterns, err := parent.repository.file(ctx, "info/sparse-checkout")
	if patterns == nil {
		return false, err
	}
	n, err := child(ctx, parent.node, path.Base(name))
	return n == nil, err
}

// ReportSkipped adds a problem if the repository at the top has a marked path in a directory, which may be "".
func (t *Tree) ReportSkipped(ctx context.Context, dir string) error {
	x, _, err := t.indexOf(ctx, "")
	for _, e := range x.skipped() {
		if contains(dir, e.name) {
			t.report(fmt.Sprintf("%.200q is marked skip-worktree, so this and other such paths may be missing", e.name))
			break
		}
	}
	return err
}

// ReportSkippedChanges adds a problem if a marked path of the repository at the top has another entry in an earlier
// tree. A comparison of files finds no path that was committed, and that neither working tree has.
func (t *Tree) ReportSkippedChanges(ctx context.Context, from *Tree) error {
	x, _, err := t.indexOf(ctx, "")
	marked := x.skipped()
	if len(marked) == 0 { // this spares reading the earlier index
		return err
	}
	earlier, _, err := from.indexOf(ctx, "")
	for _, e := range marked {
		dir, isDir := strings.CutSuffix(e.name, "/")
		wasExpanded := isDir && len(earlier.at(e.name)) == 0 && len(earlier.beneath(dir)) > 0 // its files are reported as deleted
		if !wasExpanded && !hasSameIDs([]entry{e}, earlier.at(e.name)) {
			t.report(fmt.Sprintf("%.200q has changed in the index, but is missing because it is marked skip-worktree, and other paths may be too", e.name))
			break
		}
	}
	return err
}
