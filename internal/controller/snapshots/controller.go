// Package snapshots is the controller for MountSnapshots and Workspaces. A snapshot goes through these steps:
//
//  1. If its MountPolicy and its author allow it, the object gets status.podUID and status.copyID, which tie it
//     to one Pod, and to one writable copy of its user.
//  2. Its directory is created on the shared claim (package snapshotdir). Under a limit on stored bytes, that waits
//     until the size of the user's other directories is final, and the request gets the rest as its maximum.
//  3. A request is added to the Pod's annotation. The agent writes the file, and reports in another annotation.
//  4. The progress, and then the result, are copied to the object's status.
//  5. requestReconciler removes the request. After a failure, the directory is removed too.
//  6. When the object is gone, collectGarbage removes the directory. There is no finalizer (docs/adr/0037).
//
// If no Pod has its workspace, the controller writes the file in place of steps 3 to 5. A workspace gets its directory
// and loses it in the same way, and is charged in advance.
//
// Nothing is kept only in memory and every step can be repeated, so the controller may be killed at any point.
//
// The informers only trigger reconciles. Decisions are based on reads from the API server: from an outdated
// object the controller would request a finished snapshot again, and from an outdated Pod it would report
// a failure, which is final.
package snapshots

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/record"
	"k8s.io/client-go/util/workqueue"
	"k8s.io/utils/clock"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
	"sigs.k8s.io/controller-runtime/pkg/source"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

const (
	// workers exceeds maxClaimCalls, so that a slow claim leaves some for the snapshots in progress.
	workers = 16

	// inProgressByPod indexes the snapshots that are in progress by the name of their Pod.
	inProgressByPod = "status.podName"
)

// Config configures the controller.
type Config struct {
	// Names are the keys of the annotations and of the gateway label.
	Names grant.Names
	// Namespaces are the served namespaces; none means all.
	Namespaces []string
	// Root is where snapshotdir.Root of the shared claim is mounted.
	Root string

	AuditLog *slog.Logger
	Events   record.EventRecorder // nil emits none
	Metrics  prometheus.Registerer
	Clock    clock.PassiveClock
}

// cluster is the reconcilers' access to the API server.
type cluster struct {
	names  grant.Names
	reader client.Reader // uncached
	cache  client.Reader // has the MountSnapshots and Workspaces
	writer client.Client
}

// shared is what the reconcilers have in common.
type shared struct {
	cluster
	store    *store
	auditLog *slog.Logger
	events   record.EventRecorder
	clock    clock.PassiveClock

	charged sync.Map   // the bytes of each workspace by its client.ObjectKey, which the cache may not show yet
	mergeMu sync.Mutex // held during a layer.Merge, whose tables may take a quarter of the default memory limit
}

type queue = workqueue.TypedRateLimitingInterface[ctrl.Request]

// SetupWithManager registers the reconcilers. The manager's cache must be limited to cfg.Namespaces.
func SetupWithManager(mgr ctrl.Manager, cfg Config) error {
	err := mgr.GetFieldIndexer().IndexField(context.Background(), &v1alpha1.MountSnapshot{}, inProgressByPod, func(o client.Object) []string {
		if s := o.(*v1alpha1.MountSnapshot); !s.Done() {
			return []string{s.Status.PodName}
		}
		return nil
	})
	if err != nil {
		return err
	}
	// Not in the manager's cache: a namespace that is being deleted loses the Role for its Pods.
	pods, err := informers.AddMetadata(mgr, cfg.Namespaces, corev1.SchemeGroupVersion.WithResource("pods"), cfg.Names.Label, cfg.Names.SnapshotRequests, cfg.Names.Mounts)
	if err != nil {
		return err
	}
	c := cluster{names: cfg.Names, reader: mgr.GetAPIReader(), cache: mgr.GetCache(), writer: mgr.GetClient()}

	snapshots := ctrl.NewControllerManagedBy(mgr).Named("snapshots").For(&v1alpha1.MountSnapshot{}).
		WithOptions(access.TakeTurns(options(), c.cache, &v1alpha1.MountSnapshot{}))
	pods.Watch(snapshots, handler.EnqueueRequestsFromMapFunc(func(ctx context.Context, pod client.Object) (requests []ctrl.Request) {
		var list v1alpha1.MountSnapshotList
		_ = mgr.GetCache().List(ctx, &list, client.InNamespace(pod.GetNamespace()), client.MatchingFields{inProgressByPod: pod.GetName()}) // fails only at shutdown
		for i := range list.Items {
			requests = append(requests, ctrl.Request{NamespacedName: client.ObjectKeyFromObject(&list.Items[i])})
		}
		return requests
	}))

	workspaces := ctrl.NewControllerManagedBy(mgr).Named("workspaces").For(&v1alpha1.Workspace{}).
		WithOptions(access.TakeTurns(options(), c.cache, &v1alpha1.Workspace{}))
	pods.Watch(workspaces, handler.EnqueueRequestsFromMapFunc(func(_ context.Context, pod client.Object) (requests []ctrl.Request) {
		for name := range c.workspacesOf(pod) {
			requests = append(requests, ctrl.Request{NamespacedName: client.ObjectKey{Namespace: pod.GetNamespace(), Name: name}})
		}
		return requests
	}))

	requests := ctrl.NewControllerManagedBy(mgr).Named("requests").WithOptions(options()).
		Watches(&v1alpha1.Workspace{}, handler.EnqueueRequestsFromMapFunc(func(_ context.Context, o client.Object) []ctrl.Request {
			return []ctrl.Request{{NamespacedName: client.ObjectKey{Namespace: o.GetNamespace(), Name: o.(*v1alpha1.Workspace).Status.PodName}}}
		})).
		Watches(&v1alpha1.MountSnapshot{}, handler.EnqueueRequestsFromMapFunc(func(_ context.Context, o client.Object) []ctrl.Request {
			return []ctrl.Request{{NamespacedName: podKey(o.(*v1alpha1.MountSnapshot))}}
		}))
	pods.Watch(requests, handler.EnqueueRequestsFromMapFunc(func(_ context.Context, pod client.Object) []ctrl.Request {
		if pod.GetAnnotations()[cfg.Names.SnapshotRequests] == "" {
			return nil
		}
		return []ctrl.Request{{NamespacedName: client.ObjectKeyFromObject(pod)}}
	}))

	onDelete := handler.Funcs{DeleteFunc: func(_ context.Context, _ event.DeleteEvent, q queue) { q.Add(ctrl.Request{}) }}
	garbage := ctrl.NewControllerManagedBy(mgr).Named("garbage").WithOptions(options()).
		Watches(&v1alpha1.MountSnapshot{}, onDelete).Watches(&v1alpha1.Workspace{}, onDelete).
		WatchesRawSource(source.Func(func(_ context.Context, q queue) error { // at startup
			q.Add(ctrl.Request{})
			return nil
		}))

	r := &shared{cluster: c, store: &store{root: cfg.Root, timeout: claimTimeout}, auditLog: cfg.AuditLog, events: cfg.Events, clock: cfg.Clock}
	return errors.Join(snapshots.Complete(&snapshotReconciler{r}), workspaces.Complete(&workspaceReconciler{r}), requests.Complete(&requestReconciler{c}),
		garbage.Complete(reconcile.Func(r.collectGarbage)), cfg.Metrics.Register(prometheus.CollectorFunc(r.collectMetrics)))
}

// options caps the retry backoff, so that work resumes soon after an outage of the claim.
func options() controller.Options {
	return controller.Options{
		MaxConcurrentReconciles: workers,
		RateLimiter:             workqueue.NewTypedItemExponentialFailureRateLimiter[ctrl.Request](5*time.Millisecond, 30*time.Second),
	}
}

// podKey has no name until the Pod has been selected.
func podKey(s *v1alpha1.MountSnapshot) client.ObjectKey {
	return client.ObjectKey{Namespace: s.Namespace, Name: s.Status.PodName}
}
