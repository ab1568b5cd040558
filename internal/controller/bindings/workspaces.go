package bindings

import (
	"errors"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
)

// workspaceOf returns the cached workspace with a name, or with that of "NAME@UID", or nil.
func (s *shared) workspaceOf(pod *corev1.Pod, ref string) *v1alpha1.Workspace {
	name, _, _ := strings.Cut(ref, "@")
	w, _ := s.workspaces.Get(pod.Namespace, name).(*v1alpha1.Workspace)
	return w
}

// findWorkspace returns the entry for a workspace, or a refusal. Until the workspaces are listed, as after a restart,
// the Pod's own entry stands in, and the admission has no workspace.
func (s *shared) findWorkspace(pod *corev1.Pod, spec mountSpec) (grant.Mount, admission) {
	name, mounts := spec.Workspace.Name, s.managedMounts(pod)
	var granted grant.Mount
	if i := slices.IndexFunc(mounts, func(m grant.Mount) bool {
		return m.Target == spec.Target && m.User == spec.object.Spec.UserID() && strings.HasPrefix(m.Workspace, name+"@")
	}); i >= 0 {
		granted = mounts[i]
	}
	w := s.workspaceOf(pod, name)
	status, _ := s.agentStatus(pod)
	switch err := access.CheckWorkspace(name, w); {
	case !s.Snapshots:
		return granted, refusalOf(errSnapshotsDisabled())
	case w == nil && !s.workspaces.Synced(pod.Namespace) && granted.Workspace != "":
		granted.Secret, granted.Missing = originalOf(pod, granted), ""
		return granted, admission{}
	case w == nil && !s.workspaces.Synced(pod.Namespace):
		return granted, refusalOf(access.Problemf(v1alpha1.ReasonInProgress, "waiting for the controller to list the Workspaces"))
	case err != nil:
		return granted, refusalOf(err)
	case w.DeletionTimestamp != nil && (granted.Workspace != w.Ref() || status.Failed[spec.Target] == grant.CodeWorkspaceInUse):
		return granted, refusalOf(access.Problemf(v1alpha1.ReasonTerminating, "the Workspace %s is being deleted", name))
	}
	m, a := spec.Resume(w), admission{workspace: w}
	// The Pod that has resolved the tag keeps it, because another source would be a remount, unless the tag has moved.
	keepsTag := granted.Workspace == m.Workspace && granted.Source == m.Source && status.Failed[spec.Target] != grant.CodeMountFailed
	if w.Status.ImageDigest != "" && grant.ImageDigest(m.Source) == "" && !keepsTag {
		a.pin = "@" + w.Status.ImageDigest
	}
	return m, a
}

// asGranted returns m with what the agent changes without a remount taken from mounts, if they have its workspace.
func asGranted(mounts []grant.Mount, m grant.Mount) grant.Mount {
	for _, other := range mounts {
		if m.Workspace != "" && other.Workspace == m.Workspace && other.Target == m.Target {
			m.Size, m.SaveInterval, m.Takeover = other.Size, other.SaveInterval, other.Takeover
		}
	}
	return m
}

// keepsMount is containsMount, apart from what asGranted replaces.
func keepsMount(mounts []grant.Mount, m grant.Mount) bool {
	return containsMount(mounts, asGranted(mounts, m))
}

// baseBytes returns the size of the snapshot beneath the workspace "NAME@UID", which the node unpacks, or 0.
func (s *shared) baseBytes(pod *corev1.Pod, ref string) int64 {
	if w := s.workspaceOf(pod, ref); w != nil {
		return w.Status.Snapshot.Bytes
	}
	return 0
}

func errSnapshotsDisabled() error {
	return access.Problemf(v1alpha1.ReasonKindDisabled, "snapshots and workspaces are not enabled: set the chart's %s and sharedVolume.claimName", grant.CopyOnWriteValue)
}

// refusalOf converts an *access.Problem with a snapshot or a workspace. A wait has no code.
func refusalOf(err error) admission {
	p, _ := errors.AsType[*access.Problem](err)
	code := map[string]grant.Code{
		v1alpha1.ReasonKindDisabled: grant.CodeGatewayKindOff, v1alpha1.ReasonSnapshotNotFound: grant.CodeSnapshotRefused, v1alpha1.ReasonSnapshotRefused: grant.CodeSnapshotRefused,
	}[p.Reason]
	if code == "" && v1alpha1.Explain(p.Reason).State == v1alpha1.MountFailed {
		code = grant.CodeWorkspaceRefused
	}
	return admission{reason: p.Reason, refusal: &grant.Refusal{Code: code, Message: p.Message}}
}
