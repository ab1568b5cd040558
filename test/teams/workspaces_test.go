package teams_test

import (
	"fmt"
	"reflect"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/test/await"
)

// workspaces also runs the workspace controller with the chart's arguments and rights, and plays the agent.
func workspaces(t *testing.T, c *cluster) {
	var deployments appsv1.DeploymentList
	must(t, c.admin.List(t.Context(), &deployments, client.MatchingLabels{"app.kubernetes.io/component": "workspaces"}))
	root, p := t.TempDir(), c.pod(t, "red", "ada")
	defer c.start(t, deployments.Items[0].Spec.Template.Spec, "--root="+root, "--exports-listen=127.0.0.1:0")()
	mount := v1alpha1.Mount{Target: "work", Workspace: &v1alpha1.WorkspaceSource{
		Name: "work", Template: &v1alpha1.WorkspaceTemplate{Empty: &v1alpha1.EmptySource{}},
	}}
	binding := request(ada(), "researchers", p, mount)
	w := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: "work"}}
	awaitObject := func(what string, o client.Object, done func() bool) {
		t.Helper()
		await.Until(t, what, func() bool { return c.admin.Get(t.Context(), client.ObjectKeyFromObject(o), o) == nil && done() })
	}
	must(t, c.as(t, ada()).Create(t.Context(), binding))
	c.awaitGrant(t, p, "work=")
	must(t, c.admin.Get(t.Context(), client.ObjectKeyFromObject(w), w))
	if !reflect.DeepEqual(w.Spec.Access, binding.Spec.Access) {
		t.Errorf("the Workspace was created for %+v", w.Spec.Access)
	}
	if charged := w.StoredBytes(); charged != (grant.StoreFactor+grant.DefaultHistoryFactor)*c.granted(t, p)[0].Size {
		t.Errorf("the Workspace is charged %d bytes", charged)
	}

	theft := request(bob(), "researchers", c.pod(t, "red", "bob"), mount)
	snapshot := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: "theft"}}
	snapshot.Spec = v1alpha1.MountSnapshotSpec{Access: theft.Spec.Access, Workspace: &v1alpha1.WorkspaceRef{Name: w.Name}}
	must(t, c.as(t, bob()).Create(t.Context(), theft))
	must(t, c.as(t, bob()).Create(t.Context(), snapshot))
	awaitObject("the refusal of Bob's mount", theft, func() bool { return theft.ReadyCondition().Reason == v1alpha1.ReasonPolicyDenied })
	awaitObject("the refusal of Bob's snapshot", snapshot, func() bool { return snapshot.ReadyCondition().Reason == v1alpha1.ReasonPolicyDenied })
	must(t, c.as(t, bob()).Delete(t.Context(), snapshot))

	series := records.Series{Storage: storage.Local(root), Dir: storedir.Dir("red", w.Status.StoreID)}
	must(t, c.admin.Create(t.Context(), &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "writer"}}))
	_, err := series.Update(t.Context(), func(r *records.Record) error {
		r.Writer = records.Writer{ID: "b", Node: "writer", Pod: p.Name, PodUID: string(p.UID)}
		r.Takeovers = []records.Takeover{{From: records.Writer{ID: "a"}}}
		return nil
	})
	must(t, err)
	must(t, c.admin.Delete(t.Context(), binding)) // an event of the Pod
	awaitObject("the finalizer", w, func() bool { return len(w.Finalizers) == 1 })
	await.Until(t, "the Event", func() bool {
		var events corev1.EventList
		must(t, c.admin.List(t.Context(), &events, client.MatchingFields{"reason": v1alpha1.ReasonChangesLost}))
		return len(events.Items) > 0
	})
	c.run(t, user{}, 3, "status --expect-none", "has not stored the final save of the Workspace red/work")
	must(t, c.as(t, ada()).Delete(t.Context(), w))
	awaitObject("the deletion to wait", w, func() bool { return w.ReadyCondition().Reason == v1alpha1.ReasonTerminating })
	must(t, series.Release(t.Context(), "b"))
	await.Until(t, "the deletion", func() bool { return apierrors.IsNotFound(c.admin.Get(t.Context(), client.ObjectKeyFromObject(w), w)) })

	// Only its owner purges the retained data, and the controller has the rights for each step.
	retained := v1alpha1.NewRetainedData("red", v1alpha1.RetainedDirectory{Namespace: "red", StoreID: w.Status.StoreID})
	awaitObject("the retained data", retained, func() bool { return retained.Data.Reason == v1alpha1.RetainedDeleted })
	purge := client.RawPatch(types.MergePatchType, fmt.Appendf(nil, `{"metadata": {"annotations": {%q: %q}}}`, v1alpha1.PurgeAnnotation, retained.UID))
	if err := c.as(t, bob()).Patch(t.Context(), retained, purge); !apierrors.IsForbidden(err) {
		t.Errorf("Bob's purge of Ada's data ends with %v", err)
	}
	must(t, c.as(t, ada()).Patch(t.Context(), retained, purge))
	await.Until(t, "the purge", func() bool {
		head, _ := series.Head(t.Context())
		return head.Purged && apierrors.IsNotFound(c.admin.Get(t.Context(), client.ObjectKeyFromObject(retained), retained))
	})
}
