package teams_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	mounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/apiserver"
)

const (
	lacksStore = "KindDisabled: workspaces, snapshots, forks, diffs and exports are not enabled: an administrator can set store.url or sharedVolume.claimName in the Helm release node-mounts"

	earlierObjects = `
{apiVersion: mounts.datalayer.io/v1alpha1, kind: Workspace, metadata: {name: earlier}, spec: {}}
---
{apiVersion: mounts.datalayer.io/v1alpha1, kind: MountSnapshot, metadata: {name: earlier}, spec: {workspace: {name: earlier}}}
---
apiVersion: mounts.datalayer.io/v1alpha1
kind: MountBinding
metadata: {name: earlier}
spec: {pods: {name: absent}, mounts: [{target: a, workspace: {name: earlier}}, {target: b, snapshot: {name: earlier}}]}`
)

// withoutStore applies the policy of a release that serves red without a store, while blue keeps one. No workspace
// controller runs, so a call that waits for one ends with a timeout.
func withoutStore(t *testing.T, c *cluster) {
	c.shell(t, "kubectl create -n red -f -", earlierObjects)
	earlier := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: "earlier"}}
	must(t, c.admin.Status().Patch(t.Context(), earlier, mergePatch(`{"status": {"storeID": "earlier", "size": "1Gi", "base": {"empty": {}, "summary": "empty"}}}`)))
	c.run(t, ada(), 0, "grant ada --kind empty --size 1Gi --target copy")
	policy := noStorePolicy(t)
	c.shell(t, applyChart, policy)
	apiserver.WaitForAdmissionPolicies(t, c.clientset)

	before := c.objectVersions(t)
	cliLacksStore(t, c)
	goClientLacksStore(t, c)
	for _, manifest := range strings.Split(strings.ReplaceAll(earlierObjects, "{name: earlier}, spec", "{name: new}, spec"), "---")[:2] {
		c.shell(t, "! kubectl apply -n red -f - 2>refusal; grep -F '"+lacksStore+"' refusal", manifest)
		c.shell(t, "kubectl apply -n blue --dry-run=server -f -", manifest)
	}
	if after := c.objectVersions(t); !slices.Equal(before, after) {
		t.Errorf("the refused calls have changed the objects from %v to %v", before, after)
	}

	c.shell(t, `kubectl patch mountbinding earlier -n red --type=json -p '[{"op": "remove", "path": "/spec/mounts/1"}]'
		kubectl label workspace earlier -n red example.org/kept=true
		kubectl delete mountbinding,mountsnapshot earlier -n red`, "")
	c.run(t, user{}, 0, "delete workspace earlier --retain")

	// An upgrade that sets a store deletes the policy, and the same manifests can then be applied.
	c.shell(t, "kubectl delete -f -", policy)
	apiserver.WaitForAdmissionPolicies(t, c.clientset)
	c.shell(t, "kubectl apply -n red --dry-run=server -f -", earlierObjects)
	c.run(t, ada(), 1, "save app", "WorkspaceNotFound")
}

func noStorePolicy(t *testing.T) string {
	manifest := render(t, map[string]any{"namespaces": []any{"red"}, "copyOnWrite": map[string]any{"enabled": true}})
	isOther := func(document string) bool { return !strings.Contains(document, "-no-store\n") }
	return strings.Join(slices.DeleteFunc(strings.Split(manifest, "\n---\n"), isOther), "\n---\n")
}

func cliLacksStore(t *testing.T, c *cluster) {
	for _, command := range []string{
		"grant ada --workspace app --target work", "grant ada --workspace app --size 1Gi --target copy --replace", "grant ada --snapshot deps --target work",
		"snapshot ada copy", "diff ada copy", "export ada copy -o " + c.dir + "/changes.tar", "snapshot --workspace app", "fork app ada",
		"promote app", "pin app 1", "unpin app 1",
		"save app", "rewind app 1", "drop-history app", "checkpoints app", "ls --workspace app", "cat a --snapshot deps", "diff --workspace app",
	} {
		c.run(t, ada(), 1, command, lacksStore, "hint: Ask an administrator")
	}
	for _, command := range []string{
		"save earlier", "rewind earlier 1", "drop-history earlier --before 1", "checkpoints earlier",
		"fork earlier ada --checkpoint 1 --target fork", "pin earlier 1", "delete workspace earlier",
	} {
		if out := c.run(t, user{}, 1, command, lacksStore); strings.Contains(out, "may still") {
			t.Errorf("%s leaves its result open: %s", command, out)
		}
	}
}

func goClientLacksStore(t *testing.T, c *cluster) {
	ctx, api, p := t.Context(), c.clientset.CoreV1().RESTClient(), c.pod(t, "red", "ada")
	workspace := v1alpha1.Mount{Target: "work", Workspace: &v1alpha1.WorkspaceSource{Name: "app", Template: &v1alpha1.WorkspaceTemplate{Empty: &v1alpha1.EmptySource{}}}}
	copied := v1alpha1.Mount{Target: "work", Snapshot: &v1alpha1.SnapshotSource{Name: "deps"}}
	var errs []error
	for _, m := range []v1alpha1.Mount{workspace, copied} {
		_, err := mounts.NewMountBindings(api).Apply(ctx, mounts.NewBinding(mounts.PodRef{Namespace: "red", Name: p.Name, UID: p.UID}, v1alpha1.Access{}, m))
		errs = append(errs, err)
	}
	_, saveErr := mounts.NewWorkspaces(api).Save(ctx, "red", "app", "", nil)
	_, diffErr := mounts.Export{API: api, Namespace: "red", Spec: v1alpha1.MountExportSpec{WorkspaceName: "app"}}.Diff(ctx)
	for i, err := range append(errs, saveErr, diffErr) {
		if refusal, ok := errors.AsType[*mounts.MountError](err); !ok || refusal.Error() != lacksStore {
			t.Errorf("call %d has returned %v", i, err)
		}
	}

	// Cy may not use the default policy. Only the dry run is exempt from that check, so no other refusal can hide this one.
	check := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: "blue", Name: "store-check"}}
	must(t, c.as(t, cy()).Create(ctx, check.DeepCopy(), client.DryRunAll))
	if err := c.as(t, cy()).Create(ctx, check); !isDenied(err) {
		t.Errorf("creating the Workspace of the check has returned %v", err)
	}
}

// objectVersions describes the objects in red that a call could create or change.
func (c *cluster) objectVersions(t *testing.T) (all []string) {
	for _, kind := range []string{"MountBinding", "Workspace", "MountSnapshot", "MountExport"} {
		var list metav1.PartialObjectMetadataList
		list.SetGroupVersionKind(v1alpha1.GroupVersion.WithKind(kind + "List"))
		must(t, c.admin.List(t.Context(), &list, client.InNamespace("red")))
		for _, o := range list.Items {
			all = append(all, fmt.Sprint(kind, o.Name, o.Generation, o.Finalizers, o.DeletionTimestamp))
		}
	}
	return all
}
