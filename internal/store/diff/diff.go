// Package diff compares two views of a writable copy, and gives the result as a list of changes or as a patch for
// `git apply`. docs/adr/0063 gives the reasons for its rules.
//
// It compares what the mounts show, and not how the layers store it: a file with the same permissions and content has
// not changed. It skips the directories that both views share, and its memory does not grow with the number of files.
// Files that the owner could not read in the mount are reported as omitted, under the path of their directory.
//
// Errors: layer.ErrDamaged, which names the path; layer.ErrTooLarge; and errors from reading chunks or writing the
// output.
package diff

import (
	"cmp"
	"context"
	"path"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

// Summary describes what a result does not show.
type Summary struct {
	// Git and Ignored are the changed files that the filter has left out: those in a .git, and those that the base's
	// .gitignore files ignore.
	Git, Ignored int
	// Omissions are the changes that cannot be shown or applied. The result lists each.
	Omissions int
	// Upstream is a directory whose changes may include those of other commits, as after `git pull`, or "". It ends with
	// a slash, and the sandbox chooses it.
	Upstream string
}

// The reasons for omissions, in addition to those of package layer.
const (
	TooDeep   layer.Reason = "it is beneath more than 256 directories"
	NotStored layer.Reason = "it has content of a base that is not in the store"
)

// maxDepth limits the directories that a walk holds.
const maxDepth = 256

// Changes reports how to differs from from, depth-first and sorted by name. After an error, the list is incomplete.
//
// A directory of the base layers that has another path in to is Renamed, and the changes beneath it have the new path.
func Changes(ctx context.Context, from, to *view.View, f Filter, report func(view.Change) error) (Summary, error) {
	omissions := 0
	w := walker{findsRenames: true, emit: func(c change) error {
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
type directory struct {
	pair
	scope scope
}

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

// walker emits every change, also those beneath a deleted directory.
type walker struct {
	emit func(change) error
	// Without findsRenames, the files of a renamed directory are deleted and added.
	findsRenames bool
	// onLeftOut, unless it is nil, gets each changed path that the filter leaves out, and its topmost part that is.
	onLeftOut func(top, name string) error

	views *view.Comparison
	rules *rules
	// pending has the added and deleted directories that lead to the current entry, and have not been emitted. One that
	// has only files that are left out never is.
	pending []change
	leftOut Summary
	// reported counts the calls of report.
	reported int
	upstream upstreamFinder
}

func (w *walker) summary() Summary {
	s := w.leftOut
	s.Upstream = w.upstream.found
	return s
}

func (w *walker) run(ctx context.Context, from, to *view.View, f Filter) (err error) {
	w.views, err = view.Compare(ctx, from, to)
	if err != nil {
		return err
	}
	root := directory{pair: pair{before: from.Root(), after: to.Root()}}
	if w.views.Identical(root.before, root.after) {
		return nil
	}
	if root.any(isUnreadable) {
		return w.report(root.omission(root.pair, layer.Unreadable))
	}
	w.rules, err = newRules(ctx, to.Base(), f)
	if err != nil {
		return err
	}
	root.scope = w.rules.root
	w.upstream = upstreamFinder{from: from, to: to}
	return w.walk(ctx, root)
}

// report emits a change, after the directories that lead to it.
func (w *walker) report(c change) error {
	changes := append(w.pending, c)
	w.pending = nil
	w.reported++
	for _, c := range changes {
		if err := w.emit(c); err != nil {
			return err
		}
	}
	return nil
}

// leaveOut counts a change that the filter leaves out.
func (w *walker) leaveOut(why cause, in scope, p pair) error {
	w.leftOut.count(why)
	if w.onLeftOut == nil {
		return nil
	}
	return w.onLeftOut(cmp.Or(in.top, p.displayPath()), p.displayPath())
}

func (w *walker) walk(ctx context.Context, dir directory) error {
	reportedBefore := w.reported
	err := w.views.Entries(ctx, dir.before, dir.after, func(name string, before, after *view.Node) error {
		p := pair{path.Join(dir.path, name), before, after}
		if w.findsRenames && !view.SameDirectory(before, after) {
			return w.compareWithRenames(ctx, dir, p)
		}
		return w.compare(ctx, dir, p)
	})
	if err != nil || w.reported == reportedBefore {
		return err
	}
	return w.upstream.inspect(ctx, dir.pair)
}

// compareWithRenames reports the changes at a path that may be the source or the destination of a renamed directory.
func (w *walker) compareWithRenames(ctx context.Context, dir directory, p pair) error {
	destination, err := w.counterpart(ctx, p.before)
	if err != nil {
		return err
	}
	if destination != nil { // the rename is reported there
		p.before = nil
	}
	source, err := w.counterpart(ctx, p.after)
	if err != nil {
		return err
	}
	if source == nil {
		return w.compare(ctx, dir, p)
	}
	if err := w.compare(ctx, dir, pair{path: p.path, before: p.before}); err != nil {
		return err
	}
	p.before = source
	rename := dir.change(p)
	rename.Type, rename.From = view.Renamed, source.Path+"/"
	if err := w.report(rename); err != nil {
		return err
	}
	return w.compareDirs(ctx, dir, p)
}

// counterpart returns where the other view has a directory, or nil. A move to or from a path that the filter leaves out
// is no rename, but a deletion or an addition.
func (w *walker) counterpart(ctx context.Context, n *view.Node) (*view.Node, error) {
	if !n.IsDir() {
		return nil, nil
	}
	other, err := w.views.Counterpart(ctx, n)
	if other == nil {
		return nil, err
	}
	for _, dir := range []*view.Node{n, other} {
		s, err := w.rules.scopeOf(ctx, dir.Path)
		if err != nil || s.cause != notLeftOut {
			return nil, err
		}
	}
	return other, nil
}

func (w *walker) compare(ctx context.Context, dir directory, p pair) error {
	areDirs := p.before.IsDir() && p.after.IsDir()
	isOneDir := areDirs && view.CanPair(p.before, p.after)
	switch {
	case p.before == nil && p.after == nil:
		return nil
	case !p.isDir():
		return w.compareFiles(ctx, dir, p)
	case isOneDir || !p.hasBoth():
		return w.compareDirs(ctx, dir, p)
	}
	if err := w.compare(ctx, dir, pair{path: p.path, before: p.before}); err != nil {
		return err
	}
	return w.compare(ctx, dir, pair{path: p.path, after: p.after})
}

func (w *walker) compareFiles(ctx context.Context, dir directory, p pair) error {
	if p.hasSameMode() {
		isSame, err := w.views.SameContent(ctx, p.before, p.after)
		if isSame || err != nil {
			return err
		}
	}
	why, err := w.rules.judgeFile(ctx, dir, p.path)
	switch {
	case err != nil:
		return err
	case why != notLeftOut:
		return w.leaveOut(why, dir.scope, p)
	case p.any(isUnreadable):
		return w.report(dir.omission(p, layer.Unreadable))
	}
	return w.report(dir.change(p))
}

func (w *walker) compareDirs(ctx context.Context, parent directory, p pair) (err error) {
	if p.hasSameMode() && w.views.Identical(p.before, p.after) {
		return nil
	}
	dir := directory{pair: p}
	dir.scope, err = w.rules.enter(ctx, parent.scope, p.path)
	if err != nil {
		return err
	}
	why := dir.whyNotEntered()
	isShown := dir.isShown()
	switch {
	case why != "" && isShown:
		return w.report(parent.omission(p, why))
	case why != "":
		return w.leaveOut(dir.scope.cause, dir.scope, p)
	case !p.hasBoth():
		return w.addOrDelete(ctx, parent, dir)
	}
	// An entry knows whether it has the mode of what it covers, but not whether it has that of what was renamed to it.
	isRenamed := parent.before == nil || p.before.Path != path.Join(parent.before.Path, p.after.Name())
	isModeUnknown := isRenamed && p.any(isUnstored)
	if isShown && !p.hasSameMode() && !isModeUnknown {
		if err := w.report(parent.change(p)); err != nil {
			return err
		}
	}
	return w.walk(ctx, dir)
}

func (d directory) whyNotEntered() layer.Reason {
	switch {
	case d.any(isUnreadable):
		return layer.Unreadable
	case strings.Count(d.path, "/") >= maxDepth:
		return TooDeep
	}
	return ""
}

// addOrDelete walks a directory that only one view has.
func (w *walker) addOrDelete(ctx context.Context, parent, dir directory) error {
	c := parent.change(dir.pair)
	if dir.isShown() && dir.any((*view.Node).IsPartial) {
		if err := w.report(c); err != nil {
			return err
		}
		if err := w.report(dir.omission(dir.pair, NotStored)); err != nil {
			return err
		}
		return w.walk(ctx, dir)
	}
	leftOutBefore := w.leftOut
	w.pending = append(w.pending, c)
	if err := w.walk(ctx, dir); err != nil {
		return err
	}
	if isEmitted := len(w.pending) == 0; isEmitted {
		return nil
	}
	w.pending = w.pending[:len(w.pending)-1]
	if !dir.isShown() || w.leftOut != leftOutBefore {
		return nil
	}
	return w.report(c)
}
