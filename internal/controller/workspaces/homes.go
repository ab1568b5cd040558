package workspaces

import (
	"context"
	"errors"
	"fmt"

	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/predicate"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/retention"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// The workspace that keeps a sandbox's $HOME expires once its workdir is gone. retention/homes.go purges the two together.

// purgeHome reports whether the deletion of w need not wait for its $HOME. One that forks need is purged after the last.
func (r *reconciler) purgeHome(ctx context.Context, w *v1alpha1.Workspace) (isDone bool, _ error) {
	err := r.retention.PurgeHomeWith(ctx, w)
	switch {
	case errors.Is(err, retention.ErrHasHome):
		return false, nil
	case errors.Is(err, retention.ErrHasForks):
		return true, nil
	}
	return err == nil, err
}

// purgeEarlierHome returns a problem while a workspace that starts afresh would get the $HOME of a predecessor.
func (r *reconciler) purgeEarlierHome(ctx context.Context, w *v1alpha1.Workspace) error {
	err := r.retention.PurgeEarlierHome(ctx, w)
	switch {
	case errors.Is(err, retention.ErrHasHome):
		return access.Problemf(v1alpha1.ReasonInProgress, "waiting for the purge of the $HOME of an earlier workspace with this name")
	case errors.Is(err, retention.ErrHasForks):
		return access.Problemf(v1alpha1.ReasonCheckpointPinned, "the $HOME of an earlier workspace with this name cannot be purged, because %v", err)
	}
	return err
}

// hasWorkdir reports whether w is a $HOME whose workdir exists. Only the API server can show that it does not.
func (r *reconciler) hasWorkdir(ctx context.Context, w *v1alpha1.Workspace) (bool, error) {
	if w.Spec.HomeOf == "" {
		return false, nil
	}
	if !r.lacksWorkdir(w.Namespace, w.Spec.HomeOf) {
		return true, nil
	}
	err := r.Reader.Get(ctx, client.ObjectKey{Namespace: w.Namespace, Name: w.Spec.HomeOf}, &v1alpha1.Workspace{})
	if client.IgnoreNotFound(err) != nil {
		return false, fmt.Errorf("getting the workdir to which the workspace belongs: %w", err)
	}
	return err == nil, nil
}

// lacksWorkdir reports whether homeOf is set, and the cache has no such workspace.
func (r *reconciler) lacksWorkdir(namespace, homeOf string) bool {
	return homeOf != "" && r.Summary(records.KindWorkspace, namespace, homeOf).UID == ""
}

// homesAndWorkdirOf returns the workspaces that may have waited for the deletion of one.
func (r *reconciler) homesAndWorkdirOf(deleted client.Object) (requests []ctrl.Request) {
	for _, home := range r.Workspaces.Find(deleted.GetNamespace(), catalog.HomeKey(deleted.GetName())) {
		requests = append(requests, workers.RequestFor(home.(*catalog.Summary)))
	}
	if workdir := deleted.(*catalog.Summary).HomeOf; workdir != "" {
		requests = append(requests, workers.Request(deleted.GetNamespace(), workdir))
	}
	return requests
}

func onlyDeletions() predicate.Predicate {
	return predicate.Funcs{
		CreateFunc: func(event.CreateEvent) bool { return false },
		UpdateFunc: func(event.UpdateEvent) bool { return false },
	}
}
