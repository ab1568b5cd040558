package chart

import (
	"encoding/json"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

const (
	ownerOrAdmin = "may be purged only by its owner, or by an administrator"
	onlyAdmin    = "may be purged only by an administrator"
)

func workspaceController() user { return serviceAccount(namespace, fullname+"-workspaces", "") }

func retainedObject(name string, owner v1alpha1.RetainedOwner, reason v1alpha1.RetainedReason) fields {
	data := v1alpha1.RetainedDirectory{Kind: v1alpha1.RetainedWorkspace, Namespace: runtimes, Name: name, StoreID: name, Owner: owner, Reason: reason}
	return fields{"apiVersion": mountsGroup + "/v1alpha1", "kind": "RetainedData", "metadata": fields{"name": name}, "data": data}
}

// retainedData checks who may purge retained data, and who may allow its adoption. The user "owner" has all verbs in
// the namespace.
func retainedData(t *testing.T, o collection) {
	o.waitForResource(t, mountsAPI+"/retaineddata")
	adas := v1alpha1.RetainedOwner{User: "ada", Author: true, Policy: "red"}
	for _, object := range []fields{
		retainedObject("adas", adas, v1alpha1.RetainedDeleted),
		retainedObject("hubs", v1alpha1.RetainedOwner{User: "ada", Policy: "hub"}, v1alpha1.RetainedDeleted),
		retainedObject("earlier", adas, v1alpha1.RetainedOtherNamespace),
	} {
		text, err := json.Marshal(object)
		ok(t, err)
		ok(t, o.api(t, workspaceController()).Post().AbsPath(mountsAPI, "namespaces", o.namespace, o.resource).Body(text).Do(t.Context()).Error())
	}
	patcher := user{name: "patcher"}
	o.bind(t, "", rbacv1.Subject{Kind: rbacv1.UserKind, Name: patcher.name}, onPolicy("hub", "delegate"), rule(mountsGroup, "retaineddata", "patch"))

	const onlyClusterAdmin = "only a cluster administrator may allow adoption"
	for _, c := range []struct {
		who                         user
		adas, hubs, earlier, allows string
	}{
		{member("ada"), "", ownerOrAdmin, onlyAdmin, onlyClusterAdmin},
		{member("bob"), ownerOrAdmin, ownerOrAdmin, onlyAdmin, onlyClusterAdmin},
		{user{name: "hub"}, ownerOrAdmin, "", onlyAdmin, onlyClusterAdmin},
		{user{name: "ci"}, ownerOrAdmin, ownerOrAdmin, onlyAdmin, onlyClusterAdmin},
		{patcher, ownerOrAdmin, ownerOrAdmin, onlyAdmin, onlyClusterAdmin}, // who may not delete Workspaces
		{user{name: "owner"}, "", "", onlyAdmin, onlyClusterAdmin},
		{workspaceController(), ownerOrAdmin, ownerOrAdmin, onlyAdmin, onlyClusterAdmin},
		{user{}, "", "", "", ""},
	} {
		t.Run(c.who.String(), func(t *testing.T) {
			for name, refusal := range map[string]string{"adas": c.adas, "hubs": c.hubs, "earlier": c.earlier} {
				verdict(t, o.tryPatch(t, c.who, name, meta("annotations", v1alpha1.PurgeAnnotation, "uid")), refusal)
			}
			verdict(t, o.tryPatch(t, c.who, "earlier", meta("annotations", v1alpha1.AdoptIntoAnnotation, "uid")), c.allows)
			verdict(t, o.tryPatch(t, c.who, "earlier", meta("annotations", v1alpha1.StoppedClusterAnnotation, "uid")), c.allows)
		})
	}
	forgedRetainedData(t, o, adas)
}

func forgedRetainedData(t *testing.T, o collection, adas v1alpha1.RetainedOwner) {
	const onlyController = "only the workspace controller"
	owner := user{name: "owner"}
	for _, change := range []fields{
		{"data": fields{"reason": v1alpha1.RetainedDeleted}},
		{"metadata": fields{"finalizers": []string{"example.org/x"}}},
		meta("labels", v1alpha1.NamespaceLabel, "other"),
		meta("annotations", "a", strings.Repeat("x", 10_000)),
	} {
		verdict(t, o.tryPatch(t, owner, "earlier", change), onlyController)
	}
	// Python cannot decode a list that contains deeply nested fields.
	nested := json.RawMessage(strings.Repeat(`{"f:a":`, 20) + "{}" + strings.Repeat("}", 20))
	managed := fields{"manager": "m", "operation": "Update", "apiVersion": mountsGroup + "/v1alpha1", "fieldsType": "FieldsV1", "fieldsV1": nested}
	verdict(t, o.tryPatch(t, member("ada"), "adas", fields{"metadata": fields{"managedFields": []fields{managed}}}), onlyController)
	verdict(t, o.tryPatch(t, user{name: "ci"}, "hubs", meta("annotations", "a", "b")), ownerOrAdmin)

	forged := retainedObject("forged", adas, v1alpha1.RetainedDeleted)
	verdict(t, o.dryRun(t, o.api(t, owner).Post(), "", forged), onlyController)
	// Not even an administrator's backup tool can bring a request along.
	forged["metadata"] = fields{"name": "restored", "annotations": fields{v1alpha1.AdoptIntoAnnotation: "uid"}}
	verdict(t, o.dryRun(t, o.api(t, user{}).Post(), "", forged), onlyController)

	verdict(t, o.tryDelete(t, owner, "adas"), "would purge nothing")
	verdict(t, o.tryDelete(t, workspaceController(), "adas"), "")
	verdict(t, o.tryDelete(t, serviceAccount("kube-system", "namespace-controller", ""), ""), "")
}

// purgeRequests checks who may mark a Workspace or a MountSnapshot to be purged. The collection has "adas" and "hubs".
func purgeRequests(t *testing.T, o collection) {
	purge := fields{"metadata": fields{"annotations": fields{v1alpha1.PurgeAnnotation: "uid"}, "finalizers": []string{v1alpha1.PurgeFinalizer}}}
	verdict(t, o.tryPatch(t, member("ada"), "adas", purge), "")
	verdict(t, o.tryPatch(t, user{name: "hub"}, "hubs", purge), "")
	verdict(t, o.tryPatch(t, member("bob"), "adas", purge), anotherUsers)
	verdict(t, o.tryPatch(t, member("ada"), "hubs", purge), aServices)

	editor := user{name: "editor-of-" + o.resource}
	o.bind(t, "", rbacv1.Subject{Kind: rbacv1.UserKind, Name: editor.name}, onPolicy("hub", "delegate"), rule(mountsGroup, o.resource, "patch"))
	verdict(t, o.tryPatch(t, editor, "hubs", meta("annotations", "a", "b")), "")
	verdict(t, o.tryPatch(t, editor, "hubs", purge), "needs the verb delete")

	verdict(t, o.tryPatch(t, workspaceController(), "adas", fields{"metadata": fields{"finalizers": []string{v1alpha1.PurgeFinalizer}}}), "")
	verdict(t, o.tryPatch(t, workspaceController(), "adas", meta("annotations", v1alpha1.StoreIDAnnotation, "id")), "")
	if o.tryPatch(t, workspaceController(), "adas", purge) == nil || o.tryPatch(t, controllerAccount(), "adas", meta("annotations", v1alpha1.PurgeAnnotation, "uid")) == nil {
		t.Error("a controller may ask for a purge")
	}
}

// restoredWorkspaces checks that a manifest from kubectl get can be created again, by its author or by a backup tool.
func restoredWorkspaces(t *testing.T, o collection) {
	manifest := o.object("restored", o.spec("", "ada", nil))
	manifest["metadata"] = fields{"name": "restored", "finalizers": []string{v1alpha1.WorkspaceFinalizer}}
	for _, c := range []struct {
		who     user
		refusal string
	}{{member("ada"), ""}, {user{}, ""}, {user{name: "hub"}, falseAuthor}, {user{name: "owner"}, falseAuthor}} {
		verdict(t, o.dryRun(t, o.api(t, c.who).Post(), "", manifest), c.refusal)
	}
}
