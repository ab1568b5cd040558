// Package podmounts has the controller of PodMounts: it writes their folders into the grants of Pods,
// and says what has come of them.
package podmounts

import (
	"cmp"
	"context"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// What kubernetes-sigs/agent-sandbox calls things.
const (
	claimLabel        = "agents.x-k8s.io/claim-uid"
	podNameAnnotation = "agents.x-k8s.io/pod-name"
	hasAnnotation     = "agents.x-k8s.io/sandbox-name" // of a claim, before its status says so
)

var (
	sandboxKind = schema.GroupVersionKind{Group: "agents.x-k8s.io", Version: "v1beta1", Kind: "Sandbox"}
	claimKind   = schema.GroupVersionKind{Group: "extensions.agents.x-k8s.io", Version: "v1beta1", Kind: "SandboxClaim"}
)

// claimTimeout limits one lookup of a Sandbox or a SandboxClaim.
const claimTimeout = 5 * time.Second

// claim identifies a SandboxClaim. The zero value means that a Pod has none.
type claim struct {
	name string
	uid  types.UID
}

// claimOf returns the claim that has a Pod, from memory. known is false until reconcileClaim has looked it up.
func (c *Controller) claimOf(p *corev1.Pod) (has claim, known bool) {
	if p.Labels[claimLabel] == "" {
		return claim{}, true
	}
	return c.claims.get(p)
}

// reconcileClaim looks up which claim has a Pod, and remembers it for the life of the Pod. It is a loop of its
// own, because a tenant chooses what is looked up: a slow or failing lookup must hold up nothing else.
func (c *Controller) reconcileClaim(ctx context.Context, r reconcile.Request) (reconcile.Result, error) {
	var p corev1.Pod
	if err := c.client.Get(ctx, r.NamespacedName, &p); err != nil {
		c.claims.delete(r.NamespacedName)
		return reconcile.Result{}, client.IgnoreNotFound(err)
	}
	before, known := c.claimOf(&p)
	if before.name != "" || p.Labels[claimLabel] == "" {
		return reconcile.Result{}, nil
	}
	found, err := c.findClaim(ctx, &p)
	if err != nil {
		return reconcile.Result{}, err
	}
	if !known || found != before {
		c.claims.set(&p, found)
		notify(ctx, &p, c.toGrant, c.toTell, c.toRenew)
	}
	if found.name != "" || isEnding(&p) {
		return reconcile.Result{}, nil
	}
	return reconcile.Result{RequeueAfter: untilClaimed(time.Since(p.CreationTimestamp.Time))}, nil
}

// untilClaimed is when to look again at a Pod of an age whose claim does not say yet that it has it: no event
// tells of that. A warm Pod may have waited for days.
func untilClaimed(age time.Duration) time.Duration { return min(max(age, time.Second), 10*time.Second) }

// findClaim asks the API server which claim has a Pod. The Pod's label proves nothing: any account that may
// label the Pod can write it, and the creator of a Sandbox chooses its owner. So the Pod must belong to its
// Sandbox, and the claim itself must name that Sandbox.
func (c *Controller) findClaim(ctx context.Context, p *corev1.Pod) (claim, error) {
	sandbox, err := c.owner(ctx, p, sandboxKind)
	if err != nil || sandbox == nil || cmp.Or(sandbox.GetAnnotations()[podNameAnnotation], sandbox.GetName()) != p.Name {
		return claim{}, err
	}
	by, err := c.owner(ctx, sandbox, claimKind)
	if err != nil || by == nil || string(by.GetUID()) != p.Labels[claimLabel] {
		return claim{}, err
	}
	if has, _, _ := unstructured.NestedString(by.Object, "status", "sandbox", "name"); cmp.Or(by.GetAnnotations()[hasAnnotation], has) != sandbox.GetName() {
		return claim{}, nil
	}
	return claim{by.GetName(), by.GetUID()}, nil
}

// selects reports whether an object applies to a Pod. While the Pod's claim is unknown, as after a restart,
// the Pod's own grants show which objects applied: their uid covers the claim's name.
func (c *Controller) selects(o *v1alpha1.PodMounts, p *corev1.Pod) bool {
	if o.Spec.Pods.SandboxClaim == "" {
		return o.Spec.Pods.Matches(p)
	}
	if has, known := c.claimOf(p); known {
		return isFor(o, has)
	}
	uid := o.Origin()
	return isFor(o, claim{o.Spec.Pods.SandboxClaim, types.UID(p.Labels[claimLabel])}) &&
		slices.ContainsFunc(c.entries(p), func(m grant.Mount) bool { return m.UID == uid })
}

// isFor says whether an object is about the claim that has a Pod. One that a claim owns goes with it, and is
// not about the next claim of its name.
func isFor(o *v1alpha1.PodMounts, has claim) bool {
	return has.name != "" && has.name == o.Spec.Pods.SandboxClaim && !slices.ContainsFunc(o.OwnerReferences, func(by metav1.OwnerReference) bool {
		return by.Kind == claimKind.Kind && by.UID != has.uid
	})
}

// claimDeleted reports whether the claim that has a Pod is gone or being deleted.
func (c *Controller) claimDeleted(ctx context.Context, p *corev1.Pod, has claim) (bool, error) {
	o, err := c.get(ctx, claimKind, p.Namespace, has.name, has.uid)
	return err == nil && (o == nil || o.GetDeletionTimestamp() != nil), err
}

// owner reads the controller of an object, nil where that is none of a kind.
func (c *Controller) owner(ctx context.Context, of client.Object, kind schema.GroupVersionKind) (*unstructured.Unstructured, error) {
	is := metav1.GetControllerOf(of)
	if is == nil || is.Kind != kind.Kind || len(validation.IsDNS1123Subdomain(is.Name)) > 0 { // the API server accepts any name here
		return nil, nil
	}
	return c.get(ctx, kind, of.GetNamespace(), is.Name, is.UID)
}

// get reads an object, nil where it has gone. Another one may have its name.
func (c *Controller) get(ctx context.Context, kind schema.GroupVersionKind, namespace, name string, uid types.UID) (*unstructured.Unstructured, error) {
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	o := &unstructured.Unstructured{}
	o.SetGroupVersionKind(kind)
	err := c.live.Get(ctx, client.ObjectKey{Namespace: namespace, Name: name}, o)
	if apierrors.IsNotFound(err) || meta.IsNoMatchError(err) || err == nil && o.GetUID() != uid {
		return nil, nil
	}
	return o, err
}
