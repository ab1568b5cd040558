package workspaces

import (
	"cmp"
	"slices"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// A mount that fails leaves nothing in the store, so a workspace learns of it from its MountBindings. The resulting
// conditions only inform: retries, reads and deletions do not depend on them.

// failureAt returns the status of a target, if its mount has failed.
func failureAt(binding *v1alpha1.MountBinding, target string) (v1alpha1.MountStatus, bool) {
	for _, m := range binding.Status.Mounts {
		if m.Target == target && m.State == v1alpha1.MountFailed {
			return m, true
		}
	}
	return v1alpha1.MountStatus{}, false
}

// failingWorkspacesOf returns the workspaces that a cached MountBinding cannot mount.
func failingWorkspacesOf(o client.Object) (requests []ctrl.Request) {
	binding := o.(*v1alpha1.MountBinding)
	for _, m := range binding.Spec.Mounts {
		if _, hasFailed := failureAt(binding, m.Target); hasFailed {
			requests = append(requests, workers.Request(binding.Namespace, m.Workspace.Name))
		}
	}
	return requests
}

// findFailedMount returns a failure to mount the workspace, or the zero value. Only its owner's MountBindings count,
// because any user can name it in one.
func (r *reconciler) findFailedMount(w *v1alpha1.Workspace) v1alpha1.MountStatus {
	var failures []v1alpha1.MountStatus
	for _, o := range r.bindings.Find(w.Namespace, w.Name) {
		binding := o.(*v1alpha1.MountBinding)
		if !policy.IsSameOwner(binding.Spec.Access, w.Spec.Access) {
			continue
		}
		for _, m := range binding.Spec.Mounts {
			failure, hasFailed := failureAt(binding, m.Target)
			if hasFailed && m.Workspace.Name == w.Name && concernsWorkspace(w, failure.Reason) {
				failures = append(failures, failure)
			}
		}
	}
	if len(failures) == 0 {
		return v1alpha1.MountStatus{}
	}
	// The cache is unordered, and the result goes into the status.
	return slices.MinFunc(failures, func(a, b v1alpha1.MountStatus) int { return cmp.Compare(a.Message, b.Message) })
}

// concernsWorkspace reports whether a mount has failed because of the workspace's base, data or size, and not because of
// a mistake in one MountBinding.
func concernsWorkspace(w *v1alpha1.Workspace, reason string) bool {
	switch reason {
	case v1alpha1.ReasonPullFailed, v1alpha1.ReasonHolderFailed, v1alpha1.ReasonInvalidSource, v1alpha1.ReasonSecretRefused,
		v1alpha1.ReasonSnapshotRefused, v1alpha1.ReasonWorkspaceRefused, v1alpha1.ReasonMountFailed, v1alpha1.ReasonNoSpace,
		v1alpha1.ReasonKindDisabled:
		return true
	case v1alpha1.ReasonPolicyDenied:
		return w.Status.Base != nil && w.Status.Base.MovedTo != ""
	}
	return false
}

// isMountFailing reports whether a Pod is trying in vain to mount the workspace, and no other Pod has mounted it.
func (p *planner) isMountFailing() bool { return p.failedMount.Reason != "" && !p.pod.isMounted }

// setMountFailed updates the condition MountFailed. Unlike Ready, it outlasts the MountBinding, which a client may delete
// as soon as it has failed.
func (p *planner) setMountFailed() {
	status := &p.w.Status
	failedAt := catalog.FindCondition(p.w, v1alpha1.ConditionMountFailed).LastTransitionTime
	switch {
	case p.isMountFailing():
		p.setCondition(v1alpha1.ConditionMountFailed, metav1.ConditionTrue, p.failedMount.Reason, p.describeFailedMount())
	case p.pod.isMounted, failedAt.Before(status.LastUsedAt):
		meta.RemoveStatusCondition(&status.Conditions, v1alpha1.ConditionMountFailed)
	}
}

func (p *planner) describeFailedMount() string {
	failure := p.failedMount
	remedy := v1alpha1.Explain(failure.Reason).Remedy
	if digest := p.w.Status.ImageDigest; digest != "" && failure.Reason == v1alpha1.ReasonPullFailed {
		remedy = "If the image has moved, set spec.image.reference to REPOSITORY@" + digest
	}
	return "the last mount has failed: " + failure.Message + ". " + remedy
}
