// Package workers provides the queues and the retry intervals of the workspace controller's reconcilers.
//
// A controller start or a periodic sweep finds work for any number of objects, and no user waits for that work. Such
// work goes into a backlog, which yields to the requests in the queue. So a user's request waits only for a free worker
// (docs/design/tenancy.md#many-workspaces).
package workers

import (
	"context"
	"fmt"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/workqueue"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
	"sigs.k8s.io/controller-runtime/pkg/source"

	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

const (
	// Count is the usual number of a reconciler's workers. It exceeds storesource.MaxVolumeCalls, so that a slow volume
	// leaves some workers for the objects that do not need it.
	Count = 16

	// These are the shortest times between two requests from each backlog.
	soonInterval       = 20 * time.Millisecond
	eventuallyInterval = time.Second
	// maxYield is how long a backlog yields to a queue that is never empty, so that one tenant cannot stop it.
	maxYield = 5 * time.Second
)

// Queue is the queue of one reconciler. Namespaces take turns in it, and so do the users of each namespace. One
// user occupies at most half of its workers.
type Queue struct {
	name             string
	requests         requestQueue
	soon, eventually backlog
	needed           []informers.Set
	userOf           func(ctrl.Request) string
	shares           shares
}

type (
	requestQueue = workqueue.TypedRateLimitingInterface[ctrl.Request]
	backlog      = workqueue.TypedDelayingInterface[ctrl.Request]
)

// NewQueue returns an empty queue. userOf returns the name of the user on whose behalf a request is made, or "". A
// request waits until the needed informers have listed its namespace, if they watch that namespace.
func NewQueue(name string, userOf func(ctrl.Request) string, needed ...informers.Set) *Queue {
	// The backoff is capped, so that work resumes soon after an outage of the store.
	limiter := workqueue.NewTypedItemExponentialFailureRateLimiter[ctrl.Request](5*time.Millisecond, 30*time.Second)
	return &Queue{
		name: name, needed: needed, requests: access.NewFairQueue(name, limiter, userOf),
		userOf: userOf, shares: shares{running: map[user]int{}, waiting: map[user][]ctrl.Request{}},
		soon:       workqueue.NewTypedDelayingQueue[ctrl.Request](),
		eventually: workqueue.NewTypedDelayingQueue[ctrl.Request](),
	}
}

// Add enqueues a request that a user may be waiting for.
func (q *Queue) Add(req ctrl.Request) { q.requests.Add(req) }

// AddAfter enqueues a request after a delay, which may be negative.
func (q *Queue) AddAfter(req ctrl.Request, delay time.Duration) { q.requests.AddAfter(req, delay) }

// AddSoon adds a request to the backlog that releases up to 50 requests a second, after a delay that may be negative.
func (q *Queue) AddSoon(req ctrl.Request, delay time.Duration) { q.soon.AddAfter(req, delay) }

// AddEventually adds a request to the backlog that releases up to one request a second.
func (q *Queue) AddEventually(req ctrl.Request) { q.eventually.Add(req) }

// Builder returns the builder of a controller that serves the queue with count workers. Finish it with [Queue.Complete].
func (q *Queue) Builder(mgr ctrl.Manager, count int) *builder.Builder {
	q.shares.limit = max(count/2, 1)
	startBacklogs := source.Func(func(ctx context.Context, _ requestQueue) error {
		go q.feed(ctx, q.soon, soonInterval)
		go q.feed(ctx, q.eventually, eventuallyInterval)
		return nil
	})
	return ctrl.NewControllerManagedBy(mgr).Named(q.name).WithOptions(q.options(count)).WatchesRawSource(startBacklogs)
}

func (q *Queue) options(count int) controller.Options {
	return controller.Options{
		MaxConcurrentReconciles: count,
		NewQueue: func(string, workqueue.TypedRateLimiter[ctrl.Request]) requestQueue {
			return keepsBackoff{q.requests}
		},
	}
}

// keepsBackoff is a queue whose backoff controller-runtime cannot reset.
//
// controller-runtime calls Forget whenever a reconcile returns no error. A request that was only postponed, because its
// user's workers were busy, returns no error either. During an outage, the requests of a user with many objects
// postpone each other, so they would never back off.
type keepsBackoff struct{ requestQueue }

// Forget does nothing. reconcileWithinShare resets the backoff instead.
func (keepsBackoff) Forget(ctrl.Request) {}

// Complete registers the controller that b describes.
func (q *Queue) Complete(b *builder.Builder, r reconcile.Reconciler) error {
	postponed := informers.OnceSynced(r, q.needed...)
	err := b.Complete(reconcile.Func(func(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
		if q.awaitsList(req.Namespace) {
			return postponed.Reconcile(ctx, req)
		}
		return q.reconcileWithinShare(ctx, r, req)
	}))
	if err != nil {
		return fmt.Errorf("setting up the reconciler %q: %w", q.name, err)
	}
	return nil
}

// reconcileWithinShare calls r, or frees the worker and postpones the request until another one of its user has ended.
func (q *Queue) reconcileWithinShare(ctx context.Context, r reconcile.Reconciler, req ctrl.Request) (ctrl.Result, error) {
	who := user{namespace: req.Namespace, name: q.userOf(req)}
	if !q.shares.start(who, req) {
		return ctrl.Result{}, nil
	}
	defer func() {
		for _, resumed := range q.shares.finish(who) {
			q.Add(resumed)
		}
	}()
	result, err := r.Reconcile(ctx, req)
	if err == nil {
		q.requests.Forget(req)
	}
	return result, err
}

func (q *Queue) awaitsList(namespace string) bool {
	return slices.ContainsFunc(q.needed, func(set informers.Set) bool { return set.Covers(namespace) && !set.Synced(namespace) })
}

// feed moves the requests of a backlog into the queue, one at a time, until ctx is canceled.
func (q *Queue) feed(ctx context.Context, from backlog, interval time.Duration) {
	context.AfterFunc(ctx, from.ShutDown)
	isEmpty := func(context.Context) (bool, error) { return q.requests.Len() == 0 && !q.shares.anyWaiting(), nil }
	for {
		req, isShutDown := from.Get()
		if isShutDown {
			return
		}
		from.Done(req)
		if q.awaitsList(req.Namespace) { // in the queue, all such requests would become due together
			from.AddAfter(req, time.Second)
			continue
		}
		_ = wait.PollUntilContextTimeout(ctx, interval, maxYield, false, isEmpty)
		if ctx.Err() != nil {
			return
		}
		q.Add(req)
	}
}

// Handler returns an event handler that enqueues the requests to which an object maps. Those of an informer's first
// list go into the backlog.
func (q *Queue) Handler(requestsFor func(client.Object) []ctrl.Request) handler.EventHandler {
	return Events(func(o client.Object, isInitial bool) {
		for _, req := range requestsFor(o) {
			if isInitial {
				q.AddSoon(req, 0)
			} else {
				q.Add(req)
			}
		}
	})
}

// Events returns an event handler that calls changed with each version of an object that an event contains. isInitial is
// true for the objects of an informer's first list. A later list reports only the objects that have changed.
func Events(changed func(o client.Object, isInitial bool)) handler.Funcs {
	return handler.Funcs{
		CreateFunc: func(_ context.Context, e event.CreateEvent, _ requestQueue) { changed(e.Object, e.IsInInitialList) },
		DeleteFunc: func(_ context.Context, e event.DeleteEvent, _ requestQueue) { changed(e.Object, false) },
		UpdateFunc: func(_ context.Context, e event.UpdateEvent, _ requestQueue) {
			if e.ObjectOld.GetResourceVersion() != e.ObjectNew.GetResourceVersion() {
				changed(e.ObjectOld, false)
				changed(e.ObjectNew, false)
			}
		},
	}
}

// Request returns the request with this namespace and name.
func Request(namespace, name string) ctrl.Request {
	return ctrl.Request{NamespacedName: client.ObjectKey{Namespace: namespace, Name: name}}
}

// RequestFor returns the request that reconciles an object.
func RequestFor(o metav1.Object) ctrl.Request { return Request(o.GetNamespace(), o.GetName()) }
