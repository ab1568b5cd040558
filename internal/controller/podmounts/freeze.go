package podmounts

import (
	"context"
	"errors"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"
)

// The API server starts a patch over whenever the Pod changes under it, so a tenant who writes faster than
// that starves a revocation for ever. The controller then freezes the Pod: while a Lease with frozenLabel
// names it, the chart's admission policy denies every other writer.
const frozenLabel = "mounts.datalayer.io/frozen-pod"

const (
	// starvedAfter is how long a revocation may take before its Pod is frozen.
	starvedAfter = 3 * time.Second
	// maxFrozen is how long it may take then.
	maxFrozen = 20 * time.Second
)

// writeOrFreeze calls write, and again with the Pod frozen if it does not return in time.
func (c *Controller) writeOrFreeze(ctx context.Context, p *corev1.Pod, write func(context.Context) error) error {
	if c.ReleaseNamespace == "" {
		return write(ctx)
	}
	first, cancel := context.WithTimeout(ctx, starvedAfter)
	defer cancel()
	if err := write(first); err == nil || !errors.Is(first.Err(), context.DeadlineExceeded) {
		return err
	}
	log.FromContext(ctx).Info("freezing the Pod: a revocation is starved by other writes")
	lease := &coordinationv1.Lease{
		ObjectMeta: metav1.ObjectMeta{Namespace: c.ReleaseNamespace, Name: "frozen-" + string(p.UID), Labels: map[string]string{frozenLabel: "true"}},
		Spec:       coordinationv1.LeaseSpec{HolderIdentity: new(p.Namespace + "/" + p.Name)},
	}
	// Also if Create fails: its response may be all that was lost.
	defer retry(ctx, func() error { return client.IgnoreNotFound(c.client.Delete(ctx, lease)) })
	frozen, cancel := context.WithTimeout(ctx, maxFrozen)
	defer cancel()
	if err := client.IgnoreAlreadyExists(c.client.Create(frozen, lease)); err != nil {
		return err
	}
	return write(frozen)
}

// unfreezeAll removes the Leases that a killed controller has left behind.
func (c *Controller) unfreezeAll(ctx context.Context) error {
	if c.ReleaseNamespace != "" {
		retry(ctx, func() error {
			return c.client.DeleteAllOf(ctx, &coordinationv1.Lease{}, client.InNamespace(c.ReleaseNamespace), client.HasLabels{frozenLabel})
		})
	}
	return nil
}

// retry calls unfreeze until it succeeds or ctx ends. A Pod that stays frozen cannot be updated or deleted.
func retry(ctx context.Context, unfreeze func() error) {
	_ = wait.PollUntilContextCancel(ctx, time.Second, true, func(context.Context) (bool, error) { // it fails only when ctx ends
		err := unfreeze()
		if err != nil {
			log.FromContext(ctx).Error(err, "unfreezing a Pod")
		}
		return err == nil, nil
	})
}
