package retention

import (
	"context"
	"errors"

	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// ErrHasForks means that a purge must wait, because forks need the directory.
var ErrHasForks = errors.New("forks need the workspace's data")

// Purge commits a tombstone to a directory that was just read, and deletes its content. It can be repeated. It leaves the
// directories of other clusters and of newer releases alone.
//
// The tombstone competes with an adoption, with a new fork, and with a node that opens the workspace. If it loses, the
// error is records.ErrConflict, and nothing is deleted. Other errors: ErrHasForks.
func (r *Reconciler) Purge(ctx context.Context, dir catalog.Directory) error {
	namespace, err := r.Identify(ctx, dir.Namespace)
	if err != nil {
		return err
	}
	if dir.State == catalog.Absent || !mayPurge(dir, namespace) {
		return nil
	}
	if err := r.dropEndedForks(ctx, &dir); err != nil {
		return err
	}
	if dir.HasForks() {
		return ErrHasForks
	}
	defer r.RequestRetention(dir.Namespace, dir.ID) // which ends the charge, and deletes the tombstone in time
	return r.purge(ctx, &dir, namespace)
}

// dropEndedForks removes the forks that are gone from dir. That needs no commit, because they cannot come back.
func (r *Reconciler) dropEndedForks(ctx context.Context, dir *catalog.Directory) error {
	ended, err := r.EndedForks(ctx, dir.Namespace, dir.Head)
	for _, id := range ended {
		dir.Head.RemoveFork(id)
	}
	return err
}

// mayPurge reports whether nothing shows that a directory is another cluster's, or a newer release's.
func mayPurge(dir catalog.Directory, namespace catalog.NamespaceIdentity) bool {
	cluster := dir.Head.Object.Cluster
	isOfOtherCluster := cluster != "" && cluster != namespace.Cluster
	return !isOfOtherCluster && !errors.Is(dir.Err, records.ErrNewer)
}

// purge commits a tombstone unless the head is one, deletes everything beside it, ends a fork's pin, and updates dir.
func (r *Reconciler) purge(ctx context.Context, dir *catalog.Directory, namespace catalog.NamespaceIdentity) error {
	if dir.State != catalog.Purged {
		tombstone, err := r.tombstoneFor(ctx, *dir, namespace)
		if err != nil {
			return err
		}
		r.Audit(dir.AuditRecord(audit.PurgeData))
		if err := r.commit(ctx, dir, tombstone, "recording the purge"); err != nil {
			return err
		}
		dir.State = catalog.Purged
	}
	deleteErr := r.Series(dir.Namespace, dir.ID).DeleteContent(ctx) // first, because it makes room on a full volume
	unpinErr := r.UnpinForFork(ctx, *dir)
	return errors.Join(deleteErr, unpinErr)
}

// tombstoneFor returns the record that purges a directory. A damaged head does not show whether a node keeps changes, so
// the tombstone on top of it stays for ever.
func (r *Reconciler) tombstoneFor(ctx context.Context, dir catalog.Directory, namespace catalog.NamespaceIdentity) (records.Record, error) {
	if dir.State != catalog.Unreadable {
		return dir.Head.Tombstone(), nil
	}
	number, err := r.Series(dir.Namespace, dir.ID).Number(ctx)
	if err != nil {
		return records.Record{}, err
	}
	current, err := r.Read(ctx, dir.Namespace, dir.ID)
	if err != nil {
		return records.Record{}, err
	}
	if current.State != catalog.Unreadable { // it has been restored meanwhile
		return records.Record{}, records.ErrConflict
	}
	tombstone := records.Record{Number: number, Object: dir.Head.Object, Purged: true, KeepTombstone: true}
	tombstone.Object.Cluster = namespace.Cluster
	return tombstone, nil
}

// PurgeIfRequested purges the directory of an object that is being deleted, if its user has asked for that or if it is a
// temporary workspace. If forks need the directory, a requested purge returns ErrHasForks. That of a temporary workspace
// is only marked then, so that its object can go.
//
// seenWriter is the workspace's writer that the caller has decided not to wait for. If another holds the lock, nothing
// is purged, and the caller must retry.
func (r *Reconciler) PurgeIfRequested(ctx context.Context, o client.Object, seenWriter string) error {
	id := catalog.StoreID(o)
	if id == "" || !isPurgedAtDeletion(o) {
		return nil
	}
	dir, err := r.Read(ctx, o.GetNamespace(), id)
	if err != nil {
		return err
	}
	isRequested := v1alpha1.PurgeRequested(o)
	if !isRequested {
		if goesWithCRD, err := r.wentWithItsCRD(ctx, o); goesWithCRD || err != nil {
			return err
		}
	}
	switch {
	case dir.State == catalog.Absent:
		return r.purgeLost(ctx, o, dir)
	case !isPurgedWith(o, dir):
		return nil
	case hasUnseenWriter(o, dir.Head, seenWriter):
		return errors.New("the purge waits, because the workspace has a writer that its status does not show yet")
	case isRequested:
		return r.Purge(ctx, dir)
	}
	if err := r.Purge(ctx, dir); !errors.Is(err, ErrHasForks) || dir.State == catalog.Unreadable {
		return err
	}
	marked := dir.Head
	marked.DeletedAt = r.Clock.Now().UTC()
	return r.commit(ctx, &dir, marked, "recording the deletion")
}

func hasUnseenWriter(o client.Object, head records.Record, seenWriter string) bool {
	w, isWorkspace := o.(*v1alpha1.Workspace)
	return isWorkspace && w.Prepared() && head.IsOpen() && head.Writer.ID != seenWriter
}

// isPurgedWith reports whether the store agrees that the deletion of an object purges a directory. A forged status could
// name the retained data of an earlier object with the same name and user.
func isPurgedWith(o client.Object, dir catalog.Directory) bool {
	stored := dir.Head.Object
	if lacksRecord := stored.UID == ""; lacksRecord {
		return v1alpha1.PurgeRequested(o) || dir.ID == catalog.NewID(o)
	}
	isAllowed := v1alpha1.PurgeRequested(o) || stored.Temporary
	return isAllowed && CheckPolicy(o, dir) == nil
}

// purgeLost commits a tombstone in place of a workspace's lost directory. Without one, a node would keep its copy for ever.
func (r *Reconciler) purgeLost(ctx context.Context, o client.Object, dir catalog.Directory) error {
	w, isWorkspace := o.(*v1alpha1.Workspace)
	if !isWorkspace || !w.Opened() {
		return nil
	}
	namespace, err := r.Identify(ctx, dir.Namespace)
	if err != nil {
		return err
	}
	dir.Head = records.Record{Number: w.Status.Record, Object: catalog.WithIdentity(records.Object{}, w, namespace), Purged: true, KeepTombstone: true}
	r.Audit(dir.AuditRecord(audit.PurgeData))
	return r.commit(ctx, &dir, dir.Head, "recording the purge")
}

func isPurgedAtDeletion(o client.Object) bool {
	w, isWorkspace := o.(*v1alpha1.Workspace)
	isTemporary := isWorkspace && w.Spec.IsTemporary() && w.Prepared()
	return isTemporary || v1alpha1.PurgeRequested(o)
}

// SetPurgeFinalizer keeps a finalizer on an object while its purge is still to come, so that a controller that is down
// cannot miss the request. It reports whether it has changed the object.
func SetPurgeFinalizer(o client.Object) bool {
	isDeleted := o.GetDeletionTimestamp() != nil
	if isDeleted || !isPurgedAtDeletion(o) {
		return controllerutil.RemoveFinalizer(o, v1alpha1.PurgeFinalizer)
	}
	return controllerutil.AddFinalizer(o, v1alpha1.PurgeFinalizer)
}
