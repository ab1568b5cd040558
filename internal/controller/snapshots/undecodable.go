package snapshots

import (
	"context"
	"errors"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

// An object that cannot be decoded keeps its directory, its finalizer, and every field of its status but the conditions.
// Those fields cannot be computed again: they name the stored files, and the snapshot beneath a workspace.

func isUndecodable(err error) bool {
	_, is := errors.AsType[*decode.Error](err)
	return is
}

// reportUndecodableWorkspace puts the problem of a placeholder into its Ready condition. That repairs a workspace
// whose conditions were the cause.
func (r *workspaceReconciler) reportUndecodableWorkspace(ctx context.Context, w *v1alpha1.Workspace) error {
	problem := decode.Problem(w)
	r.warn(w, v1alpha1.ReasonUndecodable, problem)
	r.setCondition(w, v1alpha1.ConditionReady, metav1.ConditionFalse, v1alpha1.ReasonUndecodable, problem)
	meta.RemoveStatusCondition(&w.Status.Conditions, v1alpha1.ConditionSaved) // it can no longer be kept up to date
	return r.writeConditions(ctx, w, w.Status.Conditions)
}

// reportUndecodableSnapshot emits an Event. A snapshot's Ready condition records its result, which is final, so that
// is changed only if it is known to have none.
func (r *snapshotReconciler) reportUndecodableSnapshot(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	problem := decode.Problem(s)
	r.warn(s, v1alpha1.ReasonUndecodable, problem)
	isInProgress := len(s.Status.Conditions) > 0 && !s.Done()
	if !isInProgress {
		return nil
	}
	r.setReady(s, v1alpha1.ReasonInProgress, problem)
	return r.writeConditions(ctx, s, s.Status.Conditions)
}

// writeConditions causes no event, and so no further reconcile, if the stored conditions are already these.
func (r *shared) writeConditions(ctx context.Context, placeholder client.Object, conditions []metav1.Condition) error {
	err := informers.UpdatePlaceholderStatus(ctx, r.reader, r.writer, placeholder, func(status map[string]any) {
		status["conditions"] = conditions
	})
	return client.IgnoreNotFound(err)
}
