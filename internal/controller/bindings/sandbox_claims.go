package bindings

import (
	"context"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/controller/sandboxes"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
)

// claimTimeout limits one request for a SandboxClaim.
const claimTimeout = 5 * time.Second

// claimRef identifies a SandboxClaim. The zero value means no claim.
type claimRef struct {
	name string
	uid  types.UID
	// released is true if the claim is deleted or no longer owns the Pod. A MountBinding that names it may then be meant
	// for another Pod.
	released bool
}

// addClaimInformers sets s.sandboxes and s.sandboxClaims.
func (s *shared) addClaimInformers() (err error) {
	strip := func(o any) (any, error) { return agentsandbox.Strip(o.(metav1.Object)), nil }
	s.sandboxes, err = s.Cache.Add(informers.Resource{
		Name: agentsandbox.Sandboxes().GroupVersionResource(), Example: &metav1.PartialObjectMetadata{}, Optional: true, Transform: strip,
		Index: sandboxes.PoolOf,
	})
	if err != nil {
		return fmt.Errorf("watching Sandboxes: %w", err)
	}
	s.sandboxClaims, err = s.Cache.Add(informers.Resource{
		Name: agentsandbox.Claims().GroupVersionResource(), Example: &unstructured.Unstructured{}, Optional: true, Transform: strip,
	})
	if err != nil {
		return fmt.Errorf("watching SandboxClaims: %w", err)
	}
	return nil
}

func (s *shared) claimsSynced(namespace string) bool {
	return s.sandboxes.Synced(namespace) && s.sandboxClaims.Synced(namespace)
}

// claimReconciler finds the SandboxClaim that owns each Pod, from the informers' caches. It remembers the claim, because
// a Pod outlives it. A cache that is behind can delay the result, but not make it wrong: agent-sandbox assigns a
// Sandbox to a claim only once, with an optimistic lock.
type claimReconciler struct {
	*shared
	started time.Time
}

// SetupWithManager registers the reconciler.
func (r *claimReconciler) SetupWithManager(mgr ctrl.Manager) error {
	r.started = r.Clock.Now()
	// This queue need not be fair: an event adds only one Pod to it, and a reconcile reads only the cache.
	b := ctrl.NewControllerManagedBy(mgr).Named("claims").WithOptions(controllerOptions(podWorkers))
	r.Pods.Watch(b, &handler.EnqueueRequestForObject{})
	toPod := func(podName func(metav1.Object) string) handler.Funcs {
		return enqueue(func(_ context.Context, o client.Object) []ctrl.Request {
			return []ctrl.Request{{NamespacedName: client.ObjectKey{Namespace: o.GetNamespace(), Name: podName(o)}}}
		})
	}
	r.sandboxes.Watch(b, toPod(agentsandbox.PodName))
	r.sandboxClaims.Watch(b, toPod(r.podNamedBy))
	return b.Complete(r.onceSynced(r))
}

// podNamedBy returns the name of the only Pod that a claim can own, or "".
func (s *shared) podNamedBy(claim metav1.Object) string {
	if sandbox, exists := s.sandboxes.Get(claim.GetNamespace(), agentsandbox.SandboxName(claim)).(metav1.Object); exists {
		return agentsandbox.PodName(sandbox)
	}
	return ""
}

// Reconcile records the claim of a Pod that has the claim label. The label alone proves nothing, because any
// account that may label the Pod can set it.
func (r *claimReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var pod corev1.Pod
	if err := r.client.Get(ctx, req.NamespacedName, &pod); err != nil {
		r.claims.delete(req.NamespacedName)
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	label := types.UID(pod.Labels[agentsandbox.ClaimUIDLabel])
	if label == "" {
		return ctrl.Result{}, nil
	}
	if !r.claimsSynced(pod.Namespace) {
		// The end of the initial list causes no event. Poll, and less often the longer it takes.
		interval := min(max(r.Clock.Since(r.started)/4, 10*time.Millisecond), time.Second)
		return ctrl.Result{RequeueAfter: interval}, nil
	}
	previous, known := r.claims.get(&pod)
	_, owner, err := agentsandbox.Owners(ctx, r.getCached, &pod)
	if err != nil {
		return ctrl.Result{}, fmt.Errorf("finding the Pod's SandboxClaim: %w", err)
	}
	var claim claimRef // It stays empty if a new owner does not match the label.
	switch {
	case owner == nil || owner.GetUID() == previous.uid:
		claim = previous
	case owner.GetUID() == label:
		claim = claimRef{name: owner.GetName(), uid: label}
	}
	claim.released = owner == nil || claim.isDeleted(owner)
	if !known || claim != previous {
		r.claims.set(&pod, claim)
		r.notifyAll(ctx, []corev1.Pod{pod})
	}
	return ctrl.Result{}, nil
}

// isDeleted reports whether the object that has the claim's name is another claim, or is being deleted.
func (c claimRef) isDeleted(named metav1.Object) bool {
	return named.GetUID() != c.uid || named.GetDeletionTimestamp() != nil
}

// getCached is an agentsandbox.GetFunc.
func (r *claimReconciler) getCached(_ context.Context, resource agentsandbox.Resource, namespace, name string) (*unstructured.Unstructured, error) {
	o := r.sandboxes.Get(namespace, name)
	if resource == agentsandbox.Claims() {
		o = r.sandboxClaims.Get(namespace, name)
	}
	if o == nil {
		return nil, nil
	}
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(o)
	return &unstructured.Unstructured{Object: fields}, err
}

// claimOf returns a Pod's claim from memory. known is false until claimReconciler has looked it up.
func (s *shared) claimOf(pod *corev1.Pod) (claim claimRef, known bool) {
	if pod.Labels[agentsandbox.ClaimUIDLabel] == "" {
		return claimRef{}, true
	}
	return s.claims.get(pod)
}

// claimDeleted asks the API server whether a claim was deleted or is being deleted.
func (s *shared) claimDeleted(ctx context.Context, namespace string, claim claimRef) (bool, error) {
	named, err := s.getLive(ctx, claimType(), client.ObjectKey{Namespace: namespace, Name: claim.name})
	return err == nil && claim.isDeleted(named), err
}

func claimType() metav1.TypeMeta {
	return metav1.TypeMeta{APIVersion: agentsandbox.Claims().APIVersion, Kind: agentsandbox.ClaimKind}
}

// getLive reads an object's metadata from the API server. The result is empty if the object was deleted or is being
// deleted, and after an error.
func (s *shared) getLive(ctx context.Context, kind metav1.TypeMeta, key client.ObjectKey) (metav1.Object, error) {
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	o := &metav1.PartialObjectMetadata{TypeMeta: kind}
	switch err := s.apiReader.Get(ctx, key, o); {
	case apierrors.IsNotFound(err), meta.IsNoMatchError(err), o.DeletionTimestamp != nil:
		return &metav1.ObjectMeta{}, nil
	case err != nil:
		return &metav1.ObjectMeta{}, fmt.Errorf("getting the %s %s: %w", kind.Kind, key.Name, err)
	}
	return o, nil
}
