package workspaces

import (
	"context"
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// A dependent is an object that keeps an idle workspace from being deleted: a MountBinding that names it, whether or
// not that selects a Pod, unless it is a sleeping sandbox; a MountSnapshot of it that is not stored yet; or a Pod that is
// granted it.

// workspacesOf returns the names of the workspaces that a MountBinding or an unfinished MountSnapshot needs.
func workspacesOf(o client.Object) (names []string) {
	switch o := o.(type) {
	case *v1alpha1.MountBinding:
		for _, m := range o.Spec.Mounts {
			if m.Workspace != nil {
				names = append(names, m.Workspace.Name)
			}
		}
	case *catalog.Summary:
		if o.Workspace != "" {
			names = append(names, o.Workspace)
		}
	case *v1alpha1.MountSnapshot:
		return workspacesOf(catalog.Summarize(o))
	}
	return names
}

func joinWorkspacesOf(o client.Object) string { return strings.Join(workspacesOf(o), " ") }

// bindingResource caches of each MountBinding only the names of its workspaces and their failures, and indexes it by
// those names.
func bindingResource() informers.Resource {
	resource := informers.Bindings()
	resource.Transform = func(o any) (any, error) {
		binding, isBinding := o.(*v1alpha1.MountBinding)
		if !isBinding {
			return o, nil
		}
		binding.AddHome()
		stripped := &v1alpha1.MountBinding{ObjectMeta: catalog.MinimalMetadata(binding)}
		for _, m := range binding.Spec.Mounts {
			if m.Workspace == nil {
				continue
			}
			stripped.Spec.Mounts = append(stripped.Spec.Mounts, v1alpha1.Mount{Target: m.Target, Workspace: &v1alpha1.WorkspaceSource{Name: m.Workspace.Name}})
			isCurrent := binding.ReadyCondition().Reason != v1alpha1.ReasonWaitingForController
			if failure, hasFailed := failureAt(binding, m.Target); hasFailed && isCurrent {
				stripped.Spec.Access = binding.Spec.Access
				stripped.Status.Mounts = append(stripped.Status.Mounts, failure)
			}
		}
		return stripped, nil
	}
	resource.Index = workspacesOf
	return resource
}

// expiredWorkspacesOf returns the workspaces that a MountBinding or a MountSnapshot may be keeping beyond their TTL.
func (r *reconciler) expiredWorkspacesOf(o client.Object) (requests []ctrl.Request) {
	for _, name := range workspacesOf(o) {
		w := r.Summary(records.KindWorkspace, o.GetNamespace(), name)
		isPastTTL := !w.ExpiresAt.IsZero() && !r.Clock.Now().Before(w.ExpiresAt)
		if isPastTTL || r.lacksWorkdir(w.Namespace, w.HomeOf) {
			requests = append(requests, workers.RequestFor(w))
		}
	}
	return requests
}

// findDependent describes a dependent of a workspace, or returns "" if the API server shows none.
func (r *reconciler) findDependent(ctx context.Context, w *v1alpha1.Workspace) (string, error) {
	// A claim that agent-sandbox has suspended keeps its binding, so this is the common case.
	if name := r.findCachedBinding(w); name != "" {
		return "the MountBinding " + name, nil
	}
	for _, kind := range []struct {
		name, selector string
		example        client.Object
	}{{"MountBinding", v1alpha1.NotAsleep, &v1alpha1.MountBinding{}}, {"MountSnapshot", "", &v1alpha1.MountSnapshot{}}} {
		name, err := r.findInKind(ctx, w, kind.name, kind.selector, kind.example)
		if err != nil {
			return "", err
		}
		if name != "" {
			return "the " + kind.name + " " + name, nil
		}
	}
	return r.findGrantedPod(ctx, w)
}

// findCachedBinding returns the first name among the cached MountBindings that need a workspace, or "".
func (r *reconciler) findCachedBinding(w *v1alpha1.Workspace) string {
	var names []string
	for _, binding := range r.bindings.Find(w.Namespace, w.Name) {
		names = append(names, binding.(client.Object).GetName())
	}
	if len(names) == 0 {
		return ""
	}
	return slices.Min(names) // the cache is unordered, and the name goes into the status
}

// findInKind returns the name of an object of one of our kinds that needs a workspace, or "". It decodes each on its
// own into o, so that a malformed one does not hide the others (docs/design/tenancy.md#the-cache).
func (r *reconciler) findInKind(ctx context.Context, w *v1alpha1.Workspace, kind, selector string, o client.Object) (string, error) {
	for next := ""; ; {
		page := &unstructured.UnstructuredList{}
		page.SetGroupVersionKind(v1alpha1.GroupVersion.WithKind(kind + "List"))
		options := &client.ListOptions{Namespace: w.Namespace, Limit: informers.PageSize, Continue: next, Raw: &metav1.ListOptions{LabelSelector: selector}}
		err := r.Reader.List(ctx, page, options)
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
			if binding, isBinding := o.(*v1alpha1.MountBinding); isBinding {
				binding.AddHome()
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
func (r *reconciler) findGrantedPod(ctx context.Context, w *v1alpha1.Workspace) (string, error) {
	pods := &metav1.PartialObjectMetadataList{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "PodList"}}
	if err := r.Reader.List(ctx, pods, client.InNamespace(w.Namespace), client.HasLabels{r.Names.Label}); err != nil {
		return "", fmt.Errorf("listing the Pods: %w", err)
	}
	for i := range pods.Items {
		if !slices.Contains(r.workspacesOfPod(&pods.Items[i]), workers.RequestFor(w)) {
			continue
		}
		pod, err := r.GetPod(ctx, w.Namespace, pods.Items[i].Name)
		if err != nil {
			return "", err
		}
		if r.WorkspaceTarget(pod, w.Name) != "" {
			return "the Pod " + pod.Name, nil
		}
	}
	return "", nil
}
