package snapshots

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/retention"
	"github.com/datalayer/node-mounts/internal/controller/workers"
)

// Reconcile takes the next step for a snapshot. A write to the object triggers the one after.
func (r *Reconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	s := &v1alpha1.MountSnapshot{}
	err := r.Reader.Get(ctx, req.NamespacedName, s)
	switch {
	case catalog.IsUndecodable(err):
		return workers.Result(0, r.reportUndecodable(ctx, s))
	case client.IgnoreNotFound(err) != nil:
		return ctrl.Result{}, fmt.Errorf("getting the MountSnapshot: %w", err)
	}
	s.Namespace, s.Name = req.Namespace, req.Name
	r.Charge(s)
	switch {
	case apierrors.IsNotFound(err):
		return ctrl.Result{}, nil
	case s.DeletionTimestamp != nil:
		if err := r.Retention.PurgeIfRequested(ctx, s, ""); err != nil {
			return workers.Result(0, err)
		}
		return workers.Result(0, r.writeMetadata(ctx, s))
	}
	var expiresIn time.Duration
	if expiry := catalog.SnapshotExpiry(s); !expiry.IsZero() {
		if expiresIn = expiry.Sub(r.Clock.Now()); expiresIn <= 0 {
			err := r.Writer.Delete(ctx, s, client.Preconditions{UID: &s.UID, ResourceVersion: &s.ResourceVersion})
			return workers.Result(0, client.IgnoreNotFound(err))
		}
	}
	if !s.Done() {
		retryAfter, err := r.updateStatus(ctx, s)
		r.Charge(s)
		return workers.Result(min(cmp.Or(expiresIn, retryAfter), retryAfter), err)
	}
	metadataErr := r.writeMetadata(ctx, s)
	if metadataErr == nil && s.ReadyCondition().Status == metav1.ConditionTrue {
		return workers.Result(expiresIn, r.reclaim(ctx, s))
	}
	purgeErr := r.purgeIfFailed(ctx, s)
	return workers.Result(expiresIn, errors.Join(metadataErr, purgeErr))
}

// writeMetadata sets the finalizer for a purge, and the annotation by which a restored object finds its directory. That
// precedes the first status, so no backup contains a snapshot that was started and could take itself again.
func (r *Reconciler) writeMetadata(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	patch := client.MergeFromWithOptions(s.DeepCopy(), client.MergeFromWithOptimisticLock{})
	named := s.Annotations[v1alpha1.StoreIDAnnotation]
	id := cmp.Or(catalog.StoreID(s), named, s.Status.StoreID, catalog.NewID(s))
	metav1.SetMetaDataAnnotation(&s.ObjectMeta, v1alpha1.StoreIDAnnotation, id)
	finalizerChanged := retention.SetPurgeFinalizer(s)
	if id == named && !finalizerChanged {
		return nil
	}
	if err := r.Writer.Patch(ctx, s, patch); client.IgnoreNotFound(err) != nil {
		return fmt.Errorf("writing the annotation and the finalizer: %w", err)
	}
	return nil
}

// updateStatus calls advance, and writes the changes that it made to the status. Its error becomes the message of the
// Ready condition, and is retried unless it is a problem. retryAfter is when to reconcile again without an event.
func (r *Reconciler) updateStatus(ctx context.Context, s *v1alpha1.MountSnapshot) (retryAfter time.Duration, err error) {
	before := s.Status.DeepCopy()
	err = r.advance(ctx, s)
	problem, isProblem := errors.AsType[*access.Problem](err)
	isWaiting := isProblem && v1alpha1.Explain(problem.Reason).State == v1alpha1.MountPending
	switch {
	case catalog.HasReason(err, v1alpha1.ReasonAdoptionNotAllowed):
		r.setReady(s, problem.Reason, problem.Message)
		err = nil
	case isWaiting:
		r.setReady(s, v1alpha1.ReasonInProgress, problem.Message)
		err = nil
	case isProblem:
		r.Audit(catalog.RefusalRecord(s, cmp.Or(catalog.CodeOf(problem.Reason), grant.CodeSnapshotFailed)))
		r.setFailed(s, problem.Reason, problem.Message)
		err = nil
	case err != nil && !workers.IsConflict(err):
		r.setReady(s, v1alpha1.ReasonInProgress, "retrying after an error: "+err.Error())
	}
	// The end of a wait causes no event.
	retryAfter = workers.Backoff(r.Clock.Since(s.CreationTimestamp.Time))
	writeErr := r.writeStatus(ctx, s, before)
	return retryAfter, errors.Join(err, writeErr)
}

// writeStatus stores the status if it differs from before.
func (r *Reconciler) writeStatus(ctx context.Context, s *v1alpha1.MountSnapshot, before *v1alpha1.MountSnapshotStatus) error {
	if equality.Semantic.DeepEqual(before, &s.Status) {
		return nil
	}
	err := r.Writer.Status().Update(ctx, s)
	if apierrors.IsInvalid(err) { // a retry would be refused too, as for a Git URL that only a grant accepts
		s.Status = v1alpha1.MountSnapshotStatus{Conditions: before.Conditions, StoreID: s.Status.StoreID, ObjectUID: s.Status.ObjectUID}
		r.setFailed(s, v1alpha1.ReasonSnapshotFailed, "the API server refuses the snapshot's status: "+err.Error())
		err = r.Writer.Status().Update(ctx, s)
	}
	if client.IgnoreNotFound(err) != nil {
		return fmt.Errorf("writing the status: %w", err)
	}
	return nil
}

// advance takes the next step for a snapshot in progress, and records it in s.Status.
func (r *Reconciler) advance(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	if err := r.writeMetadata(ctx, s); err != nil {
		return err
	}
	if s.HasRestoredStatus() {
		s.Status = v1alpha1.MountSnapshotStatus{}
	}
	if s.Status.StoreID == "" {
		id := s.Annotations[v1alpha1.StoreIDAnnotation]
		if id != catalog.NewID(s) {
			return r.adopt(ctx, s, id)
		}
		s.Status.StoreID, s.Status.ObjectUID = id, s.UID
	}
	return r.take(ctx, s)
}
