package holders

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/plan"
)

// tenantIndex finds tenants by the ID and by the Source of each of their keys, and by digestIndex.
const tenantIndex = "holder"

// TenantSpec returns the part of a Pod's spec to keep in the cache. Most Pods need no holder, and keep only
// their node.
func TenantSpec(p *corev1.Pod, names grant.Names) corev1.PodSpec {
	if !slices.ContainsFunc(grant.Decode(p.Annotations[names.Mounts]).Mounts, func(m grant.Mount) bool { return hasHolders(m.Kind) }) {
		return corev1.PodSpec{NodeName: p.Spec.NodeName}
	}
	return corev1.PodSpec{
		NodeName: p.Spec.NodeName, ServiceAccountName: p.Spec.ServiceAccountName, ImagePullSecrets: p.Spec.ImagePullSecrets,
		Tolerations: p.Spec.Tolerations, TerminationGracePeriodSeconds: p.Spec.TerminationGracePeriodSeconds,
	}
}

// need is a grant entry with the key of its holder.
type need struct {
	grant.Mount
	key    holder.Key
	podUID string
}

func (s *shared) keysOf(p *corev1.Pod) (keys []holder.Key) {
	for _, n := range s.needsOf(p) {
		if !slices.Contains(keys, n.key) {
			keys = append(keys, n.key)
		}
	}
	return keys
}

// needsOf returns the entries of a Pod's grant that need a holder. A grant that is unreadable or too large
// needs none: the agent mounts nothing new from it, and the mounts that it keeps have their holders pinned.
func (s *shared) needsOf(p *corev1.Pod) (needs []need) {
	isOnNode := p.Spec.NodeName != "" && !podinfo.IsFinished(p)
	receivesMounts := p.Labels[s.Names.Label] == "true" && !podinfo.IsHolder(p)
	if !isOnNode || !receivesMounts {
		return nil
	}
	mounts := grant.Decode(p.Annotations[s.Names.Mounts]).Mounts
	if len(mounts) > s.MaxMountsPerPod {
		return nil
	}
	tenant := plan.Pod{Namespace: p.Namespace, Node: p.Spec.NodeName, ServiceAccount: p.Spec.ServiceAccountName}
	for _, secret := range p.Spec.ImagePullSecrets {
		tenant.PullSecrets = append(tenant.PullSecrets, secret.Name)
	}
	for _, m := range mounts {
		if key, ok := holder.KeyFor(tenant, m.Kind, m.Source); ok && slices.Contains(s.EnabledKinds, m.Kind) {
			needs = append(needs, need{m, key, string(p.UID)})
		}
	}
	return needs
}

func (s *shared) indexTenant(o client.Object) (values []string) {
	for _, key := range s.keysOf(o.(*corev1.Pod)) {
		values = append(values, key.ID(), key.Source())
		if grant.ImageDigest(key.Name) != "" {
			values = append(values, digestIndex(key.Node, key.Source()))
		}
	}
	return values
}

// tenantsOf returns the tenants of a key's ID or Source, oldest first. They must not be modified.
func (s *shared) tenantsOf(ctx context.Context, namespace, idOrSource string) (tenants []*corev1.Pod, err error) {
	var list corev1.PodList
	err = s.pods.List(ctx, &list, client.InNamespace(namespace), client.MatchingFields{tenantIndex: idOrSource}, client.UnsafeDisableDeepCopy)
	if err != nil {
		return nil, fmt.Errorf("listing the tenants: %w", err)
	}
	for i := range list.Items {
		tenants = append(tenants, &list.Items[i])
	}
	slices.SortFunc(tenants, byAge)
	return tenants, nil
}

// tenantChanged filters out the updates that cannot affect a holder, such as the agent's status.
func (s *shared) tenantChanged(e event.UpdateEvent) bool {
	before, after := e.ObjectOld.(*corev1.Pod), e.ObjectNew.(*corev1.Pod)
	return before.UID != after.UID || podinfo.IsTerminating(before) != podinfo.IsTerminating(after) || !slices.Equal(s.keysOf(before), s.keysOf(after))
}

func byAge(a, b *corev1.Pod) int {
	return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), strings.Compare(a.Name, b.Name))
}

func isRunning(h *corev1.Pod) bool { return containerState(h).Running != nil }

func containerState(h *corev1.Pod) corev1.ContainerState {
	for _, c := range h.Status.ContainerStatuses {
		if c.Name == holder.Container {
			return c.State
		}
	}
	return corev1.ContainerState{}
}

// without returns a copy of pods without those that match.
func without(pods []*corev1.Pod, match func(*corev1.Pod) bool) []*corev1.Pod {
	return slices.DeleteFunc(slices.Clone(pods), match)
}
