package controllercmd

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/test/await"
)

const releaseNamespace = "release"

// retaining is a cluster with a workspace controller that serves all namespaces. The test plays the agents.
type retaining struct {
	cluster
	root     string
	kill     func()
	requests atomic.Int64 // of the controller, without its watches
}

// The tests of package workspaces check the order of the steps, and their times. These check that events drive them.
func TestDataOutlivesItsObject(t *testing.T) {
	t.Parallel()
	_, c := startAPI(t)
	// A process can have only one controller of MountBindings, and this one has that of startCluster.
	defer c.runBehind(c.handler(), "--workspaces")()
	go c.runFakeAgents(t.Context())
	c.must(c.Create(c.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: releaseNamespace}}))
	run := func(name string, test func(*retaining)) {
		t.Run(name, func(t *testing.T) {
			r := &retaining{cluster: c.on(t), root: t.TempDir()}
			r.start()
			defer func() { r.kill() }()
			test(r)
		})
	}
	run("a workspace is replaced, and then purged", workspaceIsReplaced)
	run("the controller is down during a deletion", controllerIsDown)
	run("a namespace is deleted and restored", namespaceIsRestored)
	run("foreign and unreadable data is for administrators", foreignData)
	run("the CRDs are deleted and installed again", crdsAreReinstalled) // last, because it deletes all workspaces
}

func (r *retaining) start(args ...string) {
	api := r.handler()
	counting := http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if !req.URL.Query().Has("watch") {
			r.requests.Add(1)
		}
		api.ServeHTTP(w, req)
	})
	r.kill = r.runWith(counting, append([]string{"workspaces", "--root=" + r.root, "--namespace=", "--release-namespace=" + releaseNamespace}, args...)...)
}

func (r *retaining) series(in, id string) records.Series {
	return records.Series{Storage: storage.Local(r.root), Dir: storedir.Dir(in, id)}
}

func (r *retaining) update(in, id string, change func(*records.Record)) {
	r.Helper()
	_, err := r.series(in, id).Update(r.Context(), func(head *records.Record) error {
		change(head)
		return nil
	})
	r.must(err)
}

// store commits a checkpoint.
func (r *retaining) store(in, id string) {
	r.Helper()
	r.update(in, id, func(head *records.Record) { head.Writer, head.Released = records.Writer{ID: copyID}, true })
	_, err := checkpointstest.Save(r.Context(), r.series(in, id), map[string]string{"file": id})
	r.must(err)
}

// storedObject is a Workspace or a MountSnapshot.
type storedObject interface {
	client.Object
	ReadyCondition() metav1.Condition
}

func (r *retaining) waitFor(o storedObject, reason string) {
	r.Helper()
	r.eventually("the status of "+o.GetName(), func() error {
		if err := r.Get(r.Context(), client.ObjectKeyFromObject(o), o); err != nil || o.ReadyCondition().Reason != reason {
			return errors.Join(err, fmt.Errorf("it is %+v, want %s", o.ReadyCondition(), reason))
		}
		return nil
	})
}

func (r *retaining) waitUntilGone(o client.Object) {
	r.Helper()
	await.Until(r, "the deletion of "+o.GetName(), func() bool {
		return apierrors.IsNotFound(r.Get(r.Context(), client.ObjectKeyFromObject(o), o.DeepCopyObject().(client.Object)))
	})
}

// filled returns a workspace of Ada that has a checkpoint.
func (r *retaining) filled(in, name string) *v1alpha1.Workspace {
	r.Helper()
	w := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: in, Name: name}, Spec: v1alpha1.WorkspaceSpec{Access: v1alpha1.Access{User: "ada"}}}
	r.must(r.Create(r.Context(), w))
	r.waitFor(w, v1alpha1.ReasonAvailable)
	r.store(in, w.Status.StoreID)
	return w
}

// fromBackup returns the metadata that a backup tool restores.
func fromBackup(m metav1.ObjectMeta) metav1.ObjectMeta {
	m = *m.DeepCopy()
	return metav1.ObjectMeta{Namespace: m.Namespace, Name: m.Name, Annotations: m.Annotations, Finalizers: m.Finalizers}
}

func (r *retaining) restore(old *v1alpha1.Workspace) *v1alpha1.Workspace {
	r.Helper()
	w := &v1alpha1.Workspace{ObjectMeta: fromBackup(old.ObjectMeta), Spec: old.Spec}
	r.must(r.Create(r.Context(), w))
	return w
}

func (r *retaining) expectAdopted(w, old *v1alpha1.Workspace) {
	r.Helper()
	if r.waitFor(w, v1alpha1.ReasonAvailable); w.Status.StoreID != old.Status.StoreID || w.Status.SavedAt == nil {
		r.Fatalf("the status is %+v, want the directory %s", w.Status, old.Status.StoreID)
	}
}

// waitForRetained returns the RetainedData in the namespace shownIn for a directory of the namespace of.
func (r *retaining) waitForRetained(shownIn, of, id string, reason v1alpha1.RetainedReason) *v1alpha1.RetainedData {
	r.Helper()
	key := client.ObjectKeyFromObject(v1alpha1.NewRetainedData(shownIn, v1alpha1.RetainedDirectory{Namespace: of, StoreID: id}))
	var found *v1alpha1.RetainedData
	r.eventually("the RetainedData "+key.String(), func() error {
		found = &v1alpha1.RetainedData{}
		if err := r.Get(r.Context(), key, found); err != nil || found.Data.Reason != reason {
			return errors.Join(err, fmt.Errorf("it has %+v, want %s", found.Data, reason))
		}
		return nil
	})
	return found
}

func (r *retaining) setAnnotation(o client.Object, key string, uid types.UID) {
	r.Helper()
	r.must(r.Patch(r.Context(), o, client.RawPatch(types.MergePatchType, fmt.Appendf(nil, `{"metadata": {"annotations": {%q: %q}}}`, key, uid))))
}

func (r *retaining) waitForEvent(o client.Object, reason string) {
	r.Helper()
	await.Until(r, "the Event "+reason, func() bool {
		var events corev1.EventList
		r.must(r.List(r.Context(), &events, client.MatchingFields{"reason": reason, "involvedObject.uid": string(o.GetUID())}))
		return len(events.Items) > 0
	})
}

func (r *retaining) waitForPurge(in, id string) {
	r.Helper()
	await.Until(r, "the purge of "+id, func() bool {
		head, _ := r.series(in, id).Head(r.Context())
		entries, _ := os.ReadDir(filepath.Join(r.root, in, id))
		return head.Purged && len(entries) == 1
	})
}

func workspaceIsReplaced(r *retaining) {
	old := r.filled(namespace, "replaced")
	id := old.Status.StoreID
	r.must(r.Delete(r.Context(), old))
	w := r.restore(old)
	r.expectAdopted(w, old)
	r.waitForEvent(w, v1alpha1.EventAdopted)

	r.must(r.Delete(r.Context(), w))
	retained := r.waitForRetained(namespace, namespace, id, v1alpha1.RetainedDeleted)
	data := retained.Data
	if data.PurgeAt.Sub(data.DeletedAt.Time) != 7*24*time.Hour || data.Bytes != w.StoredBytes() || data.Owner.User != "ada" {
		r.Errorf("the RetainedData has %+v", data)
	}
	r.must(r.Delete(r.Context(), retained))
	again := r.waitForRetained(namespace, namespace, id, v1alpha1.RetainedDeleted)
	r.setAnnotation(again, v1alpha1.PurgeAnnotation, retained.UID) // as from a backup

	r.eventually("an idle controller", func() error {
		before := r.requests.Load()
		await.Expiry(time.Second)
		if made := r.requests.Load() - before; made > 0 {
			return fmt.Errorf("it has made %d requests", made)
		}
		return nil
	})

	old.Spec.Image = &v1alpha1.ImageSource{Reference: "example.org/image"}
	w = r.restore(old)
	r.waitFor(w, v1alpha1.ReasonRetainedDataConflict)
	r.setAnnotation(again, v1alpha1.PurgeAnnotation, again.UID)
	r.waitForPurge(namespace, id)
	r.waitUntilGone(again)
	if r.waitFor(w, v1alpha1.ReasonAvailable); w.Status.StoreID == id {
		r.Errorf("the status is %+v", w.Status)
	}
}

func controllerIsDown(r *retaining) {
	missing, purged, replayed := r.filled(namespace, "missing"), r.filled(namespace, "purged"), r.filled(namespace, "replayed")
	p := r.pod("templated", nil)
	bind := func(commit string) *v1alpha1.MountBinding {
		template := &v1alpha1.WorkspaceTemplate{Git: &v1alpha1.GitSource{URL: "https://example.org/app", Commit: commit}, Revision: "main"}
		return r.mounts("at-"+commit, v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Target: "work", Workspace: &v1alpha1.WorkspaceSource{Name: "templated", Template: template}})
	}
	entry := func() grant.Mount {
		r.waitForGrants(p, map[string]string{"work": "https://example.org/app"})
		r.must(r.Get(r.Context(), client.ObjectKeyFromObject(p), p))
		return grant.Decode(p.Annotations[names.Mounts]).Mounts[0]
	}
	first := bind(strings.Repeat("a", 40))
	want := entry()
	templated := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "templated"}}
	r.waitFor(templated, v1alpha1.ReasonAvailable)
	r.store(namespace, templated.Status.StoreID)

	r.kill()
	r.edit(purged, func() {
		purged.Finalizers = []string{v1alpha1.PurgeFinalizer}
		purged.Annotations = map[string]string{v1alpha1.PurgeAnnotation: string(purged.UID)}
	})
	r.setAnnotation(replayed, v1alpha1.PurgeAnnotation, replayed.UID)
	for _, w := range []*v1alpha1.Workspace{missing, purged, replayed, templated} {
		r.must(r.Delete(r.Context(), w))
	}
	replayed.Finalizers = purged.Finalizers
	w := r.restore(replayed)
	r.waitForGrants(p, map[string]string{})
	r.must(r.Delete(r.Context(), first))
	bind(strings.Repeat("b", 40)) // the branch has moved
	r.waitFor(templated, v1alpha1.ReasonWaitingForController)
	r.start("--retention=1d")

	if got := entry(); got.Workspace != want.Workspace || got.Revision != want.Revision {
		r.Errorf("the Pod gets %+v, want %+v", got, want)
	}
	r.waitForPurge(namespace, purged.Status.StoreID)
	r.waitUntilGone(purged)
	if retained := r.waitForRetained(namespace, namespace, missing.Status.StoreID, v1alpha1.RetainedObjectMissing); retained.Data.PurgeAt != nil {
		r.Errorf("the RetainedData has %+v", retained.Data)
	}
	r.expectAdopted(w, replayed)
	r.must(r.Delete(r.Context(), w))
	r.waitForRetained(namespace, namespace, replayed.Status.StoreID, v1alpha1.RetainedDeleted)

	r.kill()
	r.start("--retention=2s")
	r.waitForPurge(namespace, replayed.Status.StoreID)
	r.expectAdopted(r.restore(missing), missing)
}

// takeSnapshot returns a stored snapshot that its workspace owns.
func (r *retaining) takeSnapshot(w *v1alpha1.Workspace) *v1alpha1.MountSnapshot {
	r.Helper()
	s := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: w.Namespace, Name: "snapshot"}}
	s.OwnerReferences = []metav1.OwnerReference{{APIVersion: v1alpha1.GroupVersion.String(), Kind: "Workspace", Name: w.Name, UID: w.UID}}
	s.Spec = v1alpha1.MountSnapshotSpec{Access: w.Spec.Access, Workspace: &v1alpha1.WorkspaceRef{Name: w.Name}}
	r.must(r.Create(r.Context(), s))
	r.waitFor(s, v1alpha1.ReasonStored)
	return s
}

func namespaceIsRestored(r *retaining) {
	const team = "team"
	first := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: team}}
	r.must(r.Create(r.Context(), first))
	old := r.filled(team, "work")
	oldSnapshot := r.takeSnapshot(old)

	// The test plays the namespace controller.
	r.must(r.Delete(r.Context(), first))
	r.must(errors.Join(r.Delete(r.Context(), old), r.Delete(r.Context(), oldSnapshot)))
	for _, id := range []string{old.Status.StoreID, oldSnapshot.Status.StoreID} {
		r.eventually("the mark", func() error {
			data := r.waitForRetained(releaseNamespace, team, id, v1alpha1.RetainedNamespaceGone).Data
			if data.DeletedAt == nil || data.PurgeAt != nil {
				return fmt.Errorf("the RetainedData has %+v", data)
			}
			return nil
		})
	}
	r.must(r.Get(r.Context(), client.ObjectKeyFromObject(first), first))
	first.Spec.Finalizers = nil
	_, err := r.api().Namespaces().Finalize(r.Context(), first, metav1.UpdateOptions{})
	r.must(err)
	r.waitUntilGone(first)

	second := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: team}}
	r.must(r.Create(r.Context(), second))
	w := r.restore(old)
	s := &v1alpha1.MountSnapshot{ObjectMeta: fromBackup(oldSnapshot.ObjectMeta), Spec: oldSnapshot.Spec}
	r.must(r.Create(r.Context(), s))
	r.waitFor(w, v1alpha1.ReasonAdoptionNotAllowed)
	r.waitFor(s, v1alpha1.ReasonAdoptionNotAllowed)
	retained := r.waitForRetained(releaseNamespace, team, old.Status.StoreID, v1alpha1.RetainedOtherNamespace)

	// Neither a permission for another namespace nor a RetainedData in the team's own has any effect.
	r.setAnnotation(retained, v1alpha1.AdoptIntoAnnotation, first.UID)
	for _, key := range []string{v1alpha1.AdoptIntoAnnotation, v1alpha1.PurgeAnnotation} {
		forged := v1alpha1.NewRetainedData(team, retained.Data)
		forged.Finalizers = []string{"example.org/until-annotated"}
		r.must(r.Create(r.Context(), forged))
		r.setAnnotation(forged, key, map[string]types.UID{v1alpha1.AdoptIntoAnnotation: second.UID, v1alpha1.PurgeAnnotation: forged.UID}[key])
		r.edit(forged, func() { forged.Finalizers = nil })
		r.waitUntilGone(forged)
	}
	if head, err := r.series(team, old.Status.StoreID).Head(r.Context()); head.Purged || head.Object.NamespaceUID != string(first.UID) {
		r.Fatalf("the head is %+v: %v", head, err)
	}

	for _, id := range []string{old.Status.StoreID, oldSnapshot.Status.StoreID} {
		r.setAnnotation(r.waitForRetained(releaseNamespace, team, id, v1alpha1.RetainedOtherNamespace), v1alpha1.AdoptIntoAnnotation, second.UID)
	}
	r.expectAdopted(w, old)
	if r.waitFor(s, v1alpha1.ReasonStored); s.ContentRef() != oldSnapshot.ContentRef() {
		r.Errorf("the snapshot is %s, want %s", s.ContentRef(), oldSnapshot.ContentRef())
	}
	r.waitUntilGone(retained)

	// The controller adds the finalizer that a client has left out.
	r.setAnnotation(s, v1alpha1.PurgeAnnotation, s.UID)
	await.Until(r, "the finalizer", func() bool {
		return r.Get(r.Context(), client.ObjectKeyFromObject(s), s) == nil && len(s.Finalizers) == 1
	})
	r.must(r.Delete(r.Context(), s))
	r.waitUntilGone(s)
	r.waitForPurge(team, s.Status.StoreID)
}

func foreignData(r *retaining) {
	foreign, damaged := r.filled(namespace, "foreign"), r.filled(namespace, "damaged")
	r.kill()
	r.must(errors.Join(r.Delete(r.Context(), foreign), r.Delete(r.Context(), damaged)))
	r.update(namespace, foreign.Status.StoreID, func(head *records.Record) {
		head.Object.Cluster, head.Object.NamespaceUID = "another", "another"
		head.DeletedAt = time.Now().AddDate(-1, 0, 0)
	})
	r.must(os.WriteFile(filepath.Join(r.root, namespace, damaged.Status.StoreID, "records", "3.json"), nil, 0o600))
	r.start()

	retained := r.waitForRetained(releaseNamespace, namespace, foreign.Status.StoreID, v1alpha1.RetainedOtherCluster)
	r.setAnnotation(retained, v1alpha1.PurgeAnnotation, retained.UID)
	r.waitForEvent(retained, v1alpha1.ReasonAdoptionNotAllowed)
	here := &corev1.Namespace{}
	r.must(r.Get(r.Context(), client.ObjectKey{Name: namespace}, here))
	r.setAnnotation(retained, v1alpha1.AdoptIntoAnnotation, here.UID)
	r.setAnnotation(retained, v1alpha1.StoppedClusterAnnotation, retained.Data.Cluster)
	r.waitForRetained(namespace, namespace, foreign.Status.StoreID, v1alpha1.RetainedObjectMissing) // so its old mark purges nothing
	r.expectAdopted(r.restore(foreign), foreign)

	w := r.restore(damaged)
	r.waitFor(w, v1alpha1.ReasonRetainedDataConflict)
	retained = r.waitForRetained(releaseNamespace, namespace, damaged.Status.StoreID, v1alpha1.RetainedUnreadable)
	r.setAnnotation(retained, v1alpha1.PurgeAnnotation, retained.UID)
	r.waitForPurge(namespace, damaged.Status.StoreID)
	r.waitFor(w, v1alpha1.ReasonAvailable)
}

func crdsAreReinstalled(r *retaining) {
	old := r.filled(namespace, "reinstalled")
	crd := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}}
	crd.SetName("workspaces." + v1alpha1.GroupVersion.Group)
	r.must(r.Delete(r.Context(), crd))
	r.waitUntilGone(crd)
	r.waitForRetained(namespace, namespace, old.Status.StoreID, v1alpha1.RetainedObjectMissing)
	_, err := envtest.InstallCRDs(r.server.Admin, envtest.CRDInstallOptions{Paths: []string{"../../../charts/node-mounts/files"}})
	r.must(err)
	if head, err := r.series(namespace, old.Status.StoreID).Head(r.Context()); err != nil || head.IsDeleted() {
		r.Fatalf("the head is %+v: %v", head, err)
	}
	r.expectAdopted(r.restore(old), old)
}
