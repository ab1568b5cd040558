package workspaces

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/controller/retention"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// reconciler reconciles Workspaces.
type reconciler struct {
	*catalog.Catalog
	retention *retention.Reconciler
	bindings  informers.Set // see bindingResource
	agents    agentPods
	poller    *poller
	// These hand a pending request to historyWorker.
	requestRewind, requestDrop func(ctrl.Request)
	// scheduleExpiry adds a workspace to the backlog after a delay. Many TTLs can end together, and each expiry lists the
	// namespace's bindings and Pods.
	scheduleExpiry func(ctrl.Request, time.Duration)
	// copying counts the workers that are copying packs. See admitCopy.
	copying atomic.Int32
}

// Reconcile updates a workspace's status, and then its finalizers.
func (r *reconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	w := &v1alpha1.Workspace{}
	err := r.Reader.Get(ctx, req.NamespacedName, w)
	switch {
	case apierrors.IsNotFound(err):
		w.Namespace, w.Name = req.Namespace, req.Name
		r.Charge(w)
		r.poller.forget(req)
		return ctrl.Result{}, nil
	case catalog.IsUndecodable(err):
		return workers.Result(0, r.reportUndecodable(ctx, w))
	case err != nil:
		return ctrl.Result{}, fmt.Errorf("getting the Workspace: %w", err)
	}
	before := w.Status.DeepCopy()
	if w.HasRestoredStatus() {
		w.Status = v1alpha1.WorkspaceStatus{}
	}
	r.Charge(w)
	var p plan
	err = workers.OnNewestHead(func() (err error) {
		p, err = r.advance(ctx, w)
		return err
	})
	r.Charge(w)
	if err != nil {
		return workers.Result(0, err)
	}
	r.reportDuplicates(w)
	for _, ended := range endedRequests(w, before) {
		r.Audit(ended)
	}
	writeErr := client.IgnoreNotFound(r.write(ctx, w, before, p))
	return workers.Result(p.requeueAfter, errors.Join(writeErr, p.retryErr))
}

// advance carries out all actions that are due, updates w.Status, and returns the last plan. Its only errors are
// conflicts, after which the facts are outdated. The status reports any other failure.
func (r *reconciler) advance(ctx context.Context, w *v1alpha1.Workspace) (plan, error) {
	var f facts
	created, err := r.ensurePrepared(ctx, w)
	if err == nil {
		f, err = r.catchUpAndRead(ctx, w, created)
	}
	if workers.IsConflict(err) {
		return plan{}, err
	}
	f.now, f.unreadErr = r.Clock.Now(), err
	for {
		p := makePlan(w, f)
		w.Status = p.status
		for _, warning := range p.warnings {
			r.Warn(w, warning.Reason, warning.Message)
		}
		for _, entry := range p.auditRecords {
			r.Audit(entry)
		}
		if p.action == noAction {
			r.awaitChanges(w, p)
			return p, nil
		}
		log.FromContext(ctx).V(1).Info("carrying out an action", "action", p.action)
		outcome := r.perform(ctx, w, p, &f)
		if workers.IsConflict(outcome) {
			return plan{}, outcome
		}
		f.outcomes[p.action] = outcome
	}
}

// catchUpAndRead makes the three writes that cannot wait for a plan, and then reads the facts about a prepared workspace.
// created is its head if it has just been prepared, or else zero.
func (r *reconciler) catchUpAndRead(ctx context.Context, w *v1alpha1.Workspace, created records.Record) (f facts, _ error) {
	// The Pod is read first, so that the head contains every commit that its agent has reported.
	pod, err := r.GetPod(ctx, w.Namespace, w.Status.PodName)
	if err != nil {
		return f, err
	}
	if err := r.forwardSaveEarly(ctx, w, pod); err != nil {
		return f, err
	}
	if created.Number == 0 {
		f.storeErr = catalog.StoreProblem("writing a record", r.FencePendingCommits(ctx, w.Namespace, w.Status.StoreID))
	}
	report := r.describePod(pod, w.Name, w.Status.Writer).report
	f.head, f.headErr = r.ensureGeneration(ctx, w, created, report.Record)
	if errors.Is(f.headErr, records.ErrConflict) {
		return f, f.headErr
	}
	return r.readFacts(ctx, w, pod, f)
}

// awaitChanges starts the worker, the timer and the polls that the last plan calls for.
func (r *reconciler) awaitChanges(w *v1alpha1.Workspace, p plan) {
	req := workers.RequestFor(w)
	switch {
	case p.needsRewindWorker: // first, because a drop may delete the rewind's target
		r.requestRewind(req)
	case p.needsDropWorker:
		r.requestDrop(req)
	}
	if !p.idle.expiresAt.IsZero() {
		r.scheduleExpiry(req, p.idle.expiresAt.Sub(r.Clock.Now()))
	}
	if p.poll.expects == expectsNothing {
		r.poller.forget(req)
		return
	}
	p.poll.series = r.SeriesOf(w)
	r.poller.watch(req, p.poll)
}

// write stores a changed status, and keeps the finalizers for as long as a deletion must wait for a writer or a purge.
func (r *reconciler) write(ctx context.Context, w *v1alpha1.Workspace, before *v1alpha1.WorkspaceStatus, p plan) error {
	if !equality.Semantic.DeepEqual(before, &w.Status) {
		if err := r.Writer.Status().Update(ctx, w); err != nil {
			return fmt.Errorf("writing the status: %w", err)
		}
	}
	patch := client.MergeFromWithOptions(w.DeepCopy(), client.MergeFromWithOptimisticLock{})
	isDeleted := w.DeletionTimestamp != nil
	awaitsFinalSave := w.Status.Writer != "" && !catalog.TakeoverAllowed(w)
	if isDeleted && awaitsFinalSave {
		return nil
	}
	if isDeleted {
		err := r.retention.PurgeIfRequested(ctx, w, p.seenWriter)
		if errors.Is(err, retention.ErrHasForks) { // the status names them, and the end of each causes a reconcile
			return nil
		}
		if err != nil {
			return err
		}
		if isDone, err := r.purgeHome(ctx, w); !isDone {
			return err
		}
	}
	setInUse := controllerutil.AddFinalizer
	if isDeleted || w.Status.Writer == "" {
		setInUse = controllerutil.RemoveFinalizer
	}
	inUseChanged := setInUse(w, v1alpha1.WorkspaceFinalizer)
	purgeChanged := retention.SetPurgeFinalizer(w)
	annotationChanged := annotateStoreID(w)
	noteChanged := removeUsedNote(w)
	if !inUseChanged && !purgeChanged && !annotationChanged && !noteChanged {
		return nil
	}
	if err := r.Writer.Patch(ctx, w, patch); err != nil {
		return fmt.Errorf("writing the finalizers, annotations and note: %w", err)
	}
	return nil
}

// removeUsedNote removes the note of a save that has ended, and reports whether that is a change. Only the store, whose
// readers are authorized for each workspace, keeps notes.
func removeUsedNote(w *v1alpha1.Workspace) bool {
	if w.Spec.SaveNote == "" || hasSaveRequest(w) {
		return false
	}
	w.Spec.SaveNote = ""
	return true
}

// annotateStoreID marks a workspace that has saved files, and reports whether that is a change. A backup of the object
// then shows that there was data, also without its status.
func annotateStoreID(w *v1alpha1.Workspace) bool {
	storesFiles := w.Prepared() && w.Status.SavedAt != nil
	if !storesFiles || w.Annotations[v1alpha1.StoreIDAnnotation] == w.Status.StoreID {
		return false
	}
	metav1.SetMetaDataAnnotation(&w.ObjectMeta, v1alpha1.StoreIDAnnotation, w.Status.StoreID)
	return true
}

// reportUndecodable puts the problem of a placeholder into its condition Ready. That repairs a workspace whose conditions
// were the cause. Its directory and its finalizers stay.
func (r *reconciler) reportUndecodable(ctx context.Context, w *v1alpha1.Workspace) error {
	problem := decode.Problem(w)
	r.Warn(w, v1alpha1.ReasonUndecodable, problem)
	catalog.SetCondition(w, r.Clock.Now(), metav1.Condition{
		Type: v1alpha1.ConditionReady, Status: metav1.ConditionFalse, Reason: v1alpha1.ReasonUndecodable, Message: problem,
	})
	meta.RemoveStatusCondition(&w.Status.Conditions, v1alpha1.ConditionSaved) // it can no longer be kept up to date
	return r.WritePlaceholderConditions(ctx, w)
}
