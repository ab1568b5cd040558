package holders

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// The holder of a tag also serves the digest that the agent has reported on it. The holder still belongs to the tag's key,
// and the digest's key has no holder meanwhile.

// digestIndex returns the index value of the tenants on a node that name a source with a digest, and of the holders
// there whose holder.Pod.DigestSource it is.
func digestIndex(node, source string) string { return source + " on " + node }

// holderOfDigest returns the running holder from which the agent mounts a key, if that key names a digest.
func (s *shared) holderOfDigest(key holder.Key) (preferred holder.Pod, found bool) {
	var serving []holder.Pod
	for _, p := range s.holdersOf(key.Namespace, digestIndex(key.Node, key.Source())) {
		if h := podinfo.ReadHolder(p); isRunning(p) && h.Serves(key, "") {
			serving = append(serving, h)
		}
	}
	if len(serving) == 0 {
		return holder.Pod{}, false
	}
	return slices.MinFunc(serving, holder.ByPreference), true
}

// needsServedBy returns the grant entries that need a holder, by its own key or by its digest. It is idle without any.
func (s *shared) needsServedBy(ctx context.Context, p *corev1.Pod) (needs []need) {
	h := podinfo.ReadHolder(p)
	byKey, _ := s.tenantsOf(ctx, p.Namespace, h.KeyID) // reads only the cache
	byDigest, _ := s.tenantsOf(ctx, p.Namespace, digestIndex(p.Spec.NodeName, h.DigestSource()))
	for _, tenant := range slices.Concat(byKey, byDigest) {
		for _, n := range s.needsOf(tenant) {
			namesKey := n.key.ID() == h.KeyID && !h.TagExpired
			if preferred, _ := s.holderOfDigest(n.key); namesKey || preferred.UID == h.UID {
				needs = append(needs, n)
			}
		}
	}
	return needs
}

// expireTag ends the use of c.current by its tag, once the key has had no tenants for the linger. Grants of the digest
// may keep the holder for much longer, and must not keep a tag that has moved from being resolved again.
func (c *reconciliation) expireTag(ctx context.Context) error {
	h := c.current
	if h == nil || podinfo.ReadHolder(h).TagDigest == "" {
		return nil
	}
	c.noTenantsSince = cmp.Or(c.noTenantsSince, c.now)
	if end := c.noTenantsSince.Add(c.Linger); c.now.Before(end) {
		c.requeueAt(end)
		return nil
	}
	patch := fmt.Appendf(nil, `{"metadata":{"uid":%q,"annotations":{%q:"true"}}}`, h.UID, holder.TagExpiredAnnotation)
	_, err := c.API.CoreV1().Pods(h.Namespace).Patch(ctx, h.Name, types.MergePatchType, patch, metav1.PatchOptions{})
	if isRejection(err) { // The mounts keep a deleted holder running, and the digest gets a new one.
		return c.deleteCurrent(ctx)
	}
	if client.IgnoreNotFound(err) != nil {
		return fmt.Errorf("expiring the tag of the holder %s: %w", h.Name, err)
	}
	return nil
}

// keysOfDigest returns the keys that may share a holder for a source on a node. There are none unless it has a digest.
func (s *shared) keysOfDigest(ctx context.Context, namespace, node, source string) []ctrl.Request {
	return s.keysInIndex(ctx, namespace, digestIndex(node, source), source)
}
