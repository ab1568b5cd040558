package bindings

import (
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// admitOrKeep returns spec with its admission. If an edit has named a workspace that is refused or not ready, it
// returns a spec for the workspace that is mounted at the target instead, provided that the policy still allows that
// one. A mistyped name thus does not take the files from a running application.
func (s *shared) admitOrKeep(pod *corev1.Pod, spec mountSpec, discards grant.Discards) mountSpec {
	spec.admission = s.admit(pod, spec, discards)
	startsFromStore := spec.Workspace != nil || spec.Snapshot != nil
	if spec.refusal == nil || !startsFromStore {
		return spec
	}
	relocated := spec
	relocated.mustRelocate = true // the policy may allow only the new location of the base
	if relocated.admission = s.admit(pod, relocated, discards); relocated.refusal == nil {
		return relocated
	}
	if spec.Workspace == nil {
		return spec
	}
	mounted := s.mountedWorkspace(pod, spec)
	if mounted == "" || mounted == spec.Workspace.Name {
		return spec
	}
	kept := spec
	kept.Workspace = &v1alpha1.WorkspaceSource{Name: mounted}
	kept.admission = s.admit(pod, kept, discards)
	if kept.refusal != nil {
		return spec
	}
	kept.unmetReplacement = new(spec.problem(spec.refusal.Code, spec.refusal.Message))
	return kept
}

// mountedWorkspace returns the name of the workspace that the Pod has mounted for the object, the user and the target
// of spec, or "". One that the Pod only waits for does not count.
func (s *shared) mountedWorkspace(pod *corev1.Pod, spec mountSpec) string {
	status, _ := s.agentStatus(pod)
	// The reports stay while the agent has withdrawn the status, as during a rewind.
	reports := slices.Collect(maps.Values(grant.DecodeWorkspaceReports(pod.Annotations[s.Names.WorkspaceReports])))
	for _, m := range s.managedMounts(pod) {
		isOfSpec := m.UID == spec.object.Origin() && m.Target == spec.Target && m.User == spec.object.Spec.UserID()
		isMounted := slices.ContainsFunc(status.Copies, func(c grant.Copy) bool {
			return c.Mounted && c.Target == m.Target && c.Workspace == m.Workspace
		})
		isOpen := slices.ContainsFunc(reports, func(r grant.WorkspaceReport) bool { return r.Workspace == m.Workspace })
		hasWorkspace := isMounted || isOpen
		if isOfSpec && hasWorkspace {
			name, _, _ := strings.Cut(m.Workspace, "@")
			return name
		}
	}
	return ""
}
