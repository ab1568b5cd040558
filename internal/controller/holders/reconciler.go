package holders

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/event"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

const (
	// pollInterval is how often causes that are not watched are checked again: quotas, admission, volumes,
	// drivers and nodes.
	pollInterval = 10 * time.Second
	// maxBackoff limits the delay before a failed holder is replaced. A holder that lasts twice as long resets it.
	maxBackoff = 30 * time.Second
)

// holderReconciler creates and deletes holders. The name in its requests is the ID of a holder.Key.
type holderReconciler struct {
	*shared
	gauge *prometheus.GaugeVec
}

// reconciliation is one reconcile of a key.
type reconciliation struct {
	*shared
	*state

	now time.Time
	key holder.Key // only its Namespace is set if there are no tenants
	id  string

	tenants []*corev1.Pod // oldest first
	all     []*corev1.Pod // the key's holders, the most advanced first
	current *corev1.Pod   // the one of those that is kept for the tenants, or nil
	expired []*corev1.Pod // those that are kept only for their digest; see holder.TagExpiredAnnotation

	// blocked is why the key has no running holder. excluded overrides it for single tenants.
	blocked  obstacle
	excluded map[types.UID]obstacle

	result ctrl.Result
}

// Reconcile gives a key's tenants a holder, deletes the key's idle holders in time, and publishes the tenants' problems.
func (r *holderReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	c := &reconciliation{shared: r.shared, state: r.states.get(req.Name), now: r.Clock.Now(), key: holder.Key{Namespace: req.Namespace}, id: req.Name}
	if err := c.load(ctx); err != nil {
		return ctrl.Result{}, err
	}
	defer func() {
		if c.created == "" {
			c.creations.end(c.id)
		}
	}()
	err := c.converge(ctx)
	lacksPermission := apierrors.IsForbidden(err)
	if lacksPermission {
		c.blocked = failed("the controller lacks a permission: %s; run `node-mounts verify`", quote(err.Error()))
	}
	if err == nil || lacksPermission { // After any other error, the earlier problems stay until the retry.
		c.publish(ctx)
	}
	r.count(c)
	if err != nil {
		return ctrl.Result{}, err
	}
	if len(c.tenants) == 0 && len(c.all) == 0 {
		r.states.forget(c.id)
	}
	return c.result, nil
}

// converge creates and deletes the key's holders.
func (c *reconciliation) converge(ctx context.Context) error {
	if err := c.pruneHolders(ctx); err != nil {
		return err
	}
	if err := c.deleteIdle(ctx); err != nil {
		return err
	}
	if len(c.tenants) == 0 {
		return c.expireTag(ctx)
	}
	c.noTenantsSince = time.Time{}
	return c.serve(ctx)
}

// load reads the key's tenants and holders.
func (c *reconciliation) load(ctx context.Context) (err error) {
	c.tenants, err = c.tenantsOf(ctx, c.key.Namespace, c.id)
	if err != nil {
		return err
	}
	if len(c.tenants) > 0 {
		keys := c.keysOf(c.tenants[0])
		c.key = keys[slices.IndexFunc(keys, func(k holder.Key) bool { return k.ID() == c.id })]
	}
	c.all = c.holdersOf(c.key.Namespace, c.id)
	if err := c.loadCreated(ctx); err != nil {
		return err
	}
	slices.SortFunc(c.all, byProgress)
	return nil
}

// loadCreated adds the holder that was created last to c.all, if the cache does not have it yet. It clears c.created
// once the cache has it, or if it does not exist.
func (c *reconciliation) loadCreated(ctx context.Context) error {
	if c.created == "" || c.hasHolderNamed(c.created) {
		c.created = ""
		return nil
	}
	h, err := c.API.CoreV1().Pods(c.key.Namespace).Get(ctx, c.created, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
		c.created = ""
	case err != nil:
		return fmt.Errorf("reading the new holder: %w", err)
	case h.Labels[holder.Label] != c.id: // Another Pod has the name.
		c.created = ""
	default:
		c.all = append(c.all, h)
	}
	return nil
}

func (c *reconciliation) hasHolderNamed(name string) bool {
	return slices.ContainsFunc(c.all, func(h *corev1.Pod) bool { return h.Name == name })
}

// byProgress sorts running holders first, then scheduled ones, and otherwise the oldest.
func byProgress(a, b *corev1.Pod) int {
	rank := func(h *corev1.Pod) int {
		switch {
		case isRunning(h):
			return 0
		case h.Spec.NodeName != "":
			return 1
		}
		return 2
	}
	return cmp.Or(rank(a)-rank(b), byAge(a, b))
}

// pruneHolders sets c.current and c.expired, and deletes the holders that have finished, are unusable or are duplicates.
func (c *reconciliation) pruneHolders(ctx context.Context) error {
	var errs []error
	for _, h := range c.all {
		switch {
		case h.DeletionTimestamp != nil:
			continue
		case len(c.tenants) > 0 && podinfo.ReadHolder(h).Source != c.key.Source():
			c.recordFailure(h, explainAltered(h, c.key))
		case c.hasWrongPullPolicy(h):
			// Usually the setting has just changed, and the next holder is right.
			why := failed("the holder Pod's pull policy contradicts the chart's kinds.image.allowCached: change that value, or exempt holders from the admission that sets the policy")
			c.recordFailure(h, why.asTransient())
		case podinfo.IsFinished(h):
			c.recordFailure(h, explainFinished(h))
		case podinfo.ReadHolder(h).TagExpired:
			c.expired = append(c.expired, h)
			continue
		case c.current == nil:
			c.current = h
			continue
		}
		if err := c.delete(ctx, h); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// hasWrongPullPolicy reports whether the holder of an image skips a registry that it must ask, or waits for one that it
// need not ask.
func (c *reconciliation) hasWrongPullPolicy(h *corev1.Pod) bool {
	if podinfo.ReadHolder(h).MayBeCached {
		return !c.AllowCachedImages
	}
	return c.AllowCachedImages && kindOf(h) == grant.KindImage && !isRunning(h)
}

// recordFailure notes that a holder has failed, once per holder, and delays its replacement.
func (c *reconciliation) recordFailure(h *corev1.Pod, why obstacle) {
	if c.failed == h.UID {
		return
	}
	if c.now.Sub(h.CreationTimestamp.Time) > 2*maxBackoff {
		c.failures = 0
	}
	// A holder that was killed, as by a reboot, is replaced without a report, unless that happens again.
	if c.failures > 0 || !hasRun(h) {
		c.failure = why
	}
	c.failed = h.UID
	c.backOff(c.now, maxBackoff)
}

// serve keeps or creates the holder of a key with tenants, or sets c.blocked.
func (c *reconciliation) serve(ctx context.Context) error {
	d := demand{tenants: without(c.tenants, podinfo.IsTerminating)}
	if c.key.Kind == grant.KindVolume {
		if err := c.admitClaim(ctx, &d); err != nil {
			return err
		}
		if c.blocked.exists() {
			c.requeueAt(c.now.Add(pollInterval))
			return c.deleteCurrent(ctx)
		}
	}
	preferred, isServed := c.holderOfDigest(c.key)
	switch {
	case isServed && preferred.KeyID != c.id: // The holder of a tag serves this digest.
		c.failure, c.rejection, c.pending = obstacle{}, obstacle{}, obstacle{}
		return c.deleteCurrent(ctx)
	case c.current != nil && !c.meets(d):
		// The replacement waits for the deletion's event. Until then, the cache would show it as a duplicate.
		c.blocked = d.busy
		return c.deleteCurrent(ctx)
	case c.current != nil && isRunning(c.current):
		c.failure, c.rejection, c.pending = obstacle{}, obstacle{}, obstacle{}
		return nil
	case c.current != nil:
		c.rejection = obstacle{}
		c.pending = c.explainPending(ctx, c.current, d.claim)
	case len(d.tenants) == 0:
		return nil
	case d.busy.exists():
		c.blocked = d.busy
		return nil
	default:
		c.pending = obstacle{}
		if err := c.create(ctx, d); err != nil {
			return err
		}
	}
	c.blocked = cmp.Or(c.rejection, c.pending, c.failure)
	if c.blocked.transient {
		c.blocked = cmp.Or(c.failure, c.blocked) // the report must not come and go with each attempt
	}
	return nil
}

// meets reports whether c.current is of use for a demand.
func (c *reconciliation) meets(d demand) bool {
	h := c.current
	isForOtherTenant := h.Annotations[holder.TenantAnnotation] != d.tenantAnnotation()
	hasEarlierClaim := d.claim != nil && predates(h, d.claim)
	lacksOwner := d.claim != nil && isExclusive(d.claim) && d.owner == ""
	switch {
	case isForOtherTenant || hasEarlierClaim || lacksOwner:
		return false
	case isRunning(h):
		return true
	case len(d.tenants) == 0:
		return false
	}
	// A holder that cannot start must not outlive the correction of holders.image.
	return c.ours || imageOf(h) == c.Image
}

func (c *reconciliation) node(ctx context.Context, name string) (*corev1.Node, error) {
	node, err := c.API.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil, fmt.Errorf("reading the node %s: %w", name, err)
	}
	return node, nil
}

func isDown(node *corev1.Node) bool {
	return slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status != corev1.ConditionTrue
	})
}

func (c *reconciliation) deleteCurrent(ctx context.Context) error {
	h := c.current
	if h == nil {
		return nil
	}
	c.current, c.accepted = nil, ""
	return c.delete(ctx, h)
}

func (c *reconciliation) delete(ctx context.Context, h *corev1.Pod) error {
	options := metav1.DeleteOptions{Preconditions: metav1.NewUIDPreconditions(string(h.UID)), GracePeriodSeconds: new(int64(ownDeletionSeconds))}
	err := c.API.CoreV1().Pods(h.Namespace).Delete(ctx, h.Name, options)
	if isGone := apierrors.IsNotFound(err) || apierrors.IsConflict(err); isGone {
		return nil
	}
	if err != nil {
		return fmt.Errorf("deleting the holder %s: %w", h.Name, err)
	}
	ctrl.LoggerFrom(ctx).Info("deleted a holder", "holder", h.Name, "source", podinfo.ReadHolder(h).Source)
	return nil
}

// publish stores each tenant's problem, and triggers problemReconciler for the tenants whose annotation differs. A
// transient problem is withheld until it has lasted for Config.WaitTimeout.
func (c *reconciliation) publish(ctx context.Context) {
	problems := map[types.UID]holder.Problem{}
	waiting := map[types.UID]time.Time{}
	var outdated []*corev1.Pod
	for _, tenant := range c.tenants {
		why := cmp.Or(c.excluded[tenant.UID], c.blocked)
		reported := c.reportedProblems(tenant)[c.key.Source()]
		if why.transient {
			waiting[tenant.UID] = cmp.Or(c.waitingSince[tenant.UID], c.now)
			// If it is reported already, the timeout passed before a restart.
			if deadline := waiting[tenant.UID].Add(c.WaitTimeout); c.now.Before(deadline) && why.Problem != reported {
				c.requeueAt(deadline)
				why = obstacle{}
			}
		}
		problems[tenant.UID] = why.Problem
		if why.Problem != reported {
			outdated = append(outdated, tenant)
		}
	}
	c.waitingSince = waiting
	c.states.setProblems(c.id, problems)
	for _, tenant := range outdated {
		select {
		case c.outdated <- event.GenericEvent{Object: tenant}:
		case <-ctx.Done():
		}
	}
}

// requeueAt makes the key be reconciled again at t, unless that is already due earlier.
func (c *reconciliation) requeueAt(t time.Time) {
	if after := max(t.Sub(c.now), time.Millisecond); c.result.RequeueAfter == 0 || after < c.result.RequeueAfter {
		c.result.RequeueAfter = after
	}
}

// count replaces the key's share of the gauge.
func (r *holderReconciler) count(c *reconciliation) {
	var counted [][]string
	for _, h := range c.all {
		state := "starting"
		switch {
		case h != c.current && !slices.Contains(c.expired, h):
			state = "ending"
		case !c.states.idleSince(h).IsZero():
			state = "idle"
		case isRunning(h):
			state = "used"
		case c.blocked.exists() && !c.blocked.transient:
			state = "failing"
		}
		if kind := kindOf(h); kind != "" {
			counted = append(counted, []string{string(kind), state})
			r.gauge.WithLabelValues(string(kind), state).Inc()
		}
	}
	for _, values := range c.counted {
		r.gauge.WithLabelValues(values...).Dec()
	}
	c.counted = counted
}

// kindOf returns the kind that a holder serves, or "" if it is unusable.
func kindOf(h *corev1.Pod) grant.Kind {
	kind, _, _ := strings.Cut(podinfo.ReadHolder(h).Source, "/")
	return grant.Kind(kind)
}
