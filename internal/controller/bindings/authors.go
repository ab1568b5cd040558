package bindings

import (
	"context"
	"reflect"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// deniedRechecks divides Config.RecheckInterval for an author who was denied, and may be waiting for a RoleBinding.
const deniedRechecks = 8

// authorReview is the result of the last check of an author's rights.
type authorReview struct {
	generation int64
	denial     *grant.Refusal
	recheckAt  time.Time
}

// reviewOf returns the review for this generation of an object.
func (s *shared) reviewOf(o *v1alpha1.MountBinding) (review authorReview, known bool) {
	if review, ok := s.authors.get(o); ok && review.generation == o.Generation {
		return review, true
	}
	return authorReview{}, false
}

// authorReconciler checks periodically that the author of an object still has the rights that admission required.
type authorReconciler struct{ *shared }

// SetupWithManager registers the reconciler.
func (r *authorReconciler) SetupWithManager(mgr ctrl.Manager) error {
	b := ctrl.NewControllerManagedBy(mgr).Named("authors").
		WithOptions(access.TakeTurns(controllerOptions(podWorkers), r.client, &v1alpha1.MountBinding{}))
	r.Bindings.Watch(b, &handler.EnqueueRequestForObject{}, ignoreStatusUpdates())
	r.Pods.Watch(b, handler.Funcs{CreateFunc: enqueue(r.mapPodToObjects).CreateFunc, UpdateFunc: r.onPodUpdate})
	return b.Complete(r.onceSynced(r))
}

// onPodUpdate handles a Pod that was recreated while the watch was down.
func (r *authorReconciler) onPodUpdate(ctx context.Context, e event.UpdateEvent, q queue) {
	if e.ObjectOld.GetUID() != e.ObjectNew.GetUID() {
		enqueue(r.mapPodToObjects).Update(ctx, e, q)
	}
}

// Reconcile checks an object's author if that is due. After an error, the last review stays.
func (r *authorReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var o v1alpha1.MountBinding
	err := r.client.Get(ctx, req.NamespacedName, &o)
	if err != nil {
		r.authors.delete(req.NamespacedName)
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	// The placeholder for an object that cannot be decoded names no Pod. Its review would not hold for the repaired
	// object, whose generation may be the same.
	isPlaceholder := decode.Problem(&o) != ""
	if o.Spec.Author == nil || isPlaceholder {
		r.authors.delete(req.NamespacedName)
		return ctrl.Result{}, nil
	}
	pods, err := r.podsFor(ctx, &o)
	if err != nil {
		return ctrl.Result{}, err
	}
	// A binding may outlive its Pods by far, and then causes no more requests.
	hasLivePod := slices.ContainsFunc(pods, func(pod corev1.Pod) bool { return !podinfo.IsFinished(&pod) })
	if !hasLivePod && !o.IsAwake() {
		r.authors.delete(req.NamespacedName)
		return ctrl.Result{}, nil
	}
	previous, known := r.reviewOf(&o)
	if r.Clock.Now().Before(previous.recheckAt) {
		return r.requeueAtFirst([]time.Time{previous.recheckAt}), nil
	}
	denial, err := access.CheckAuthor(ctx, r.client, o.Spec.Access, client.ObjectKey{Namespace: o.Namespace, Name: o.Spec.Pods.Name})
	if err != nil {
		return ctrl.Result{}, err
	}
	interval := r.RecheckInterval
	if denial != nil {
		interval /= deniedRechecks
	}
	recheckAt := r.Clock.Now().Add(jitter(interval))
	r.authors.set(&o, authorReview{o.Generation, denial, recheckAt})
	if !known || !reflect.DeepEqual(denial, previous.denial) {
		r.notifyAll(ctx, pods)
		r.notifySandbox(ctx, &o)
	}
	return r.requeueAtFirst([]time.Time{recheckAt}), nil
}
