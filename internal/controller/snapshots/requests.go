package snapshots

import (
	"context"
	"encoding/json"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// requestReconciler removes the requests of snapshots that have their result, or no longer exist.
type requestReconciler struct{ cluster }

// Reconcile removes the obsolete requests of a Pod.
func (r *requestReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	return resultOf(ctrl.Result{}, r.pruneRequests(ctx, req.NamespacedName))
}

// pruneRequests removes a Pod's requests, except those of snapshots that are in progress and not being deleted.
func (c cluster) pruneRequests(ctx context.Context, key client.ObjectKey) error {
	var pod corev1.Pod
	if err := c.reader.Get(ctx, key, &pod); apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
		return nil // forbidden: the namespace is being deleted, and has lost the Role
	} else if err != nil {
		return fmt.Errorf("getting the Pod: %w", err)
	}
	requests, needed := c.requestsOf(&pod), grant.SnapshotRequests{}
	for text, request := range requests {
		ref, _ := grant.ParseSnapshotRef(text) // validated by requestsOf
		var s v1alpha1.MountSnapshot
		switch err := c.reader.Get(ctx, client.ObjectKey{Namespace: pod.Namespace, Name: ref.Name}, &s); {
		case client.IgnoreNotFound(err) != nil:
			return fmt.Errorf("getting the MountSnapshot %s: %w", ref.Name, err)
		case err == nil && s.Ref() == text && inProgress(&s) && s.DeletionTimestamp == nil:
			needed[text] = request
		}
	}
	if len(needed) == len(requests) {
		return nil
	}
	return client.IgnoreNotFound(c.writeRequests(ctx, &pod, needed))
}

func (c cluster) requestsOf(pod *corev1.Pod) grant.SnapshotRequests {
	return grant.DecodeSnapshotRequests(pod.Annotations[c.names.SnapshotRequests])
}

// writeRequests replaces a Pod's requests. It fails with a conflict if the Pod has changed since it was read.
func (c cluster) writeRequests(ctx context.Context, pod *corev1.Pod, requests grant.SnapshotRequests) error {
	body, err := json.Marshal(map[string]any{"metadata": map[string]any{
		"resourceVersion": pod.ResourceVersion, "annotations": map[string]*string{c.names.SnapshotRequests: requests.Encode()},
	}})
	if err == nil {
		err = c.writer.Patch(ctx, pod, client.RawPatch(types.MergePatchType, body))
	}
	if err != nil {
		return fmt.Errorf("writing the Pod's annotation %s: %w", c.names.SnapshotRequests, err)
	}
	return nil
}
