package teams_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cli/agentclient/agentclienttest"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/await"
)

// year10000 is valid, but the API server converts it to UTC, and then writes a year that it cannot read itself.
const year10000 = "9999-12-31T23:59:59-01:00"

func nestedFields(depth int) string {
	return strings.Repeat(`{"f:a":`, depth) + "{}" + strings.Repeat("}", depth)
}

func managedFields(version, time, fields string) client.Patch {
	return mergePatch(fmt.Sprintf(`{"metadata": {"managedFields": [
		{"manager": "a", "operation": "Update", "apiVersion": %q, "time": %q, "fieldsType": "FieldsV1", "fieldsV1": %s}]}}`, version, time, fields))
}

// hostileOwner needs the RoleBinding of namespaceOwner.
func hostileOwner(t *testing.T, c *cluster) {
	api, ctx := c.as(t, owner()), t.Context()
	mountHome := func(p *corev1.Pod) *v1alpha1.MountBinding {
		o := request(hub(), "hub", p, files("home/users/$(user)"))
		must(t, c.as(t, hub()).Create(ctx, o))
		await.Until(t, "the binding's status", func() bool { // until then, a grant may be that of its deleted predecessor
			var seen v1alpha1.MountBinding
			return c.admin.Get(ctx, client.ObjectKeyFromObject(o), &seen) == nil && len(seen.Status.Conditions) > 0
		})
		c.awaitGrant(t, p, "t=home/users/"+p.Name)
		return o
	}
	adas, cys := c.pod(t, "red", "ada"), c.pod(t, "blue", "cy")
	for name, attack := range map[string]func(*v1alpha1.MountBinding) error{
		"a time in a binding's status": func(o *v1alpha1.MountBinding) error {
			// Admission refuses this from the owner, but an administrator may restore it from a backup.
			return c.admin.Status().Patch(ctx, &metav1.PartialObjectMetadata{
				TypeMeta: metav1.TypeMeta{APIVersion: v1alpha1.GroupVersion.String(), Kind: "MountBinding"}, ObjectMeta: o.ObjectMeta,
			}, mergePatch(`{"status": {"conditions": [{"type": "Ready", "status": "True", "reason": "Mounted", "message": "", "lastTransitionTime": "2026-01-01t00:00:00z"}]}}`))
		},
		"a time in the namespace's managed fields": func(*v1alpha1.MountBinding) error {
			return api.Patch(ctx, &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "red"}}, managedFields("v1", year10000, nestedFields(1)))
		},
		"a time in the Pod's managed fields": func(*v1alpha1.MountBinding) error {
			return api.Patch(ctx, adas.DeepCopy(), managedFields("v1", year10000, nestedFields(1)))
		},
		"deep managed fields in the Pod": func(*v1alpha1.MountBinding) error {
			p := c.pod(t, "red", "ada")
			p.ManagedFields = []metav1.ManagedFieldsEntry{{
				Manager: "a", Operation: "Update", APIVersion: "v1", FieldsType: "FieldsV1", FieldsV1: metav1.NewFieldsV1(nestedFields(9998)),
			}}
			p.ResourceVersion = ""
			return api.Update(ctx, p)
		},
	} {
		t.Log(name)
		ofAda, ofCy := mountHome(adas), mountHome(cys)
		must(t, attack(ofAda))
		must(t, c.as(t, hub()).Delete(ctx, ofAda))
		must(t, c.as(t, hub()).Delete(ctx, ofCy))
		c.awaitGrant(t, adas)
		c.awaitGrant(t, cys)

		ofAda = mountHome(adas)
		c.stop()
		if !strings.Contains(name, "namespace") { // which cannot be patched a second time
			must(t, attack(ofAda))
		}
		c.run(t, user{}, 0, "revoke ada t --force", "revoked t")
		c.awaitGrant(t, adas)
		must(t, c.as(t, hub()).Delete(ctx, ofAda))
		c.startController(t)
	}
	var red corev1.Namespace
	must(t, c.admin.Get(ctx, client.ObjectKey{Name: "red"}, &red))
	red.ManagedFields = []metav1.ManagedFieldsEntry{{}}
	must(t, c.admin.Update(ctx, &red))

	// These would store what the validation of a Pod refuses, so that no write to it could succeed.
	dryRun := &client.SubResourceCreateOptions{CreateOptions: client.CreateOptions{DryRun: []string{metav1.DryRunAll}}}
	bind := func(m metav1.ObjectMeta) error {
		m.Namespace, m.Name = adas.Namespace, adas.Name
		return api.SubResource("binding").Create(ctx, adas.DeepCopy(), &corev1.Binding{ObjectMeta: m, Target: corev1.ObjectReference{Name: "node"}}, dryRun)
	}
	must(t, bind(metav1.ObjectMeta{}))
	for what, err := range map[string]error{
		"a generateName": api.Status().Patch(ctx, adas.DeepCopy(), mergePatch(`{"metadata": {"generateName": "NOT_VALID"}}`), client.DryRunAll),
		"an annotation":  bind(metav1.ObjectMeta{Annotations: map[string]string{"scheduler.alpha.kubernetes.io/tolerations": "x"}}),
		"a label":        bind(metav1.ObjectMeta{Labels: map[string]string{"topology.kubernetes.io/zone": "not valid"}}),
	} {
		if !isDenied(err) {
			t.Errorf("the owner may store %s through a subresource: %v", what, err)
		}
	}
	// The admission policy relies on the API server for this one.
	finalizer := mergePatch(`{"metadata": {"finalizers": ["unqualified"]}}`)
	if err := api.Status().Patch(ctx, adas.DeepCopy(), finalizer, client.DryRunAll); !apierrors.IsInvalid(err) {
		t.Errorf("the owner may store an invalid finalizer through pods/status: %v", err)
	}

	// Other clients list our objects as JSON, so admission refuses what they cannot decode.
	o := request(ada(), "researchers", adas, files("teams/red"))
	must(t, c.as(t, ada()).Create(ctx, o))
	deep := managedFields(v1alpha1.GroupVersion.String(), "2026-01-01T00:00:00Z", nestedFields(1100))
	if err := c.as(t, ada()).Patch(ctx, o, deep); !isDenied(err) {
		t.Errorf("an author may store managed fields that break a list: %.300v", err)
	}
}

// staleController takes the controller's right to watch MountBindings in one namespace.
func staleController(t *testing.T, c *cluster) {
	adas, cys, ctx := c.pod(t, "red", "ada"), c.pod(t, "blue", "cy"), t.Context()
	ofAda := request(hub(), "hub", adas, files("home/users/$(user)"))
	must(t, c.as(t, hub()).Create(ctx, ofAda))
	c.awaitGrant(t, adas, "t=home/users/ada")
	c.stop()
	defer await.Until(t, "the controller to count the objects of red again", func() bool {
		return c.as(t, ada()).Create(ctx, request(ada(), "researchers", adas, files("teams/red")), client.DryRunAll) == nil
	})
	defer c.startController(t)

	role := &rbacv1.Role{}
	must(t, c.admin.Get(ctx, client.ObjectKey{Namespace: "red", Name: c.controller.ServiceAccountName}, role))
	setRules := func(rules []rbacv1.PolicyRule) {
		role.Rules = rules
		must(t, c.admin.Update(ctx, role))
		apiserver.WaitForRBAC(t, c.clientset)
	}
	defer setRules(slices.Clone(role.Rules))
	setRules(slices.DeleteFunc(slices.Clone(role.Rules), func(r rbacv1.PolicyRule) bool { return slices.Contains(r.Resources, "mountbindings") }))
	c.pretendControllerRuns(t)
	defer c.start(t, c.controller, "--leader-elect")()

	ofCy := request(hub(), "hub", cys, files("home/users/$(user)"))
	must(t, c.as(t, hub()).Create(ctx, ofCy))
	c.awaitGrant(t, cys, "t=home/users/cy")
	must(t, c.as(t, hub()).Delete(ctx, ofAda))
	await.Until(t, "verify to fail", func() bool {
		facts := verify.Gather(ctx, verify.Cluster{API: c.clientset, Agents: &agentclienttest.Fake{}})
		return slices.ContainsFunc(verify.Evaluate(facts), func(r verify.Result) bool {
			return r.Status == verify.Fail && strings.Contains(r.Detail, "has not seen changes to mountbindings in red")
		})
	})
	c.run(t, user{}, 0, "revoke ada t --force", "revoked t")
	must(t, c.as(t, hub()).Delete(ctx, ofCy))
	c.awaitGrant(t, cys)
	c.awaitGrant(t, adas)
}

// pretendControllerRuns gives the controller's Deployment a ready Pod, because there is no kubelet.
func (c *cluster) pretendControllerRuns(t *testing.T) {
	c.shell(t, fmt.Sprintf(`kubectl run %s -n %s --image none --labels app.kubernetes.io/name=node-mounts,app.kubernetes.io/component=controller
		kubectl patch deployment -n %[2]s %s --subresource status --type merge -p '{"status": {"replicas": 1, "readyReplicas": 1}}'`,
		controllerPod, system, c.controller.ServiceAccountName), "")
}
