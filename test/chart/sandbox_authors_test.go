package chart

import (
	"maps"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/apiserver"
)

// sandboxSpec returns the spec of a sandbox that a service has for Ada, with some fields of spec.sandbox replaced.
func sandboxSpec(name, policy string, more fields) fields {
	sandbox := fields{"pool": "pool", "wakeRequest": 1, "awakeUntil": "2100-01-01T00:00:00Z"}
	maps.Copy(sandbox, more)
	return fields{"policy": policy, "user": "ada", "pods": fields{"sandboxClaim": name}, "sandbox": sandbox}
}

// sandboxAuthors checks that a sandbox allows nothing that its author could not do with a claim.
func sandboxAuthors(t *testing.T, o collection) {
	hub, ci := user{name: "hub"}, user{name: "ci"}
	verdict(t, o.tryCreate(t, ci, sandboxSpec("new", "ci", nil)), "needs the verb create on sandboxclaims")
	for _, name := range []string{"hub", "ci", "ada"} {
		o.bind(t, runtimes, rbacv1.Subject{Kind: rbacv1.UserKind, Name: name}, rule("extensions.agents.x-k8s.io", "sandboxclaims", "create"))
	}
	apiserver.WaitForRBAC(t, o.admin)
	verdict(t, o.tryCreate(t, ci, sandboxSpec("new", "ci", nil)), "")

	labeled := fields{"podLabels": fields{"example.org/person": "bob"}}
	verdict(t, o.tryCreate(t, ci, sandboxSpec("new", "ci", labeled)), "would be copied onto a Pod")
	verdict(t, o.tryCreate(t, hub, sandboxSpec("new", "hub", labeled)), "")

	// Ada may exec only into the Pod of her name, which a pool's Pod does not have.
	adas := sandboxSpec("new", "red", nil)
	adas["author"] = fields{"name": "ada"}
	verdict(t, o.tryCreate(t, member("ada"), adas), onlyOwnPod)

	squatter := o.object("workspace-"+strings.Repeat("0", 32), o.spec("ada", "", fields{"policy": "ci"}))
	verdict(t, o.dryRun(t, o.api(t, ci).Post(), "", squatter), "reserved for the sandbox of a workspace")

	o.add(t, hub, "sandbox", sandboxSpec("sandbox", "hub", nil))
	verdict(t, o.tryPatch(t, hub, "sandbox", meta("labels", v1alpha1.AsleepLabel, "true")), "only the controller sets the label")
	verdict(t, o.tryPatch(t, ci, "sandbox", fields{"spec": fields{"sandbox": fields{"wakeRequest": 2}}}), aServices)
	controllersSandboxes(t, o)
}

// controllersSandboxes checks that the controller may end sandboxes and their claims, and no other objects of these kinds.
func controllersSandboxes(t *testing.T, o collection) {
	const onlySandboxes, onlyOwnClaims = "may only label or delete a MountBinding that is a sandbox", "only the SandboxClaims that a MountBinding owns"
	controller := controllerAccount()
	verdict(t, o.tryPatch(t, controller, "sandbox", meta("labels", v1alpha1.AsleepLabel, "true")), "")
	verdict(t, o.tryDelete(t, controller, "sandbox"), "")
	verdict(t, o.tryPatch(t, controller, "sandbox", fields{"metadata": fields{"finalizers": []string{"example.org/x"}}}), onlySandboxes)
	if o.tryPatch(t, controller, "sandbox", fields{"spec": fields{"sandbox": fields{"pool": "other"}}}) == nil || o.tryDelete(t, controller, "hubs") == nil {
		t.Error("the controller may change the spec of a sandbox, or delete another MountBinding")
	}

	owners := []fields{{"apiVersion": mountsGroup + "/v1alpha1", "kind": "MountBinding", "name": "sandbox", "uid": "1"}}
	for refusal, metadata := range map[string]fields{"": {"name": "owned", "ownerReferences": owners}, onlyOwnClaims: {"name": "plain"}} {
		claim := fields{"apiVersion": "extensions.agents.x-k8s.io/v1beta1", "kind": "SandboxClaim", "metadata": metadata, "spec": fields{}}
		path := "/apis/extensions.agents.x-k8s.io/v1beta1/namespaces/" + runtimes + "/sandboxclaims"
		verdict(t, postAs(t.Context(), o.withOwnRights(t, controller), path, claim), refusal)
	}
}
