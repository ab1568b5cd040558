package chart

import (
	"encoding/json"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

func workspaceAuthors(t *testing.T, o collection) {
	ada, snapshots := member("ada"), collection{o.judge, "mountsnapshots", runtimes}
	for _, c := range []collection{o, snapshots} {
		verdict(t, c.tryCreate(t, member("cy"), c.spec("", "cy", nil)), "") // who has no Pod
		verdict(t, c.tryCreate(t, ada, c.spec("", "bob", nil)), falseAuthor)
		verdict(t, c.tryCreate(t, ada, c.spec("", "", nil)), needsAuthor)
		verdict(t, c.tryCreate(t, user{name: "ada"}, c.spec("", "ada", nil)), mayNotUse)
		verdict(t, c.tryCreate(t, user{name: "hub"}, c.spec("", "ada", nil)), falseAuthor)
	}
	o.add(t, ada, "adas", o.spec("", "ada", nil))
	o.add(t, user{name: "hub"}, "hubs", o.spec("", "", fields{"policy": "hub", "user": "ada"}))
	ownership(t, o)
	purgeRequests(t, o)
	restoredWorkspaces(t, o)
	takeover := fields{"spec": fields{"takeover": "a"}}
	verdict(t, o.tryPatch(t, ada, "adas", takeover), "")
	verdict(t, o.tryPatch(t, member("bob"), "adas", takeover), anotherUsers)
	historyRequests(t, o)
	verdict(t, o.tryPatch(t, ada, "adas", meta("annotations", "a", strings.Repeat("x", 40_000))), "too large")

	controller := serviceAccount(namespace, fullname+"-workspaces", "")
	verdict(t, o.tryPatch(t, controller, "adas", fields{"metadata": fields{"finalizers": []string{v1alpha1.WorkspaceFinalizer}}}), "")
	for _, metadata := range []fields{
		{"finalizers": []string{"example.org/a"}},
		{"labels": fields{"a": "b"}},
		{"ownerReferences": []fields{{"apiVersion": "v1", "kind": "Pod", "name": "gone", "uid": "gone"}}},
	} {
		verdict(t, o.tryPatch(t, controller, "adas", fields{"metadata": metadata}), "only its own finalizer")
	}
	if o.tryPatch(t, controller, "adas", takeover) == nil || o.tryDelete(t, controller, "adas") == nil {
		t.Error("the workspace controller may change the spec of a Workspace, or delete it")
	}
	idleTTLs(t, o)
	usedNotes(t, o)
	templateAuthors(t, collection{o.judge, "mountbindings", runtimes})
	controllersWorkspaces(t, o)
}

// historyRequests checks that only its owner changes the history of a workspace.
func historyRequests(t *testing.T, o collection) {
	for _, spec := range []fields{
		{"rewind": fields{"request": 1, "checkpoint": 1}},
		{"dropHistory": fields{"request": 1}},
		{"history": fields{"keepLast": 1}},
		{"saveNote": "turn 1"},
	} {
		change := fields{"spec": spec}
		verdict(t, o.tryPatch(t, member("ada"), "adas", change), "")
		verdict(t, o.tryPatch(t, member("bob"), "adas", change), anotherUsers)
		verdict(t, o.tryPatch(t, user{name: "hub"}, "adas", change), anotherUsers)
		verdict(t, o.tryPatch(t, user{name: "hub"}, "hubs", change), "")
		verdict(t, o.tryPatch(t, member("ada"), "hubs", change), "belongs to a service")
	}
}

// usedNotes checks that the workspace controller may remove a note, and change nothing else in the spec.
func usedNotes(t *testing.T, o collection) {
	o.add(t, member("ada"), "noted", o.spec("", "ada", fields{"saveNote": "private", "saveRequest": 1}))
	removal := fields{"spec": fields{"saveNote": nil}}
	verdict(t, o.tryPatch(t, workspaceController(), "noted", removal), "")
	verdict(t, o.tryPatch(t, member("bob"), "noted", removal), anotherUsers)
	for _, spec := range []fields{{"saveNote": "other"}, {"saveNote": nil, "saveRequest": 2}, {"saveNote": nil, "takeover": "a"}} {
		if err := o.tryPatch(t, workspaceController(), "noted", fields{"spec": spec}); !apierrors.IsForbidden(err) {
			t.Errorf("the workspace controller writes %v: %v", spec, err)
		}
	}
}

// idleTTLs checks that a Workspace is deleted for its TTL only if someone who may delete it has set that.
func idleTTLs(t *testing.T, o collection) {
	ttl := fields{"idleTTLSeconds": 60}
	o.add(t, member("ada"), "expiring", o.spec("", "ada", ttl))
	verdict(t, o.tryDelete(t, workspaceController(), "expiring"), "")
	verdict(t, o.tryDelete(t, workspaceController(), "adas"), "only a Workspace that has spec.idleTTLSeconds")
	for name, spec := range map[string]fields{"temporary": {"temporary": true}, "fork": {"fork": fields{"workspace": "adas", "checkpoint": 1}}} {
		o.add(t, member("ada"), name, o.spec("", "ada", spec))
		verdict(t, o.tryDelete(t, workspaceController(), name), "")
	}

	editor := user{name: "editor-of-ttls"}
	o.bind(t, "", rbacv1.Subject{Kind: rbacv1.UserKind, Name: editor.name}, onPolicy("hub", "delegate"), rule(mountsGroup, o.resource, "patch"))
	verdict(t, o.tryPatch(t, editor, "hubs", fields{"spec": fields{"saveIntervalSeconds": 60}}), "")
	verdict(t, o.tryPatch(t, editor, "hubs", fields{"spec": ttl}), "needs the verb delete")
	verdict(t, o.tryPatch(t, user{name: "hub"}, "hubs", fields{"spec": ttl}), "")
}

// templateAuthors checks that a MountBinding's template gives no right that its writer lacks on Workspaces.
func templateAuthors(t *testing.T, o collection) {
	mounts := func(workspace fields) fields {
		return fields{"mounts": []fields{{"target": "x", "workspace": workspace}}}
	}
	plain := mounts(fields{"name": "work"})
	templated := mounts(fields{"name": "work", "template": fields{"size": "1Gi"}})
	narrow, admin := user{name: "narrow"}, user{name: "template-admin"}
	o.bind(t, "", rbacv1.Subject{Kind: rbacv1.UserKind, Name: narrow.name}, onPolicy("red", "delegate"),
		rule(mountsGroup, "mountbindings", "create"), rule(mountsGroup, "workspaces", "create", "patch"))
	o.bind(t, "", rbacv1.Subject{Kind: rbacv1.UserKind, Name: admin.name}, onPolicy("red", "delegate"), onPolicy("hub", "delegate"),
		rule(mountsGroup, "mountbindings", "*"), rule(mountsGroup, "workspaces", "*"))
	verdict(t, o.tryCreate(t, narrow, o.spec("ada", "", plain)), "")
	verdict(t, o.tryCreate(t, narrow, o.spec("ada", "", templated)), "create, patch and delete on workspaces")

	o.add(t, member("ada"), "templated", o.spec("ada", "ada", templated))
	other := mounts(fields{"name": "other", "template": fields{"size": "1Gi"}})
	verdict(t, o.tryPatch(t, member("ada"), "templated", fields{"spec": other}), "")
	verdict(t, o.tryPatch(t, admin, "templated", fields{"spec": other}), "only the author may add it")
	verdict(t, o.tryPatch(t, admin, "templated", fields{"spec": fields{"policy": "hub"}}), "only the author may add it")
	verdict(t, o.tryPatch(t, admin, "templated", fields{"spec": fields{"discard": []string{"0123456789abcdef"}}}), "")
	verdict(t, o.tryPatch(t, admin, "templated", fields{"spec": plain}), "")
}

// controllersWorkspaces checks that the controller may write Workspaces for others, but cannot lose their files.
func controllersWorkspaces(t *testing.T, o collection) {
	const confined = "may delete only an abandoned or a temporary Workspace"
	controller := serviceAccount(namespace, fullname+"-controller", "")
	verdict(t, o.tryCreate(t, controller, o.spec("", "ada", nil)), "")
	verdict(t, o.tryPatch(t, controller, "adas", fields{"spec": fields{"size": "2Gi", "abandon": "uid"}}), "")
	verdict(t, o.tryCreate(t, controller, o.spec("", "ada", fields{"saveNote": "a"})), confined)
	for _, change := range []fields{
		{"spec": fields{"acceptDamage": "damaged-1"}},
		{"spec": fields{"acceptLoss": []string{"a"}}},
		{"spec": fields{"discard": []string{"a"}}},
		{"spec": fields{"rewind": fields{"request": 1, "checkpoint": 1}}},
		{"spec": fields{"dropHistory": fields{"request": 1}}},
		{"spec": fields{"pins": []any{fields{"checkpoint": 1}}}},
		{"spec": fields{"saveNote": "turn 1"}},
		{"metadata": fields{"ownerReferences": []fields{{"apiVersion": "v1", "kind": "Pod", "name": "gone", "uid": "gone"}}}},
	} {
		verdict(t, o.tryPatch(t, controller, "adas", change), confined)
	}
	verdict(t, o.tryDelete(t, controller, "adas"), confined)
	abandon := o.admin.CoreV1().RESTClient().Patch(types.MergePatchType).AbsPath(mountsAPI, "namespaces", runtimes, "workspaces/adas/status")
	ok(t, abandon.Body([]byte(`{"status": {"abandoned": true}}`)).Do(t.Context()).Error())
	verdict(t, o.tryDelete(t, controller, "adas"), "")

	// All verbs in one namespace do not include the controller's.
	tenant := serviceAccount(runtimes, "tenant", "")
	o.bind(t, runtimes, rbacv1.Subject{Kind: rbacv1.UserKind, Name: tenant.name}, everything())
	verdict(t, o.tryCreate(t, tenant, o.spec("", "ada", nil)), falseAuthor)
}

func strandedWorkspaces(t *testing.T, j *judge) {
	const claim = "sharedVolume.claimName: other"
	o := collection{j, "workspaces", runtimes}
	j.waitForResource(t, mountsAPI+"/workspaces")
	o.add(t, user{}, "work", fields{})
	workspace := j.admin.CoreV1().RESTClient()
	defer func() {
		ok(t, workspace.Delete().AbsPath(mountsAPI, "namespaces", runtimes, "workspaces/work").Do(t.Context()).Error())
	}()
	expect := func(node any, wants map[string]string) {
		t.Helper()
		body, _ := json.Marshal(fields{"status": fields{"size": "1Gi", "nodeName": node}})
		ok(t, workspace.Patch(types.MergePatchType).AbsPath(mountsAPI, "namespaces", runtimes, "workspaces/work/status").Body(body).Do(t.Context()).Error())
		for change, want := range wants {
			_, err := j.renderAgents(t, installed, withWorkspaces, change)
			wantError(t, err, want)
		}
	}
	expect(nodeOne, map[string]string{
		"{}": "", "agent.root: /other": "would strand the changes of the Workspace " + runtimes + "/work", claim: "changing sharedVolume.claimName from homes would strand",
		"namespaces: [elsewhere]": "removing " + runtimes, "controller.enabled: false": "off would strand", "copyOnWrite.enabled: false": "off would strand",
	})
	expect(nil, map[string]string{"agent.root: /other": "", "controller.enabled: false": "", claim: "would leave the Workspace"})
	expect(nodeOne, map[string]string{
		"{store.generation: 1, " + claim + "}": "", "{store.generation: 1, agent.root: /other}": "first unmount all workspaces",
	})
}
