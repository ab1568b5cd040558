package diff

import (
	"context"
	"errors"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/worktree"
)

// Edits reports what to would lose if it were replaced by a state that descends from from.
//
// It calls changed with each path of the default diff, and with each Git ref that has another value, as in
// ".git/refs/heads/main". It returns the topmost paths of all that the default diff leaves out.
func Edits(ctx context.Context, from, to *view.View, changed func(path string)) (leftOut Paths, _ error) {
	refs := refComparer{from: from, to: to, changed: changed}
	w := walker{findsRenames: true, indexes: &worktree.Indexes{}}
	w.emit = func(c change) error {
		if !c.isInDeletedDir {
			changed(c.Path)
		}
		return nil
	}
	w.onLeftOut = func(top, name string) error {
		if path.Base(top) == ".git" { // a repository in an ignored directory is ignored with its refs
			return refs.compareFile(ctx, top, name)
		}
		if w.trees.to.LacksIndex { // the file may be tracked
			changed(name)
		}
		return nil
	}
	err := w.run(ctx, from, to, WithoutIgnored)
	return w.leftOut.LeftOut, err
}

// refFile matches the paths in a .git that store refs. The first group is the directory of a submodule or a worktree.
var refFile = regexp.MustCompile(`(?s)^((?:modules|worktrees)/.+?/)?(HEAD|packed-refs|reftable/tables\.list|refs/.+)$`)

// refComparer compares the values of refs, so that `git gc` changes none by packing them. It does not parse a reftable,
// whose list of tables counts as one ref.
type refComparer struct {
	gitReader
	from, to *view.View
	changed  func(path string)

	// These describe the repository of the last file. compared has the names of its refs that need no second look.
	gitDir               string
	packedFrom, packedTo map[string]string
	compared             map[string]bool
}

// compareFile reports the refs that a changed file in the directory dotGit has changed. If it cannot tell, it reports
// the file.
func (r *refComparer) compareFile(ctx context.Context, dotGit, file string) error {
	match := refFile.FindStringSubmatch(strings.TrimPrefix(file, dotGit))
	if match == nil || strings.HasSuffix(file, ".lock") {
		return nil
	}
	r.err = nil
	r.compareRefs(ctx, dotGit+match[1], match[2])
	if errors.Is(r.err, layer.ErrTooLarge) || errors.Is(r.err, view.ErrNotStored) {
		r.gitDir = ""
		r.changed(file)
		return nil
	}
	return r.err
}

func (r *refComparer) compareRefs(ctx context.Context, gitDir, file string) {
	if owner, isLogs := strings.CutSuffix(gitDir, "/logs/"); isLogs && r.read(ctx, r.to, owner+"/HEAD") != "" {
		return // it is the reflog of a submodule or a worktree
	}
	if gitDir != r.gitDir {
		r.gitDir, r.compared = gitDir, map[string]bool{}
		r.packedFrom = maps.Collect(packedRefs(r.read(ctx, r.from, gitDir+"packed-refs")))
		r.packedTo = maps.Collect(packedRefs(r.read(ctx, r.to, gitDir+"packed-refs")))
	}
	if file != "packed-refs" {
		r.compareRef(ctx, file)
		return
	}
	for _, packed := range []map[string]string{r.packedFrom, r.packedTo} {
		for _, ref := range slices.Sorted(maps.Keys(packed)) {
			if r.packedFrom[ref] != r.packedTo[ref] {
				r.compareRef(ctx, ref)
			}
		}
	}
}

func (r *refComparer) compareRef(ctx context.Context, ref string) {
	if r.compared[ref] || r.err != nil {
		return
	}
	r.compared[ref] = true
	valueIn := func(v *view.View, packed map[string]string) string {
		if loose := r.read(ctx, v, r.gitDir+ref); loose != "" {
			return loose
		}
		return packed[ref]
	}
	if valueIn(r.from, r.packedFrom) != valueIn(r.to, r.packedTo) && r.err == nil {
		r.changed(r.gitDir + ref)
	}
}
