package podmounts

import (
	"context"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

// addSnapshotInformers sets s.snapshots, if mounts may start from snapshots.
func (s *shared) addSnapshotInformers(mgr ctrl.Manager) error {
	if !s.Snapshots {
		return nil
	}
	var err error
	s.snapshots, err = informers.AddTyped(mgr, s.Namespaces, "mountsnapshots", &v1alpha1.MountSnapshot{}, informers.StripMetadata)
	return err
}

// resolveSnapshot returns "NAME@UID@DIGEST" of a snapshot, or explains why a mount with this base cannot start from it.
func (s *shared) resolveSnapshot(namespace, name string, base grant.Base) (string, error) {
	if !s.Snapshots {
		return "", fmt.Errorf("snapshots are not enabled: set the chart's %s and sharedClaim.name", grant.CopyOnWriteValue)
	}
	snapshot, exists := s.snapshots.Get(namespace, name).(*v1alpha1.MountSnapshot)
	if !exists || snapshot.DeletionTimestamp != nil {
		return "", fmt.Errorf("the MountSnapshot %s does not exist: create it in this namespace", name)
	}
	ready, stored := snapshot.ReadyCondition(), snapshot.Status.Base
	switch {
	case ready.Reason == v1alpha1.SnapshotInProgress:
		return "", fmt.Errorf("the MountSnapshot %s is not ready yet", name)
	case ready.Status != metav1.ConditionTrue || stored == nil:
		return "", fmt.Errorf("the MountSnapshot %s has failed (%s): delete it and create it again", name, ready.Reason)
	case !base.SameContent(grant.Base{Kind: grant.Kind(stored.Kind), Source: stored.Source, Revision: stored.Revision}):
		return "", fmt.Errorf("the MountSnapshot %s has the base %s, not %s: give the mount the kind, source and revision in its status.base", name, stored.Summary, base)
	}
	return snapshot.ForkRef(), nil
}

// objectsStartingFrom returns the objects with a mount that names a snapshot.
func (s *shared) objectsStartingFrom(ctx context.Context, snapshot client.Object) []v1alpha1.PodMounts {
	var list v1alpha1.PodMountsList
	_ = s.client.List(ctx, &list, client.InNamespace(snapshot.GetNamespace()), client.MatchingFields{objectsBySnapshot: snapshot.GetName()}, readOnly) // reads only the cache
	return list.Items
}

// mapSnapshotToObjects is a handler.MapFunc from a MountSnapshot to the objects that name it.
func (s *shared) mapSnapshotToObjects(ctx context.Context, snapshot client.Object) (requests []ctrl.Request) {
	for _, o := range s.objectsStartingFrom(ctx, snapshot) {
		requests = append(requests, requestFor(&o))
	}
	return requests
}

// mapSnapshotToPods is a handler.MapFunc from a MountSnapshot to the Pods of the objects that name it.
func (s *shared) mapSnapshotToPods(ctx context.Context, snapshot client.Object) (requests []ctrl.Request) {
	for _, o := range s.objectsStartingFrom(ctx, snapshot) {
		requests = append(requests, s.mapObjectToPods(ctx, &o)...)
	}
	return requests
}
