package sandboxes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/clock"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
)

const (
	// requestsTimeout limits the requests of one reconcile.
	requestsTimeout = 30 * time.Second
	// handOutTimeout is how long a warm Pod that a claim has named is kept from other claims. It looks warm until
	// agent-sandbox has seen that claim.
	handOutTimeout = 30 * time.Second
	// poolInterval is how often a start that waits looks for a better Pod. The pools cause no events.
	poolInterval = 2 * time.Second
)

// Controller carries out the plans. Calls for different sandboxes may be concurrent.
type Controller struct {
	Client client.Writer
	Reader client.Reader // reads from the API server
	// Claims has the results of agentsandbox.Strip.
	Claims   informers.Set
	WarmPods func(namespace, pool string) []WarmPod
	Clock    clock.PassiveClock

	mu        sync.Mutex                         // guards the maps; no other lock is taken under it
	handedOut map[types.NamespacedName]time.Time // when a claim has named each warm Pod
	created   map[types.NamespacedName]newStart  // until the cached status has the claim
}

// newStart is the status that records a new claim. Only the response to its creation proves whose a claim is.
type newStart struct {
	objectUID types.UID
	claim     v1alpha1.BoundClaim
	state     v1alpha1.SandboxStatus
}

// CheckFunc returns why a sandbox may not get a claim, or not yet, or else the zero value.
type CheckFunc func(context.Context, *v1alpha1.MountBinding) v1alpha1.SandboxFailure

// WriteFunc stores a status on the condition that the object has not changed, and returns the result. It may skip a
// status for which [Advances] is false.
type WriteFunc func(v1alpha1.MountBindingStatus) (*v1alpha1.MountBinding, error)

// Reconcile takes a sandbox one step further, and returns when to call it again without an event, or 0.
func (c *Controller) Reconcile(ctx context.Context, f Facts, check CheckFunc, write WriteFunc) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, requestsTimeout)
	defer cancel()
	c.recallStart(f.Object)
	if err := c.findClaim(ctx, &f); err != nil {
		return 0, err
	}
	if f.IsSynced && f.mayNeedClaim() {
		f.objection = check(ctx, f.Object)
	}
	p := c.planAndHandOut(&f)
	if len(p.actions) == 1 && p.actions[0].verb == createClaim {
		var err error
		if p, err = c.createClaim(ctx, f, p); err != nil {
			return 0, err
		}
	}
	stored, err := write(p.status)
	if err != nil {
		return 0, err
	}
	if err := c.act(ctx, f, stored, p); err != nil {
		return 0, err
	}
	if p.status.Sandbox.Phase == v1alpha1.SandboxStarting {
		return max(min(p.dueAt.Sub(f.now), poolInterval), time.Millisecond), nil
	}
	if p.dueAt.IsZero() {
		return 0, nil
	}
	return p.dueAt.Sub(f.now), nil
}

// Forget drops what is remembered of a sandbox that has left the cache.
func (c *Controller) Forget(name types.NamespacedName) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.created, name)
}

// recallStart gives o the status of its newest claim, if the cache lacks that or its write has failed.
func (c *Controller) recallStart(o *v1alpha1.MountBinding) {
	c.mu.Lock()
	defer c.mu.Unlock()
	name := client.ObjectKeyFromObject(o)
	start, isKnown := c.created[name]
	if isKnown && start.objectUID == o.UID && start.claim != o.Status.Claim {
		o.Status.Claim, o.Status.Sandbox = start.claim, start.state
		return
	}
	delete(c.created, name)
}

// findClaim sets f.claim. If the cache lacks the claim in the status, only the API server knows whether it is gone.
func (c *Controller) findClaim(ctx context.Context, f *Facts) error {
	f.claim, _ = c.Claims.Get(f.Object.Namespace, f.Object.Name).(metav1.Object)
	recorded := f.Object.Status.Claim.UID
	isCached := f.claim != nil && f.claim.GetUID() == recorded
	if recorded == "" || isCached {
		return nil
	}
	f.claim = nil
	live := claimNamedLike(f.Object)
	switch err := c.Reader.Get(ctx, client.ObjectKeyFromObject(live), live); {
	case err == nil:
		f.claim = agentsandbox.Strip(live)
	case !isAbsent(err):
		return fmt.Errorf("getting the SandboxClaim: %w", err)
	}
	return nil
}

// isAbsent reports whether a request has failed because the object does not exist, or not even its resource.
func isAbsent(err error) bool { return apierrors.IsNotFound(err) || meta.IsNoMatchError(err) }

// planAndHandOut completes the facts, and plans. It holds the lock meanwhile, so that no two plans name one warm Pod.
func (c *Controller) planAndHandOut(f *Facts) plan {
	o := f.Object
	f.now = c.Clock.Now().Truncate(time.Microsecond) // as a status stores it
	hasPod := o.Status.Sandbox.Phase == v1alpha1.SandboxRunning && !o.HasWakeRequest()
	if hasPod || !o.IsAwake() {
		return makePlan(*f)
	}
	warm := c.WarmPods(o.Namespace, o.Spec.Sandbox.Pool)
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.handedOut, func(_ types.NamespacedName, at time.Time) bool { return f.now.Sub(at) >= handOutTimeout })
	f.warm = slices.DeleteFunc(warm, func(w WarmPod) bool {
		_, isNamed := c.handedOut[types.NamespacedName{Namespace: o.Namespace, Name: w.Name}]
		return isNamed
	})
	p := makePlan(*f)
	for _, a := range p.actions {
		if a.warmPod != "" {
			c.handedOut = with(c.handedOut, types.NamespacedName{Namespace: o.Namespace, Name: a.warmPod}, f.now)
		}
	}
	return p
}

func with[V any](m map[types.NamespacedName]V, key types.NamespacedName, value V) map[types.NamespacedName]V {
	if m == nil {
		m = map[types.NamespacedName]V{}
	}
	m[key] = value
	return m
}

// createClaim carries out p, and returns the plan that records the claim, or the API server's refusal.
func (c *Controller) createClaim(ctx context.Context, f Facts, p plan) (plan, error) {
	o, warmPod := f.Object, p.actions[0].warmPod
	claim, err := newClaim(o, warmPod)
	isRefused := err != nil
	if err == nil {
		err = c.Client.Create(ctx, claim)
		isRefused = apierrors.IsForbidden(err) || apierrors.IsInvalid(err) || apierrors.IsBadRequest(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		delete(c.handedOut, types.NamespacedName{Namespace: o.Namespace, Name: warmPod})
	}
	switch {
	case isRefused:
		f.objection = v1alpha1.SandboxFailure{Reason: v1alpha1.ReasonPodFailed, Message: "cannot create the SandboxClaim: " + err.Error()}
	case isAbsent(err):
		f.objection = v1alpha1.SandboxFailure{Reason: v1alpha1.ReasonPoolNotFound, Message: "the cluster lacks agent-sandbox or its extensions"}
	case apierrors.IsAlreadyExists(err): // an event follows
		f.objection = v1alpha1.SandboxFailure{Reason: v1alpha1.ReasonInProgress, Message: "waiting for the controller to see an earlier SandboxClaim"}
	case err != nil:
		return plan{}, fmt.Errorf("creating the SandboxClaim: %w", err)
	default:
		log.FromContext(ctx).Info("claimed a Pod for the sandbox", "pool", o.Spec.Sandbox.Pool, "warmPod", warmPod)
		p.actions = nil
		p.status.Claim = v1alpha1.BoundClaim{Name: o.Name, UID: claim.GetUID()}
		c.created = with(c.created, client.ObjectKeyFromObject(o), newStart{o.UID, p.status.Claim, p.status.Sandbox})
		return p, nil
	}
	return makePlan(f), nil
}

// act carries out the actions of a plan, if the API server has the status that they are based on.
func (c *Controller) act(ctx context.Context, f Facts, stored *v1alpha1.MountBinding, p plan) error {
	isConfirmed := stored.ResourceVersion != f.Object.ResourceVersion // by the write of the status
	for _, a := range p.actions {
		if !isConfirmed && a.verb != labelWithClaim {
			var live v1alpha1.MountBinding
			if err := c.Reader.Get(ctx, client.ObjectKeyFromObject(stored), &live); err != nil {
				return fmt.Errorf("confirming the status: %w", err)
			}
			if isConfirmed = live.ResourceVersion == stored.ResourceVersion; !isConfirmed {
				return nil // an event follows
			}
		}
		if err := c.write(ctx, f, stored, a); err != nil {
			return fmt.Errorf("failed to %s: %w", a, err)
		}
	}
	return nil
}

// write makes the request of an action, on the condition that its object is the one that the plan has seen.
func (c *Controller) write(ctx context.Context, f Facts, o *v1alpha1.MountBinding, a action) error {
	type fields = map[string]any
	w := a.workspace
	switch a.verb {
	case deleteClaim:
		return c.Client.Delete(ctx, claimNamedLike(o), client.Preconditions{UID: new(f.claim.GetUID())})
	case deleteObject:
		return c.Client.Delete(ctx, o, client.Preconditions{UID: &o.UID, ResourceVersion: &o.ResourceVersion})
	case deleteWorkspace:
		return c.Client.Delete(ctx, w.DeepCopy(), client.Preconditions{UID: &w.UID, ResourceVersion: &w.ResourceVersion})
	case labelWithClaim: // by which the clients find the bindings of a Pod
		return c.patch(ctx, o, fields{"labels": fields{v1alpha1.OwnerLabel: f.claim.GetUID()}}, nil)
	case labelAsleep:
		// The garbage collector deletes the sandbox with its workdir, although no controller of ours watches it.
		owners := slices.DeleteFunc(slices.Clone(o.OwnerReferences), func(owner metav1.OwnerReference) bool { return owner.Kind == "Workspace" })
		owners = append(owners, metav1.OwnerReference{APIVersion: v1alpha1.GroupVersion.String(), Kind: "Workspace", Name: w.Name, UID: w.UID})
		return c.patch(ctx, o, fields{"labels": fields{v1alpha1.AsleepLabel: "true", v1alpha1.OwnerLabel: nil}, "ownerReferences": owners}, nil)
	case takeOver:
		return c.patch(ctx, w, fields{}, fields{"takeover": w.Status.Writer})
	case abandon:
		return c.patch(ctx, w, fields{}, fields{"abandon": w.UID})
	default:
		return errors.ErrUnsupported
	}
}

// patch changes the metadata and, unless that is nil, the spec of this version of an object.
func (c *Controller) patch(ctx context.Context, o client.Object, metadata, spec map[string]any) error {
	metadata["resourceVersion"] = o.GetResourceVersion()
	patch := map[string]any{"metadata": metadata}
	if spec != nil {
		patch["spec"] = spec
	}
	text, _ := json.Marshal(patch) // cannot fail for these types
	return c.Client.Patch(ctx, o.DeepCopyObject().(client.Object), client.RawPatch(types.MergePatchType, text))
}
