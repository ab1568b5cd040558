package holders

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

const (
	// exitTime is how long a deleted holder is expected to take to exit, unless a mount pins it.
	exitTime = 15 * time.Second
	// A holder that exceeds a limit is retried at these intervals: while another one exits, and otherwise.
	exitInterval, limitInterval = 250 * time.Millisecond, 5 * time.Second
)

// Usage counts holders. The zero value has none.
type Usage struct {
	informers.Set
	shared *shared
}

// Count returns the number of holders that count against the limit of the user with this ID.
func (u Usage) Count(ctx context.Context, namespace, user string) int {
	if u.shared == nil {
		return 0
	}
	counted, _ := u.shared.chargedTo(ctx, namespace, user)
	return len(counted)
}

// accountIndex returns the value by which holders are found that have an account in holder.UserLabel or holder.PodLabel.
func accountIndex(account string) string { return "account " + account }

// creations holds the holders that are being created, by their key's ID, until the cache has them.
type creations struct {
	mu   sync.Mutex // guards byID; only caches are read under it
	byID map[string]creation
}

type creation struct {
	name      client.ObjectKey
	user, pod string // the values of holder.UserLabel and holder.PodLabel
}

func (c *creations) end(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byID, id)
}

// chargedTo returns the holders that were created for a user or a Pod, and those of them that are idle. It leaves
// out the ones that serve only others, which the account can do nothing about.
func (s *shared) chargedTo(ctx context.Context, namespace, account string) (counted, idle []*corev1.Pod) {
	for _, h := range without(s.holdersOf(namespace, accountIndex(account)), podinfo.IsFinished) {
		id := h.Labels[holder.Label]
		tenants, _ := s.tenantsOf(ctx, namespace, id) // reads only the cache
		if len(tenants) == 0 && h.DeletionTimestamp == nil {
			idle = append(idle, h)
		}
		if len(tenants) == 0 || h.DeletionTimestamp != nil || slices.ContainsFunc(tenants, func(p *corev1.Pod) bool {
			return slices.ContainsFunc(s.needsOf(p), func(n need) bool { return (n.User == account || string(p.UID) == account) && n.key.ID() == id })
		}) {
			counted = append(counted, h)
		}
	}
	return counted, idle
}

// charge returns the accounts of the first tenant whose limit has room for a new holder. If there is none, it returns
// nil, and excludes the tenants.
func (c *reconciliation) charge(ctx context.Context, name string, tenants []*corev1.Pod) (*creation, error) {
	refusals := map[types.UID]obstacle{}
	for _, tenant := range tenants {
		for _, n := range slices.DeleteFunc(c.needsOf(tenant), func(n need) bool { return n.key.ID() != c.id }) {
			access, limit, err := c.limitOf(ctx, n.Mount)
			if apierrors.IsNotFound(err) { // the entry is about to be revoked, or its binding to be replaced
				c.requeueAt(c.now.Add(time.Second))
				continue
			} else if err != nil {
				return nil, fmt.Errorf("reading the limit on holders: %w", err)
			}
			next := creation{name: client.ObjectKey{Namespace: tenant.Namespace, Name: name}, pod: string(tenant.UID)}
			if access.UserName() != "" {
				next.user = access.UserID()
			}
			why, err := c.reserve(ctx, next, access, limit)
			if why.Code == "" || err != nil {
				return &next, err
			}
			refusals[tenant.UID] = why
		}
	}
	maps.Copy(refusals, c.excluded)
	c.excluded, c.rejection = refusals, obstacle{}
	return nil, nil
}

// limitOf returns the user of an entry, and their limit.
func (c *reconciliation) limitOf(ctx context.Context, m grant.Mount) (v1alpha1.Access, int64, error) {
	var o v1alpha1.MountBinding
	var p v1alpha1.MountPolicy
	var err error
	if name := v1alpha1.OriginName(m.UID); name != "" {
		err = c.pods.Get(ctx, client.ObjectKey{Namespace: c.key.Namespace, Name: name}, &o)
	}
	if o.Spec.UserName() != "" {
		err = c.policies.Get(ctx, client.ObjectKey{Name: o.Spec.PolicyName()}, &p)
	}
	return o.Spec.Access, policy.Limits(&p, o.Spec.Access).Holders, err
}

// reserve records a creation if it is within the user's limit, or else the Pod's. If not, their idle holders yield.
func (c *reconciliation) reserve(ctx context.Context, next creation, access v1alpha1.Access, limit int64) (why obstacle, err error) {
	account, perPod := next.user, limit == policy.Unlimited
	if perPod {
		account, limit = next.pod, int64(c.MaxMountsPerPod)
	}
	c.creations.mu.Lock()
	counted, idle := c.chargedTo(ctx, next.name.Namespace, account)
	used := len(counted)
	for id, other := range c.creations.byID {
		cached := slices.ContainsFunc(counted, func(h *corev1.Pod) bool { return h.Name == other.name.Name })
		if !cached && id != c.id && other.name.Namespace == next.name.Namespace && (other.user == account || other.pod == account) {
			used++
		}
	}
	if int64(used) < limit {
		c.creations.byID[c.id] = next
	}
	c.creations.mu.Unlock()
	if int64(used) < limit {
		return obstacle{}, nil
	}
	const remedy = "unmount other volumes or images, and close the files that are still open in unmounted ones"
	why = newObstacle(grant.CodeLimitExceeded, "%s", policy.Exceeded(access, "holders", used, limit, remedy))
	if perPod {
		why.Message = fmt.Sprintf("the Pod has %d holders, and agent.maxMountsPerPod is %d: %s", used, limit, remedy)
	}
	why.transient = len(idle) > 0 || slices.ContainsFunc(counted, func(h *corev1.Pod) bool {
		grace := time.Duration(ptr.Deref(h.DeletionGracePeriodSeconds, 0)) * time.Second
		return h.DeletionTimestamp != nil && c.now.Sub(h.DeletionTimestamp.Add(-grace)) < exitTime
	})
	c.requeueAt(c.now.Add(limitInterval))
	if why.transient {
		c.requeueAt(c.now.Add(exitInterval))
	}
	for _, h := range idle {
		err = errors.Join(err, c.delete(ctx, h))
	}
	return why, err
}
