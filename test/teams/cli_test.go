package teams_test

import (
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

func (c *cluster) wantObjects(t *testing.T, count int) []v1alpha1.MountBinding {
	t.Helper()
	var list v1alpha1.MountBindingList
	must(t, c.admin.List(t.Context(), &list))
	if len(list.Items) != count {
		t.Fatalf("there are %d objects, want %d", len(list.Items), count)
	}
	return list.Items
}

func canI(t *testing.T, c *cluster) {
	out := c.run(t, ada(), 0, "can-i", "researchers use home home/users/ada ro,rw", "teams/red/**", "datasets/** ro,cow maxSize=4Gi", "red-tools use git")
	if strings.Contains(out, "default") || strings.Contains(out, "hub use") {
		t.Errorf("it lists policies that Ada may not use: %s", out)
	}
	c.run(t, user{"oidc:Ada", "red"}, 0, "can-i -o json", `"source": "home/users/oidc%3A%41da"`)
	stranger := user{"mallory@example.org", "strangers"}
	c.run(t, stranger, 1, "can-i", "controller.policyReaders")
	c.run(t, cy(), 0, "can-i", "cy may mount nothing in the namespace red")
	c.run(t, user{}, 0, "can-i", "default delegate home")
	c.run(t, user{}, 0, "can-i --source teams/blue", "yes: the MountPolicy default")
	c.run(t, ada(), 0, "can-i --source teams/red/a", "yes: the MountPolicy researchers")
	c.run(t, ada(), 0, "can-i --kind empty", "yes")
	c.run(t, ada(), 1, "can-i --kind sharedFolder --source datasets/a --mode rw", "no error: PolicyDenied", "unless it is read-only")
	c.run(t, bob(), 1, "can-i --source teams/blue -o json", `"allowed": false`)
	c.run(t, ada(), 2, "can-i --mode rw", "--source is missing")
}

func grantAndRevoke(t *testing.T, c *cluster) {
	p := c.pod(t, "red", "ada")
	c.shell(t, "kubectl annotate pod ada -n red --overwrite "+grant.NamesFor("").Mounts+`='[{"source": "admins", "target": "direct"}]'`, "")
	c.run(t, ada(), 1, "grant ada --source teams/blue --target t", "PolicyDenied", "you may mount", "teams/red/** (ro, rw)")
	c.run(t, ada(), 1, "grant ada --source teams/red --target t --policy default", "no MountPolicy named default")
	c.run(t, ada(), 1, "grant bob --source teams/red --target t", "may exec into")
	c.wantObjects(t, 0)

	c.run(t, ada(), 0, "grant ada --source teams/red --target t", "pod/ada granted t")
	c.run(t, ada(), 0, "grant ada --source teams/red/a --target t --mode ro")
	if o := c.wantObjects(t, 1)[0]; o.Spec.Policy != "researchers" || o.OwnerReferences[0].UID != p.UID || o.OwnerReferences[0].BlockOwnerDeletion != nil {
		t.Errorf("the object is %+v", o)
	}
	c.run(t, ada(), 0, "grant ada --kind nfs --source nas.example.org:/red --mode ro --target t") // under another policy
	// Only the controller knows that this label is not one of controller.labels.
	c.allow(t, "open/$(metadata.labels['runtime-pools.datalayer.io/node-mount-gateway'])")
	c.run(t, ada(), 1, "grant ada --source open/true --target open", "PolicyDenied: open: the MountPolicy red-tools")
	c.run(t, ada(), 0, "grant ada --source home/users/ada --target home")
	c.run(t, ada(), 4, "grant ada --source home/users/ada --target home --wait --timeout 300ms") // there is no agent
	c.wantObjects(t, 2)
	c.awaitGrant(t, p, "direct=admins", "home=home/users/ada", "t=nas.example.org:/red")
	c.run(t, ada(), 0, "status ada -o wide", "home/users/ada")

	c.run(t, ada(), 1, "grant ada --source teams/red --target direct", "TargetTaken")
	c.run(t, ada(), 1, "revoke ada home direct", "direct was granted by an Operator")
	c.run(t, bob(), 1, "revoke ada home", "belongs to another user")
	c.run(t, ada(), 1, "revoke ada missing", "not granted: missing")
	c.run(t, ada(), 0, "revoke ada missing home --ignore-not-found", "revoked home")
	c.run(t, ada(), 0, "grant ada --source teams/red --target only --replace")
	c.awaitGrant(t, p, "direct=admins", "only=teams/red")
	c.run(t, ada(), 0, "revoke ada --all", "revoked only")
	c.awaitGrant(t, p, "direct=admins")
	c.run(t, bob(), 1, "revoke ada direct --force", "may not write") // RBAC lets Bob patch Pods, and admission refuses
	c.run(t, user{}, 0, "revoke ada direct --force")

	// An administrator may choose a policy too.
	c.run(t, bob(), 0, "grant bob --source home/users/bob --target home")
	c.run(t, user{}, 0, "grant bob --source teams/red --target team --policy researchers")
	c.run(t, bob(), 0, "revoke bob home")
	c.run(t, user{}, 0, "revoke bob team")
	c.wantObjects(t, 0)
}

func copies(t *testing.T, c *cluster) {
	const command = "grant ada --kind sharedFolder --mode cow --target copy --source "
	c.run(t, ada(), 0, command+"datasets/a --size 1Gi")
	c.run(t, ada(), 0, command+"datasets/a --no-exec")
	c.run(t, ada(), 0, command+"datasets/b", "its changes are kept")
	if m := c.wantObjects(t, 1)[0].Spec.Mounts[0].Grant(); m.Size != 1<<30 || m.Source != "datasets/b" {
		t.Errorf("the mount is %+v", m)
	}
	c.run(t, ada(), 0, "revoke ada copy", "its changes are kept")
	if discards, ok := c.pod(t, "red", "ada").Annotations[grant.NamesFor("").Discards]; ok {
		t.Errorf("the Pod has the discards %s", discards)
	}
}

func snapshots(t *testing.T, c *cluster) {
	c.run(t, ada(), 0, "grant ada --kind empty --size 1Gi --target scratch")
	c.run(t, ada(), 1, "snapshot ada scratch drafts", "WorkspaceRequired", "--temporary")
	w := workspaceOf(ada(), "red")
	must(t, c.as(t, ada()).Create(t.Context(), w))
	c.run(t, ada(), 0, "snapshot drafts --checkpoint 1 --wait=false -o json --workspace "+w.Name, `"policy": "researchers"`, `"name": "ada"`)
	must(t, c.admin.Delete(t.Context(), w))
	snapshot := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: "drafts"}}
	must(t, c.admin.Status().Patch(t.Context(), snapshot, mergePatch(`{"status": {"storeID": "drafts", "base": {"empty": {}, "summary": "empty"},
		"conditions": [{"type": "Ready", "status": "True", "reason": "Stored", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}}`)))

	c.run(t, ada(), 0, "grant ada --snapshot drafts --size 1Gi --target copy")
	c.run(t, bob(), 1, "grant bob --snapshot drafts --size 1Gi --target copy", "with the snapshot drafts")
	theft := scratch("copy", "1Gi")
	theft.Empty, theft.Snapshot = nil, &v1alpha1.SnapshotSource{Name: "drafts"}
	o := request(bob(), "researchers", c.pod(t, "red", "bob"), theft)
	must(t, c.as(t, bob()).Create(t.Context(), o))
	if c.outcome(t, o); len(c.granted(t, c.pod(t, "red", "bob"))) > 0 {
		t.Error("Bob mounts Ada's snapshot")
	}
	if err := c.as(t, bob()).Delete(t.Context(), snapshot, client.DryRunAll); !isDenied(err) {
		t.Errorf("Bob may delete Ada's snapshot: %v", err)
	}
}
