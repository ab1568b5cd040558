package teams_test

import (
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

func (c *cluster) wantObjects(t *testing.T, count int) []v1alpha1.PodMounts {
	t.Helper()
	var list v1alpha1.PodMountsList
	must(t, c.admin.List(t.Context(), &list))
	if len(list.Items) != count {
		t.Fatalf("there are %d objects, want %d", len(list.Items), count)
	}
	return list.Items
}

func canI(t *testing.T, c *cluster) {
	out := c.run(t, ada(), 0, "can-i", "researchers use files home/users/ada ro,rw", "teams/red/**", "datasets/** ro,cow maxSize=4Gi", "red-tools use git")
	if strings.Contains(out, "default") || strings.Contains(out, "hub use") {
		t.Errorf("it lists policies that Ada may not use: %s", out)
	}
	c.run(t, user{"oidc:Ada", "red"}, 0, "can-i -o json", `"source": "home/users/oidc%3A%41da"`, `"writes_grants": false`)
	c.run(t, cy(), 0, "can-i", "cy may mount nothing in the namespace red")
	c.run(t, user{}, 0, "can-i", "may write grants", "default delegate files")
	c.run(t, user{}, 0, "can-i --source teams/blue", "yes: you may write grants")
	c.run(t, ada(), 0, "can-i --source teams/red/a", "yes: the MountPolicy researchers")
	c.run(t, ada(), 0, "can-i --kind empty", "yes")
	c.run(t, ada(), 1, "can-i --kind shared-folder --source datasets/a --mode rw", "no error:", "with the mode rw")
	c.run(t, bob(), 1, "can-i --source teams/blue -o json", `"allowed": false`) // he may patch Pods, but is no writer
	c.run(t, ada(), 2, "can-i --mode rw", "--source is missing")
}

func grantAndRevoke(t *testing.T, c *cluster) {
	p := c.pod(t, "red", "ada")
	c.run(t, ada(), 1, "grant ada --source teams/blue --target t", "POLICY_DENIED", "you may mount", "teams/red/** (ro, rw)")
	c.run(t, ada(), 1, "grant ada --source teams/red --target t --policy default", "no MountPolicy named default")
	c.run(t, ada(), 1, "grant bob --source teams/red --target t", "may exec into")
	c.wantObjects(t, 0)

	c.run(t, ada(), 0, "grant ada --source teams/red --target t", "pod/ada granted t (hash")
	c.run(t, ada(), 0, "grant ada --source teams/red/a --target t --mode ro")
	if o := c.wantObjects(t, 1)[0]; o.Spec.Policy != "researchers" || o.OwnerReferences[0].UID != p.UID || o.OwnerReferences[0].BlockOwnerDeletion != nil {
		t.Errorf("the object is %+v", o)
	}
	c.run(t, ada(), 0, "grant ada --kind nfs --source nas.example.org:/red --mode ro --target t") // under another policy
	// Only the controller knows that this label is not one of controller.labels.
	c.allow(t, "open/$(metadata.labels['runtime-pools.datalayer.io/node-mount-gateway'])")
	c.run(t, ada(), 1, "grant ada --source open/true --target open", "POLICY_DENIED: open: the MountPolicy red-tools")
	c.run(t, ada(), 0, "grant ada --source home/users/ada --target home")
	c.run(t, ada(), 4, "grant ada --source home/users/ada --target home --wait --timeout 300ms") // there is no agent
	c.run(t, user{}, 0, "grant ada --source admins --target direct")
	c.wantObjects(t, 2)
	c.awaitGrant(t, p, "direct=admins", "home=home/users/ada", "t=nas.example.org:/red")
	c.run(t, ada(), 0, "status ada -o wide", "home/users/ada")

	c.run(t, ada(), 1, "grant ada --source teams/red --target direct", "may not replace")
	c.run(t, ada(), 1, "revoke ada home direct", "direct was not granted by you")
	c.run(t, bob(), 1, "revoke ada home", "home was not granted by you")
	c.run(t, ada(), 1, "revoke ada missing", "not granted: missing")
	c.run(t, ada(), 0, "revoke ada missing home --ignore-not-found", "revoked home")
	c.run(t, ada(), 0, "grant ada --source teams/red --target only --replace")
	c.awaitGrant(t, p, "direct=admins", "only=teams/red")
	c.run(t, ada(), 0, "revoke ada --all", "revoked only")
	c.awaitGrant(t, p, "direct=admins")
	c.run(t, user{}, 0, "revoke ada direct")

	// RBAC lets Bob patch Pods, and admission refuses. An administrator may choose a policy too.
	c.run(t, bob(), 0, "grant bob --source home/users/bob --target home")
	c.run(t, user{}, 0, "grant bob --source teams/red --target team --policy researchers")
	c.run(t, bob(), 0, "revoke bob home")
	c.run(t, user{}, 0, "revoke bob team --policy researchers")
	c.wantObjects(t, 0)
}

func copies(t *testing.T, c *cluster) {
	const command = "grant ada --kind shared-folder --mode cow --target copy --source "
	c.run(t, ada(), 0, command+"datasets/a --size 1Gi")
	before := c.wantObjects(t, 1)[0]
	c.run(t, ada(), 0, command+"datasets/a --no-exec")
	c.run(t, ada(), 1, command+"datasets/b", "nothing was changed", "--reset")
	c.run(t, ada(), 1, "grant ada --source teams/red --target copy", "nothing was changed")
	c.run(t, ada(), 1, "reset ada copy", "with --reset")
	if o := c.wantObjects(t, 1)[0]; o.UID != before.UID || o.Spec.Mounts[0].Size != "1Gi" || *o.Spec.Mounts[0].AllowExec {
		t.Errorf("the object is %+v", o)
	}
	c.run(t, ada(), 0, "revoke ada copy", "its changes are discarded")
}

func snapshots(t *testing.T, c *cluster) {
	c.run(t, ada(), 0, "grant ada --kind empty --size 1Gi --target scratch")
	c.run(t, bob(), 1, "snapshot ada scratch stolen --wait=false", "may exec into")
	c.run(t, user{}, 0, "snapshot ada scratch by-admin --wait=false -o json", `"policy": "default"`)
	c.run(t, ada(), 0, "snapshot ada scratch drafts --wait=false -o json", `"policy": "researchers"`, `"name": "ada"`, `"podUID"`)
	snapshot := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: "drafts"}}
	must(t, c.admin.Status().Patch(t.Context(), snapshot, mergePatch(`{"status": {"base": {"kind": "empty", "summary": "empty"},
		"conditions": [{"type": "Ready", "status": "True", "reason": "Stored", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}}`)))

	c.run(t, ada(), 0, "grant ada --snapshot drafts --size 1Gi --target fork")
	c.run(t, bob(), 1, "grant bob --snapshot drafts --size 1Gi --target fork", "with the snapshot drafts")
	o := request(bob(), "researchers", c.pod(t, "red", "bob"), v1alpha1.Mount{Kind: "empty", Target: "fork", Size: "1Gi", Snapshot: "drafts"})
	must(t, c.as(t, bob()).Create(t.Context(), o))
	if c.outcome(t, o); len(c.granted(t, c.pod(t, "red", "bob"))) > 0 {
		t.Error("Bob forks Ada's snapshot")
	}
	if err := c.as(t, bob()).Delete(t.Context(), snapshot, client.DryRunAll); !isDenied(err) {
		t.Errorf("Bob may delete Ada's snapshot: %v", err)
	}
}
