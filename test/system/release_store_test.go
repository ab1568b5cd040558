package system_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/await"
)

// oldStore is a new cluster with the store of a release.
type oldStore struct {
	*releaseWorld
	fixture fixture
}

func storeIsAdopted(r *releaseWorld, f fixture) {
	s := oldStore{r, f}
	s.adopt()

	app := s.mountWhole("app")
	s.mountWhole("attempt").end()
	s.mountWhole("second").end()
	app.bind(v1alpha1.Mount{Target: "snapshot", Snapshot: &v1alpha1.SnapshotSource{Name: "deps"}})
	f.mustShow(s.t, filepath.Join(app.VolumePath(), "snapshot"), "deps")
	s.forkAndPromote(app)
	s.pruneKeepsPins(app)
	app.end()

	thinned := s.mountWhole("thinned")
	s.mustKeepPins(thinned) // although its rewinds have exceeded keepLast
	thinned.end()

	s.recoveredChangesAreWhole(s.mountWhole("lost"))
	s.run(0, "Purged", "store", "list", f.dir+"/store") // not in s.store, where the tombstone expires

	if f.SetAside != "" {
		s.setAsideDirectoryCanBeChosen()
	}

	retained := s.mountWhole("deleted")
	retained.end()
	s.run(0, "", "store", "check", s.store)
	s.newerFormatIsLeftAlone(retained)
}

// adopt follows "Restore the objects with Velero or GitOps" in docs/reference/recovery.md. The manifests lack their pins
// and what was set aside, so only the store has those.
func (s oldStore) adopt() {
	ctx := s.t.Context()
	shell(s.t, s.fixture.dir, `cp -a store/. "$1"`, s.store)
	s.generation = releaseGeneration
	s.runAll()
	restored := func(old metav1.ObjectMeta) metav1.ObjectMeta {
		return metav1.ObjectMeta{Namespace: old.Namespace, Name: old.Name, Annotations: old.Annotations}
	}
	for _, old := range s.fixture.Snapshots {
		must(s.t, s.api.Create(ctx, &v1alpha1.MountSnapshot{ObjectMeta: restored(old.ObjectMeta), Spec: old.Spec}))
	}
	existing := slices.DeleteFunc(slices.Clone(s.fixture.Workspaces), func(w v1alpha1.Workspace) bool { return w.DeletionTimestamp != nil })
	for _, old := range existing {
		old.Spec.Pins = nil
		delete(old.Annotations, v1alpha1.SetAsideAnnotation)
		must(s.t, s.api.Create(ctx, &v1alpha1.Workspace{ObjectMeta: restored(old.ObjectMeta), Spec: old.Spec}))
	}
	await.Until(s.t, "a RetainedData for each directory", func() bool {
		var list v1alpha1.RetainedDataList
		must(s.t, s.api.List(ctx, &list))
		isSetAside := func(r v1alpha1.RetainedData) bool { return r.Data.SetAside }
		hasSetAside := s.fixture.SetAside == "" || slices.ContainsFunc(list.Items, isSetAside)
		return hasSetAside && len(slices.DeleteFunc(list.Items, isSetAside)) == len(s.fixture.Workspaces)+len(s.fixture.Snapshots)
	})
	s.run(0, "", "retained", "allow", storeNamespace, "--stopped-cluster", s.fixture.Cluster, "--kubeconfig", s.n.c.server.Kubeconfig(s.t, "controller"))

	for _, old := range existing {
		s.workspace = &v1alpha1.Workspace{ObjectMeta: s.meta(old.Name)}
		s.awaitStatus("the adoption of "+old.Name, func(now v1alpha1.WorkspaceStatus) bool {
			isSame := now.StoreID == old.Status.StoreID && now.Checkpoint.Digest == old.Status.Checkpoint.Digest
			hasPins := len(now.Pins) == len(old.Status.Pins) && slices.Equal(now.Forks, old.Status.Forks)
			return isSame && hasPins && meta.IsStatusConditionTrue(now.Conditions, v1alpha1.ConditionReady)
		})
		mustKeepFields(s.t, old.Name, s.oldHead(old.Name), readRawHead(s.t, s.storeDir(old.Status.StoreID)),
			"number", "time", "assigned_at", "uid", "namespace_uid", "cluster")
	}
}

func (s oldStore) oldHead(workspace string) rawHead {
	i := slices.IndexFunc(s.fixture.Workspaces, func(w v1alpha1.Workspace) bool { return w.Name == workspace })
	return readRawHead(s.t, filepath.Join(s.fixture.dir, "store", storeNamespace, s.fixture.Workspaces[i].Status.StoreID))
}

// mountWhole mounts a workspace, compares each of its checkpoints, and saves a file on top of the oldest.
func (s oldStore) mountWhole(name string) *workspaceWorld {
	s.t.Helper()
	template := v1alpha1.WorkspaceTemplate{}
	if name == "deleted" {
		template.Size = quantity("16Mi") // which creates the object again
	}
	w := s.mount(name, template)
	numbers := s.oldHead(name).checkpoints()
	slices.Reverse(numbers) // a rewind can thin out those that the next would need
	s.fixture.mustShow(s.t, w.workdir(), fmt.Sprint(name, "/", numbers[0]))
	for _, number := range numbers[1:] {
		s.rewindTo(w, number)
	}
	w.write("w/today")
	w.save()
	return w
}

// rewindTo rewinds to a checkpoint of the fixture, and compares its files.
func (s oldStore) rewindTo(w *workspaceWorld, number int64) {
	s.t.Helper()
	w.rewind(v1alpha1.RewindRequest{Checkpoint: number})
	s.fixture.mustShow(s.t, w.workdir(), fmt.Sprint(w.workspace.Name, "/", number))
}

// recoveredChangesAreWhole mounts a snapshot of what a node has stored after the takeover of its workspace.
func (s oldStore) recoveredChangesAreWhole(w *workspaceWorld) {
	w.awaitStatus("the recovered changes", func(now v1alpha1.WorkspaceStatus) bool { return len(now.Recovered) == 1 })
	snapshot := &v1alpha1.MountSnapshot{ObjectMeta: s.meta("recovered")}
	snapshot.Spec.Access = w.binding.Spec.Access
	snapshot.Spec.Workspace = &v1alpha1.WorkspaceRef{Name: w.workspace.Name, Recovered: w.workspace.Status.Recovered[0].Writer}
	must(s.t, s.api.Create(s.t.Context(), snapshot))
	w.bind(v1alpha1.Mount{Target: "recovered", Snapshot: &v1alpha1.SnapshotSource{Name: snapshot.Name}})
	s.fixture.mustShow(s.t, filepath.Join(w.VolumePath(), "recovered"), w.workspace.Name+"/recovered")
	w.end()
}

func (s oldStore) setAsideDirectoryCanBeChosen() {
	chosen := s.mountWhole("twice")
	chosen.end()
	must(s.t, s.api.Delete(s.t.Context(), chosen.binding))
	s.choose(s.fixture.SetAside)
	w := s.mount("twice", v1alpha1.WorkspaceTemplate{})
	s.fixture.mustShow(s.t, w.workdir(), "twice/set aside")
	w.write("w/today")
	w.save()
	w.end()
}

// forkAndPromote forks the checkpoint that the old release's promotion has added, which nothing has pinned.
func (s oldStore) forkAndPromote(parent *workspaceWorld) {
	var number int64
	for _, c := range s.oldHead(parent.workspace.Name)["checkpoints"].([]any) {
		if fields := c.(map[string]any); fields["promoted_from"] != nil {
			number = int64(fields["number"].(float64))
		}
	}
	fork := s.mount("today", forkOf(parent, number))
	s.fixture.mustShow(s.t, fork.workdir(), fmt.Sprint(parent.workspace.Name, "/", number))
	fork.write("w/forked")
	parent.rewind(parent.forced(v1alpha1.RewindRequest{Fork: fork.workspace.Name, Checkpoint: fork.checkpoint()}))
	mustHaveSameFiles(s.t, "the promoted fork", listFiles(s.t, parent.workdir()), listFiles(s.t, fork.workdir()))
	fork.end()
}

// pruneKeepsPins keeps only one checkpoint, and lowers the budget, which makes a prune due.
func (s oldStore) pruneKeepsPins(w *workspaceWorld) {
	const budget = 1 << 20
	w.patch(w.workspace, fmt.Sprintf(`{"spec": {"history": {"budget": "%d", "keepLast": 1, "keepHourly": 0, "keepDaily": 0}}}`, budget))
	w.awaitStatus("the budget", func(now v1alpha1.WorkspaceStatus) bool { return now.HistoryBytes == budget })
	w.write("w/last")
	w.save()
	var head rawHead
	await.Until(s.t, "a prune", func() bool {
		head = readRawHead(s.t, s.storeDir(w.workspace.Status.StoreID))
		pruned, _ := head["pruned"].(map[string]any)
		return pruned["budget"] == float64(budget)
	})
	if unpinned := slices.Max(s.oldHead(w.workspace.Name).checkpoints()); slices.Contains(head.checkpoints(), unpinned) {
		s.t.Errorf("the checkpoints %d are left", head.checkpoints())
	}
	s.mustKeepPins(w)
}

// mustKeepPins rewinds to each checkpoint that the old release has pinned, for a user or for forks.
func (s oldStore) mustKeepPins(w *workspaceWorld) {
	for _, pin := range s.oldHead(w.workspace.Name)["pins"].([]any) {
		s.rewindTo(w, int64(pin.(map[string]any)["checkpoint"].(float64)))
	}
}

// newerFormatIsLeftAlone checks, copies, deletes and purges an unmounted workspace that a newer release has saved.
func (s oldStore) newerFormatIsLeftAlone(w *workspaceWorld) {
	ctx, id := s.t.Context(), w.workspace.Status.StoreID
	commitNewerRecord(s.t, s.storeDir(id))
	before := listFiles(s.t, s.storeDir(id))
	s.run(1, newerMessage, "store", "check", s.store, storeNamespace+"/"+id)
	s.run(1, newerMessage, "store", "copy", s.fixture.dir+"/store", s.store, storeNamespace+"/"+id)

	must(s.t, s.api.Delete(ctx, w.binding))
	w.patch(w.workspace, `{"spec": {"saveIntervalSeconds": 100}}`)
	w.awaitStatus("the refusal", func(now v1alpha1.WorkspaceStatus) bool {
		return strings.Contains(meta.FindStatusCondition(now.Conditions, v1alpha1.ConditionReady).Message, newerMessage)
	})
	requestPurge := func(o client.Object) {
		s.patch(o, fmt.Sprintf(`{"metadata": {"annotations": {%q: %q}}}`, v1alpha1.PurgeAnnotation, o.GetUID()))
	}
	requestPurge(w.workspace)
	must(s.t, s.api.Delete(ctx, w.workspace))
	await.Until(s.t, "the deletion", func() bool {
		return apierrors.IsNotFound(s.api.Get(ctx, client.ObjectKeyFromObject(w.workspace), w.workspace))
	})
	var retained v1alpha1.RetainedDataList
	await.Until(s.t, "its RetainedData", func() bool {
		must(s.t, s.api.List(ctx, &retained))
		retained.Items = slices.DeleteFunc(retained.Items, func(r v1alpha1.RetainedData) bool { return r.Data.SetAside })
		return len(retained.Items) == 1 && retained.Items[0].Data.Reason == v1alpha1.RetainedUnreadable
	})
	requestPurge(&retained.Items[0])
	await.Until(s.t, "the refusal of the purge", func() bool {
		var events corev1.EventList
		must(s.t, s.api.List(ctx, &events, client.MatchingFields{"involvedObject.uid": string(retained.Items[0].UID)}))
		return slices.ContainsFunc(events.Items, func(e corev1.Event) bool { return strings.Contains(e.Message, newerMessage) })
	})
	mustHaveSameFiles(s.t, "the newer directory", listFiles(s.t, s.storeDir(id)), before)
}
