package workspaces

import (
	"context"
	"errors"
	"fmt"
	"time"

	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/indexmemory"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// A rewind verifies its target, and a drop may rewrite all packs. Each kind gets workers of its own, so that neither delays
// the other, nor the status of any workspace. Together they leave some of storesource.MaxVolumeCalls to the reconcilers.
const (
	rewindWorkers = 3
	dropWorkers   = 2
)

// busyDelay is the wait before a worker asks for the memory of the indexes again.
const busyDelay = time.Second

// historyWorker carries out the pending requests of workspaces whose lock no node holds. It runs only when the reconciler
// hands a request over, and writes only to the store, where the poller finds the result.
type historyWorker struct{ *catalog.Catalog }

func (r *reconciler) setUpHistoryWorkers(mgr ctrl.Manager) error {
	worker := historyWorker{r.Catalog}
	rewinds := r.NewQueue("rewinds", records.KindWorkspace)
	drops := r.NewQueue("history-drops", records.KindWorkspace)
	r.requestRewind, r.requestDrop = rewinds.Add, drops.Add
	rewindsErr := rewinds.Complete(rewinds.Builder(mgr, rewindWorkers), reconcile.Func(worker.rewind))
	dropsErr := drops.Complete(drops.Builder(mgr, dropWorkers), reconcile.Func(worker.drop))
	return errors.Join(rewindsErr, dropsErr)
}

// rewind carries out the pending rewind of a workspace, if its spec still asks for that.
func (h historyWorker) rewind(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	w, head, err := h.readReleased(ctx, req)
	number := w.Spec.Rewind.Request
	if err != nil || !head.Rewind.IsPending(number) || w.Spec.Rewind.Cancel {
		return ctrl.Result{}, err
	}
	fail := func(reason, message string) error {
		_, err := h.SeriesOf(w).Update(ctx, func(r *records.Record) error { return r.FailRewind(number, reason, message) })
		return err
	}
	if h.Clock.Since(head.Rewind.RequestedAt) >= overdueAfter { // its caller no longer expects it
		return ctrl.Result{}, fail(v1alpha1.ReasonRequestCanceled, fmt.Sprintf("the workspace controller has not carried out the request within %v", overdueAfter))
	}
	err = h.run(ctx, w, head, number, func(ctx context.Context, series records.Series, number int64) (records.Record, error) {
		return checkpoints.Rewind(ctx, series, number, h.MergeSlots)
	})
	return resultForError(err, v1alpha1.ReasonRewindFailed, fail)
}

// drop carries out the pending drop of a workspace, if its spec still asks for that.
func (h historyWorker) drop(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	w, head, err := h.readReleased(ctx, req)
	number := w.Spec.DropHistory.Request
	if err != nil || !head.Drop.IsPending(number) || head.Rewind.Pending {
		return ctrl.Result{}, err
	}
	fail := func(reason, message string) error {
		_, err := h.SeriesOf(w).Update(ctx, func(r *records.Record) error { return r.FailDrop(number, reason, message) })
		return err
	}
	err = h.run(ctx, w, head, number, checkpoints.DropHistory)
	return resultForError(err, v1alpha1.ReasonDropHistoryFailed, fail)
}

// readReleased returns a workspace and its head. The head is the zero value if the workspace is gone or being deleted,
// or if a node holds its lock.
func (h historyWorker) readReleased(ctx context.Context, req ctrl.Request) (*v1alpha1.Workspace, records.Record, error) {
	w := &v1alpha1.Workspace{}
	if err := h.Reader.Get(ctx, req.NamespacedName, w); client.IgnoreNotFound(err) != nil && !catalog.IsUndecodable(err) {
		return w, records.Record{}, fmt.Errorf("getting the Workspace: %w", err)
	}
	if !catalog.Summarize(w).IsComplete {
		return w, records.Record{}, nil
	}
	head, err := catalog.ReadHead(ctx, h.SeriesOf(w))
	isOwnAndReleased := head.Object.UID == string(w.UID) && !head.IsOpen()
	if err != nil || !isOwnAndReleased { // the reconciler reports the error, and hands the request over again
		return w, records.Record{}, nil
	}
	return w, head, nil
}

// historyFunc carries out the pending rewind or drop with a number, and returns the new head.
type historyFunc func(ctx context.Context, series records.Series, number int64) (records.Record, error)

// run calls work with the memory for the indexes of the workspace's packs, and of a fork that is being promoted.
func (h historyWorker) run(ctx context.Context, w *v1alpha1.Workspace, head records.Record, number int64, work historyFunc) error {
	var promoted records.Record
	if fork := head.Rewind.Fork.ID; head.Rewind.Pending && fork != "" {
		var err error
		if promoted, err = h.Series(w.Namespace, fork).Head(ctx); err != nil && !catalog.IsLost(err) { // work reports a lost one
			return fmt.Errorf("reading the fork: %w", err)
		}
	}
	release, err := h.IndexMemory.Acquire(head, promoted)
	if err != nil {
		return err
	}
	defer release()
	_, err = work(ctx, h.SeriesOf(w), number)
	return err
}

// resultForError fails a request after an error of its work, unless the work only needs to wait. The caller of the request
// then gets the cause, and decides whether to repeat it.
func resultForError(err error, generalReason string, fail func(reason, message string) error) (ctrl.Result, error) {
	switch {
	case err == nil, errors.Is(err, context.Canceled), errors.Is(err, records.ErrPurged):
		return ctrl.Result{}, nil
	case errors.Is(err, checkpoints.ErrOpen), errors.Is(err, checkpoints.ErrNotLocked), errors.Is(err, checkpoints.ErrRewindPending):
		return ctrl.Result{}, nil // another commit has caused that, after which the reconciler decides again
	case errors.Is(err, indexmemory.ErrBusy):
		return ctrl.Result{RequeueAfter: busyDelay}, nil
	case errors.Is(err, records.ErrConflict):
		return ctrl.Result{}, err
	case errors.Is(err, indexmemory.ErrTooLarge):
		return ctrl.Result{}, fail(v1alpha1.ReasonLimitExceeded, err.Error()+"; or repeat the request while the workspace is mounted")
	case errors.Is(err, records.ErrNoCheckpoint): // of a fork
		return ctrl.Result{}, fail(v1alpha1.ReasonCheckpointNotFound, err.Error())
	case errors.Is(err, pack.ErrDamaged):
		return ctrl.Result{}, fail(v1alpha1.ReasonDamaged, err.Error())
	case catalog.IsFull(err):
		return ctrl.Result{}, fail(v1alpha1.ReasonNoSpace, catalog.StoreProblem("", err).Error())
	}
	return ctrl.Result{}, fail(generalReason, err.Error())
}
