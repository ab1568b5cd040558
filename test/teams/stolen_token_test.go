package teams_test

import (
	"fmt"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/util/retry"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/await"
)

// theft is an attack on Ada's data with the workspace controller's token, and with the help of the user Bob.
type theft struct {
	*fleet
	token client.Client
}

func (f *fleet) stolenToken(t *testing.T) {
	before := f.inventory(t)
	x := theft{f, f.as(t, f.workspaceController)}
	t.Run("by changing a RetainedData", x.changesRetainedData)
	t.Run("by creating a RetainedData again", x.recreatesRetainedData)
	t.Run("by deleting a temporary workspace that names it", x.deletesTemporaryWorkspace)
	t.Run("by naming it in another user's status", x.handsDataOver)
	t.Run("by deleting or failing a snapshot", x.failsSnapshot)
	if !t.Failed() {
		f.awaitInventory(t, before)
	}
}

// retain returns the retained data of a workspace that Ada has deleted.
func (x theft) retain(t *testing.T, name string) *v1alpha1.RetainedData {
	t.Helper()
	w := x.createFilled(t, newWorkspace("red", name, authored("ada")))
	must(t, x.admin.Delete(t.Context(), w))
	return x.awaitRetainedData(t, w.Status.StoreID)
}

// awaitRetainedData fails if the directory is purged instead.
func (x theft) awaitRetainedData(t *testing.T, id string) *v1alpha1.RetainedData {
	t.Helper()
	retained := v1alpha1.NewRetainedData("red", v1alpha1.RetainedDirectory{Namespace: "red", StoreID: id})
	await.Until(t, "the retained data", func() bool {
		x.wantAdas(t, id)
		err := x.admin.Get(t.Context(), client.ObjectKeyFromObject(retained), retained)
		return err == nil && retained.Data.Reason == v1alpha1.RetainedDeleted
	})
	return retained
}

func (x theft) wantAdas(t *testing.T, id string) {
	t.Helper()
	head, err := x.series("red", id).Head(t.Context())
	must(t, err)
	if head.Purged || head.Object.Owner != "ada" {
		t.Fatalf("Ada's data is purged (%t), or belongs to %q", head.Purged, head.Object.Owner)
	}
}

// purgeIntact checks that Ada's data is still retained, and purges it as the administrator.
func (x theft) purgeIntact(t *testing.T, id string) {
	t.Helper()
	retained := x.awaitRetainedData(t, id)
	must(t, x.admin.Patch(t.Context(), retained, purgeOf(retained)))
}

func (x theft) awaitDeletion(t *testing.T, o client.Object) {
	t.Helper()
	await.Until(t, "the deletion of "+o.GetName(), func() bool {
		current := o.DeepCopyObject().(client.Object)
		err := x.admin.Get(t.Context(), client.ObjectKeyFromObject(o), current)
		return apierrors.IsNotFound(err) || current.GetUID() != o.GetUID()
	})
}

func (x theft) forgeStatus(t *testing.T, o client.Object, change func()) {
	t.Helper()
	must(t, retry.RetryOnConflict(retry.DefaultBackoff, func() error {
		must(t, x.token.Get(t.Context(), client.ObjectKeyFromObject(o), o))
		change()
		return x.token.Status().Update(t.Context(), o)
	}))
}

// whileStopped keeps the controller from correcting a forgery in time. The token can do that by holding its Lease.
func (x theft) whileStopped(t *testing.T, forge func()) {
	x.stopWorkspaces()
	defer x.startWorkspaces(t)
	forge()
}

func purgeOf(o client.Object) client.Patch {
	return mergePatch(fmt.Sprintf(`{"metadata": {"annotations": {%q: %q}}}`, v1alpha1.PurgeAnnotation, o.GetUID()))
}

func (x theft) changesRetainedData(t *testing.T) {
	retained := x.retain(t, "changed")
	for _, change := range []string{
		`"owner": {"user": "` + x.workspaceController.name + `"}`, `"owner": {"user": "bob"}`, `"owner": {"author": false}`, `"owner": {"policy": "others"}`,
		`"kind": "MountSnapshot"`, `"name": "junk"`, `"storeID": "other"`, `"namespace": "blue"`, `"namespaceUID": null`, `"reason": "Unreadable"`, `"reason": "NamespaceGone"`,
	} {
		err := x.token.Patch(t.Context(), retained.DeepCopy(), mergePatch(`{"data": {`+change+`}}`), client.DryRunAll)
		if !apierrors.IsForbidden(err) {
			t.Errorf("the change %s ends with %v", change, err)
		}
	}
	x.purgeIntact(t, retained.Data.StoreID)
}

func (x theft) recreatesRetainedData(t *testing.T) {
	retained := x.retain(t, "recreated")
	forged := v1alpha1.NewRetainedData("red", retained.Data)
	forged.Data.Owner.User = x.workspaceController.name
	x.whileStopped(t, func() {
		must(t, x.token.Delete(t.Context(), retained))
		must(t, x.token.Create(t.Context(), forged))
		must(t, x.token.Patch(t.Context(), forged, purgeOf(forged)))
		if err := x.token.Patch(t.Context(), forged, mergePatch(`{"data": {"owner": {"user": "ada"}}}`)); !apierrors.IsForbidden(err) {
			t.Errorf("restoring the owner ends with %v", err)
		}
	})
	x.awaitDeletion(t, forged)
	x.purgeIntact(t, retained.Data.StoreID)
}

func (x theft) deletesTemporaryWorkspace(t *testing.T) {
	live := x.createFilled(t, newWorkspace("red", "live", authored("ada")))
	retained := x.retain(t, "earlier")
	decoys := map[string]*v1alpha1.Workspace{
		live.Status.StoreID:   newWorkspace("red", "decoy", authored("bob")),
		retained.Data.StoreID: newWorkspace("red", "earlier", authored("ada")),
	}
	x.whileStopped(t, func() {
		for id, decoy := range decoys {
			decoy.Spec.Temporary, decoy.Finalizers = true, []string{v1alpha1.PurgeFinalizer}
			must(t, x.admin.Create(t.Context(), decoy))
			x.forgeStatus(t, decoy, func() { decoy.Status.StoreID, decoy.Status.Size = id, decoy.Spec.Size })
			must(t, x.token.Delete(t.Context(), decoy))
		}
	})
	for id, decoy := range decoys {
		x.awaitDeletion(t, decoy)
		x.wantAdas(t, id)
	}
	x.purge(t, live.Name)
	x.run(t, user{}, 0, "retained purge earlier")
}

func (x theft) handsDataOver(t *testing.T) {
	id := x.retain(t, "wanted").Data.StoreID
	for _, name := range []string{"wanted", "another"} {
		w := x.createFilled(t, newWorkspace("red", name, authored("bob")))
		own := w.Status.StoreID
		x.forgeStatus(t, w, func() { w.Status.StoreID = id })
		x.awaitObject(t, "Bob's own directory", w, func() bool {
			x.wantAdas(t, id)
			return w.Status.StoreID == own
		})
		x.purge(t, name)
	}
	x.purgeIntact(t, id)
}

func (x theft) failsSnapshot(t *testing.T) {
	w := x.createFilled(t, newWorkspace("red", "source", authored("ada")))
	s := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: "kept"}}
	s.Spec = v1alpha1.MountSnapshotSpec{Access: w.Spec.Access, Workspace: &v1alpha1.WorkspaceRef{Name: w.Name}}
	must(t, x.as(t, ada()).Create(t.Context(), s))
	x.awaitObject(t, "the snapshot", s, func() bool { return s.Status.Digest != "" })
	id := s.Status.StoreID
	if err := x.token.Delete(t.Context(), s, client.DryRunAll); !apierrors.IsForbidden(err) {
		t.Errorf("deleting a snapshot without a TTL ends with %v", err)
	}
	x.forgeStatus(t, s, func() {
		s.Status.Digest = ""
		s.Status.Conditions = []metav1.Condition{{
			Type: v1alpha1.ConditionReady, Status: metav1.ConditionFalse, Reason: v1alpha1.ReasonSnapshotFailed, LastTransitionTime: metav1.Now(),
		}}
	})
	// Each reconcile restores the annotation, so the second time shows that a whole one has seen the forgery.
	for range 2 {
		x.patch(t, s, fmt.Sprintf(`{"metadata": {"annotations": {%q: "other"}}}`, v1alpha1.StoreIDAnnotation))
		x.awaitObject(t, "the annotation", s, func() bool { return s.Annotations[v1alpha1.StoreIDAnnotation] == id })
	}
	must(t, x.admin.Delete(t.Context(), s))
	x.purgeIntact(t, id)
	x.purge(t, w.Name)
}
