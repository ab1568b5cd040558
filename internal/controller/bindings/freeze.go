package bindings

import (
	"context"
	"errors"
	"fmt"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"
)

// frozenLabel marks the Leases that freeze a Pod. The API server restarts a patch whenever the Pod
// changes concurrently, so a tenant who writes fast enough can starve a revocation forever. While
// such a Lease names a Pod, the chart's admission policy denies all other writers.
const frozenLabel = "mounts.datalayer.io/frozen-pod"

const (
	// starvedAfter is how long a revocation may take before its Pod is frozen.
	starvedAfter = 3 * time.Second
	// maxFrozen is how long the revocation may take while the Pod is frozen.
	maxFrozen = 20 * time.Second
)

// writeOrFreeze calls write. If that times out, it freezes the Pod and calls write again.
func (r *grantReconciler) writeOrFreeze(ctx context.Context, pod *corev1.Pod, write func(context.Context) error) error {
	if r.ReleaseNamespace == "" {
		return write(ctx)
	}
	first, cancel := context.WithTimeout(ctx, starvedAfter)
	defer cancel()
	err := write(first)
	isStarved := err != nil && errors.Is(first.Err(), context.DeadlineExceeded)
	if !isStarved {
		return err
	}
	log.FromContext(ctx).Info("freezing the Pod: a revocation is starved by other writes")
	lease := &coordinationv1.Lease{
		ObjectMeta: metav1.ObjectMeta{Namespace: r.ReleaseNamespace, Name: "frozen-" + string(pod.UID), Labels: map[string]string{frozenLabel: "true"}},
		Spec:       coordinationv1.LeaseSpec{HolderIdentity: new(pod.Namespace + "/" + pod.Name)},
	}
	// Deferred before Create, which may succeed even though its response is lost.
	defer retryUnfreeze(ctx, func() error { return client.IgnoreNotFound(r.client.Delete(ctx, lease)) })
	frozen, cancel := context.WithTimeout(ctx, maxFrozen)
	defer cancel()
	if err := r.client.Create(frozen, lease); client.IgnoreAlreadyExists(err) != nil {
		return fmt.Errorf("freezing the Pod: %w", err)
	}
	return write(frozen)
}

// unfreezeAll deletes the Leases that a killed controller process left behind.
func (r *grantReconciler) unfreezeAll(ctx context.Context) error {
	if r.ReleaseNamespace != "" {
		retryUnfreeze(ctx, func() error {
			return r.client.DeleteAllOf(ctx, &coordinationv1.Lease{}, client.InNamespace(r.ReleaseNamespace), client.HasLabels{frozenLabel})
		})
	}
	return nil
}

// retryUnfreeze calls unfreeze until it succeeds or ctx is done. A Pod that stays frozen cannot be
// updated or deleted.
func retryUnfreeze(ctx context.Context, unfreeze func() error) {
	_ = wait.PollUntilContextCancel(ctx, time.Second, true, func(context.Context) (bool, error) { // fails only when ctx is done
		err := unfreeze()
		if err != nil {
			log.FromContext(ctx).Error(err, "unfreezing a Pod")
		}
		return err == nil, nil
	})
}
