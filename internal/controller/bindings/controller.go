// Package bindings is the controller for MountBinding objects. It runs these reconcilers:
//
//   - grantReconciler writes the mounts of all objects that select a Pod into the Pod's grant
//     annotation, and revokes the ones that are no longer desired.
//   - statusReconciler writes an object's status from the ready annotations of its Pods. For a sandbox, it also runs
//     package sandboxes, which gets and ends that Pod.
//   - policyStatusReconciler writes the status of MountPolicies.
//   - bridgeSecretReconciler deletes the unused Secrets of bridges.
//   - restrictionReconciler writes MountRestrictions, by which admission limits the number of objects.
//   - credentialReconciler keeps STS sessions and bridge tokens in Secrets that the Pod owns.
//   - secretCopyReconciler keeps Pod-owned copies of the mountable Secrets that mounts name.
//   - templateReconciler creates, grows and corrects the Workspaces that mounts describe.
//   - claimReconciler looks up the SandboxClaim of a Pod.
//   - claimBinder ties a MountBinding to the first SandboxClaim that it selects.
//   - authorReconciler rechecks the rights of an object's author.
//
// The last six are separate so that their slow or failing calls never delay a revocation: the desired
// state is computed from the informer cache and from memory only (docs/design/tenancy.md#revocation).
//
// Each grant entry carries the name of its object, so the entries of a deleted object can still be found
// and revoked. MountBindings therefore need no finalizer (docs/design/tenancy.md#the-api). Revoking deletes no data, so
// an entry that is not allowed or cannot be resolved is simply left out.
package bindings

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	corev1 "k8s.io/api/core/v1"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/record"
	"k8s.io/client-go/util/workqueue"
	"k8s.io/utils/clock"
	"k8s.io/utils/lru"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/predicate"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
	"sigs.k8s.io/controller-runtime/pkg/source"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/contract/storeurl"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

// podWorkers is the number of workers of each reconciler whose requests are Pods.
const podWorkers = 16

// Config configures the reconcilers.
type Config struct {
	// Cache creates the other informers.
	Cache *informers.Cache
	// Pods has only the Pods with the gateway label, and Bindings the MountBindings.
	Pods, Bindings informers.Set

	// Names are the keys of the annotations and of the gateway label.
	Names grant.Names
	// Labels are the keys of the Pod labels that a source or a secret may reference.
	Labels []string
	// Roles are the names that a mount may use in its role field.
	Roles []string
	// EnabledKinds are the kinds that the agents can mount.
	EnabledKinds []grant.Kind
	// Namespaces are the served namespaces; none means all.
	Namespaces []string
	// CopySecrets lets mounts name Secrets with v1alpha1.MountableLabel.
	CopySecrets bool
	// Workspaces lets mounts name MountSnapshots and Workspaces.
	Workspaces bool
	// Store is the store's bucket, which no mount may overlap, or the zero value.
	Store storeurl.URL
	// StoreSecret is NAMESPACE/NAME of the Secret with the store's credentials, which is never copied, or empty.
	StoreSecret string
	// ReleaseNamespace holds the Leases that freeze Pods. If it is empty, no Pod is frozen.
	ReleaseNamespace string
	// NamespaceObjects is how many objects and Secrets of bridges all authors of a namespace may have together.
	NamespaceObjects int

	// RevocationGracePeriod is how long a Pod keeps revoked mounts after it or its claim was deleted.
	RevocationGracePeriod time.Duration
	// SecretRetention is how long a Secret is kept after its mount was unmounted, so that pending uploads
	// can finish.
	SecretRetention time.Duration
	// StatusDelay is the longest that Pod events are batched before an object's status is recomputed.
	StatusDelay time.Duration
	// WaitReportDelay is how long a wait must last before it is written to an object's status.
	WaitReportDelay time.Duration
	// ReplaceDelay is how long the mounts of a deleted object stay, in case it is being replaced.
	ReplaceDelay time.Duration
	// RecheckInterval is the longest time between two checks of an author's rights.
	RecheckInterval time.Duration

	Issuer   Issuer
	Secrets  corev1client.SecretsGetter // uncached
	AuditLog *slog.Logger
	Events   record.EventRecorder // nil emits none
	Metrics  prometheus.Registerer
	Clock    clock.PassiveClock
}

// shared holds the clients and the in-memory state that all reconcilers use.
type shared struct {
	Config

	client    client.Client // reads from the informer cache
	apiReader client.Reader // reads from the API server

	claims       objectMap[claimRef]                        // written by claimReconciler
	credentials  credentialStore                            // written by credentialReconciler
	secretCopies objectMap[map[secret.Copy]secretCopyState] // by the original's name; written by secretCopyReconciler
	authors      objectMap[authorReview]                    // written by authorReconciler
	templates    objectMap[map[string]templateProgress]     // by the template's digest; written by templateReconciler

	reservations reservations // written by grantReconciler
	growing      growingPods  // written by each reconciler that computes a desired state

	snapshots, workspaces    informers.Set // empty unless Config.Workspaces
	retained                 informers.Set // likewise
	policies, namespaces     informers.Set
	secrets, exports         informers.Set // only for counting
	sandboxes, sandboxClaims informers.Set

	decodedGrants *lru.Cache // from a Pod's UID to its decodedGrant

	// A change of the in-memory state causes no watch event, so its writer sends the affected Pods to these triggers.
	grantTrigger, statusTrigger, credentialTrigger, secretCopyTrigger, templateTrigger trigger
	// These take MountBindings, for a change that concerns even one without Pods.
	objectStatusTrigger, objectTemplateTrigger trigger
}

// SetupWithManager registers the reconcilers and their indexes.
func SetupWithManager(mgr ctrl.Manager, cfg Config) error {
	apiReader, err := cfg.Cache.APIReader()
	if err != nil {
		return fmt.Errorf("creating the uncached client: %w", err)
	}
	s := &shared{
		Config: cfg, client: informers.NewClient(mgr.GetClient(), cfg.Pods, cfg.Bindings), apiReader: apiReader,
		decodedGrants: lru.New(maxDecodedGrants),
	}
	for _, index := range s.indexes() {
		set := s.Bindings
		if _, isOfPods := index.object.(*corev1.Pod); isOfPods {
			set = s.Pods
		}
		if err := set.AddIndex(index.name, index.keys); err != nil {
			return fmt.Errorf("adding the index %s: %w", index.name, err)
		}
	}
	if err := errors.Join(s.addSnapshotInformers(mgr), s.addPolicyInformers(mgr), s.addClaimInformers(), s.addBridgeSecretInformer()); err != nil {
		return fmt.Errorf("adding the informers: %w", err)
	}
	return errors.Join(
		(&claimReconciler{shared: s}).SetupWithManager(mgr),
		(&claimBinder{shared: s}).SetupWithManager(mgr),
		(&authorReconciler{shared: s}).SetupWithManager(mgr),
		(&policyStatusReconciler{shared: s}).SetupWithManager(mgr),
		(&bridgeSecretReconciler{shared: s}).SetupWithManager(mgr),
		(&restrictionReconciler{shared: s}).SetupWithManager(mgr),
		(&grantReconciler{shared: s}).SetupWithManager(mgr),
		(&statusReconciler{shared: s}).SetupWithManager(mgr),
		(&credentialReconciler{shared: s}).SetupWithManager(mgr),
		(&templateReconciler{shared: s}).SetupWithManager(mgr),
		(&secretCopyReconciler{shared: s}).SetupWithManager(mgr),
	)
}

// controllerOptions caps the retry backoff at a minute, so that work resumes soon after a long outage.
func controllerOptions(workers int) controller.Options {
	return controller.Options{
		MaxConcurrentReconciles: workers,
		RateLimiter:             workqueue.NewTypedItemExponentialFailureRateLimiter[ctrl.Request](5*time.Millisecond, time.Minute),
	}
}

// podOptions returns the options of a reconciler whose requests are Pods. Users take turns, because one event can queue
// all Pods of a user, and another user's revocation must not wait for them.
func (s *shared) podOptions() controller.Options {
	return access.TakeTurnsBy(controllerOptions(podWorkers), s.userOfPod)
}

// userOfPod returns the ID of the user whose turn a Pod takes, or "" if the Pod has no user. It reads only the cache.
func (s *shared) userOfPod(req ctrl.Request) string {
	ctx := context.Background()
	var pod corev1.Pod
	if err := s.client.Get(ctx, req.NamespacedName, &pod, readOnly); err != nil {
		return ""
	}
	// The grant still names the user after their MountBinding has been deleted.
	for _, m := range s.managedMounts(&pod) {
		if isNamedUser(m.User) {
			return m.User
		}
	}
	objects, _ := s.objectsFor(ctx, &pod) // the reconcile reports the error
	for _, o := range objects {
		if o.Spec.UserName() != "" {
			return o.Spec.UserID()
		}
	}
	return ""
}

// reconcilePods returns the builder of a reconciler that gets a Pod whenever its desired state may have changed.
func (s *shared) reconcilePods(mgr ctrl.Manager, name string, t *trigger) *builder.Builder {
	b := ctrl.NewControllerManagedBy(mgr).Named(name).WithOptions(s.podOptions()).
		WatchesRawSource(t.source(&handler.EnqueueRequestForObject{}))
	s.Pods.Watch(b, &handler.EnqueueRequestForObject{})
	s.Bindings.Watch(b, enqueue(s.mapObjectToPods), ignoreStatusUpdates())
	s.watchPolicies(b, s.mapObjectToPods)
	s.watchSnapshots(b, s.mapObjectToPods)
	return b
}

// onceSynced postpones the requests of a namespace until its Pods and MountBindings have been listed. Before that,
// every binding would look deleted.
func (s *shared) onceSynced(r reconcile.Reconciler) reconcile.Reconciler {
	return informers.OnceSynced(r, s.Pods, s.Bindings)
}

// trigger sends events to a reconciler. It is nil if that reconciler is not running.
type trigger chan event.GenericEvent

// source creates the channel and returns it as a watch source.
func (t *trigger) source(h handler.EventHandler) source.Source {
	*t = make(trigger)
	return source.Channel(*t, h)
}

// send does nothing if the reconciler is not running.
func (t trigger) send(ctx context.Context, o client.Object) {
	if t == nil {
		return
	}
	select {
	case t <- event.GenericEvent{Object: o}:
	case <-ctx.Done():
	}
}

// notify sends an event for pod to each of the triggers.
func notify(ctx context.Context, pod *corev1.Pod, triggers ...trigger) {
	for _, t := range triggers {
		t.send(ctx, pod)
	}
}

// notifyAll reconciles everything that depends on the desired state of the Pods.
func (s *shared) notifyAll(ctx context.Context, pods []corev1.Pod) {
	for i := range pods {
		notify(ctx, &pods[i], s.grantTrigger, s.statusTrigger, s.credentialTrigger, s.secretCopyTrigger, s.templateTrigger)
	}
}

// ignoreStatusUpdates filters out the updates of a MountBinding that cannot change any Pod's mounts.
func ignoreStatusUpdates() predicate.Predicate {
	return predicate.Funcs{UpdateFunc: func(e event.UpdateEvent) bool {
		before, after := e.ObjectOld.(*v1alpha1.MountBinding), e.ObjectNew.(*v1alpha1.MountBinding)
		return specChanged(before, after) || boundClaim(before) != boundClaim(after)
	}}
}

// specChanged reports whether two cached versions of an object have different specs. An object that was recreated while
// the watch was down arrives as an update with a new UID, and a write to the status can turn one into a placeholder.
func specChanged(before, after client.Object) bool {
	isRecreated := before.GetUID() != after.GetUID()
	isEdited := before.GetGeneration() != after.GetGeneration()
	return isRecreated || isEdited || decode.Problem(before) != decode.Problem(after)
}

type queue = workqueue.TypedRateLimitingInterface[ctrl.Request]

// enqueue returns a handler that queues the requests from mapFunc. It ignores the initial list, because everything is
// reconciled at startup.
func enqueue(mapFunc handler.MapFunc) handler.Funcs {
	return enqueueAfter(func(ctrl.Request) time.Duration { return 0 }, mapFunc)
}

// enqueueAfter returns a handler that queues the requests from mapFunc after a delay, so that a burst of events causes
// one reconcile. It ignores the initial list.
func enqueueAfter(delay func(ctrl.Request) time.Duration, mapFunc handler.MapFunc) handler.Funcs {
	add := func(ctx context.Context, q queue, objects ...client.Object) {
		for _, o := range objects {
			for _, req := range mapFunc(ctx, o) {
				q.AddAfter(req, delay(req))
			}
		}
	}
	return handler.Funcs{
		CreateFunc: func(ctx context.Context, e event.CreateEvent, q queue) {
			if !e.IsInInitialList {
				add(ctx, q, e.Object)
			}
		},
		UpdateFunc:  func(ctx context.Context, e event.UpdateEvent, q queue) { add(ctx, q, e.ObjectOld, e.ObjectNew) },
		DeleteFunc:  func(ctx context.Context, e event.DeleteEvent, q queue) { add(ctx, q, e.Object) },
		GenericFunc: func(ctx context.Context, e event.GenericEvent, q queue) { add(ctx, q, e.Object) },
	}
}

// requeueAtFirst returns the result that reconciles again at the earliest of the deadlines, if there is one.
func (s *shared) requeueAtFirst(deadlines []time.Time) ctrl.Result {
	if len(deadlines) == 0 {
		return ctrl.Result{}
	}
	next := slices.MinFunc(deadlines, time.Time.Compare)
	return ctrl.Result{RequeueAfter: max(next.Sub(s.Clock.Now()), time.Millisecond)}
}

// mapToSelf is a handler.MapFunc from an object to itself.
func mapToSelf(_ context.Context, o client.Object) []ctrl.Request {
	return []ctrl.Request{requestFor(o)}
}

func requestFor(o client.Object) ctrl.Request {
	return ctrl.Request{NamespacedName: client.ObjectKeyFromObject(o)}
}
