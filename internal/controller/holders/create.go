package holders

import (
	"context"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"

	"github.com/datalayer/node-mounts/internal/contract/holder"
)

// create creates a holder, unless the key is backing off, its tenants are at their limit, or its node is down.
func (c *reconciliation) create(ctx context.Context, d demand) error {
	if c.now.Before(c.retryAt) {
		c.requeueAt(c.retryAt)
		return nil
	}
	name := c.firstFreeName()
	charged, err := c.charge(ctx, name, d.tenants)
	if err != nil {
		return err
	}
	if charged == nil {
		return nil
	}
	node, err := c.node(ctx, c.key.Node)
	if err != nil {
		return err
	}
	if isDown(node) { // a holder could not end there, and would keep its claim from other nodes
		c.reject(failed("the node %s is not ready: repair it, or use a Pod on another node", node.Name).asTransient())
		return nil
	}
	ranges, err := c.API.CoreV1().LimitRanges(c.key.Namespace).List(ctx, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("listing the LimitRanges: %w", err)
	}
	owner, err := c.ownerReference(ctx)
	if err != nil {
		return fmt.Errorf("reading the holders' owner: %w", err)
	}
	h := c.newHolder(c.key, owner, ranges.Items, d)
	h.Name = name
	h.Labels[holder.UserLabel] = charged.user
	h.Labels[holder.PodLabel] = charged.pod
	return c.submit(ctx, h, d.tenants[0])
}

// firstFreeName returns the name for the key's next holder. A controller that has not seen the last holder yet chooses
// the same name again, and so creates no duplicate.
func (c *reconciliation) firstFreeName() string {
	for n := 0; ; n++ {
		name := fmt.Sprintf("%s%.20s-%d", holder.NamePrefix, c.id, n)
		if !c.hasHolderNamed(name) {
			return name
		}
	}
}

// submit sends a new holder to the API server. If admission refuses its tolerations, it tries again with those of a
// tenant, which admission has accepted.
func (c *reconciliation) submit(ctx context.Context, h, tenant *corev1.Pod) error {
	pods := c.API.CoreV1().Pods(h.Namespace)
	_, err := pods.Create(ctx, h, metav1.CreateOptions{})
	if rejectsTolerations(err) {
		h.Spec.Tolerations = tenant.Spec.Tolerations
		_, err = pods.Create(ctx, h, metav1.CreateOptions{})
	}
	if isRejection(err) {
		c.reject(explainRejection(err, c.key))
		return nil
	}
	c.created = h.Name // even after an error, the request may have been applied
	if err != nil {
		return fmt.Errorf("creating a holder for %s: %w", c.key.Source(), err)
	}
	c.rejection = obstacle{}
	c.ours = true
	ctrl.LoggerFrom(ctx).Info("created a holder", "holder", h.Name, "node", c.key.Node, "source", c.key.Source())
	return nil
}

// ownerReference returns a holder's reference to Config.Owner. It marks that as the controller, or kubectl drain would
// need --force.
func (c *reconciliation) ownerReference(ctx context.Context) (metav1.OwnerReference, error) {
	owner := metav1.OwnerReference{APIVersion: "rbac.authorization.k8s.io/v1", Name: c.Owner, Controller: new(true)}
	if len(c.Namespaces) == 0 {
		role, err := c.API.RbacV1().ClusterRoles().Get(ctx, c.Owner, metav1.GetOptions{})
		owner.Kind, owner.UID = "ClusterRole", role.UID
		return owner, err
	}
	role, err := c.API.RbacV1().Roles(c.key.Namespace).Get(ctx, c.Owner, metav1.GetOptions{})
	owner.Kind, owner.UID = "Role", role.UID
	return owner, err
}

// reject records why no holder was created, and schedules the next attempt.
func (c *reconciliation) reject(why obstacle) {
	c.created = ""
	c.rejection = why
	c.backOff(c.now, pollInterval)
	c.requeueAt(c.retryAt)
}
