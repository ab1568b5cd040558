package holders

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// deleteIdle deletes the key's holders that no grant needs, after the linger if they may be of use again.
func (c *reconciliation) deleteIdle(ctx context.Context) error {
	candidates := slices.Clone(c.expired)
	if c.current != nil && len(c.tenants) == 0 {
		candidates = append(candidates, c.current)
	}
	lingering := map[types.UID]time.Time{}
	var node string
	var errs []error
	for _, h := range candidates {
		if len(c.needsServedBy(ctx, h)) > 0 {
			continue
		}
		since := cmp.Or(c.states.idleSince(h), c.now)
		switch end := since.Add(c.Linger); {
		case c.now.Before(end) && c.mayLinger(ctx, h):
			lingering[h.UID] = since
			node = h.Spec.NodeName
			c.requeueAt(end)
		case h == c.current:
			errs = append(errs, c.deleteCurrent(ctx))
		default:
			errs = append(errs, c.delete(ctx, h))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	c.states.setIdle(c.id, lingering)
	if len(lingering) == 0 {
		return nil
	}
	return c.limitIdle(ctx, node)
}

// limitIdle deletes a node's idle holders, of any key, except the Config.MaxIdlePerNode that were used last. Each key
// records its idle holders before it calls this, so the last of several concurrent calls sees them all.
func (c *reconciliation) limitIdle(ctx context.Context, node string) error {
	var idle []*corev1.Pod
	since := map[types.UID]time.Time{}
	for _, o := range c.holders.FindInAll(nodeIndex(node)) {
		h := o.(*corev1.Pod)
		since[h.UID] = c.states.idleSince(h)
		isLingering := !since[h.UID].IsZero() && !podinfo.IsTerminating(h)
		if isLingering && len(c.needsServedBy(ctx, h)) == 0 { // Its key may not have seen a new grant yet.
			idle = append(idle, h)
		}
	}
	slices.SortFunc(idle, func(a, b *corev1.Pod) int { return cmp.Or(since[a.UID].Compare(since[b.UID]), byAge(a, b)) })
	excess := max(len(idle)-int(c.MaxIdlePerNode), 0)
	var errs []error
	for _, h := range idle[:excess] {
		errs = append(errs, c.delete(ctx, h))
	}
	return errors.Join(errs...)
}

// mayLinger reports whether an idle holder can be used again, and is known to block neither a claim nor a drain.
func (c *reconciliation) mayLinger(ctx context.Context, p *corev1.Pod) bool {
	h := podinfo.ReadHolder(p)
	kind := kindOf(p)
	servesAnyTenant := h.Tenant == ""
	isReusable := isRunning(p) && servesAnyTenant && slices.Contains(c.EnabledKinds, kind)
	if !isReusable {
		return false
	}
	if kind == grant.KindVolume {
		claim := c.cachedClaim(c.key.Namespace, h.Source)
		isDeleted := claim == nil || claim.DeletionTimestamp != nil || predates(p, claim)
		if isDeleted || c.excludesOtherNodes(ctx, claim) {
			return false
		}
	}
	node, err := c.node(ctx, p.Spec.NodeName)
	return err == nil && !node.Spec.Unschedulable // a drain does not evict a holder that was created during it
}
