package podmounts

import (
	"context"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
)

// claimTimeout limits one request for a Sandbox or a SandboxClaim.
const claimTimeout = 5 * time.Second

// claimRef identifies a SandboxClaim. The zero value means no claim.
type claimRef struct {
	name string
	uid  types.UID
}

// claimReconciler looks up the SandboxClaim of each Pod, and remembers it for the Pod's lifetime. A tenant
// controls what is looked up, so a slow or failing lookup must not block the other reconcilers.
type claimReconciler struct{ *shared }

// SetupWithManager registers the reconciler.
func (r *claimReconciler) SetupWithManager(mgr ctrl.Manager) error {
	return ctrl.NewControllerManagedBy(mgr).Named("claims").For(&corev1.Pod{}).
		WithOptions(controllerOptions(podWorkers)).
		Complete(r)
}

// Reconcile looks up the claim of a Pod that has the claim label, until it has found one.
func (r *claimReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var pod corev1.Pod
	if err := r.client.Get(ctx, req.NamespacedName, &pod); err != nil {
		r.claims.delete(req.NamespacedName)
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	previous, known := r.claimOf(&pod)
	if previous.name != "" || pod.Labels[agentsandbox.ClaimUIDLabel] == "" {
		return ctrl.Result{}, nil
	}
	claim, err := r.lookUp(ctx, &pod)
	if err != nil {
		return ctrl.Result{}, err
	}
	if !known || claim != previous {
		r.claims.set(&pod, claim)
		notify(ctx, &pod, r.grantTrigger, r.statusTrigger, r.credentialTrigger, r.copyTrigger)
	}
	if claim.name != "" || isTerminating(&pod) {
		return ctrl.Result{}, nil
	}
	// The claim may name the Sandbox later. Claims are not watched, so poll. The interval grows with the
	// Pod's age, but is capped because a Pod may have been in a warm pool for days.
	age := r.Clock.Since(pod.CreationTimestamp.Time)
	return ctrl.Result{RequeueAfter: min(max(age, time.Second), 10*time.Second)}, nil
}

// lookUp reads a Pod's claim from the API server. The claim label alone proves nothing, because any account
// that may label the Pod can set it.
func (r *claimReconciler) lookUp(ctx context.Context, pod *corev1.Pod) (claimRef, error) {
	_, claim, err := agentsandbox.Owners(ctx, r.getSandboxObject, pod)
	if claim == nil || string(claim.GetUID()) != pod.Labels[agentsandbox.ClaimUIDLabel] {
		return claimRef{}, err
	}
	return claimRef{claim.GetName(), claim.GetUID()}, nil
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
	o, err := s.getSandboxObject(ctx, agentsandbox.Claims(), namespace, claim.name)
	return err == nil && (o == nil || o.GetUID() != claim.uid || o.GetDeletionTimestamp() != nil), err
}

// getSandboxObject is an agentsandbox.GetFunc.
func (s *shared) getSandboxObject(ctx context.Context, resource agentsandbox.Resource, namespace, name string) (*unstructured.Unstructured, error) {
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	o := &unstructured.Unstructured{}
	o.SetAPIVersion(resource.APIVersion)
	o.SetKind(resource.Kind)
	err := s.apiReader.Get(ctx, client.ObjectKey{Namespace: namespace, Name: name}, o)
	if apierrors.IsNotFound(err) || meta.IsNoMatchError(err) {
		return nil, nil
	}
	return o, err
}
