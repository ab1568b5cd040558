package bindings

import (
	"context"
	"errors"
	"slices"

	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

// addSnapshotInformers sets s.snapshots and s.workspaces, if mounts may name them.
func (s *shared) addSnapshotInformers(mgr ctrl.Manager) error {
	if !s.Snapshots {
		return nil
	}
	add := func(set *informers.Set, resource string, example client.Object) (err error) {
		*set, err = informers.AddTyped(mgr, s.Namespaces, resource, example, informers.StripMetadata)
		return errors.Join(err, mgr.Add(s.notifyOnceSynced(func() bool {
			return set.Synced("") || len(s.Namespaces) > 0 && !slices.ContainsFunc(s.Namespaces, func(name string) bool { return !set.Synced(name) })
		})))
	}
	return errors.Join(add(&s.snapshots, "mountsnapshots", &v1alpha1.MountSnapshot{}), add(&s.workspaces, "workspaces", &v1alpha1.Workspace{}))
}

// watchSnapshots makes b reconcile what mapObject returns for each object whose snapshot or workspace changes.
func (s *shared) watchSnapshots(b *builder.Builder, mapObject handler.MapFunc) *builder.Builder {
	h := handler.EnqueueRequestsFromMapFunc(func(ctx context.Context, changed client.Object) []ctrl.Request {
		return s.mapObjects(ctx, mapObject, client.InNamespace(changed.GetNamespace()), client.MatchingFields{objectsBySnapshot: changed.GetName()})
	})
	return s.workspaces.Watch(s.snapshots.Watch(b, h), h)
}
