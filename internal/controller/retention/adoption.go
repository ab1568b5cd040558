package retention

import (
	"context"
	"fmt"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// CheckAdoption returns a problem unless an object may now adopt a directory of the same name and owner.
func (r *Reconciler) CheckAdoption(ctx context.Context, o client.Object, dir catalog.Directory, namespace catalog.NamespaceIdentity) error {
	stored := dir.Head.Object
	if !namespace.Contains(stored) {
		r.RequestRetention(dir.Namespace, dir.ID) // the administrator needs its RetainedData
		if stored.Cluster != namespace.Cluster {
			return access.Problemf(v1alpha1.ReasonAdoptionNotAllowed,
				"the store has data of this %s from another cluster, which may still use it: choose another name, or give this cluster a store of its own; if this cluster replaces that one, see docs/reference/recovery.md", stored.Kind)
		}
		return access.Problemf(v1alpha1.ReasonAdoptionNotAllowed,
			"the store has data of this %s from an earlier namespace of this name: a cluster administrator can allow its adoption with `node-mounts retained allow %s`", stored.Kind, dir.Namespace)
	}
	if dir.BelongsTo(o) {
		return nil
	}
	if err := r.CheckIsOrphan(ctx, dir); err != nil {
		return err
	}
	retained := &v1alpha1.RetainedData{}
	key := client.ObjectKeyFromObject(v1alpha1.NewRetainedData(dir.Namespace, describe(dir)))
	if err := r.Reader.Get(ctx, key, retained); client.IgnoreNotFound(err) != nil {
		return fmt.Errorf("getting the RetainedData: %w", err)
	}
	deleted := r.deletionOf(workers.Request(dir.Namespace, dir.ID))
	if deleted.requestsPurge(dir) || v1alpha1.PurgeRequested(retained) {
		return access.Problemf(v1alpha1.ReasonInProgress, "waiting for the purge of the earlier %s's data", stored.Kind)
	}
	return nil
}

// CheckPolicy returns a problem if an object may not adopt its owner's data because that belongs to another MountPolicy.
// An object may change the policy of data that it has written itself.
func CheckPolicy(o client.Object, dir catalog.Directory) error {
	if dir.BelongsTo(o) {
		return nil
	}
	return access.CheckRetainedPolicy(o.GetName(), dir.Owner(), access.Of(o))
}

// CheckIsOrphan returns a problem while a directory's object exists. Names are unique, so the object on whose behalf the
// caller asks is outdated then.
func (r *Reconciler) CheckIsOrphan(ctx context.Context, dir catalog.Directory) error {
	isGone, err := r.IsGone(ctx, dir.Namespace, dir.Head.Object)
	if err == nil && !isGone {
		return access.Problemf(v1alpha1.ReasonInProgress, "another %s owns the directory %s", dir.Head.Object.Kind, dir.ID)
	}
	return err
}

// Adopt gives a directory to an object after [Reconciler.CheckAdoption], and returns the new head. It can be repeated. A
// writer keeps its lock, so the final save of the earlier object's Pod still arrives. If the directory has changed since
// it was read, the error is records.ErrConflict.
func (r *Reconciler) Adopt(ctx context.Context, o client.Object, dir catalog.Directory, namespace catalog.NamespaceIdentity) (records.Record, error) {
	if isAdopted := dir.BelongsTo(o) && dir.Head.DeletedAt.IsZero() && !dir.Head.SetAside; !isAdopted {
		if err := r.commitAdoption(ctx, o, &dir, namespace); err != nil {
			return records.Record{}, err
		}
	}
	r.RequestRetention(dir.Namespace, dir.ID) // which deletes its RetainedData
	if stored := dir.Head.Object; stored.Adopted {
		r.Inform(o, v1alpha1.EventAdopted, fmt.Sprintf("adopted the data of an earlier %s of this name and owner (store ID %s)", stored.Kind, dir.ID))
	}
	return dir.Head, nil
}

func (r *Reconciler) commitAdoption(ctx context.Context, o client.Object, dir *catalog.Directory, namespace catalog.NamespaceIdentity) error {
	head := &dir.Head
	head.Object = catalog.WithIdentity(head.Object, o, namespace)
	head.Object.Adopted = true
	head.AssignedAt = r.Clock.Now().UTC()
	head.DeletedAt = time.Time{}
	head.SetAside = false
	// The mark that this removes may record the deletion of the adopter itself.
	isGone, err := r.IsGone(ctx, dir.Namespace, head.Object)
	if err != nil {
		return err
	}
	if isGone {
		return access.Problemf(v1alpha1.ReasonInProgress, "the object was deleted during the adoption of its data")
	}
	r.Audit(dir.AuditRecord(audit.AdoptData))
	*head, err = r.Commit(ctx, dir.Namespace, dir.ID, *head)
	return catalog.StoreProblem("adopting the retained data", err)
}

// Reclaim lets an object adopt its own directory again, because the head names another object or records a deletion. That
// happens after the restore of a backup, and after a crash during an expiry. It returns the new head. If the directory
// belongs to another namespace or cluster now, the error is a problem with the reason AdoptionNotAllowed.
func (r *Reconciler) Reclaim(ctx context.Context, o client.Object, head records.Record) (records.Record, error) {
	namespace, err := r.Identify(ctx, o.GetNamespace())
	if err != nil {
		return records.Record{}, err
	}
	dir := catalog.Directory{Namespace: o.GetNamespace(), ID: catalog.StoreID(o), Head: head}
	if err := r.CheckAdoption(ctx, o, dir, namespace); err != nil {
		return records.Record{}, err
	}
	if err := CheckPolicy(o, dir); err != nil {
		return records.Record{}, err
	}
	return r.Adopt(ctx, o, dir, namespace)
}
