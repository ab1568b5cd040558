package bindings

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
)

// reusableName returns the name by which an object selects a claim or a Pod, or "" if it has none or also gives a UID.
func reusableName(o *v1alpha1.MountBinding) string {
	if o.Spec.Pods.UID != "" {
		return ""
	}
	return cmp.Or(o.Spec.Pods.SandboxClaim, o.Spec.Pods.Name)
}

// boundClaim returns the only SandboxClaim whose Pods an object may select, or the zero value if that is not decided.
// It is the claim that was created for a sandbox, or that owns the object, or else the first that its name has selected.
func boundClaim(o *v1alpha1.MountBinding) v1alpha1.BoundClaim {
	if o.Spec.Sandbox != nil {
		return o.Status.Claim
	}
	if i := slices.IndexFunc(o.OwnerReferences, isClaim); i >= 0 && o.Spec.Pods.SandboxClaim != "" {
		return v1alpha1.BoundClaim{Name: o.Spec.Pods.SandboxClaim, UID: o.OwnerReferences[i].UID}
	}
	if o.Status.Claim.Name != reusableName(o) { // an edit has named another claim or Pod
		return v1alpha1.BoundClaim{}
	}
	return o.Status.Claim
}

// admitsClaim reports whether an object may apply to a Pod of the claim with this UID, which is "" for no claim.
func admitsClaim(o *v1alpha1.MountBinding, uid types.UID) bool {
	if bound := boundClaim(o).UID; bound != "" {
		return bound == uid
	}
	return o.Spec.Sandbox == nil
}

// isUnbound reports whether an object would apply to whichever claim takes a name.
func isUnbound(o *v1alpha1.MountBinding) bool {
	return o.Spec.Sandbox == nil && reusableName(o) != "" && boundClaim(o).UID == ""
}

func claimLabelOf(pod metav1.Object) types.UID {
	return types.UID(pod.GetLabels()[agentsandbox.ClaimUIDLabel])
}

// awaitsBinder reports whether a claim's Pod has a new mount of an unbound object. The mount waits until the object's
// status has the claim, so that no crash can leave a binding that has served one claim free for the next.
func (s *shared) awaitsBinder(pod *corev1.Pod, desired []desiredMount) bool {
	current := s.managedMounts(pod)
	mustWait := func(m desiredMount) bool { return isUnbound(m.spec.object) && !containsMount(current, m.Mount) }
	return claimLabelOf(pod) != "" && slices.ContainsFunc(desired, mustWait)
}

// claimBinder records in the status of an unbound MountBinding the SandboxClaim that it selects. Another user can take
// the name of a deleted claim, which is also the name of its Pod unless that came from a warm pool.
type claimBinder struct{ *shared }

// SetupWithManager registers the reconciler.
func (r *claimBinder) SetupWithManager(mgr ctrl.Manager) error {
	b := ctrl.NewControllerManagedBy(mgr).Named("claim-binder").
		WithOptions(access.TakeTurns(controllerOptions(podWorkers), r.client, &v1alpha1.MountBinding{}))
	ifUnbound := func(ctx context.Context, o client.Object) []ctrl.Request {
		if !isUnbound(o.(*v1alpha1.MountBinding)) {
			return nil
		}
		return mapToSelf(ctx, o)
	}
	selecting := func(ctx context.Context, namespace string, pods v1alpha1.PodSelector) []ctrl.Request {
		return r.mapObjects(ctx, ifUnbound, client.InNamespace(namespace), client.MatchingFields{objectsBySelector: selectorKey(pods)})
	}
	r.Bindings.Watch(b, handler.EnqueueRequestsFromMapFunc(ifUnbound))
	r.sandboxClaims.Watch(b, handler.EnqueueRequestsFromMapFunc(func(ctx context.Context, claim client.Object) []ctrl.Request {
		return selecting(ctx, claim.GetNamespace(), v1alpha1.PodSelector{SandboxClaim: claim.GetName()})
	}))
	r.Pods.Watch(b, enqueue(func(ctx context.Context, pod client.Object) []ctrl.Request {
		return selecting(ctx, pod.GetNamespace(), v1alpha1.PodSelector{Name: pod.GetName()})
	}))
	return b.Complete(r.onceSynced(r))
}

// Reconcile binds an object to the claim that it selects, if there is one.
func (r *claimBinder) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var o v1alpha1.MountBinding
	if err := r.client.Get(ctx, req.NamespacedName, &o); err != nil || !isUnbound(&o) {
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	uid, err := r.selectedClaim(ctx, &o)
	if err != nil || uid == "" {
		return ctrl.Result{}, err
	}
	o.Status.Claim = v1alpha1.BoundClaim{Name: reusableName(&o), UID: uid}
	err = r.client.Status().Update(ctx, &o)
	isOutdated := apierrors.IsConflict(err) || apierrors.IsNotFound(err) // an event follows
	if err != nil && !isOutdated {
		return ctrl.Result{}, fmt.Errorf("recording the SandboxClaim: %w", err)
	}
	return ctrl.Result{}, nil
}

// selectedClaim returns the UID of the claim that an object names, or whose Pod it names, or "". The caches only show
// when to ask the API server, because they may still have a deleted claim although the object is meant for the next.
func (r *claimBinder) selectedClaim(ctx context.Context, o *v1alpha1.MountBinding) (types.UID, error) {
	key := client.ObjectKey{Namespace: o.Namespace, Name: reusableName(o)}
	if o.Spec.Pods.SandboxClaim != "" {
		if r.sandboxClaims.Get(key.Namespace, key.Name) == nil {
			return "", nil
		}
		claim, err := r.getLive(ctx, claimType(), key)
		return claim.GetUID(), err
	}
	var cached corev1.Pod
	if err := r.client.Get(ctx, key, &cached, readOnly); err != nil || claimLabelOf(&cached) == "" {
		return "", client.IgnoreNotFound(err)
	}
	pod, err := r.getLive(ctx, metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"}, key)
	return claimLabelOf(pod), err
}
