package teams_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// inventory names all objects that a deletion of a user could affect.
func (f *fleet) inventory(t *testing.T) (names []string) {
	t.Helper()
	for _, kind := range []string{"MountBinding", "Workspace", "MountSnapshot", "RetainedData", "Secret"} {
		list := &metav1.PartialObjectMetadataList{TypeMeta: metav1.TypeMeta{APIVersion: v1alpha1.GroupVersion.String(), Kind: kind + "List"}}
		if kind == "Secret" {
			list.APIVersion = "v1"
		}
		must(t, f.admin.List(t.Context(), list))
		for _, o := range list.Items {
			names = append(names, fmt.Sprint(kind, " ", o.Namespace, "/", o.Name))
		}
	}
	return names
}

// createOthers creates what the deletion of the service's user "bucket" must leave. It starts from their snapshot.
func (f *fleet) createOthers(t *testing.T, snapshot *v1alpha1.MountSnapshot) (directories []records.Series) {
	derived := newWorkspace("red", "derived", served("bucket-2"))
	derived.Spec.Snapshot = &v1alpha1.SnapshotSource{Name: snapshot.Name}
	retained := newWorkspace("red", "others-deleted", served("Bucket"))
	for _, w := range []*v1alpha1.Workspace{derived, retained, newWorkspace("red", "namesake", authored("bucket")), newWorkspace("red", "without-user", served(""))} {
		directories = append(directories, f.series(w.Namespace, f.createFilled(t, w).Status.StoreID))
	}
	must(t, f.admin.Create(t.Context(), bindingOf(derived)))
	must(t, f.admin.Delete(t.Context(), retained))
	f.awaitRetained(t, retained)
	f.createSecret(t, "red", "bucket-keys", nil)
	f.createSecret(t, "red", "bucket-2-keys", ownedBy("bucket-2", "agents"))
	f.createSecret(t, "red", "git-bucket", map[string]string{v1alpha1.AuthorAnnotation: "bucket"})
	return directories
}

func (f *fleet) deletesAUser(t *testing.T) {
	// With this name, one of the policies' patterns gives the name of a Secret that all users share.
	const name = "bucket"
	before := f.inventory(t)
	unmounted := f.createFilled(t, newWorkspace("red", "unmounted", served(name)))
	snapshot := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: "shared"}}
	snapshot.Spec = v1alpha1.MountSnapshotSpec{Access: served(name), Workspace: &v1alpha1.WorkspaceRef{Name: unmounted.Name}}
	must(t, f.admin.Create(t.Context(), snapshot))
	f.awaitObject(t, "the snapshot", snapshot, func() bool { return snapshot.StoredBytes() > 0 })
	ofUser := slices.DeleteFunc(f.inventory(t), func(o string) bool { return slices.Contains(before, o) })
	kept := f.createOthers(t, snapshot)
	want := slices.DeleteFunc(f.inventory(t), func(o string) bool { return slices.Contains(ofUser, o) })

	retained := f.createFilled(t, newWorkspace("blue", "deleted", v1alpha1.Access{Policy: "others", User: name}))
	// The names of the forks sort after those of their parents.
	fork := f.createFilled(t, f.newFork(t, "unmounted-fork", unmounted, unmounted.Spec.Access))
	orphan := f.createFilled(t, f.newFork(t, "deleted-fork", retained, retained.Spec.Access))
	must(t, f.admin.Delete(t.Context(), retained))
	f.awaitRetained(t, retained)
	f.createSecret(t, "blue", "git-bucket", ownedBy(name, "agents"))
	must(t, f.admin.Create(t.Context(), &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "writer"}}))
	mounted := newWorkspace("blue", "mounted", served(name))
	must(t, f.admin.Create(t.Context(), bindingOf(mounted)))
	writer := f.fill(t, mounted)
	f.touch(t, mounted)
	f.awaitObject(t, "the finalizer", mounted, func() bool { return len(mounted.Finalizers) > 0 })

	everything := f.inventory(t)
	f.run(t, user{}, 0, "delete-user bucket --dry-run", "3 objects of \"bucket\" would be deleted", "pass -A")
	f.run(t, user{}, 0, "delete-user bucket -A --dry-run", "8 objects", "blue Secret git-bucket", "another user's workspace red/derived", "1 object of the account")
	if got := f.inventory(t); !slices.Equal(got, everything) {
		t.Fatalf("a dry run has left %q of %q", got, everything)
	}
	// Another user of the namespace may delete none of it, and learns that.
	f.run(t, bob(), 1, "delete-user bucket", "belongs to a service")

	if out, _ := f.command(t, "delete-user", "--dry-run", "-o", "json", "--", "-Oidc:Ada/.."); !strings.Contains(out, `"folder": "-%4Fidc%3A%41da%2F.%2E"`) {
		t.Errorf("the folder is not that of $(user):\n%s", out)
	}

	if out, status := f.command(t, "delete-user", name, "-A", "--all-policies", "--timeout=3s"); status == 0 {
		t.Errorf("the command has not waited for the final save:\n%s", out)
	}
	must(t, writer.Release(t.Context(), "a"))
	f.run(t, user{}, 0, "delete-user bucket -A --all-policies", "What remains", "home folder")
	if got := f.inventory(t); !slices.Equal(got, want) {
		t.Errorf("the objects are\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	purged := []records.Series{writer, f.series("red", unmounted.Status.StoreID), f.series("red", snapshot.Status.StoreID), f.series("blue", retained.Status.StoreID)}
	purged = append(purged, f.series("red", fork.Status.StoreID), f.series("blue", orphan.Status.StoreID))
	for _, series := range slices.Concat(purged, kept) {
		head, err := series.Head(t.Context())
		must(t, err)
		isOfUser := head.Object.Owner == name && !head.Object.OwnerIsAuthor
		if head.Purged != isOfUser || len(head.Missing) > 0 {
			t.Errorf("the head of %s is %+v", series.Dir, head)
		}
	}

	successor := newWorkspace("blue", retained.Name, retained.Spec.Access)
	must(t, f.admin.Create(t.Context(), successor))
	if f.awaitObject(t, "a new user's workspace", successor, successor.Prepared); successor.Status.Adopted {
		t.Errorf("a new user with the same name has got %+v", successor.Status)
	}
	must(t, f.admin.Delete(t.Context(), successor))
}
