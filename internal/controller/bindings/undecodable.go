package bindings

import (
	"context"
	"maps"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

// reportUndecodable replaces the status of a MountBinding or a MountPolicy that cannot be decoded by a condition that
// names the problem. placeholder is what package decode has put into the cache instead of the object. Only a binding's
// claim cannot be computed again, and stays. So this also repairs an object whose status was the cause.
func (s *shared) reportUndecodable(ctx context.Context, placeholder client.Object, current []metav1.Condition) (ctrl.Result, error) {
	conditions := slices.Clone(current)
	meta.SetStatusCondition(&conditions, metav1.Condition{
		Type: v1alpha1.ConditionReady, Status: metav1.ConditionFalse, Reason: v1alpha1.ReasonUndecodable, Message: decode.Problem(placeholder),
		ObservedGeneration: placeholder.GetGeneration(), LastTransitionTime: metav1.NewTime(s.Clock.Now()),
	})
	// If the status is already this one, the API server stores nothing, and no event follows.
	err := informers.UpdatePlaceholderStatus(ctx, s.apiReader, s.client, placeholder, func(status map[string]any) {
		maps.DeleteFunc(status, func(field string, _ any) bool { return field != "claim" })
		status["conditions"] = conditions
	})
	if apierrors.IsConflict(err) { // a change to only the status of a policy causes no reconcile
		return ctrl.Result{RequeueAfter: s.StatusDelay}, nil
	}
	return ctrl.Result{}, client.IgnoreNotFound(err)
}
