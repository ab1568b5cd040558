// Package checks reads all stored data of each Workspace and MountSnapshot, so that damage is found while a backup or a
// node can still repair it. It records damage in the store, so that a node that still holds the files saves them again.
// It also sets the condition Damaged.
package checks

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/indexmemory"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// FailedInterval is how long a check waits after one that could not be completed.
const FailedInterval = 15 * time.Minute

// Reconciler checks the objects of one kind: at an interval, on request, and when a reader suspects damage.
type Reconciler struct {
	*catalog.Catalog
	Kind records.Kind
	// Interval is the time between two checks of an object.
	Interval time.Duration
}

// SetupWithManager registers two workers. Any number of periodic checks can be due at once, so the checks that a user
// waits for get a worker of their own.
func (r *Reconciler) SetupWithManager(mgr ctrl.Manager) error {
	kind := strings.ToLower(string(r.Kind))
	periodicErr := r.addWorker(mgr, "periodic-"+kind+"-checks", func(s *catalog.Summary) bool { return !isUrgent(s) })
	urgentErr := r.addWorker(mgr, "urgent-"+kind+"-checks", isUrgent)
	return errors.Join(periodicErr, urgentErr)
}

func (r *Reconciler) addWorker(mgr ctrl.Manager, name string, handles func(*catalog.Summary) bool) error {
	q := r.NewQueue(name, r.Kind)
	b := q.Builder(mgr, 1)
	r.SetOf(r.Kind).Watch(b, workers.Events(func(o client.Object, _ bool) {
		if s := o.(*catalog.Summary); s.IsComplete && handles(s) {
			q.AddAfter(workers.RequestFor(s), r.dueIn(s))
		}
	}))
	return q.Complete(b, reconcile.Func(func(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
		if !handles(r.Summary(r.Kind, req.Namespace, req.Name)) {
			return ctrl.Result{}, nil
		}
		return r.Reconcile(ctx, req)
	}))
}

// isUrgent reports whether a user has requested a check, or a reader suspects damage.
func isUrgent(s *catalog.Summary) bool {
	return s.CheckRequested || s.Condition(v1alpha1.ConditionDamaged).Reason == v1alpha1.ReasonInProgress
}

// dueIn returns the time until an object's next check, or 0 if that is due.
func (r *Reconciler) dueIn(s *catalog.Summary) time.Duration {
	if isUrgent(s) {
		return 0
	}
	interval := r.Interval
	if s.Condition(v1alpha1.ConditionDamaged).Status == metav1.ConditionUnknown {
		interval = FailedInterval
	}
	last := s.LastCheck
	if last.IsZero() {
		last = s.CreationTimestamp.Time
	}
	return max(last.Add(interval).Sub(r.Clock.Now()), 0)
}

// Reconcile checks an object if that is due.
func (r *Reconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var o v1alpha1.Checked = &v1alpha1.MountSnapshot{}
	if r.Kind == records.KindWorkspace {
		o = &v1alpha1.Workspace{}
	}
	// The informer may not show the last check yet.
	if err := r.Reader.Get(ctx, req.NamespacedName, o); client.IgnoreNotFound(err) != nil && !catalog.IsUndecodable(err) {
		return ctrl.Result{}, fmt.Errorf("getting the %s: %w", r.Kind, err)
	}
	s := catalog.Summarize(o)
	if !s.IsComplete {
		return ctrl.Result{}, nil
	}
	if delay := r.dueIn(s); delay > 0 {
		return workers.Result(delay, nil)
	}
	head, checkErr := r.check(ctx, r.SeriesOf(o))
	if errors.Is(checkErr, indexmemory.ErrBusy) || errors.Is(checkErr, records.ErrConflict) {
		return workers.Result(workers.RetryInterval, nil)
	}
	err := access.ChangeCheck(ctx, r.Reader, r.Writer, o, func(current v1alpha1.Checked) {
		_, last := current.CheckStatus()
		*last = v1alpha1.Check{Time: metav1.NewTime(r.Clock.Now()), Request: v1alpha1.CheckRequest(o)}
		r.setResult(current, head, checkErr)
	})
	return workers.Result(0, err)
}

// check records its result in the head, for the writer and for the next reader, and returns that head. It also deletes
// the files of late requests, which nothing else does in a directory that no node opens.
func (r *Reconciler) check(ctx context.Context, series records.Series) (records.Record, error) {
	head, err := series.Head(ctx)
	if err != nil {
		return head, err
	}
	release, err := r.IndexMemory.Acquire(head)
	if err != nil {
		return head, err
	}
	defer release()
	head, err = checkpoints.CheckAndRecord(ctx, series)
	if err != nil {
		return head, err
	}
	if err := series.DeleteStrays(ctx, head); err != nil { // the next check or mount does, and the result is valid
		log.FromContext(ctx).Error(err, "deleting the files that late requests have left")
	}
	return head, nil
}

// setResult sets the condition Damaged after a check.
func (r *Reconciler) setResult(o v1alpha1.Checked, head records.Record, err error) {
	var damage string
	switch {
	case err == nil:
		damage = DescribeDamage(head)
	case catalog.IsLost(err):
		damage = fmt.Sprintf("%v: restore the directory %s of the store from a backup", err, r.SeriesOf(o).Dir)
	default:
		r.setFailed(o, err)
		return
	}
	if isNew := SetDamaged(o, r.Clock.Now(), damage); isNew {
		r.Warn(o, v1alpha1.ReasonDamaged, damage)
	}
}

// setFailed reports a check that could not be completed, unless that would hide known damage.
func (r *Reconciler) setFailed(o v1alpha1.Checked, err error) {
	if catalog.FindCondition(o, v1alpha1.ConditionDamaged).Status == metav1.ConditionTrue {
		return
	}
	reason := v1alpha1.ReasonStoreUnavailable
	if errors.Is(err, indexmemory.ErrTooLarge) {
		reason = v1alpha1.ReasonLimitExceeded
	}
	catalog.SetCondition(o, r.Clock.Now(), metav1.Condition{
		Type: v1alpha1.ConditionDamaged, Status: metav1.ConditionUnknown, Reason: reason,
		Message: "the check has failed, and will be repeated: " + err.Error(),
	})
}
