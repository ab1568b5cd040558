package snapshots

import (
	"context"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// requestReconciler removes a Pod's requests for snapshots that have their result, or no longer exist. It reconciles
// Pods, because a deleted snapshot no longer says which Pod has its request.
type requestReconciler struct{ cluster }

// Reconcile removes the obsolete requests of a Pod.
func (r *requestReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	return resultOf(ctrl.Result{}, r.pruneRequests(ctx, req.NamespacedName))
}

func (c cluster) pruneRequests(ctx context.Context, key client.ObjectKey) error {
	pod, err := c.getPod(ctx, key.Namespace, key.Name)
	if err != nil {
		return err
	}
	requests := c.snapshotRequestsOf(pod)
	needed := grant.SnapshotRequests{}
	for ref, request := range requests {
		isNeeded, err := c.needsRequest(ctx, pod, ref)
		if err != nil {
			return err
		}
		if isNeeded {
			needed[ref] = request
		}
	}
	if len(needed) == len(requests) {
		return nil
	}
	return client.IgnoreNotFound(c.annotate(ctx, pod, c.names.SnapshotRequests, needed.Encode()))
}

// needsRequest reports whether the snapshot "NAME@ID" is in progress in this Pod.
func (c cluster) needsRequest(ctx context.Context, pod *corev1.Pod, ref string) (bool, error) {
	parsed, _ := grant.ParseObjectRef(ref) // DecodeSnapshotRequests has validated it
	s := &v1alpha1.MountSnapshot{}
	err := c.reader.Get(ctx, client.ObjectKey{Namespace: pod.Namespace, Name: parsed.Name}, s)
	switch {
	case isUndecodable(err): // it may still need its request
		return true, nil
	case apierrors.IsNotFound(err):
		return false, nil
	case err != nil:
		return false, fmt.Errorf("getting the MountSnapshot of the request %s: %w", ref, err)
	}
	isThisRequest := s.Ref() == ref && s.Status.PodName == pod.Name
	isInProgress := !s.Done() && s.DeletionTimestamp == nil
	return isThisRequest && isInProgress, nil
}

func (c cluster) snapshotRequestsOf(pod *corev1.Pod) grant.SnapshotRequests {
	return grant.DecodeSnapshotRequests(pod.Annotations[c.names.SnapshotRequests])
}

// podKey returns the Pod that has a snapshot's request. It has no name until the Pod has been selected.
func podKey(s *v1alpha1.MountSnapshot) client.ObjectKey {
	return client.ObjectKey{Namespace: s.Namespace, Name: s.Status.PodName}
}
