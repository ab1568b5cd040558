package holders

import (
	"context"
	"encoding/json"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/internal/contract/holder"
)

// problemReconciler writes the problems annotation of tenants.
type problemReconciler struct{ *shared }

// Reconcile makes a Pod's annotation match the states of its keys. An entry stays until its key has been
// reconciled, so that a restart does not hide it.
func (r *problemReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var pod corev1.Pod
	if err := r.pods.Get(ctx, req.NamespacedName, &pod, client.UnsafeDisableDeepCopy); err != nil {
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	current := r.reportedProblems(&pod)
	desired := holder.Problems{}
	for _, key := range r.keysOf(&pod) {
		problem, known := r.states.problem(key.ID(), pod.UID)
		if !known {
			problem = current[key.Source()]
		}
		if problem.Code != "" {
			desired[key.Source()] = problem
		}
	}
	annotation := desired.Encode()
	if ptr.Deref(annotation, "") == pod.Annotations[r.Names.HolderProblems] {
		return ctrl.Result{}, nil
	}
	// The UID cannot be changed, so the patch fails for another Pod of the same name.
	patch, err := json.Marshal(map[string]any{"metadata": map[string]any{"uid": pod.UID, "annotations": map[string]*string{r.Names.HolderProblems: annotation}}})
	if err != nil {
		return ctrl.Result{}, fmt.Errorf("encoding the annotation %s: %w", r.Names.HolderProblems, err)
	}
	_, err = r.API.CoreV1().Pods(pod.Namespace).Patch(ctx, pod.Name, types.MergePatchType, patch, metav1.PatchOptions{})
	if client.IgnoreNotFound(err) != nil {
		return ctrl.Result{}, fmt.Errorf("writing the annotation %s: %w", r.Names.HolderProblems, err)
	}
	return ctrl.Result{}, nil
}

func (s *shared) reportedProblems(tenant *corev1.Pod) holder.Problems {
	return holder.DecodeProblems(new(tenant.Annotations[s.Names.HolderProblems]))
}
