package cli_test

import (
	"context"
	"errors"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// bindingHelpers tests client.MountBindings with several mounts, which the CLI never has. It is here because it needs
// the scripts' controller and agent.
func (w *world) bindingHelpers(t *testing.T) {
	ctx := t.Context()
	p, err := w.api.CoreV1().Pods("default").Create(ctx, &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: "helpers", Labels: map[string]string{grant.NamesFor("").Label: "true"}},
		Spec:       corev1.PodSpec{NodeName: "helpers", Containers: []corev1.Container{{Name: "runtime", Image: "sandbox"}}},
	}, metav1.CreateOptions{})
	must(t, err)
	t.Cleanup(func() {
		must(t, w.api.CoreV1().Pods("default").Delete(context.Background(), p.Name, *metav1.NewDeleteOptions(0)))
	})
	t.Cleanup(w.startAgent("default", "helpers", ""))
	c := client.NewMountBindings(w.api.CoreV1().RESTClient())
	mount := func(mounts ...v1alpha1.Mount) (*v1alpha1.MountBinding, error) {
		o := client.NewBinding(client.PodRef{Namespace: p.Namespace, Name: p.Name, UID: p.UID}, v1alpha1.Access{User: "ada"}, mounts...)
		o.Name = "ada"
		o, err := c.Apply(ctx, o)
		must(t, err)
		return c.Wait(ctx, o)
	}
	scratch := v1alpha1.Mount{Target: "a", Empty: &v1alpha1.EmptySource{}}
	folder := func(path string) v1alpha1.Mount {
		return v1alpha1.Mount{Target: "b", SharedFolder: &v1alpha1.SharedFolderSource{Path: path}}
	}

	o, err := mount(scratch, folder("missing"))
	if failure, ok := errors.AsType[*client.MountError](err); !ok || failure.Target != "b" || failure.Reason != v1alpha1.ReasonMountFailed {
		t.Fatalf("with a missing folder: %v", err)
	}
	id := o.Status.Mounts[0].CopyID
	o, err = mount(scratch, folder("data"))
	must(t, err)
	again, err := mount(scratch, folder("data"))
	if err != nil || again.Generation != o.Generation || id == "" || again.Status.Mounts[0].CopyID != id {
		t.Fatalf("the corrected and repeated call: %v, %+v, want the copy %q", err, again, id)
	}

	if _, err := c.Reset(ctx, o, "b"); !errors.Is(err, client.ErrNoCopy) {
		t.Errorf("resetting a folder: %v", err)
	}
	o, err = c.Reset(ctx, o, "a")
	must(t, err)
	if o.Status.Mounts[0].CopyID == id {
		t.Error("the reset kept the copy")
	}
	id = o.Status.Mounts[0].CopyID

	must(t, c.Unmount(ctx, o))
	must(t, c.Unmount(ctx, o))
	o, err = mount(folder("data"))
	if kept := o.Status.UnmountedCopies; err != nil || len(kept) != 1 || kept[0].ID != id {
		t.Fatalf("after the unmount: %v, %+v", err, o.Status)
	}
	must(t, c.Discard(ctx, o, id))
	must(t, c.Discard(ctx, o, id))
	if o, err = mount(scratch); err != nil || o.Status.Mounts[0].CopyID == id {
		t.Errorf("after the discard: %v, %+v", err, o.Status)
	}
}
