package diff

import (
	"context"
	"errors"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/worktree"
)

// Filter selects the changes of a result.
type Filter int

const (
	// WithoutIgnored compares what `git add -A` would add in each view. A file that stops being ignored is added, and
	// an ignored one that stops being tracked is deleted, even if it has not changed.
	WithoutIgnored Filter = iota
	// Everything leaves out nothing.
	Everything
)

// Paths lists the first paths of a result, and counts all.
type Paths struct {
	First []string
	Count int
}

func (p *Paths) add(path string) {
	const maxListed = 1000
	if p.Count < maxListed {
		p.First = append(p.First, path)
	}
	p.Count++
}

// trees is what Git would make of both views.
type trees struct{ from, to *worktree.Tree }

func openTrees(ctx context.Context, from, to *view.View, f Filter, indexes *worktree.Indexes) (t trees, err error) {
	options := worktree.Options{KeepsAll: f == Everything, Indexes: indexes}
	if t.to, err = worktree.Open(ctx, to, options); err != nil {
		return trees{}, err
	}
	t.from, err = worktree.Open(ctx, from, options)
	return t, err
}

func (t trees) problems() []string {
	if t.to == nil {
		return nil
	}
	all := slices.Concat(t.from.Problems, t.to.Problems)
	slices.Sort(all)
	return slices.Compact(all)
}

// selection is what the filter makes of a pair.
type selection struct {
	// kept is the pair without the nodes that are left out.
	kept pair
	// leftOut is the status of the later node or, if there is none, of the earlier one.
	leftOut worktree.Status
	// isNewlyIgnored is set if the earlier node is left out only because the later one is.
	isNewlyIgnored bool
}

func (s selection) isEmpty() bool { return s.kept.before == nil && s.kept.after == nil }

func (t trees) selectFrom(ctx context.Context, p pair) (s selection, err error) {
	s.kept = p
	if p.before != nil {
		if s.leftOut, err = t.from.Status(ctx, p.before); err != nil {
			return s, err
		}
		if s.leftOut.Cause != worktree.NotLeftOut {
			s.kept.before = nil
		}
	}
	if p.after == nil {
		return s, nil
	}
	if s.leftOut, err = t.to.Status(ctx, p.after); err != nil || s.leftOut.Cause == worktree.NotLeftOut {
		return s, err
	}
	s.kept.after = nil
	if s.kept.before == nil || p.isDir() {
		return s, nil
	}
	// The file has become ignored. If it was untracked, the clone to which a patch is applied may never have had it.
	if wasTracked, err := t.from.IsTracked(ctx, p.before); !wasTracked {
		return selection{leftOut: s.leftOut, isNewlyIgnored: true}, err
	}
	// Only an index shows that a file is no longer tracked.
	if hasIndex, err := t.to.HasIndex(ctx, p.path); !hasIndex {
		return selection{kept: p}, err
	}
	return s, nil
}

// isSkipped reports whether an index marks the path as skip-worktree, as a sparse checkout does.
func (t trees) isSkipped(ctx context.Context, p pair) (bool, error) {
	before, errBefore := t.from.IsSkipped(ctx, p.path, p.isDir())
	after, errAfter := t.to.IsSkipped(ctx, p.path, p.isDir())
	return before || after, errors.Join(errBefore, errAfter)
}

// isGitlink reports whether one of two directories is a submodule or a nested repository.
func (t trees) isGitlink(ctx context.Context, p pair) (isGitlink bool, err error) {
	if p.before != nil {
		isGitlink, err = t.from.IsGitlink(ctx, p.before)
	}
	if isGitlink || err != nil || p.after == nil {
		return isGitlink, err
	}
	return t.to.IsGitlink(ctx, p.after)
}
