package snapshots

import (
	"context"
	"encoding/json"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// requestReconciler removes the requests of snapshots and saves that have their result, or no longer exist.
type requestReconciler struct{ cluster }

// Reconcile removes the obsolete requests of a Pod.
func (r *requestReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	return resultOf(ctrl.Result{}, r.pruneRequests(ctx, req.NamespacedName))
}

// pruneRequests removes a Pod's requests, except those that are in progress for an object that is not being deleted.
func (c cluster) pruneRequests(ctx context.Context, key client.ObjectKey) error {
	pod, err := c.getPod(ctx, key.Namespace, key.Name)
	if err != nil {
		return err
	}
	requests, needed := c.requestsOf(pod), grant.SnapshotRequests{}
	for text, request := range requests {
		ref, _ := grant.ParseObjectRef(text) // validated by requestsOf
		s, w := &v1alpha1.MountSnapshot{}, &v1alpha1.Workspace{}
		var o client.Object = s
		if request.Save {
			o = w
		}
		switch err := c.reader.Get(ctx, client.ObjectKey{Namespace: pod.Namespace, Name: ref.Name}, o); {
		case isUndecodable(err): // it may still need its request
			needed[text] = request
		case client.IgnoreNotFound(err) != nil:
			return fmt.Errorf("getting the object of the request %s: %w", text, err)
		case saveRef(w) == text, s.Ref() == text && !s.Done() && s.DeletionTimestamp == nil && s.Status.PodName == pod.Name:
			needed[text] = request
		}
	}
	if len(needed) == len(requests) {
		return nil
	}
	return client.IgnoreNotFound(c.writeRequests(ctx, pod, needed))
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
