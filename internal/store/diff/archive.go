package diff

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/worktree"
)

// Archive writes a tar of all files in a directory of a view that the filter keeps, with their paths in the view and
// the content that a mount shows. It follows the safety rules of [view.Export], so no filter includes a .git.
//
// Errors: also those of [view.View.Lookup] and [view.Node.CheckDirectory]; view.ErrNotStored if the directory has files
// of an image; and one for a directory that is left out as a whole.
func Archive(ctx context.Context, w io.Writer, v *view.View, dir string, f Filter) (s Summary, _ error) {
	top, err := v.Lookup(ctx, dir)
	if err != nil {
		return s, err
	}
	if err := top.CheckDirectory(); err != nil {
		return s, err
	}
	a := archiver{top: top, filter: f, view: v}
	if s.Omissions, err = view.ExportTree(ctx, w, v, func() (view.Selector, error) { return a.start(ctx) }); err != nil {
		return s, err
	}
	s.LeftOut, s.Problems = a.leftOut, a.tree.Problems
	return s, nil
}

// archiver selects the files of an archive.
type archiver struct {
	view    *view.View
	top     *view.Node
	filter  Filter
	indexes worktree.Indexes

	// These describe the current walk.
	tree    *worktree.Tree
	leftOut Paths
}

// start begins a walk. Each has its own tree, so that all walks reach its limits at the same path.
func (a *archiver) start(ctx context.Context) (_ view.Selector, err error) {
	if err := a.checkStored(a.top); err != nil {
		return nil, err
	}
	a.leftOut = Paths{}
	a.tree, err = worktree.Open(ctx, a.view, worktree.Options{KeepsAll: a.filter == Everything, Indexes: &a.indexes})
	if err != nil {
		return nil, err
	}
	return func(n *view.Node) (bool, error) { return a.selects(ctx, n) }, a.tree.ReportSkipped(ctx, a.top.Path)
}

func (a *archiver) selects(ctx context.Context, n *view.Node) (bool, error) {
	leadsToTop := strings.HasPrefix(a.top.Path+"/", n.Path+"/")
	isBeneathTop := a.top.Path == "" || strings.HasPrefix(n.Path, a.top.Path+"/")
	if !leadsToTop && !isBeneathTop {
		return false, nil
	}
	status, err := a.statusOf(ctx, n)
	if err == nil && status.Cause == worktree.NotLeftOut {
		status, err = a.statusOfEntries(ctx, n)
	}
	isKept := status.Cause == worktree.NotLeftOut
	switch {
	case err != nil:
		return false, err
	case leadsToTop && status.Cause == worktree.InGit:
		return false, fmt.Errorf("%.200q is in no archive, because %s", status.Top, layer.GitDirectory)
	case leadsToTop && !isKept:
		return false, fmt.Errorf("%.200q is ignored by Git: pass ignored=True or --ignored", status.Top)
	case leadsToTop:
		return true, nil
	case !isKept:
		a.leftOut.add(status.Top)
		return false, nil
	}
	return true, a.checkStored(n)
}

// statusOf takes a file that is marked skip-worktree for ignored, because users hide their own settings that way.
func (a *archiver) statusOf(ctx context.Context, n *view.Node) (worktree.Status, error) {
	if n.Name() == ".git" {
		return worktree.Status{Cause: worktree.InGit, Top: displayPath(n)}, nil
	}
	if a.filter != Everything && !n.IsDir() {
		if isSkipped, err := a.tree.IsSkipped(ctx, n.Path, false); isSkipped || err != nil {
			return worktree.Status{Cause: worktree.Ignored, Top: n.Path}, err
		}
	}
	return a.tree.Status(ctx, n)
}

// statusOfEntries leaves out a directory whose entries are all left out, such as a virtualenv that ignores itself.
func (a *archiver) statusOfEntries(ctx context.Context, dir *view.Node) (status worktree.Status, _ error) {
	canList := dir.IsDir() && dir.IsReadable() && !dir.IsPartial()
	if !canList || a.filter == Everything {
		return status, nil
	}
	errKept := errors.New("an entry is kept")
	err := dir.List(ctx, func(n *view.Node) error {
		entry, err := a.statusOf(ctx, n)
		if err == nil && entry.Cause == worktree.NotLeftOut {
			return errKept
		}
		status = worktree.Status{Cause: worktree.Ignored, Top: displayPath(dir)}
		return err
	})
	if errors.Is(err, errKept) {
		return worktree.Status{}, nil
	}
	return status, err
}

func (a *archiver) checkStored(n *view.Node) error {
	if !n.IsPartial() {
		return nil
	}
	return fmt.Errorf("%.200q has files of the base, and %w: mount it to read them, or export only the changes", displayPath(n), view.ErrNotStored)
}

func displayPath(n *view.Node) string { return pair{path: n.Path, after: n}.displayPath() }
