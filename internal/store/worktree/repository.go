package worktree

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

// repository is a directory with a .git.
type repository struct {
	top string
	// gitDir is nil if .git points to a place that the view does not show.
	gitDir   *view.Node
	isNested bool
	// attributes is the file info/attributes, or nil.
	attributes *view.Node
	// autoCRLF is core.autocrlf, which is read only for the repository at the top of the view.
	autoCRLF bool

	hasReadIndex bool
	index        *index
	indexErr     error
}

// String returns the path of the top directory, for a message.
func (r *repository) String() string { return path.Clean(r.top) + "/" }

// relative returns a path of the view as the index spells it. r may be nil.
func (r *repository) relative(name string) string {
	if r == nil || r.top == "" {
		return name
	}
	return name[len(r.top)+1:]
}

// file returns a regular file of the Git directory, or nil. r may be nil.
func (r *repository) file(ctx context.Context, name string) (*view.Node, error) {
	if r == nil {
		return nil, nil
	}
	return regularFile(ctx, r.gitDir, name)
}

// infoFile returns a file of rules in a repository's info directory, or nil. Git would follow a symlink there.
func (t *Tree) infoFile(ctx context.Context, r *repository, name string) (*view.Node, error) {
	for _, part := range []string{"info", "info/" + name} {
		if n, _ := child(ctx, r.gitDir, part); n != nil && n.Target != "" { // the second lookup has the same errors
			t.report(fmt.Sprintf("the symlink %.200q was not followed", n.Path))
		}
	}
	return r.file(ctx, "info/"+name)
}

// regularFile returns nil for anything else. Git does not follow a symlink to a .gitignore either.
func regularFile(ctx context.Context, dir *view.Node, name string) (*view.Node, error) {
	file, err := child(ctx, dir, name)
	if file == nil || !file.Mode.IsRegular() || !file.IsReadable() {
		return nil, err
	}
	return file, nil
}

func readFile(ctx context.Context, file *view.Node) ([]byte, error) {
	content := bytes.NewBuffer(make([]byte, 0, file.Size))
	err := file.Stream(ctx, content)
	return content.Bytes(), err
}

// findRepository starts a new repository at d, if it has a .git and the outer one tracks no file in it.
func (t *Tree) findRepository(ctx context.Context, d *directory) error {
	outer := d.repository
	if outer != nil && !t.options.KeepsAll {
		x, err := t.index(ctx, outer)
		if err != nil {
			return err
		}
		name := outer.relative(d.path)
		if len(x.beneath(name)) > 0 {
			return nil
		}
		d.isGitlink = x.isGitlink(name)
	}
	gitDir, exists, err := t.findGitDir(ctx, d)
	if errors.Is(err, layer.ErrDamaged) { // no other file depends on .git
		exists, err = true, nil
	}
	if !exists || err != nil {
		return err
	}
	d.isGitlink = outer != nil && !t.options.KeepsAll
	d.repository = &repository{top: d.path, gitDir: gitDir, isNested: outer != nil}
	if d.node.IsPartial() && !t.options.KeepsAll {
		t.report(fmt.Sprintf("the rules of the repository %.200q were not applied, because they are part of a base that is not in the store", d.repository))
	}
	d.isExcluded, d.ignores, d.attributes = false, nil, nil
	return nil
}

func (t *Tree) findGitDir(ctx context.Context, d *directory) (_ *view.Node, exists bool, _ error) {
	const maxLinkBytes = 4096
	dotGit, err := child(ctx, d.node, ".git")
	switch {
	case dotGit == nil:
		return nil, false, err
	case dotGit.Target != "" || !dotGit.IsReadable():
		return nil, true, nil
	case dotGit.IsDir():
		head, err := child(ctx, dotGit, "HEAD")
		return dotGit, head != nil || dotGit.IsPartial(), err
	case !dotGit.Mode.IsRegular() || dotGit.Size > maxLinkBytes:
		return nil, false, nil
	}
	content, err := readFile(ctx, dotGit)
	target, isLink := strings.CutPrefix(strings.TrimSpace(string(content)), "gitdir: ")
	if !isLink || path.IsAbs(target) || err != nil {
		return nil, isLink, err
	}
	gitDir, err := child(ctx, t.view.Root(), path.Join(d.path, target))
	return gitDir, true, err
}

// readIndex returns nil if the repository has none. Errors: also unusableError.
func (r *repository) readIndex(ctx context.Context, indexes *Indexes) (*index, error) {
	if !r.hasReadIndex {
		r.hasReadIndex = true
		r.index, r.indexErr = indexes.read(ctx, r.gitDir)
		if problem, isUnusable := errors.AsType[unusableError](r.indexErr); isUnusable {
			r.indexErr = unusableError(fmt.Sprintf("the Git index of %.200q %s", r, problem))
		}
	}
	return r.index, r.indexErr
}

// index returns the index of a repository, or nil if it has no usable one. r may be nil.
func (t *Tree) index(ctx context.Context, r *repository) (*index, error) {
	if r == nil || t.usesBase {
		return nil, nil
	}
	x, err := r.readIndex(ctx, t.options.Indexes)
	problem, isUnusable := errors.AsType[unusableError](err)
	if !isUnusable {
		return x, err
	}
	isNestedWorktree := r.gitDir == nil && r.isNested // coding agents create these, and a patch names them anyway
	if !isNestedWorktree {
		t.LacksIndex = true
		t.report(string(problem))
	}
	return nil, nil
}

// indexOf returns the index that would track a path, or nil, and the path as that index spells it.
func (t *Tree) indexOf(ctx context.Context, name string) (*index, string, error) {
	parent, err := t.parent(ctx, name)
	if err != nil {
		return nil, "", err
	}
	x, err := t.index(ctx, parent.repository)
	return x, parent.repository.relative(name), err
}
