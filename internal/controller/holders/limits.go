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
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

const (
	// exitTime is how long a deleted holder is expected to take to exit, unless a mount pins it.
	exitTime = 15 * time.Second
	// A holder that exceeds a limit is retried at these intervals: while another one exits, and otherwise.
	exitInterval, limitInterval = 250 * time.Millisecond, 5 * time.Second
)

// Each holder is charged to two accounts: the user and the Pod for which it was created, as holder.UserLabel and
// holder.PodLabel record them. The user's limit applies if there is one, and otherwise the Pod's.

// accountIndex returns the index value under which the holders of an account are found.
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

// chargedTo returns the holders that count against an account, and those of them that are idle. It leaves out the ones
// that now serve only other accounts, because this account cannot end them.
func (s *shared) chargedTo(ctx context.Context, namespace, account string) (counted, idle []*corev1.Pod) {
	for _, h := range without(s.holdersOf(namespace, accountIndex(account)), podinfo.IsFinished) {
		needs := s.needsServedBy(ctx, h)
		switch {
		case h.DeletionTimestamp != nil:
			counted = append(counted, h)
		case len(needs) == 0:
			counted = append(counted, h)
			idle = append(idle, h)
		case slices.ContainsFunc(needs, func(n need) bool { return n.User == account || n.podUID == account }):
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
			}
			if err != nil {
				return nil, fmt.Errorf("reading the limit on holders: %w", err)
			}
			next := creation{name: client.ObjectKey{Namespace: tenant.Namespace, Name: name}, pod: string(tenant.UID)}
			if access.UserName() != "" {
				next.user = access.UserID()
			}
			why, err := c.reserve(ctx, next, access, limit)
			if err != nil {
				return nil, err
			}
			if !why.exists() {
				return &next, nil
			}
			refusals[tenant.UID] = why
		}
	}
	maps.Copy(refusals, c.excluded)
	c.excluded = refusals
	c.rejection = obstacle{}
	return nil, nil
}

// limitOf returns the user of a grant entry, and that user's limit on holders. An entry that does not come from a
// MountBinding has neither.
func (c *reconciliation) limitOf(ctx context.Context, m grant.Mount) (v1alpha1.Access, int64, error) {
	var binding v1alpha1.MountBinding
	if name := v1alpha1.OriginName(m.UID); name != "" {
		if err := c.pods.Get(ctx, client.ObjectKey{Namespace: c.key.Namespace, Name: name}, &binding); err != nil {
			return v1alpha1.Access{}, 0, err
		}
	}
	access := binding.Spec.Access
	var p v1alpha1.MountPolicy
	if access.UserName() != "" {
		if err := c.policies.Get(ctx, client.ObjectKey{Name: access.PolicyName()}, &p); err != nil {
			return v1alpha1.Access{}, 0, err
		}
	}
	return access, policy.Limits(&p, access).Holders, nil
}

// reserve records a creation if it is within the user's limit or, for a user without one, within the Pod's. Otherwise
// it returns why not, and deletes the account's idle holders to make room for the next attempt.
func (c *reconciliation) reserve(ctx context.Context, next creation, access v1alpha1.Access, limit int64) (obstacle, error) {
	account := next.user
	perPod := limit == policy.Unlimited
	if perPod {
		account = next.pod
		limit = int64(c.MaxMountsPerPod)
	}
	c.creations.mu.Lock()
	counted, idle := c.chargedTo(ctx, next.name.Namespace, account)
	used := len(counted) + c.uncachedCreationsLocked(next.name.Namespace, account, counted)
	hasRoom := int64(used) < limit
	if hasRoom {
		c.creations.byID[c.id] = next
	}
	c.creations.mu.Unlock()
	if hasRoom {
		return obstacle{}, nil
	}

	const remedy = "unmount other volumes or images, and close the files that are still open in unmounted ones"
	why := newObstacle(grant.CodeLimitExceeded, "%s", policy.Exceeded(access, "holders", used, limit, remedy))
	if perPod {
		why.Message = fmt.Sprintf("the Pod has %d holders, and agent.maxMountsPerPod is %d: %s", used, limit, remedy)
	}
	why.transient = len(idle) > 0 || slices.ContainsFunc(counted, c.isAboutToExit)
	if why.transient {
		c.requeueAt(c.now.Add(exitInterval))
	} else {
		c.requeueAt(c.now.Add(limitInterval))
	}
	var errs []error
	for _, h := range idle {
		if err := c.delete(ctx, h); err != nil {
			errs = append(errs, err)
		}
	}
	return why, errors.Join(errs...)
}

// uncachedCreationsLocked counts the holders of other keys that are being created for an account, and are not among
// cached yet. The caller holds c.creations.mu.
func (c *reconciliation) uncachedCreationsLocked(namespace, account string, cached []*corev1.Pod) (count int) {
	for id, other := range c.creations.byID {
		if id == c.id || other.name.Namespace != namespace {
			continue
		}
		isOfAccount := other.user == account || other.pod == account
		isCached := slices.ContainsFunc(cached, func(h *corev1.Pod) bool { return h.Name == other.name.Name })
		if isOfAccount && !isCached {
			count++
		}
	}
	return count
}

// isAboutToExit reports whether a holder was deleted less than exitTime ago.
func (c *reconciliation) isAboutToExit(h *corev1.Pod) bool {
	if h.DeletionTimestamp == nil {
		return false
	}
	grace := time.Duration(ptr.Deref(h.DeletionGracePeriodSeconds, 0)) * time.Second
	deletedAt := h.DeletionTimestamp.Add(-grace) // The timestamp is the end of the grace period.
	return c.now.Sub(deletedAt) < exitTime
}
