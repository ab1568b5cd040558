package teams_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cli"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/await"
)

func copyStore(t *testing.T, args ...string) string {
	t.Helper()
	var out strings.Builder
	if status := cli.Run(t.Context(), cli.Invocation{Args: append([]string{"node-mounts", "store", "copy"}, args...), Out: &out, Err: &out}); status != 0 {
		t.Fatalf("store copy exits with %d:\n%s", status, &out)
	}
	return out.String()
}

// awaitKept waits until a workspace's directory is shown as retained without a time for its purge.
func (f *fleet) awaitKept(t *testing.T, shownIn string, w *v1alpha1.Workspace, reason v1alpha1.RetainedReason) {
	t.Helper()
	await.Until(t, w.Name+" to be kept as "+string(reason), func() bool {
		retained := retainedDataOf(shownIn, w)
		err := f.admin.Get(t.Context(), client.ObjectKeyFromObject(retained), retained)
		return err == nil && retained.Data.Reason == reason && retained.Data.PurgeAt == nil
	})
}

// awaitDirectory returns the Workspace with the name of like once it uses that one's directory, and reports other or no
// second directory.
func (f *fleet) awaitDirectory(t *testing.T, like *v1alpha1.Workspace, other string) *v1alpha1.Workspace {
	t.Helper()
	var w *v1alpha1.Workspace
	await.Until(t, "the directory "+like.Status.StoreID+" beside "+other, func() bool {
		w = &v1alpha1.Workspace{}
		if f.admin.Get(t.Context(), client.ObjectKeyFromObject(like), w) != nil || w.Status.StoreID != like.Status.StoreID {
			return false
		}
		reported := meta.FindStatusCondition(w.Status.Conditions, v1alpha1.ConditionDuplicateData)
		if reported == nil {
			return other == ""
		}
		return other != "" && strings.Contains(reported.Message, other) && strings.Contains(reported.Message, w.Status.StoreID)
	})
	return w
}

func (f *fleet) awaitMetric(t *testing.T, line string) {
	t.Helper()
	await.Until(t, line, func() bool { return strings.Contains(scrape(t, f.metrics[1]), "\n"+line+"\n") })
}

// backUpAndLose returns a backup with a changed head of a workspace, which is then gone from the cluster and its store.
func (f *fleet) backUpAndLose(t *testing.T, w *v1alpha1.Workspace, change func(*records.Record)) (backup string) {
	t.Helper()
	backup = t.TempDir()
	f.stopWorkspaces()
	_, err := f.series(w.Namespace, w.Status.StoreID).Update(t.Context(), func(head *records.Record) error {
		change(head)
		return nil
	})
	must(t, err)
	copyStore(t, f.root, backup, w.Namespace+"/"+w.Name)
	must(t, f.admin.Delete(t.Context(), w))
	must(t, os.RemoveAll(filepath.Join(f.root, w.Namespace, w.Status.StoreID)))
	f.startWorkspaces(t)
	return backup
}

func (f *fleet) usersAreKeptOut(t *testing.T) {
	const page = "reference/recovery.md"
	f.followPage(t, page, "Keep users out during a restore")
	apiserver.WaitForAdmissionPolicies(t, f.clientset)
	w := newWorkspace("red", "kept-out", served("early"))
	binding := f.inAdasPod(t, bindingOf(w))
	must(t, f.admin.Create(t.Context(), binding))
	f.awaitObject(t, "the refusal", binding, func() bool { return strings.Contains(binding.ReadyCondition().Message, "is restoring") })
	must(t, f.admin.Delete(t.Context(), binding))
	f.createFilled(t, w) // as a backup tool does

	f.followPage(t, page, "Let users back in")
	own := newWorkspace("red", "let-in", authored("ada"))
	api := f.as(t, ada())
	await.NoError(t, "a new workspace", func() error { return api.Create(t.Context(), own) })
	f.purge(t, w.Name, own.Name)
}

func (f *fleet) userArrivesBeforeRestore(t *testing.T) {
	before := f.inventory(t)
	old := f.createFilled(t, newWorkspace("red", "early", authored("ada")))
	// The mark is that of a workspace whose idle TTL had deleted it before the backup.
	backup := f.backUpAndLose(t, old, func(head *records.Record) { head.DeletedAt = time.Now() })

	arrived := newWorkspace("red", "early", authored("ada"))
	arrived.Labels, arrived.Spec.IdleTTLSeconds = map[string]string{"project": "a"}, 86400
	f.createFilled(t, arrived)
	oldID, newID := old.Status.StoreID, arrived.Status.StoreID
	if out := copyStore(t, backup, f.root); !strings.Contains(out, newID) || !strings.Contains(out, "retained choose") {
		t.Errorf("store copy does not report both directories:\n%s", out)
	}
	f.stopWorkspaces()
	f.startWorkspaces(t)
	f.awaitDirectory(t, arrived, oldID)
	f.awaitKept(t, "red", old, v1alpha1.RetainedObjectMissing)
	f.awaitMetric(t, `node_mounts_workspaces{condition="DuplicateData",reason="DuplicateData"} 1`)
	f.run(t, user{}, 3, "verify", "red/early", oldID, newID)

	f.run(t, bob(), 1, "retained choose "+oldID)
	f.run(t, user{}, 1, "retained choose typo", "retained list")
	series := f.fill(t, arrived)
	f.touch(t, arrived)
	f.awaitObject(t, "the mount", arrived, func() bool { return arrived.Status.Writer != "" })
	f.run(t, user{}, 1, "retained choose "+oldID, "the Pod sandbox", "--force")
	f.run(t, user{}, 0, "retained choose "+newID, "continues with") // which does not disturb the Pod
	if w := f.awaitDirectory(t, arrived, ""); w.UID != arrived.UID {
		t.Errorf("choosing its own directory has replaced the Workspace")
	}
	must(t, series.Release(t.Context(), "a"))
	f.touch(t, arrived)
	f.awaitObject(t, "the release", arrived, func() bool { return arrived.Status.Writer == "" })

	// Each choice can be revised, also by the owner. An ID may be pasted with its namespace, as store copy prints it.
	f.run(t, user{}, 0, "retained choose red/"+oldID, "continues with")
	f.awaitKept(t, "red", arrived, v1alpha1.RetainedObjectMissing)
	f.run(t, ada(), 0, "retained choose "+newID)
	f.run(t, user{}, 0, "retained choose "+oldID)
	w := f.awaitDirectory(t, old, "")
	if w.Labels["project"] != "a" || w.Spec.IdleTTLSeconds != 86400 || w.Status.Checkpoint.Digest != old.Status.Checkpoint.Digest {
		t.Errorf("the Workspace is %+v", w)
	}

	// The choice outlasts the object.
	await.Until(t, "the record of the choice", func() bool {
		head, err := series.Head(t.Context()) // the list alone may still show an earlier choice
		return err == nil && head.SetAside && strings.Contains(f.run(t, user{}, 0, "retained list"), "SetAside")
	})
	must(t, f.admin.Delete(t.Context(), w))
	must(t, f.admin.Create(t.Context(), newWorkspace("red", "early", authored("ada"))))
	f.awaitDirectory(t, old, "")
	f.purge(t, "early")
	f.run(t, user{}, 0, "retained purge "+newID)
	f.awaitInventory(t, before)
}

func (f *fleet) userArrivesInNewCluster(t *testing.T) {
	before := f.inventory(t)
	// No deletion waits for a node that is lost.
	must(t, client.IgnoreAlreadyExists(f.admin.Create(t.Context(), &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "writer"}})))
	old := f.createFilled(t, appOf("agents", "early"))
	backup := f.backUpAndLose(t, old, func(head *records.Record) { head.Object.Cluster, head.Object.NamespaceUID = "lost", "lost" })
	arrived := appOf("agents", "early")
	must(t, f.admin.Create(t.Context(), arrived))
	series := f.fill(t, arrived)
	copyStore(t, backup, f.root)
	f.stopWorkspaces()
	f.startWorkspaces(t)
	f.awaitDirectory(t, arrived, old.Status.StoreID)
	for _, id := range []string{old.Status.StoreID, arrived.Status.StoreID} {
		f.run(t, user{}, 1, "retained choose "+id, "retained allow")
	}
	if out, status := f.command(t, "retained", "allow", "red", "--stopped-cluster=lost"); status != 0 {
		t.Fatal(out)
	}
	f.awaitKept(t, "red", old, v1alpha1.RetainedObjectMissing)

	// The choice is interrupted while it waits for the unmount, and the user's next call does not make it for them.
	f.awaitObject(t, "the mount", arrived, func() bool { return len(arrived.Finalizers) > 0 })
	await.Until(t, "the deletion", func() bool {
		f.run(t, user{}, 4, "retained choose --force --timeout=1s "+old.Status.StoreID)
		return f.admin.Get(t.Context(), client.ObjectKeyFromObject(arrived), arrived) == nil && arrived.DeletionTimestamp != nil
	})
	must(t, series.Release(t.Context(), "a"))
	f.touch(t, arrived)
	f.awaitRetained(t, arrived)
	next := appOf("agents", "early")
	must(t, f.admin.Create(t.Context(), next))
	f.awaitObject(t, "the wait", next, func() bool { return next.ReadyCondition().Reason == v1alpha1.ReasonDuplicateData })
	f.run(t, f.service(t, "others"), 1, "retained choose "+old.Status.StoreID)
	f.run(t, f.service(t, "agents"), 0, "retained choose "+old.Status.StoreID)
	f.awaitDirectory(t, old, "")
	f.awaitKept(t, "red", arrived, v1alpha1.RetainedObjectMissing)
	f.run(t, user{}, 0, "delete-user early --policy agents")
	f.awaitInventory(t, before)
}

func (f *fleet) deletedNamespaceIsKept(t *testing.T) {
	earlier := f.createFilled(t, newWorkspace("blue", "deleted-earlier", served("cy")))
	deleted := f.createFilled(t, newWorkspace("blue", "deleted-with-it", served("cy")))
	ordinary := f.createFilled(t, newWorkspace("red", "ordinary", served("cy")))
	must(t, f.admin.Delete(t.Context(), earlier))
	f.awaitRetained(t, earlier)
	f.run(t, user{}, 1, "retained purge --deleted-namespace blue", "no data")

	// The test plays the namespace controller.
	must(t, f.admin.Delete(t.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "blue"}}))
	must(t, f.admin.Delete(t.Context(), deleted))
	must(t, f.admin.Delete(t.Context(), retainedDataOf("blue", earlier)))
	must(t, f.admin.Delete(t.Context(), ordinary))
	f.awaitRetained(t, ordinary)
	f.stopWorkspaces()
	f.startWorkspaces(t, "--retention=1s")
	await.Until(t, "the end of the retention", func() bool { return f.head(t, ordinary).Purged })
	for _, w := range []*v1alpha1.Workspace{earlier, deleted} {
		f.awaitKept(t, system, w, v1alpha1.RetainedNamespaceGone)
	}
	f.awaitMetric(t, `node_mounts_retained_directories{reason="NamespaceGone"} 2`)
	f.run(t, user{}, 3, "verify", "blue (2 directories", "--deleted-namespace")

	f.run(t, cy(), 1, "retained purge --deleted-namespace blue")
	f.run(t, user{}, 0, "retained purge --deleted-namespace blue", "workspace/deleted-earlier: its files are purged")
	if !f.head(t, earlier).Purged || !f.head(t, deleted).Purged {
		t.Error("the data is not purged")
	}
	f.awaitMetric(t, `node_mounts_retained_directories{reason="NamespaceGone"} 0`)
}
