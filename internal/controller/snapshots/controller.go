// Package snapshots is the controller for MountSnapshots and Workspaces. A snapshot goes through these steps:
//
//  1. If its MountPolicy and its author allow it, the object gets status.podUID and status.copyID, which tie it
//     to one Pod, and to one writable copy of its user.
//  2. Its directory is created on the shared volume (package snapshotdir). Under a limit on stored bytes, that waits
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
	// Cache creates the informers of the served namespaces.
	Cache *informers.Cache
	// Root is where snapshotdir.Root of the shared volume is mounted.
	Root string
	// NamespaceStored is how many bytes all authors of a namespace may store together.
	NamespaceStored int64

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

	namespaceStored int64 // see Config

	charged sync.Map // the bytes of each workspace by its client.ObjectKey, which the cache may not show yet
	merges  mergeTurns
}

type queue = workqueue.TypedRateLimitingInterface[ctrl.Request]

// watched holds the informers.
type watched struct{ snapshots, workspaces, pods informers.Set }

func addInformers(cfg Config) (watched, error) {
	var w watched
	var snapshotsErr, workspacesErr, podsErr error
	w.snapshots, snapshotsErr = cfg.Cache.Add(informers.Custom("mountsnapshots", &v1alpha1.MountSnapshot{}))
	w.workspaces, workspacesErr = cfg.Cache.Add(informers.Custom("workspaces", &v1alpha1.Workspace{}))
	w.pods, podsErr = cfg.Cache.Add(informers.Metadata(corev1.SchemeGroupVersion.WithResource("pods"), cfg.Names.Label, cfg.Names.SnapshotRequests, cfg.Names.Mounts))
	if err := errors.Join(snapshotsErr, workspacesErr, podsErr); err != nil {
		return watched{}, err
	}
	err := w.snapshots.AddIndex(inProgressByPod, func(o client.Object) []string {
		if s := o.(*v1alpha1.MountSnapshot); !s.Done() {
			return []string{s.Status.PodName}
		}
		return nil
	})
	return w, err
}

// onceSynced postpones the requests of a namespace until what its users store can be counted. It does not wait for the
// Pods: a namespace that is being deleted loses the Role for them.
func (w watched) onceSynced(r reconcile.Reconciler) reconcile.Reconciler {
	return informers.OnceSynced(r, w.snapshots, w.workspaces)
}

// SetupWithManager registers the reconcilers.
func SetupWithManager(mgr ctrl.Manager, cfg Config) error {
	w, err := addInformers(cfg)
	if err != nil {
		return err
	}
	reader, err := cfg.Cache.APIReader()
	if err != nil {
		return err
	}
	r := &shared{
		cluster: cluster{names: cfg.Names, reader: reader, cache: informers.NewClient(mgr.GetClient(), w.snapshots, w.workspaces), writer: mgr.GetClient()},
		store:   &store{root: cfg.Root, timeout: claimTimeout}, auditLog: cfg.AuditLog, events: cfg.Events, clock: cfg.Clock, namespaceStored: cfg.NamespaceStored,
	}
	return errors.Join(
		r.setUpSnapshots(mgr, w), r.setUpWorkspaces(mgr, w), r.setUpRequests(mgr, w), r.setUpGarbageCollection(mgr, w),
		cfg.Metrics.Register(prometheus.CollectorFunc(r.collectMetrics)),
	)
}

func (r *shared) setUpSnapshots(mgr ctrl.Manager, w watched) error {
	b := ctrl.NewControllerManagedBy(mgr).Named("snapshots").WithOptions(access.TakeTurns(options(), r.cache, &v1alpha1.MountSnapshot{}))
	w.snapshots.Watch(b, &handler.EnqueueRequestForObject{})
	w.pods.Watch(b, handler.EnqueueRequestsFromMapFunc(func(ctx context.Context, pod client.Object) (requests []ctrl.Request) {
		var list v1alpha1.MountSnapshotList
		// This fails only until the snapshots are listed, and each of them is reconciled then.
		_ = r.cache.List(ctx, &list, client.InNamespace(pod.GetNamespace()), client.MatchingFields{inProgressByPod: pod.GetName()})
		for i := range list.Items {
			requests = append(requests, ctrl.Request{NamespacedName: client.ObjectKeyFromObject(&list.Items[i])})
		}
		return requests
	}))
	return b.Complete(w.onceSynced(&snapshotReconciler{r}))
}

func (r *shared) setUpWorkspaces(mgr ctrl.Manager, w watched) error {
	b := ctrl.NewControllerManagedBy(mgr).Named("workspaces").WithOptions(access.TakeTurns(options(), r.cache, &v1alpha1.Workspace{}))
	w.workspaces.Watch(b, &handler.EnqueueRequestForObject{})
	w.pods.Watch(b, handler.EnqueueRequestsFromMapFunc(func(_ context.Context, pod client.Object) (requests []ctrl.Request) {
		for name := range r.workspacesOf(pod) {
			requests = append(requests, ctrl.Request{NamespacedName: client.ObjectKey{Namespace: pod.GetNamespace(), Name: name}})
		}
		return requests
	}))
	return b.Complete(w.onceSynced(&workspaceReconciler{r}))
}

func (r *shared) setUpRequests(mgr ctrl.Manager, w watched) error {
	b := ctrl.NewControllerManagedBy(mgr).Named("requests").WithOptions(options())
	w.workspaces.Watch(b, handler.EnqueueRequestsFromMapFunc(func(_ context.Context, o client.Object) []ctrl.Request {
		return []ctrl.Request{{NamespacedName: client.ObjectKey{Namespace: o.GetNamespace(), Name: o.(*v1alpha1.Workspace).Status.PodName}}}
	}))
	w.snapshots.Watch(b, handler.EnqueueRequestsFromMapFunc(func(_ context.Context, o client.Object) []ctrl.Request {
		return []ctrl.Request{{NamespacedName: podKey(o.(*v1alpha1.MountSnapshot))}}
	}))
	w.pods.Watch(b, handler.EnqueueRequestsFromMapFunc(func(_ context.Context, pod client.Object) []ctrl.Request {
		if pod.GetAnnotations()[r.names.SnapshotRequests] == "" {
			return nil
		}
		return []ctrl.Request{{NamespacedName: client.ObjectKeyFromObject(pod)}}
	}))
	return b.Complete(&requestReconciler{r.cluster})
}

// setUpGarbageCollection collects after each deletion, and after the first list of each namespace, because an earlier
// deletion causes no event.
func (r *shared) setUpGarbageCollection(mgr ctrl.Manager, w watched) error {
	b := ctrl.NewControllerManagedBy(mgr).Named("garbage").WithOptions(options())
	for _, set := range []informers.Set{w.snapshots, w.workspaces} {
		set.Watch(b, handler.Funcs{DeleteFunc: func(_ context.Context, _ event.DeleteEvent, q queue) { q.Add(ctrl.Request{}) }})
		b.WatchesRawSource(source.Func(func(ctx context.Context, q queue) error {
			collect := set.OnSynced(func(context.Context, string) { q.Add(ctrl.Request{}) })
			go func() { _ = collect.Start(ctx) }() // it returns no error
			return nil
		}))
	}
	return b.Complete(reconcile.Func(r.collectGarbage))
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
