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
// It calls changed for what the rules protect: each path of the default diff, each Git ref that has another value, as in
// ".git/refs/heads/main", and the topmost path of ignored files. It returns the topmost paths of all that the default
// diff leaves out, and the changes that the rules do not protect.
func Edits(ctx context.Context, from, to *view.View, rules Protection, changed func(path string)) (Paths, error) {
	w := &walker{findsRenames: true, indexes: &worktree.Indexes{}}
	e := editFinder{rules: rules, walker: w, changed: changed}
	e.refs = refComparer{from: from, to: to, changed: e.report}
	w.emit, w.onLeftOut, w.needsMore = e.onChange, e.onLeftOut, e.needsMore
	err := w.run(ctx, from, to, WithoutIgnored)
	for _, name := range e.unprotected.First {
		w.leftOut.LeftOut.add(name)
	}
	w.leftOut.LeftOut.Count += e.unprotected.Count - len(e.unprotected.First)
	return w.leftOut.LeftOut, err
}

// editFinder is the state of one call of Edits.
type editFinder struct {
	rules   Protection
	walker  *walker
	refs    refComparer
	changed func(path string)

	unprotected Paths
	// reportedTop is the last ignored path that was passed to changed.
	reportedTop string
}

func (e *editFinder) report(name string) {
	if e.rules.protects(name) {
		e.changed(name)
	} else {
		e.unprotected.add(name)
	}
}

func (e *editFinder) onChange(c change) error {
	isNewDirInRoot := e.rules.IsRoot && c.Type == view.Added && c.isDir() // its files decide
	if !c.isInDeletedDir && !isNewDirInRoot {
		e.report(c.Path)
	}
	return nil
}

func (e *editFinder) onLeftOut(ctx context.Context, top, name string) error {
	switch {
	case isDotGit(top): // a repository in an ignored directory is ignored with its refs
		return e.refs.compareFile(ctx, top, name)
	case e.walker.trees.to.LacksIndex: // the file may be tracked
		e.report(name)
	case top != e.reportedTop && e.rules.protectsIgnored(top, name):
		e.reportedTop = top
		e.changed(top)
	}
	return nil
}

func (e *editFinder) needsMore(top, dir string) bool {
	if isDotGit(top) {
		return dir != top+"objects/"
	}
	mayLeadToWorkingDir := e.rules.IsRoot && strings.HasPrefix(e.rules.workingDirPrefix(), dir)
	mayBeProtected := mayLeadToWorkingDir || e.rules.protectsIgnored(top, dir)
	mayNeedReport := top != e.reportedTop && mayBeProtected
	return e.walker.trees.to.LacksIndex || mayNeedReport
}

func isDotGit(top string) bool { return path.Base(top) == ".git" }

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
