// Package diff compares two views of a writable copy, and gives the result as a list of changes or as a patch for
// `git apply`. docs/design/store.md#diffs gives the reasons for its rules.
//
// It compares what the mounts show, and not how the layers store it: a file with the same permissions and content has
// not changed. It skips the directories that both views share, and holds no list of all files but Git's indexes.
// Files that the owner could not read in the mount are reported as omitted, under the path of their directory.
//
// Errors: layer.ErrDamaged, which names the path; layer.ErrTooLarge; and errors from reading chunks or writing the
// output.
package diff

import (
	"context"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/worktree"
)

// Summary describes what a result does not show.
type Summary struct {
	// LeftOut has the topmost paths of the changes that the filter has left out: those in a .git, and those that Git
	// ignores.
	LeftOut Paths
	// Omissions are the changes that cannot be shown or applied. The result lists each.
	Omissions int
	// Missing are the omissions of a patch that Git's own patch may include.
	Missing Paths
	// Problems describes why the filter may have selected other files than Git.
	Problems []string
	// Upstream is a directory whose changes may include those of other commits, as after `git pull`, or "". It ends with
	// a slash, and the sandbox chooses it.
	Upstream string
}

// The reasons for omissions, in addition to those of package layer.
const (
	TooDeep   layer.Reason = "it is beneath more than 256 directories"
	NotStored layer.Reason = "it has content of a base that is not in the store"
	Skipped   layer.Reason = "Git's index marks it as skip-worktree"
)

// maxDepth limits the directories that a walk holds.
const maxDepth = 256

// Changes reports how to differs from from, depth-first and sorted by name. After an error, the list is incomplete.
//
// A directory of the base layers that has another path in to is Renamed, and the changes beneath it have the new path.
func Changes(ctx context.Context, from, to *view.View, f Filter, report func(view.Change) error) (Summary, error) {
	omissions := 0
	w := walker{findsRenames: true, indexes: &worktree.Indexes{}, emit: func(c change) error {
		if c.isInDeletedDir {
			return nil
		}
		if c.Type == view.Omission {
			omissions++
		}
		return report(c.Change)
	}}
	err := w.run(ctx, from, to, f)
	w.leftOut.Omissions = omissions
	return w.summary(), err
}

// change is a difference at one path. If a directory replaces anything else or is replaced, there are two.
type change struct {
	view.Change
	pair
	// isInDeletedDir is set if an earlier change has deleted its directory.
	isInDeletedDir bool
}

// pair is what both views have at a path. One of the nodes may be nil.
type pair struct {
	path          string
	before, after *view.Node
}

func (p pair) hasBoth() bool { return p.before != nil && p.after != nil }
func (p pair) isDir() bool   { return p.before.IsDir() || p.after.IsDir() }

// nodes returns those that are not nil.
func (p pair) nodes() []*view.Node {
	switch {
	case p.before == nil:
		return []*view.Node{p.after}
	case p.after == nil:
		return []*view.Node{p.before}
	}
	return []*view.Node{p.before, p.after}
}

// any reports whether one of the nodes has a property.
func (p pair) any(has func(*view.Node) bool) bool {
	for _, n := range p.nodes() {
		if has(n) {
			return true
		}
	}
	return false
}

func isUnreadable(n *view.Node) bool { return !n.IsReadable() }
func isUnstored(n *view.Node) bool   { return !n.IsStored() }

func (p pair) hasSameMode() bool {
	return p.hasBoth() && !p.any(isUnstored) && p.before.Mode == p.after.Mode
}

func (p pair) displayPath() string {
	switch {
	case p.path == "":
		return "./"
	case p.isDir():
		return p.path + "/"
	}
	return p.path
}

// directory is a pair of directories that a walk is in.
type directory struct{ pair }

// change returns the change between a pair of its entries.
func (d directory) change(p pair) change {
	c := change{Change: view.Change{Type: view.Modified, Path: p.displayPath()}, pair: p, isInDeletedDir: d.after == nil}
	if p.before == nil {
		c.Type = view.Added
	}
	if p.after == nil {
		c.Type = view.Deleted
	}
	return c
}

func (d directory) omission(p pair, why layer.Reason) change {
	c := d.change(p)
	c.Type, c.Reason = view.Omission, why
	if why == layer.Unreadable {
		c.Path = d.displayPath()
	}
	return c
}
