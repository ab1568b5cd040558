package teams_test

import (
	"fmt"
	"sort"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// paddings are the metadata with which a writer can make an object larger. Each has a place for the filler.
func paddings() map[string]string {
	return map[string]string{
		"annotations":   `{"annotations": {"a": "%s"}}`,
		"owners":        `{"ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "uid": "1", "name": "a%s"}]}`,
		"managedFields": `{"managedFields": [{"manager": "m", "operation": "Update", "apiVersion": "mounts.datalayer.io/v1alpha1", "fieldsType": "FieldsV1", "fieldsV1": {"f:a%s": {}}}]}`,
	}
}

// pad writes the longest filler that the API server accepts from u, and returns its length.
func (f *fleet) pad(t *testing.T, u user, o client.Object, padding string) int {
	t.Helper()
	api := f.as(t, u)
	write := func(length int, options ...client.PatchOption) error {
		patch := `{"metadata": ` + fmt.Sprintf(padding, strings.Repeat("x", length)) + "}"
		return api.Patch(t.Context(), o.DeepCopyObject().(client.Object), mergePatch(patch), options...)
	}
	const step = 16 // less than any request to purge adds
	refused := sort.Search(600_000/step, func(steps int) bool { return write(steps*step, client.DryRunAll) != nil })
	length := max(refused-1, 0) * step
	if length > 0 {
		must(t, write(length))
	}
	return length
}

func (f *fleet) fullMetadataBlocksNoPurge(t *testing.T) {
	own, other := f.service(t, "agents"), f.service(t, "others")
	before := f.inventory(t)
	for name, padding := range paddings() {
		// Each object is padded by another policy's service, and then by its own.
		create := func(suffix string) *v1alpha1.Workspace {
			return f.createFilled(t, newWorkspace("red", strings.ToLower(name)+suffix, served("padded")))
		}
		live, deleted := create("-live"), create("-deleted")
		must(t, f.admin.Delete(t.Context(), deleted))
		f.awaitRetained(t, deleted)
		retained := retainedDataOf("red", deleted)
		snapshot := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: live.Name}}
		snapshot.Spec = v1alpha1.MountSnapshotSpec{Access: live.Spec.Access, Workspace: &v1alpha1.WorkspaceRef{Name: live.Name}}
		must(t, f.admin.Create(t.Context(), snapshot))
		f.awaitObject(t, "the snapshot", snapshot, func() bool { return snapshot.StoredBytes() > 0 })
		for _, o := range []client.Object{live, snapshot, retained} {
			if length := f.pad(t, other, o, padding); length > 0 {
				t.Errorf("another policy's service has written %d bytes into the %s of a %T", length, name, o)
			}
			if length := f.pad(t, own, o, padding); length == 0 && o != retained {
				t.Errorf("the service cannot write the %s of its %T", name, o)
			}
		}
	}
	f.run(t, own, 0, "delete-user padded --policy agents --timeout 1m")
	f.awaitInventory(t, before)
}

// retainedDataOf returns the names of the RetainedData that shows a workspace's directory in a namespace.
func retainedDataOf(shownIn string, w *v1alpha1.Workspace) *v1alpha1.RetainedData {
	return v1alpha1.NewRetainedData(shownIn, v1alpha1.RetainedDirectory{Namespace: w.Namespace, StoreID: w.Status.StoreID})
}
