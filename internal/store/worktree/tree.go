// Package worktree decides what `git add -A` would make of the files in a view: which paths it leaves out, and what it
// stores for the others. docs/design/store.md#diffs gives the reasons for its rules.
//
// It reads the index, the ignore and attribute files and the settings, which a sandbox controls, within fixed limits.
// It reads no objects and runs nothing. If it cannot use the index or the rules, it uses the rules of the Git base, and
// reports that in [Tree.Problems].
//
// Errors: layer.ErrTooLarge, and those of the view.
package worktree

import (
	"context"
	"errors"
	"path"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

// Cause is why Git leaves a path out.
type Cause int

// The causes.
const (
	NotLeftOut Cause = iota
	InGit            // the path is a .git, or is beneath one
	Ignored          // a rule ignores the path, and it is not tracked
)

// Status is what Git makes of a path. A directory is left out only if everything beneath it is.
type Status struct {
	Cause Cause
	// Top is the topmost part of the path that is left out, or "". That of a directory ends with a slash.
	Top string
}

// Options are those of [Open].
type Options struct {
	// KeepsAll leaves out no path, and reads no ignore rules.
	KeepsAll bool
	// Indexes is shared by all trees of one request.
	Indexes *Indexes
}

// Tree is a view as a working tree. It is fastest if the paths of its calls are in depth-first order.
type Tree struct {
	// Problems describes why the results may differ from Git's, for people.
	Problems []string
	// LacksIndex is set once an index was unusable. A file that is left out may then be tracked.
	LacksIndex bool

	view    *view.View
	options Options
	base    *Tree // the tree of the Git base, which is its own base
	// usesBase is set once the base's rules and files have replaced the view's own rules and index.
	usesBase bool
	// open holds the last directory that a call has needed, after its parents.
	open      []*directory
	rules     ruleCache
	blobBytes int64
}

// directory is what Git knows once it has entered a directory.
type directory struct {
	path       string
	node, base *view.Node // in the view and in its base; each may be nil
	status     Status
	// isExcluded is set if a rule ignores the directory or a parent. No rule includes a file beneath it again.
	isExcluded bool
	// repository is the innermost one that contains the directory's files, or nil.
	repository *repository
	// isGitlink is set if an outer repository records a commit in the place of the directory.
	isGitlink           bool
	ignores, attributes *ruleFile
}

// allAttributes adds the repository's own attributes, which take precedence over all others.
func (d *directory) allAttributes() *ruleFile {
	if d.repository == nil {
		return d.attributes
	}
	return d.attributes.with(d.repository.top, d.repository.attributes)
}

// Open returns the working tree of a view.
func Open(ctx context.Context, v *view.View, options Options) (*Tree, error) {
	t := &Tree{view: v, options: options}
	if v.IsBase() {
		t.base = t
		return t, nil
	}
	t.base = &Tree{view: v.Base(), options: options}
	t.base.base = t.base
	root, err := t.directory(ctx, "")
	if err != nil || root.repository == nil {
		return t, err
	}
	if err := t.readSettings(ctx, root.repository); err != nil || options.KeepsAll {
		return t, err
	}
	_, err = root.repository.readIndex(ctx, options.Indexes)
	if problem, isUnusable := errors.AsType[unusableError](err); isUnusable {
		return t, t.useBase(ctx, problem)
	}
	return t, err
}

// unusableError describes an index or rules that are damaged, of an unknown format or too large.
type unusableError string

func (e unusableError) Error() string { return string(e) }

func (t *Tree) useBase(ctx context.Context, problem unusableError) error {
	t.report(string(problem) + ", so only the rules of the Git base were applied")
	root, err := t.directory(ctx, "")
	if err != nil {
		return err
	}
	t.usesBase, t.LacksIndex = true, true
	if root.repository != nil {
		root.repository.attributes = nil
	}
	t.rules = ruleCache{}
	t.open = []*directory{{node: root.node, base: root.base, repository: root.repository}}
	return t.findRules(ctx, t.open[0])
}

// withFallback repeats a call with the base's rules if the view's own are too costly.
func withFallback[T any](ctx context.Context, t *Tree, call func() (T, error)) (T, error) {
	result, err := call()
	if !errors.Is(err, errCostlyRules) || t.usesBase || t.base == t {
		return result, err
	}
	if err := t.useBase(ctx, "the .gitignore or .gitattributes files have too many or too complex rules"); err != nil {
		return result, err
	}
	return call()
}

func (t *Tree) report(problem string) {
	const maxProblems = 5
	if len(t.Problems) < maxProblems && !slices.Contains(t.Problems, problem) {
		t.Problems = append(t.Problems, problem)
	}
}

// Status returns what Git makes of a file or a directory of the view.
func (t *Tree) Status(ctx context.Context, n *view.Node) (Status, error) {
	return withFallback(ctx, t, func() (Status, error) {
		parent, err := t.directory(ctx, parentOf(n.Path))
		if err != nil {
			return Status{}, err
		}
		status, _, err := t.judge(ctx, parent, n.Path, n.IsDir())
		return status, err
	})
}

// IsTracked reports whether a file is in the index or, without an index, in the base.
func (t *Tree) IsTracked(ctx context.Context, file *view.Node) (bool, error) {
	if t.base == t || !file.IsStored() {
		return true, nil
	}
	parent, err := t.parent(ctx, file.Path)
	if err != nil {
		return false, err
	}
	return t.isTracked(ctx, parent, file.Path, false)
}

// IsGitlink reports whether a directory is a submodule or a nested repository, of which Git records only the commit.
func (t *Tree) IsGitlink(ctx context.Context, dir *view.Node) (bool, error) {
	return withFallback(ctx, t, func() (bool, error) {
		d, err := t.directory(ctx, dir.Path)
		return err == nil && d.isGitlink, err
	})
}

// HasIndex reports whether an index says which paths are tracked beside this one. Otherwise only the files of a stored
// base are known to be.
func (t *Tree) HasIndex(ctx context.Context, name string) (bool, error) {
	x, _, err := t.indexOf(ctx, name)
	return x != nil && !t.view.LacksBase(), err
}

func parentOf(name string) string { return name[:max(strings.LastIndexByte(name, '/'), 0)] }

// parent returns the directory that contains a path.
func (t *Tree) parent(ctx context.Context, name string) (*directory, error) {
	return withFallback(ctx, t, func() (*directory, error) { return t.directory(ctx, parentOf(name)) })
}

// directory returns the directory at a path, which need not exist.
func (t *Tree) directory(ctx context.Context, name string) (*directory, error) {
	if len(t.open) == 0 {
		root := &directory{node: t.view.Root(), base: t.base.view.Root()}
		if err := t.findRepository(ctx, root); err != nil {
			return nil, err
		}
		t.open = append(t.open, root)
		if err := t.findRules(ctx, root); err != nil {
			return nil, err
		}
	}
	for !contains(t.open[len(t.open)-1].path, name) {
		t.open = t.open[:len(t.open)-1]
	}
	dir := t.open[len(t.open)-1]
	for dir.path != name {
		next, _, _ := strings.Cut(strings.TrimPrefix(name[len(dir.path):], "/"), "/")
		var err error
		if dir, err = t.enter(ctx, dir, next); err != nil {
			return nil, err
		}
		t.open = append(t.open, dir)
	}
	return dir, nil
}

// contains reports whether a path is dir or is beneath it.
func contains(dir, name string) bool {
	rest, hasPrefix := strings.CutPrefix(name, dir)
	endsName := dir == "" || rest == "" || rest[0] == '/'
	return hasPrefix && endsName
}

func (t *Tree) enter(ctx context.Context, parent *directory, name string) (_ *directory, err error) {
	d := &directory{path: path.Join(parent.path, name), repository: parent.repository, ignores: parent.ignores, attributes: parent.attributes}
	d.status, d.isExcluded, err = t.judge(ctx, parent, d.path, true)
	if err != nil || d.status.Cause != NotLeftOut {
		return d, err
	}
	if d.node, err = child(ctx, parent.node, name); err != nil {
		return nil, err
	}
	if d.base, err = child(ctx, parent.base, name); err != nil {
		return nil, err
	}
	if err := t.findRepository(ctx, d); err != nil {
		return nil, err
	}
	return d, t.findRules(ctx, d)
}

// child returns the stored entry at a path beneath dir, or nil. It follows no symlink, and dir may be nil.
func child(ctx context.Context, dir *view.Node, name string) (_ *view.Node, err error) {
	for name := range strings.SplitSeq(name, "/") {
		if !dir.IsDir() {
			return nil, err
		}
		dir, err = dir.Child(ctx, name)
	}
	return dir, err
}

// judge returns the status of an entry of parent, and whether a rule ignores it, even if it is tracked.
func (t *Tree) judge(ctx context.Context, parent *directory, name string, isDir bool) (_ Status, isExcluded bool, err error) {
	entry := name
	if isDir {
		entry += "/"
	}
	switch {
	case t.options.KeepsAll:
		return Status{}, false, nil
	case parent.status.Cause != NotLeftOut:
		return parent.status, true, nil
	case path.Base(name) == ".git":
		return Status{InGit, entry}, true, nil
	case t.base == t:
		return Status{}, false, nil
	}
	if !parent.isExcluded {
		if isExcluded, err = t.rules.excludes(ctx, parent.ignores, entry); !isExcluded {
			return Status{}, false, err
		}
	}
	isTracked, err := t.isTracked(ctx, parent, name, isDir)
	if isTracked || err != nil {
		return Status{}, true, err
	}
	return Status{Ignored, entry}, true, nil
}

// isTracked reports whether an entry of parent is a tracked file, or a directory with one.
func (t *Tree) isTracked(ctx context.Context, parent *directory, name string, isDir bool) (bool, error) {
	x, err := t.index(ctx, parent.repository)
	if err != nil {
		return false, err
	}
	if x == nil {
		inBase, err := child(ctx, parent.base, path.Base(name))
		return inBase != nil && inBase.IsDir() == isDir, err
	}
	name = parent.repository.relative(name)
	if isDir {
		return len(x.beneath(name)) > 0 || x.isGitlink(name), nil
	}
	return len(x.at(name)) > 0, nil
}
