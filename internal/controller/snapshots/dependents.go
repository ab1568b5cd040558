package snapshots

import (
	"context"
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

// A dependent is an object that keeps an idle workspace from being deleted: a MountBinding that names it, whether or
// not that has a Pod; a MountSnapshot of it that is not stored yet; or a Pod that is granted it.

// dependentsPageSize limits how many objects of a namespace are in memory at a time.
const dependentsPageSize = 100

// workspacesOf returns the names of the workspaces that a MountBinding or an unfinished MountSnapshot needs.
func workspacesOf(o client.Object) (names []string) {
	switch o := o.(type) {
	case *v1alpha1.MountBinding:
		for _, m := range o.Spec.Mounts {
			if m.Workspace != nil {
				names = append(names, m.Workspace.Name)
			}
		}
	case *v1alpha1.MountSnapshot:
		if o.Spec.Workspace != nil && !o.Done() {
			names = append(names, o.Spec.Workspace.Name)
		}
	}
	return names
}

func joinWorkspacesOf(o client.Object) string { return strings.Join(workspacesOf(o), " ") }

// bindingResource caches of each MountBinding only what workspacesOf reads.
func bindingResource() informers.Resource {
	resource := informers.Custom("mountbindings", &v1alpha1.MountBinding{})
	resource.Transform = func(o any) (any, error) {
		binding, isBinding := o.(*v1alpha1.MountBinding)
		if !isBinding {
			return o, nil
		}
		stripped := &v1alpha1.MountBinding{ObjectMeta: identity(binding)}
		for _, name := range workspacesOf(binding) {
			stripped.Spec.Mounts = append(stripped.Spec.Mounts, v1alpha1.Mount{Workspace: &v1alpha1.WorkspaceSource{Name: name}})
		}
		return stripped, nil
	}
	return resource
}

// enqueueWorkspacesWithTTL maps a MountBinding or a MountSnapshot to the workspaces that it may keep from expiring.
func enqueueWorkspacesWithTTL(workspaces informers.Set) handler.EventHandler {
	return handler.EnqueueRequestsFromMapFunc(func(_ context.Context, o client.Object) (requests []ctrl.Request) {
		for _, name := range workspacesOf(o) {
			w, exists := workspaces.Get(o.GetNamespace(), name).(*v1alpha1.Workspace)
			if exists && w.Spec.IdleTTLSeconds > 0 {
				requests = append(requests, requestFor(w))
			}
		}
		return requests
	})
}

// findDependent describes a dependent of a workspace, or returns "" if the API server has none.
func (c cluster) findDependent(ctx context.Context, w *v1alpha1.Workspace) (string, error) {
	// Suspended sandboxes keep their bindings, so many workspaces may have one at each start of the controller.
	if name := c.findCachedBinding(ctx, w); name != "" {
		return "the MountBinding " + name, nil
	}
	for _, kind := range []struct {
		name    string
		example client.Object
	}{{"MountBinding", &v1alpha1.MountBinding{}}, {"MountSnapshot", &v1alpha1.MountSnapshot{}}} {
		name, err := c.findInKind(ctx, w, kind.name, kind.example)
		if err != nil {
			return "", err
		}
		if name != "" {
			return "the " + kind.name + " " + name, nil
		}
	}
	return c.findGrantedPod(ctx, w)
}

// findCachedBinding returns the first name among the cached MountBindings that need a workspace, or "".
func (c cluster) findCachedBinding(ctx context.Context, w *v1alpha1.Workspace) string {
	var bindings v1alpha1.MountBindingList
	_ = c.cache.List(ctx, &bindings, client.InNamespace(w.Namespace), client.UnsafeDisableDeepCopy) // the caller asks the API server next
	var names []string
	for i := range bindings.Items {
		if slices.Contains(workspacesOf(&bindings.Items[i]), w.Name) {
			names = append(names, bindings.Items[i].Name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	return slices.Min(names) // the cache has no order, and the name goes into the status
}

// findInKind returns the name of an object of one of our kinds that needs a workspace, or "". It decodes each on its
// own into o, so that a malformed one does not hide the others (docs/adr/0050).
func (c cluster) findInKind(ctx context.Context, w *v1alpha1.Workspace, kind string, o client.Object) (string, error) {
	for next := ""; ; {
		page := &unstructured.UnstructuredList{}
		page.SetGroupVersionKind(v1alpha1.GroupVersion.WithKind(kind + "List"))
		err := c.reader.List(ctx, page, client.InNamespace(w.Namespace), client.Limit(dependentsPageSize), client.Continue(next))
		if err != nil {
			return "", fmt.Errorf("listing the %ss: %w", kind, err)
		}
		for _, item := range page.Items {
			text, err := item.MarshalJSON()
			if err != nil {
				return "", fmt.Errorf("encoding the %s %s: %w", kind, item.GetName(), err)
			}
			if err := decode.ObjectOrPlaceholder(text, o); err != nil {
				return "", err
			}
			if slices.Contains(workspacesOf(o), w.Name) {
				return o.GetName(), nil
			}
		}
		if next = page.GetContinue(); next == "" {
			return "", nil
		}
	}
}

// findGrantedPod describes a Pod that is granted a workspace and has not finished, or returns "". A writer can grant
// one without a MountBinding.
func (c cluster) findGrantedPod(ctx context.Context, w *v1alpha1.Workspace) (string, error) {
	pods := &metav1.PartialObjectMetadataList{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "PodList"}}
	if err := c.reader.List(ctx, pods, client.InNamespace(w.Namespace), client.HasLabels{c.names.Label}); err != nil {
		return "", fmt.Errorf("listing the Pods: %w", err)
	}
	for i := range pods.Items {
		if !slices.Contains(c.workspacesOfPod(&pods.Items[i]), requestFor(w)) {
			continue
		}
		pod, err := c.getPod(ctx, w.Namespace, pods.Items[i].Name)
		if err != nil {
			return "", err
		}
		if c.workspaceTarget(pod, w.Name) != "" {
			return "the Pod " + pod.Name, nil
		}
	}
	return "", nil
}
