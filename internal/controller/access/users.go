package access

import (
	"context"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/util/workqueue"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// Of returns the policy and the user of one of our custom resources, or of a bridge's Secret, given as its metadata.
// For any other value it returns the zero value.
func Of(o any) v1alpha1.Access {
	switch o := o.(type) {
	case *v1alpha1.MountBinding:
		return o.Spec.Access
	case *v1alpha1.MountSnapshot:
		return o.Spec.Access
	case *v1alpha1.Workspace:
		return o.Spec.Access
	case *v1alpha1.MountExport:
		return o.Spec.Access
	case *v1alpha1.RetainedData:
		if o.IsInOwnNamespace() {
			return o.Data.Owner.Access()
		}
	case *metav1.PartialObjectMetadata:
		return v1alpha1.Access{Author: &v1alpha1.Author{Name: o.Annotations[v1alpha1.AuthorAnnotation]}}
	}
	return v1alpha1.Access{}
}

// TakeTurns returns options with a fair queue: it serves namespaces in turn, and within each namespace its users in
// turn. One user's flood of objects then delays no other user, and a flood from many accounts delays no other
// namespace. To find the user of a request, it reads an object of the type of example from cache.
func TakeTurns(o controller.Options, cache client.Reader, example client.Object) controller.Options {
	userOf := func(req reconcile.Request) string {
		found := example.DeepCopyObject().(client.Object)
		_ = cache.Get(context.Background(), req.NamespacedName, found, client.UnsafeDisableDeepCopy) // deleted objects share a turn
		return Of(found).UserName()
	}
	return TakeTurnsBy(o, userOf)
}

// TakeTurnsBy returns options with a fair queue whose requests belong to the users that userOf names. The queue calls
// userOf under its lock, so userOf must not block.
func TakeTurnsBy(o controller.Options, userOf func(reconcile.Request) string) controller.Options {
	o.NewQueue = func(name string, limiter workqueue.TypedRateLimiter[reconcile.Request]) workqueue.TypedRateLimitingInterface[reconcile.Request] {
		return NewFairQueue(name, limiter, userOf)
	}
	return o
}

// NewFairQueue returns a queue that serves namespaces in turn, and within each namespace the users that userOf names.
func NewFairQueue(name string, limiter workqueue.TypedRateLimiter[reconcile.Request], userOf func(reconcile.Request) string) workqueue.TypedRateLimitingInterface[reconcile.Request] {
	plain := workqueue.NewTypedWithConfig(workqueue.TypedQueueConfig[reconcile.Request]{Name: name, Queue: newNamespaceTurns(userOf)})
	delaying := workqueue.NewTypedDelayingQueueWithConfig(workqueue.TypedDelayingQueueConfig[reconcile.Request]{Name: name, Queue: plain})
	return workqueue.NewTypedRateLimitingQueueWithConfig(limiter, workqueue.TypedRateLimitingQueueConfig[reconcile.Request]{DelayingQueue: delaying})
}

type queue = workqueue.Queue[reconcile.Request]

func newNamespaceTurns(userOf func(reconcile.Request) string) *turnQueue {
	namespaceOf := func(req reconcile.Request) string { return req.Namespace }
	return newTurnQueue(namespaceOf, func() queue { return newTurnQueue(userOf, workqueue.DefaultQueue[reconcile.Request]) })
}

// turnQueue keeps a queue for each key, and serves them in turn. It is a workqueue.Queue, whose caller holds a lock.
type turnQueue struct {
	keyOf    func(reconcile.Request) string
	newQueue func() queue
	byKey    map[string]queue // none is empty
	turns    []string         // the keys of byKey
	length   int
}

func newTurnQueue(keyOf func(reconcile.Request) string, newQueue func() queue) *turnQueue {
	return &turnQueue{keyOf: keyOf, newQueue: newQueue, byKey: map[string]queue{}}
}

func (q *turnQueue) Touch(reconcile.Request) {}

func (q *turnQueue) Len() int { return q.length }

func (q *turnQueue) Push(req reconcile.Request) {
	key := q.keyOf(req)
	if q.byKey[key] == nil {
		q.byKey[key] = q.newQueue()
		q.turns = append(q.turns, key)
	}
	q.byKey[key].Push(req)
	q.length++
}

func (q *turnQueue) Pop() reconcile.Request {
	key := q.turns[0]
	q.turns = q.turns[1:]
	req := q.byKey[key].Pop()
	q.length--
	if q.byKey[key].Len() > 0 {
		q.turns = append(q.turns, key)
	} else {
		delete(q.byKey, key)
	}
	return req
}
