package podmounts

import (
	"context"
	"reflect"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
)

// deniedRechecks is how many times more often a denied author is rechecked, who may be waiting for a RoleBinding.
const deniedRechecks = 8

// authorReview is the result of the last check of an author's rights.
type authorReview struct {
	uid        types.UID
	generation int64
	denial     *grant.Refusal
	recheckAt  time.Time
}

// authorReviews holds a review per object. The zero value is ready to use.
type authorReviews struct {
	mu       sync.Mutex // guards byObject; no other lock is taken under it
	byObject map[types.NamespacedName]authorReview
}

// get returns the review for this generation of an object.
func (a *authorReviews) get(o *v1alpha1.PodMounts) (review authorReview, known bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if review := a.byObject[client.ObjectKeyFromObject(o)]; review.uid == o.UID && review.generation == o.Generation {
		return review, true
	}
	return authorReview{}, false
}

func (a *authorReviews) set(o *v1alpha1.PodMounts, denial *grant.Refusal, recheckAt time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.byObject == nil {
		a.byObject = map[types.NamespacedName]authorReview{}
	}
	a.byObject[client.ObjectKeyFromObject(o)] = authorReview{o.UID, o.Generation, denial, recheckAt}
}

func (a *authorReviews) delete(object types.NamespacedName) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.byObject, object)
}

// authorReconciler checks periodically that the author of an object still has the rights that admission required.
type authorReconciler struct{ *shared }

// SetupWithManager registers the reconciler.
func (r *authorReconciler) SetupWithManager(mgr ctrl.Manager) error {
	return ctrl.NewControllerManagedBy(mgr).Named("authors").For(&v1alpha1.PodMounts{}, ignoreStatusUpdates()).
		WithOptions(controllerOptions(podWorkers)).
		Watches(&corev1.Pod{}, handler.Funcs{CreateFunc: enqueue(r.mapPodToObjects).CreateFunc, UpdateFunc: r.onPodUpdate}).
		Complete(r)
}

// onPodUpdate handles a Pod that was recreated while the watch was down.
func (r *authorReconciler) onPodUpdate(ctx context.Context, e event.UpdateEvent, q queue) {
	if e.ObjectOld.GetUID() != e.ObjectNew.GetUID() {
		enqueue(r.mapPodToObjects).Update(ctx, e, q)
	}
}

// Reconcile checks an object's author if that is due. After an error, the last review stays.
func (r *authorReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var o v1alpha1.PodMounts
	if err := r.client.Get(ctx, req.NamespacedName, &o); err != nil || o.Spec.Author == nil {
		r.authors.delete(req.NamespacedName)
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	pods, err := r.podsFor(ctx, &o)
	if err != nil {
		return ctrl.Result{}, err
	}
	if !slices.ContainsFunc(pods, func(pod corev1.Pod) bool { return !isFinished(&pod) }) { // an object may outlive its Pod by far
		r.authors.delete(req.NamespacedName)
		return ctrl.Result{}, nil
	}
	previous, known := r.authors.get(&o)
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
	r.authors.set(&o, denial, recheckAt)
	if !known || !reflect.DeepEqual(denial, previous.denial) {
		r.notifyAll(ctx, pods)
	}
	return r.requeueAtFirst([]time.Time{recheckAt}), nil
}
