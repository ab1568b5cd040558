package exports_test

import (
	"io"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrlclient "sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
)

func update(t *testing.T, series records.Series, change func(*records.Record)) {
	t.Helper()
	_, err := series.Update(t.Context(), func(r *records.Record) error {
		change(r)
		return nil
	})
	must(t, err)
}

// fork creates a fork of the newest checkpoint of a workspace, which no Pod has opened.
func (f *fixture) fork(t *testing.T, origin records.Series) (client.Export, records.Series) {
	head, err := origin.Head(t.Context())
	must(t, err)
	e, series := f.workspaceOn(t, head.Base)
	update(t, series, func(r *records.Record) { r.Writer = records.Writer{} })
	must(t, checkpointstest.Fork(t.Context(), origin, series))
	return e, series
}

func (f *fixture) forkIsRead(t *testing.T) {
	parent, parentSeries, inParent := f.gitWorkspace(t, threeTurns())
	e, series := f.fork(t, parentSeries)
	wantNames(t, e, "", ".git", ".gitignore", "README", "new", "run.log", "src")
	wantDiff(t, e, 0)
	wantReason(t, at(e, client.Checkpoint{Number: inParent[0].Number}).File(t.Context(), io.Discard, "draft"),
		v1alpha1.ReasonCheckpointNotFound, "there is no other checkpoint")
	if all, err := e.Checkpoints(t.Context()); len(all) > 0 || err != nil {
		t.Errorf("a new fork has the checkpoints %+v, %v", all, err)
	}

	attempt := checkpointstest.Turn{Files: map[string]string{"src/main": "attempt\n", "attempt.log": ""}}
	_, err := checkpointstest.History{URL: repository, Commit: commit, Turns: []checkpointstest.Turn{attempt}}.Save(t.Context(), series)
	must(t, err)
	wantFile(t, e, "README", "private base\n")
	wantFile(t, at(e, client.Checkpoint{}), "src/main", "two\n")
	wantDiff(t, e, 1, "M src/main")
	var patch strings.Builder
	if err := e.Patch(t.Context(), &patch); !strings.Contains(patch.String(), "-two\n+attempt\n") || err != nil {
		t.Errorf("the patch returned %v:\n%s", err, &patch)
	}

	update(t, parentSeries, func(r *records.Record) {
		r.Checkpoints[1].PromotedFrom = "winner"
		must(t, r.AddPin(records.Pin{Checkpoint: inParent[0].Number, ObjectUID: "uid"}, r.Checkpoints[0].Root))
	})
	inParent[0].Pinned = true
	inParent[1].PromotedFrom = "winner"
	inParent[2].Forks = 1
	if all, err := parent.Checkpoints(t.Context()); !slices.Equal(all, inParent) || err != nil {
		t.Errorf("the parent has the checkpoints %+v, %v, want %+v", all, err, inParent)
	}
}

func (f *fixture) forkOfDamagedParent(t *testing.T) {
	parent, parentSeries := f.workspace(t)
	update(t, parentSeries, func(r *records.Record) { r.Object.Name = parent.Spec.WorkspaceName })
	stored := save(t, parentSeries, map[string]string{"inherited": checkpointstest.Incompressible(50_000)}).Packs[0]
	must(t, checkpointstest.Flip(t.Context(), parentSeries, stored, stored.Size/2))
	e, series := f.fork(t, parentSeries)
	save(t, series, map[string]string{"own": "own\n"})

	wantDiff(t, e, 0, "A own")
	err := e.Patch(t.Context(), io.Discard)
	must(t, err)
	if names := members(t, e, false); !slices.Equal(names, []string{"own"}) {
		t.Errorf("the tar has %q", names)
	}
	wantReason(t, e.File(t.Context(), io.Discard, "inherited"), v1alpha1.ReasonExportFailed, "parent "+parent.Spec.WorkspaceName)
	var w v1alpha1.Workspace
	must(t, f.admin.Get(t.Context(), ctrlclient.ObjectKey{Namespace: namespace, Name: parent.Spec.WorkspaceName}, &w))
	if meta.FindStatusCondition(w.Status.Conditions, v1alpha1.ConditionDamaged) == nil {
		t.Errorf("no check of the parent is due: %+v", w.Status)
	}
}

func (f *fixture) forkOfForkIsRead(t *testing.T) {
	_, parent := f.workspace(t)
	save(t, parent, map[string]string{"file": "secret\n"})
	_, origin := f.fork(t, parent)
	save(t, origin, map[string]string{"file": "replaced\n"})
	e, series := f.fork(t, origin)
	start := at(e, client.Checkpoint{})
	wantReason(t, e.File(t.Context(), io.Discard, "file"), v1alpha1.ReasonCheckpointNotFound, "started from")

	_, err := checkpoints.CopyStart(t.Context(), checkpoints.Ref{Series: origin}, series)
	must(t, err)
	newest := save(t, series, map[string]string{"file": "replaced\n", "own": "own\n"}).Newest()
	wantFile(t, start, "file", "replaced\n")
	wantDiff(t, e, 0, "A own")
	if names := members(t, e, false); !slices.Equal(names, []string{"own"}) {
		t.Errorf("the tar has %q", names)
	}

	update(t, series, func(r *records.Record) { r.ForgetBefore(newest.Number) })
	wantFile(t, e, "own", "own\n")
	wantReason(t, start.File(t.Context(), io.Discard, "file"), v1alpha1.ReasonCheckpointNotFound, "started from")
	err = e.Patch(t.Context(), io.Discard)
	wantReason(t, err, v1alpha1.ReasonCheckpointNotFound, "started from")
}

func (f *fixture) forkIsComparedWithAncestors(t *testing.T) {
	files := map[string]string{}
	var turns []client.Checkpoint
	addTwoFiles := func(e client.Export, series records.Series, prefix string) {
		update(t, series, func(r *records.Record) { r.Object.Name = e.Spec.WorkspaceName })
		for _, name := range []string{prefix + "1", prefix + "2"} {
			files[name] = name
			saved := save(t, series, files).Newest()
			turns = append(turns, client.Checkpoint{Workspace: e.Spec.WorkspaceName, Number: saved.Number, Digest: saved.Root.String()})
		}
	}
	root, rootSeries := f.workspace(t)
	addTwoFiles(root, rootSeries, "a")
	clear(files) // a fork stores only its changes
	origin, originSeries := f.fork(t, rootSeries)
	addTwoFiles(origin, originSeries, "b")
	e, series := f.fork(t, originSeries)
	_, err := checkpoints.CopyStart(t.Context(), checkpoints.Ref{Series: originSeries}, series)
	must(t, err)
	files["c"] = "c"
	save(t, series, files)

	added := []string{"a2", "b1", "b2", "c"}
	check := func(turn int) {
		var changes []string
		for _, name := range added[turn:] {
			changes = append(changes, "A "+name)
		}
		wantDiff(t, since(e, turns[turn]), 0, changes...)
		if names := members(t, since(e, turns[turn]), false); !slices.Equal(names, added[turn:]) {
			t.Errorf("the tar since the turn %d has %q", turn, names)
		}
	}
	for turn := 1; turn < len(turns); turn++ {
		check(turn)
	}
	_, err = since(e, turns[0]).Diff(t.Context())
	wantReason(t, err, v1alpha1.ReasonCheckpointNotFound, "get the earlier changes from that workspace")
	stranger, strangersSeries := f.workspace(t)
	addTwoFiles(stranger, strangersSeries, "d")
	_, err = since(e, turns[4]).Diff(t.Context())
	wantReason(t, err, v1alpha1.ReasonCheckpointNotFound, "does not descend from")

	for _, ended := range []client.Export{root, origin} {
		must(t, f.admin.Delete(t.Context(), &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: ended.Spec.WorkspaceName}}))
	}
	check(1)
	check(3)
}
