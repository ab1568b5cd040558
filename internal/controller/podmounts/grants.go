package podmounts

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/audit"
	"github.com/datalayer/node-mounts/internal/k8s/revocation"
)

// podState is what the grants loop remembers of a Pod.
type podState struct {
	shutdown time.Time      // when the Pod or its claim was deleted, as far as a revocation had to know
	audited  []audit.Record // current refusals that are in the audit trail
}

// errStale means that a revocation was computed from an outdated annotation.
var errStale = errors.New("the Pod's grants have changed since they were read")

// reconcileGrants makes a Pod's grants match the objects.
func (c *Controller) reconcileGrants(ctx context.Context, r reconcile.Request) (reconcile.Result, error) {
	var p corev1.Pod
	err := c.client.Get(ctx, r.NamespacedName, &p)
	if apierrors.IsNotFound(err) {
		c.states.delete(r.NamespacedName)
		return reconcile.Result{}, c.revokeUnlabelled(ctx, r.NamespacedName)
	}
	if err != nil {
		return reconcile.Result{}, err
	}
	want, err := c.wanted(ctx, &p)
	if err != nil {
		return reconcile.Result{}, err
	}
	if len(c.revoked(&p, want.desiredMounts)) > 0 {
		if left := c.graceLeft(ctx, &p); left > 0 {
			return reconcile.Result{RequeueAfter: left}, nil
		}
	}
	err = c.writeGrants(ctx, &p, want.desiredMounts)
	if errors.Is(err, errStale) {
		return reconcile.Result{RequeueAfter: time.Second}, nil
	}
	if !isEnding(&p) {
		c.auditRefusals(&p, c.problems(&p, want))
		err = errors.Join(err, c.tellAttached(ctx, &p, want))
	}
	return reconcile.Result{}, err
}

// revoked returns the controller's entries in a Pod's grants that are no longer desired.
func (c *Controller) revoked(p *corev1.Pod, desiredMounts []desiredMount) []grant.Mount {
	desired := c.ready(p, desiredMounts)
	return slices.DeleteFunc(c.entries(p), func(m grant.Mount) bool { return containsMount(desired, m) })
}

// graceLeft returns how long a revocation still waits for a Pod that is shutting down. An object is often
// deleted together with its Pod or claim, and the Pod saves its files on SIGTERM. The wait is counted once for
// each Pod and does not depend on the Pod's own grace period, so a tenant cannot extend it.
func (c *Controller) graceLeft(ctx context.Context, p *corev1.Pod) time.Duration {
	state, _ := c.states.get(p)
	switch has, _ := c.claimOf(p); {
	case !state.shutdown.IsZero():
	case p.DeletionTimestamp != nil: // it is the end of the Pod's grace period
		state.shutdown = p.DeletionTimestamp.Add(-time.Duration(ptr.Deref(p.DeletionGracePeriodSeconds, 0)) * time.Second)
	case has.name != "":
		deleted, err := c.claimDeleted(ctx, p, has)
		if err != nil {
			log.FromContext(ctx).Error(err, "revoking without a grace period")
		}
		if deleted {
			state.shutdown = time.Now()
		}
	}
	if now := time.Now(); state.shutdown.After(now) { // clock skew, or a grace period that overflows a Duration
		state.shutdown = now
	}
	c.states.set(p, state)
	return time.Until(state.shutdown.Add(c.RevocationGracePeriod))
}

// revokeUnlabelled revokes the grants of a Pod that left the cache by losing the gateway label: its agent
// would keep them mounted.
func (c *Controller) revokeUnlabelled(ctx context.Context, name types.NamespacedName) error {
	var p corev1.Pod
	if err := c.live.Get(ctx, name, &p); err != nil {
		return client.IgnoreNotFound(err)
	}
	if _, labelled := p.Labels[c.Names.Label]; labelled {
		return nil
	}
	return c.revoke(ctx, &p, c.entries(&p))
}

// writeGrants replaces the controller's entries in a Pod's grants. Adding entries can fail for many reasons
// that a tenant controls, so entries that are no longer desired are then revoked on their own.
func (c *Controller) writeGrants(ctx context.Context, p *corev1.Pod, desiredMounts []desiredMount) (err error) {
	current, desired := c.entries(p), c.ready(p, desiredMounts)
	if !isEnding(p) && slices.ContainsFunc(desired, func(m grant.Mount) bool { return !slices.Contains(current, m) }) {
		var written bool
		if written, err = c.add(ctx, p, desiredMounts); written {
			return nil
		}
	}
	return errors.Join(err, c.revoke(ctx, p, c.revoked(p, desiredMounts)))
}

// add writes the full desired set, provided that the Pod is still as it was read.
func (c *Controller) add(ctx context.Context, p *corev1.Pod, desiredMounts []desiredMount) (written bool, err error) {
	current := c.entries(p)
	if slices.ContainsFunc(desiredMounts, func(w desiredMount) bool {
		return w.from.of.Spec.Pods.SandboxClaim != "" && !containsMount(current, w.Mount)
	}) {
		// The name of a deleted claim may belong to another user by now.
		has, _ := c.claimOf(p)
		if has.name == "" {
			return false, nil
		}
		if deleted, err := c.claimDeleted(ctx, p, has); deleted || err != nil {
			return false, err
		}
	}
	text, err := c.merge(p, c.ready(p, desiredMounts))
	if err == nil {
		written, err = c.annotate(ctx, p, map[string]string{c.Names.Mounts: text, c.Names.Ready: ""})
	}
	if _, refused := errors.AsType[*grant.Refusal](err); refused || apierrors.IsInvalid(err) {
		return false, nil // too large for the Pod: the objects' status reports it
	}
	return written, err
}

// revoke removes entries from a Pod's grants. Other writes to the Pod do not conflict with it, and it only
// shrinks the annotations, so their size limit cannot block it either.
func (c *Controller) revoke(ctx context.Context, p *corev1.Pod, entries []grant.Mount) error {
	if len(entries) == 0 {
		return nil
	}
	text, err := grant.Merge(p.Annotations[c.Names.Mounts], nil, targetsOf(entries)...)
	if err != nil {
		return err
	}
	patch := revocation.Patch(p, c.Names, &text)
	err = c.writeOrFreeze(ctx, p, func(ctx context.Context) error { return c.patch(ctx, p, types.JSONPatchType, patch) })
	if revocation.IsStale(err) {
		return errStale
	}
	return client.IgnoreNotFound(err)
}

// merge returns the Pod's grant annotation with these mounts in place of the controller's entries.
func (c *Controller) merge(p *corev1.Pod, mounts []grant.Mount) (string, error) {
	return grant.Merge(p.Annotations[c.Names.Mounts], mounts, targetsOf(c.entries(p))...)
}

// annotate sets annotations of a Pod, and removes those whose value is empty. If the Pod has changed since it
// was read, nothing is written: the change triggers another reconcile.
func (c *Controller) annotate(ctx context.Context, p *corev1.Pod, values map[string]string) (written bool, err error) {
	annotations := map[string]any{}
	for name, value := range values {
		annotations[name] = nil
		if value != "" {
			annotations[name] = value
		}
	}
	body, err := json.Marshal(map[string]any{"metadata": map[string]any{"resourceVersion": p.ResourceVersion, "annotations": annotations}})
	if err == nil {
		err = c.patch(ctx, p, types.MergePatchType, body)
	}
	if apierrors.IsConflict(err) || apierrors.IsNotFound(err) {
		return false, nil
	}
	return err == nil, err
}

// patch patches a Pod and updates p from the response.
func (c *Controller) patch(ctx context.Context, p *corev1.Pod, kind types.PatchType, body []byte) error {
	var patched corev1.Pod
	patched.Namespace, patched.Name = p.Namespace, p.Name
	if err := c.client.Patch(ctx, &patched, client.RawPatch(kind, body)); err != nil {
		return err
	}
	*p = patched
	return nil
}

// auditRefusals writes an audit line for each refusal that the previous reconcile did not have.
func (c *Controller) auditRefusals(p *corev1.Pod, problems []problem) {
	state, _ := c.states.get(p)
	var current []audit.Record
	for _, pr := range problems {
		if pr.message == "" {
			continue
		}
		r := audit.Record{Action: audit.Refuse, Namespace: p.Namespace, Pod: p.Name, PodUID: string(p.UID), Mount: pr.mount, Code: pr.code}
		current = append(current, r)
		if !slices.Contains(state.audited, r) {
			r.Node = p.Spec.NodeName // not part of the key: scheduling the Pod is no new refusal
			audit.Log(c.Log, r)
		}
	}
	state.audited = current
	c.states.set(p, state)
}

// containsMount reports whether one of mounts equals m, whichever object granted it.
func containsMount(mounts []grant.Mount, m grant.Mount) bool {
	return slices.ContainsFunc(mounts, func(other grant.Mount) bool {
		other.UID = m.UID
		return other == m
	})
}

func targetsOf(mounts []grant.Mount) (targets []string) {
	for _, m := range mounts {
		targets = append(targets, m.Target)
	}
	return targets
}
