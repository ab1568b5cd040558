package teams_test

import (
	"fmt"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/await"
)

// The subtests in this file are about the owner of the namespace red, who has all verbs in it.

// ownRed gives owner() and the service accounts of red all verbs there. end takes them back, and deletes all Workspaces.
func (c *cluster) ownRed(t *testing.T) (end func()) {
	c.shell(t, "kubectl create rolebinding owners -n red --clusterrole cluster-admin --user olga --group system:serviceaccounts:red", "")
	return func() {
		c.shell(t, "kubectl delete rolebinding owners -n red; kubectl delete workspaces --all -A", "")
	}
}

func serviceAccount(i int) user {
	return user{fmt.Sprint("system:serviceaccount:red:account-", i), "system:serviceaccounts:red"}
}

func workspaceOf(u user, namespace string) *v1alpha1.Workspace {
	return &v1alpha1.Workspace{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, GenerateName: "test-"},
		Spec:       v1alpha1.WorkspaceSpec{Access: request(u, "researchers", &corev1.Pod{}).Spec.Access, Size: new(resource.MustParse("1Gi"))},
	}
}

func bridgeSecretOf(author string) *corev1.Secret {
	return &corev1.Secret{ObjectMeta: metav1.ObjectMeta{
		Namespace: "red", GenerateName: "bridge-",
		Labels: map[string]string{v1alpha1.BridgeLabel: "true"}, Annotations: map[string]string{v1alpha1.AuthorAnnotation: author},
	}}
}

func limitsOutlastSabotage(t *testing.T, c *cluster) {
	defer c.ownRed(t)()
	c.limit(t, "researchers", `{"objects": 2}`)
	defer c.limit(t, "researchers", "null")
	api := c.as(t, owner())

	// No object can have the name of this author.
	for range v1alpha1.MaxBridgeSecrets {
		must(t, api.Create(t.Context(), bridgeSecretOf(strings.Repeat("x", 1000))))
	}
	defer func() {
		must(t, api.DeleteAllOf(t.Context(), &corev1.Secret{}, client.InNamespace("red"), client.HasLabels{v1alpha1.BridgeLabel}))
	}()

	first, try := workspaceOf(owner(), "red"), func() error { return api.Create(t.Context(), workspaceOf(owner(), "red"), client.DryRunAll) }
	must(t, api.Create(t.Context(), first))
	must(t, api.Create(t.Context(), workspaceOf(owner(), "red")))
	await.Until(t, "Olga's limit", func() bool { return isDeniedFor(try(), "olga uses 2 of the 2 that limits.objects") })
	must(t, c.as(t, bob()).Create(t.Context(), workspaceOf(bob(), "red"), client.DryRunAll))
	restriction := &metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{Name: "red"}}
	restriction.SetGroupVersionKind(v1alpha1.GroupVersion.WithKind("MountRestriction"))
	if err := api.Delete(t.Context(), restriction); !apierrors.IsForbidden(err) {
		t.Errorf("Olga may delete the MountRestriction: %v", err)
	}
	must(t, api.Delete(t.Context(), first))
	await.Until(t, "room for Olga", func() bool { return try() == nil })
}

// A status has what an object is charged, and room for a megabyte.
func statusesAreTheControllers(t *testing.T, c *cluster) {
	defer c.ownRed(t)()
	api, p := c.as(t, owner()), c.pod(t, "red", "ada")
	binding, inRed := request(owner(), "researchers", p, files("teams/red")), metav1.ObjectMeta{Namespace: "red", Name: "forged"}
	access := binding.Spec.Access
	for o, status := range map[client.Object]string{
		binding:                     `{"summary": "9/9"}`,
		workspaceOf(owner(), "red"): `{"size": "1"}`,
		&v1alpha1.MountSnapshot{ObjectMeta: inRed, Spec: v1alpha1.MountSnapshotSpec{Access: access, Workspace: &v1alpha1.WorkspaceRef{Name: "w"}}}: `{"totalBytes": 1}`,
		&v1alpha1.MountExport{ObjectMeta: inRed, Spec: v1alpha1.MountExportSpec{Access: access, WorkspaceName: "w"}}:                               `{"service": "red/own"}`,
	} {
		must(t, api.Create(t.Context(), o))
		patch := mergePatch(`{"status": ` + status + `}`)
		if err := api.Status().Patch(t.Context(), o, patch); !isDeniedFor(err, "only the controllers") {
			t.Errorf("Olga may write the status of a %T: %v", o, err)
		}
		must(t, c.admin.Status().Patch(t.Context(), o, patch)) // as for the restore of a backup
		must(t, api.Delete(t.Context(), o))
	}
}

func namespaceObjects(t *testing.T, c *cluster) {
	defer c.ownRed(t)()
	c.stop()
	c.stop = c.start(t, c.controller, "--namespace-objects=6")
	defer func() {
		c.stop()
		c.startController(t)
	}()
	try := func(u user, o client.Object) error { return c.as(t, u).Create(t.Context(), o, client.DryRunAll) }
	for i := range 5 {
		must(t, c.as(t, serviceAccount(i)).Create(t.Context(), workspaceOf(serviceAccount(i), "red")))
	}
	next, secret := serviceAccount(5), bridgeSecretOf("olga")
	must(t, c.as(t, owner()).Create(t.Context(), secret))
	const refusal = "of the 6 objects that the chart's controller.namespaceLimits.objects allows"
	await.Until(t, "the limit of red", func() bool { return isDeniedFor(try(next, workspaceOf(next, "red")), refusal) })
	await.Until(t, "the limit on Secrets", func() bool { return isDeniedFor(try(next, bridgeSecretOf(next.name)), refusal) })
	must(t, try(cy(), workspaceOf(cy(), "blue")))
	must(t, try(hub(), request(hub(), "hub", c.pod(t, "red", "ada"), files("home/users/ada"))))
	must(t, c.as(t, owner()).Delete(t.Context(), secret))
	await.Until(t, "room in red", func() bool { return try(next, workspaceOf(next, "red")) == nil })
}

func namespaceStorage(t *testing.T, c *cluster) {
	defer c.ownRed(t)()
	var deployments appsv1.DeploymentList
	must(t, c.admin.List(t.Context(), &deployments, client.MatchingLabels{"app.kubernetes.io/component": "workspaces"}))
	cys := workspaceOf(cy(), "blue")
	must(t, c.as(t, cy()).Create(t.Context(), cys))
	for i := range 6 { // first, so that the controller prepares them at the same time
		must(t, c.as(t, serviceAccount(i)).Create(t.Context(), workspaceOf(serviceAccount(i), "red")))
	}
	defer c.start(t, deployments.Items[0].Spec.Template.Spec, "--root="+t.TempDir(), "--exports-service=", "--namespace-stored=14Gi")()
	prepared, refused := map[string]int{}, 0
	await.Until(t, "the controller's decisions", func() bool {
		var all v1alpha1.WorkspaceList
		must(t, c.admin.List(t.Context(), &all))
		prepared, refused = map[string]int{}, 0
		for _, w := range all.Items {
			if w.Prepared() {
				prepared[w.Namespace]++
			} else if strings.Contains(w.ReadyCondition().Message, "14Gi of the 14Gi that the chart's controller.namespaceLimits.stored allows") {
				refused++
			}
		}
		return prepared["red"]+prepared["blue"]+refused == len(all.Items)
	})
	if prepared["red"] != 2 || prepared["blue"] != 1 {
		t.Errorf("these workspaces are prepared: %v", prepared)
	}
}
