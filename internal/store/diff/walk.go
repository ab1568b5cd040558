package diff

import (
	"context"
	"errors"
	"path"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/worktree"
)

// walker emits every change, also those beneath a deleted directory.
type walker struct {
	emit func(change) error
	// Without findsRenames, the files of a renamed directory are deleted and added.
	findsRenames bool
	// With comparesBlobs, the walk compares what Git stores. A submodule or a nested repository is then one omission,
	// and an unchanged file has changed if Git converts it differently.
	comparesBlobs bool
	// onLeftOut, unless it is nil, gets the changed paths that the filter leaves out, and their topmost part that is. Once
	// a change beneath top is known, the walk enters no further directory there, unless needsMore asks for it.
	onLeftOut func(ctx context.Context, top, name string) error
	needsMore func(top, dir string) bool
	indexes   *worktree.Indexes

	views  *view.Comparison
	filter Filter
	trees  trees
	// pending has the added and deleted directories that lead to the current entry, and have not been emitted. One that
	// has only files that are left out never is.
	pending []change
	leftOut Summary
	lastTop string // the last path in leftOut.LeftOut
	// reported counts the calls of report.
	reported int
	upstream upstreamFinder
}

func (w *walker) summary() Summary {
	s := w.leftOut
	s.Problems = w.trees.problems()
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
	w.filter = f
	w.trees, err = openTrees(ctx, from, to, f, w.indexes)
	if err != nil {
		return err
	}
	if f != Everything || w.comparesBlobs {
		if err := w.trees.to.ReportSkippedChanges(ctx, w.trees.from); err != nil {
			return err
		}
	}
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

// leaveOut lists a change that the filter leaves out.
func (w *walker) leaveOut(ctx context.Context, status worktree.Status, p pair) error {
	if status.Top != w.lastTop {
		w.leftOut.LeftOut.add(status.Top)
	}
	w.lastTop = status.Top
	if w.onLeftOut == nil {
		return nil
	}
	return w.onLeftOut(ctx, status.Top, p.displayPath())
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
	destination, err := w.counterpart(ctx, p.before, true)
	if err != nil {
		return err
	}
	if destination != nil { // the rename is reported there
		p.before = nil
	}
	source, err := w.counterpart(ctx, p.after, false)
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
func (w *walker) counterpart(ctx context.Context, n *view.Node, isBefore bool) (*view.Node, error) {
	if !n.IsDir() {
		return nil, nil
	}
	other, err := w.views.Counterpart(ctx, n)
	if other == nil {
		return nil, err
	}
	moved := pair{before: n, after: other}
	if !isBefore {
		moved = pair{before: other, after: n}
	}
	s, err := w.trees.selectFrom(ctx, moved)
	if !s.kept.hasBoth() || err != nil {
		return nil, err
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

func (w *walker) compareFiles(ctx context.Context, dir directory, p pair) (err error) {
	isSame := false
	if p.hasSameMode() {
		if isSame, err = w.views.SameContent(ctx, p.before, p.after); err != nil {
			return err
		}
	}
	if isSame {
		if mayDiffer, err := worktree.MayDiffer(ctx, w.trees.from, w.trees.to, p.before, p.after); !mayDiffer || err != nil {
			return err
		}
	}
	s, err := w.trees.selectFrom(ctx, p)
	isUnchangedAndLeftOut := isSame && s.isEmpty() && !s.isNewlyIgnored
	if err != nil || isUnchangedAndLeftOut {
		return err
	}
	if isSame && s.kept.hasBoth() {
		if isSame, err = w.hasSameBlob(ctx, p); isSame || err != nil {
			return err
		}
	}
	if s.leftOut.Cause != worktree.NotLeftOut {
		if err := w.leaveOut(ctx, s.leftOut, p); err != nil || s.isEmpty() {
			return err
		}
	}
	why, err := w.whyOmitted(ctx, s.kept)
	switch {
	case err != nil:
		return err
	case why != "":
		return w.report(dir.omission(s.kept, why))
	}
	return w.report(dir.change(s.kept))
}

// hasSameBlob reports whether the walk takes two files with the same content for equal.
func (w *walker) hasSameBlob(ctx context.Context, p pair) (bool, error) {
	if !w.comparesBlobs {
		return true, nil
	}
	return worktree.SameBlob(ctx, w.trees.from, w.trees.to, p.before, p.after)
}

// whyOmitted returns why a change that the filter keeps cannot be shown, or "".
func (w *walker) whyOmitted(ctx context.Context, p pair) (layer.Reason, error) {
	mayBeSparse := w.comparesBlobs && !p.hasBoth() // no patch may add or delete what only a checkout has hidden
	isUnfiltered := w.filter == Everything && !mayBeSparse
	if why := p.whyNotEntered(); why != "" || isUnfiltered {
		return why, nil
	}
	if p.isDir() && w.comparesBlobs {
		if isGitlink, err := w.trees.isGitlink(ctx, p); isGitlink || err != nil {
			return Gitlink, err
		}
	}
	if p.isDir() && p.hasBoth() { // it may also have untracked files
		return "", nil
	}
	if isSkipped, err := w.trees.isSkipped(ctx, p); isSkipped || err != nil {
		return Skipped, err
	}
	return "", nil
}

func (w *walker) compareDirs(ctx context.Context, parent directory, p pair) error {
	isSame := p.hasSameMode() && w.views.Identical(p.before, p.after)
	if isSame {
		if mayDiffer, err := worktree.MayDiffer(ctx, w.trees.from, w.trees.to, p.before, p.after); !mayDiffer || err != nil {
			return err
		}
	}
	s, err := w.trees.selectFrom(ctx, p)
	isUnchangedAndLeftOut := isSame && s.isEmpty()
	if err != nil || isUnchangedAndLeftOut || w.hasNothingNew(s, p) {
		return err
	}
	dir := directory{p}
	isShown := !s.isEmpty()
	why := p.whyNotEntered()
	if isShown {
		if why, err = w.whyOmitted(ctx, p); err != nil {
			return err
		}
	}
	if why == Gitlink && s.kept.hasBoth() {
		if isSame, err := w.isSameGitlink(ctx, dir); isSame || err != nil {
			return err
		}
	}
	switch {
	case why != "" && isShown:
		return w.report(parent.omission(p, why))
	case why != "":
		return w.leaveOut(ctx, s.leftOut, p)
	case !p.hasBoth():
		return w.addOrDelete(ctx, parent, dir, isShown)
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

// hasNothingNew reports whether a directory is left out, beneath a path that is listed already.
func (w *walker) hasNothingNew(s selection, dir pair) bool {
	if isListed := s.isEmpty() && s.leftOut.Top == w.lastTop; !isListed {
		return false
	}
	return w.needsMore == nil || !w.needsMore(w.lastTop, dir.displayPath())
}

// isSameGitlink reports whether both views have a submodule or a nested repository with the same recorded commit, and
// with no change that its own rules keep.
func (w *walker) isSameGitlink(ctx context.Context, dir directory) (bool, error) {
	wasGitlink, errBefore := w.trees.from.IsGitlink(ctx, dir.before)
	isGitlink, errAfter := w.trees.to.IsGitlink(ctx, dir.after)
	hasOtherCommit, errIndexes := worktree.IndexesDiffer(ctx, w.trees.from, w.trees.to, dir.path)
	if err := errors.Join(errBefore, errAfter, errIndexes); !wasGitlink || !isGitlink || hasOtherCommit || err != nil {
		return false, err
	}
	errChanged := errors.New("the repository has a change")
	probe := walker{views: w.views, filter: w.filter, trees: w.trees, emit: func(change) error { return errChanged }}
	err := probe.walk(ctx, dir)
	if errors.Is(err, errChanged) {
		return false, nil
	}
	return err == nil, err
}

func (p pair) whyNotEntered() layer.Reason {
	switch {
	case p.any(isUnreadable):
		return layer.Unreadable
	case p.isDir() && strings.Count(p.path, "/") >= maxDepth:
		return TooDeep
	}
	return ""
}

// addOrDelete walks a directory that only one view has.
func (w *walker) addOrDelete(ctx context.Context, parent, dir directory, isShown bool) error {
	c := parent.change(dir.pair)
	if isShown && dir.any((*view.Node).IsPartial) {
		if err := w.report(c); err != nil {
			return err
		}
		if err := w.report(dir.omission(dir.pair, NotStored)); err != nil {
			return err
		}
		return w.walk(ctx, dir)
	}
	leftOutBefore := w.leftOut.LeftOut
	w.pending = append(w.pending, c)
	if err := w.walk(ctx, dir); err != nil {
		return err
	}
	if isEmitted := len(w.pending) == 0; isEmitted {
		return nil
	}
	w.pending = w.pending[:len(w.pending)-1]
	switch {
	case !isShown:
		return nil
	case w.leftOut.LeftOut.Count == leftOutBefore.Count:
		return w.report(c)
	}
	w.leftOut.LeftOut = leftOutBefore // all its entries are left out, so only the directory is listed
	w.leftOut.LeftOut.add(c.Path)
	return nil
}
