package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

const (
	snapshotsResource = "mountsnapshots"
	// snapshotStartTimeout is long enough for a controller to restart.
	snapshotStartTimeout = 30 * time.Second
)

// Snapshots takes snapshots of workspaces. It needs the get and create permissions on mountsnapshots, and is safe
// for concurrent use. Its errors wrap [ErrNoController], the context's error or an API error, unless stated otherwise.
//
// To mount a copy of a snapshot, name it in [v1alpha1.Mount.Snapshot]. An Operator uses [Snapshots.Copy].
type Snapshots struct {
	api rest.Interface
}

// NewSnapshots returns a client for MountSnapshots. The REST client may be that of any API group, such as
// clientset.CoreV1().RESTClient().
func NewSnapshots(api rest.Interface) *Snapshots { return &Snapshots{api: api} }

// Create requests a snapshot, and returns the new object for [Snapshots.Wait]. object needs a namespace, and a name or
// a generateName. A snapshot copies a checkpoint, so call [Workspaces.Save] first to include the present state.
func (s *Snapshots) Create(ctx context.Context, object metav1.ObjectMeta, spec v1alpha1.MountSnapshotSpec) (*v1alpha1.MountSnapshot, error) {
	o := &v1alpha1.MountSnapshot{ObjectMeta: object, Spec: spec}
	o.SetGroupVersionKind(v1alpha1.GroupVersion.WithKind("MountSnapshot"))
	created, err := send[v1alpha1.MountSnapshot](ctx, withJSON(s.api.Post()), snapshotsResource, object.Namespace, o)
	if err != nil {
		return nil, fmt.Errorf("take a snapshot: %w", err)
	}
	return created, nil
}

// Get reads a snapshot.
func (s *Snapshots) Get(ctx context.Context, namespace, name string) (*v1alpha1.MountSnapshot, error) {
	return send[v1alpha1.MountSnapshot](ctx, s.api.Get().Name(name), snapshotsResource, namespace, nil)
}

// Delete deletes a snapshot and purges its content, which cannot be undone. Mounted copies and workspaces that started
// from it are not affected. It also needs the patch and delete permissions, and does not wait.
func (s *Snapshots) Delete(ctx context.Context, snapshot *v1alpha1.MountSnapshot) error {
	return storedObject{snapshot, s.api, snapshotsResource}.deleteAndPurge(ctx)
}

// DeleteAndRetain deletes a snapshot without waiting, and keeps its content for the retention period, as kubectl delete
// does. See [Retained].
func (s *Snapshots) DeleteAndRetain(ctx context.Context, snapshot *v1alpha1.MountSnapshot) error {
	return storedObject{snapshot, s.api, snapshotsResource}.deleteAndRetain(ctx)
}

// WaitDeleted waits until a deleted snapshot is gone, including any requested purge. The name can then be reused.
func (s *Snapshots) WaitDeleted(ctx context.Context, snapshot *v1alpha1.MountSnapshot) error {
	pending := &MountError{Reason: v1alpha1.ReasonInProgress, Message: "waiting for the workspace controller to purge " + snapshot.Name}
	_, err := waitFor(ctx, s.api, snapshotsResource, snapshot, func(*v1alpha1.MountSnapshot) (bool, error) { return false, pending })
	return ignoreNotFound(err)
}

// Wait blocks until the snapshot is stored, and returns the object with its final status. Until then it calls progress,
// unless that is nil, with the bytes written and their estimated total, which is 0 at first. It survives API server
// outages until ctx is done.
//
// If the snapshot has failed or ctx is done, the error wraps a [*MountError]. After 30 seconds without a controller, its
// reason is [v1alpha1.ReasonWaitingForController]; a controller that starts later still takes the snapshot.
func (s *Snapshots) Wait(ctx context.Context, snapshot *v1alpha1.MountSnapshot, progress func(written, total int64)) (*v1alpha1.MountSnapshot, error) {
	start := time.Now()
	snapshot, err := waitFor(ctx, s.api, snapshotsResource, snapshot, func(o *v1alpha1.MountSnapshot) (bool, error) {
		ready := o.ReadyCondition()
		if ready.Status == metav1.ConditionTrue {
			return true, nil
		}
		if ready.Reason == v1alpha1.ReasonInProgress && progress != nil {
			progress(o.Status.WrittenBytes, o.Status.TotalBytes)
		}
		hasNoController := ready.Reason == v1alpha1.ReasonWaitingForController && time.Since(start) >= snapshotStartTimeout
		needsAdministrator := ready.Reason == v1alpha1.ReasonAdoptionNotAllowed
		return o.Done() || hasNoController || needsAdministrator, &MountError{Reason: ready.Reason, Message: ready.Message}
	})
	if err != nil {
		return nil, fmt.Errorf("wait for snapshot %s/%s: %w", snapshot.Namespace, snapshot.Name, err)
	}
	return snapshot, nil
}

// Stored looks up a snapshot by name, and waits until it is stored. The error is a [*MountError] with
// [v1alpha1.ReasonSnapshotNotFound] if the snapshot does not exist, [v1alpha1.ReasonSnapshotRefused] if it failed, or
// [v1alpha1.ReasonKindDisabled] if no store is configured. [Snapshots.Wait] documents progress.
func (s *Snapshots) Stored(ctx context.Context, namespace, name string, progress func(written, total int64)) (*v1alpha1.MountSnapshot, error) {
	notFound := &MountError{Reason: v1alpha1.ReasonSnapshotNotFound, Message: fmt.Sprintf("there is no snapshot %s in the namespace %s", name, namespace)}
	snapshot, err := s.getAndWait(ctx, namespace, name, progress)
	failure, isState := errors.AsType[*MountError](err)
	switch {
	case apierrors.IsNotFound(err):
		if err := NewWorkspaces(s.api).CheckStore(ctx, namespace); err != nil {
			return nil, err
		}
		return nil, notFound
	case isState && failure.Reason == v1alpha1.ReasonAdoptionNotAllowed:
		return nil, failure
	case isState && v1alpha1.Explain(failure.Reason).State == v1alpha1.MountFailed:
		return nil, &MountError{Reason: v1alpha1.ReasonSnapshotRefused, Message: fmt.Sprintf("the snapshot %s has failed: %v", name, failure)}
	case err != nil:
		return nil, err
	case snapshot.DeletionTimestamp != nil:
		return nil, notFound
	}
	return snapshot, nil
}

func (s *Snapshots) getAndWait(ctx context.Context, namespace, name string, progress func(written, total int64)) (*v1alpha1.MountSnapshot, error) {
	snapshot, err := s.Get(ctx, namespace, name)
	if err != nil {
		return nil, err
	}
	return s.Wait(ctx, snapshot, progress)
}

// Copy returns m as an entry for [Client] that starts from the named snapshot, in any Pod of the namespace. m needs only
// a Target: the base, and by default the size, are those of the snapshot. A private repository still needs the Pod's
// own Secret. The errors are those of [Snapshots.Stored] and [grant.Clean].
//
// The result pins the snapshot's content. Grant the same result again to keep a mount as it is, even after the snapshot has
// been deleted or recreated.
func (s *Snapshots) Copy(ctx context.Context, namespace, name string, m grant.Mount, progress func(written, total int64)) (grant.Mount, error) {
	snapshot, err := s.Stored(ctx, namespace, name, progress)
	if err != nil {
		return grant.Mount{}, err
	}
	m.Snapshot = name
	entry := v1alpha1.MountOf(m).FromSnapshot(snapshot)
	entry.UID = m.UID
	entry.User = m.User
	entry.Request = m.Request
	entry.Missing = m.Missing
	entry.Secret = m.Secret
	return grant.Clean(entry)
}
