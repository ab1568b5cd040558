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

// findWorkspace returns the entry for a workspace, or a refusal. Until the workspaces are listed, as after a restart,
// the Pod's own entry stands in, and the admission has no workspace.
func (s *shared) findWorkspace(pod *corev1.Pod, spec mountSpec) (grant.Mount, admission) {
	granted := s.grantedWorkspace(pod, spec)
	if !s.Workspaces {
		return granted, refusalOf(errSnapshotsDisabled())
	}
	// The progress is read first: beside a template that is applied, an earlier Workspace would seem deleted or edited.
	progress := s.progressOf(spec.object)
	w := s.cachedWorkspace(pod.Namespace, spec.Workspace.Name)
	if w == nil && !s.workspaces.Synced(pod.Namespace) {
		if granted.Workspace == "" {
			return granted, refusalOf(access.Problemf(v1alpha1.ReasonInProgress, "waiting for the controller to list the Workspaces"))
		}
		granted.Secret = secretCopyOf(pod, granted).Original
		granted.Missing = ""
		return granted, admission{}
	}

	var unmet error
	if t, hasTemplate := templateOf(spec.object, spec.Mount); hasTemplate {
		unmet = s.templateProblem(t, w, progress[t.digest()])
	}
	err := access.CheckWorkspace(spec.Workspace.Name, w)
	// A template that cannot be applied does not unmount the workspace that the Pod already has.
	isGranted := err == nil && granted.Workspace == w.Ref()
	if unmet != nil && !isGranted {
		return granted, refusalOf(unmet)
	}
	if err != nil {
		return granted, refusalOf(err)
	}
	status, _ := s.agentStatus(pod)
	isOpenHere := isGranted && status.Failed[spec.Target] != grant.CodeWorkspaceInUse
	if w.DeletionTimestamp != nil && !isOpenHere {
		return granted, refusalOf(terminatingProblem(w.Name))
	}

	m := spec.Resume(w)
	m.MinRecord = w.Status.Record
	// A Pod keeps the record of its first grant, or each save would change its annotation. But if the store has gone back
	// while the Pod was waiting for the workspace, it needs the highest record to learn of that loss.
	hasUnseenLoss := w.Status.LostRecord != "" && w.Status.Writer == ""
	if isGranted && !hasUnseenLoss {
		m.MinRecord = granted.MinRecord
	}
	a := admission{workspace: w, unmetTemplate: unmet}
	// Another source would be a remount. So a Pod keeps the tag that it has resolved, and the old location of a base that
	// has moved, unless its mount fails.
	keepsSource := isGranted && !spec.mustRelocate && !hasFailedToMount(status, spec.Target)
	switch {
	case keepsSource && granted.Source != m.Source:
		m.Source, a.pin = splitPin(w, granted.Source)
		m.Secret = secretCopyOf(pod, granted).Original
	case !keepsSource && w.Status.ImageDigest != "" && grant.ImageDigest(m.Source) == "":
		a.pin = "@" + w.Status.ImageDigest
	}
	return m, a
}

// hasFailedToMount reports whether the agent shows a failure for a target at which no copy is mounted.
func hasFailedToMount(status grant.Status, target string) bool {
	isMounted := slices.ContainsFunc(status.Copies, func(c grant.Copy) bool { return c.Mounted && c.Target == target })
	return status.Failed[target] != "" && !isMounted
}

// splitPin splits a granted source into the reference that the policy has allowed, and the admission's pin.
func splitPin(w *v1alpha1.Workspace, granted string) (source, pin string) {
	pin = "@" + w.Status.ImageDigest
	images := []*v1alpha1.ImageSource{w.Spec.Image}
	if w.Status.Base != nil {
		images = append(images, w.Status.Base.Image)
	}
	for _, image := range images {
		if image != nil && image.Reference+pin == granted {
			return image.Reference, pin
		}
	}
	return granted, ""
}

// grantedWorkspace returns the Pod's entry with the target, the user and the workspace's name of spec, or the zero value.
func (s *shared) grantedWorkspace(pod *corev1.Pod, spec mountSpec) grant.Mount {
	for _, m := range s.managedMounts(pod) {
		sameName := strings.HasPrefix(m.Workspace, spec.Workspace.Name+"@")
		if sameName && m.Target == spec.Target && m.User == spec.object.Spec.UserID() {
			return m
		}
	}
	return grant.Mount{}
}

// isGrantedAlready reports whether the Pod's grant contains a workspace with this size, and with the options that select
// a policy's rule. A lowered maxSize must not unmount it, under whichever policy and rule it was mounted.
func (s *shared) isGrantedAlready(pod *corev1.Pod, spec mountSpec, a admission) bool {
	granted, desired := s.grantedWorkspace(pod, spec), a.cleaned
	sameWorkspace := granted.Workspace == desired.Workspace && granted.Size == desired.Size
	sameSource := granted.Source == desired.Source+a.pin && secretCopyOf(pod, granted).Original == desired.Secret
	sameOptions := granted.AllowExec == desired.AllowExec && granted.Owner == desired.Owner
	return sameWorkspace && sameSource && sameOptions
}

// asGranted returns m with the settings that the Pod's entry for the same workspace has. The agent changes those
// settings without a remount.
func asGranted(mounts []grant.Mount, m grant.Mount) grant.Mount {
	if m.Workspace == "" {
		return m
	}
	i := slices.IndexFunc(mounts, func(other grant.Mount) bool { return other.Workspace == m.Workspace && other.Target == m.Target })
	if i >= 0 {
		m.Size = mounts[i].Size
		m.SaveInterval = mounts[i].SaveInterval
		m.Takeover = mounts[i].Takeover
		m.MinRecord = mounts[i].MinRecord
	}
	return m
}

// keepsMount reports whether granting m in place of mounts would cause no remount.
func keepsMount(mounts []grant.Mount, m grant.Mount) bool {
	return containsMount(mounts, asGranted(mounts, m))
}

// inheritedDiskBytes returns what the snapshot and the parent's checkpoint beneath the workspace "NAME@ID" take on a node, or 0.
func (s *shared) inheritedDiskBytes(pod *corev1.Pod, ref string) int64 {
	name, _, _ := strings.Cut(ref, "@")
	if w := s.cachedWorkspace(pod.Namespace, name); w != nil {
		return w.Status.Snapshot.DiskBytes + w.Status.Parent.DiskBytes
	}
	return 0
}

func errSnapshotsDisabled() error {
	return access.Problemf(v1alpha1.ReasonKindDisabled, "snapshots and workspaces are not enabled: set the chart's %s, and %s", grant.CopyOnWriteValue, grant.StoreValues)
}

// refusalOf converts an *access.Problem with a snapshot or a workspace. A wait has no code.
func refusalOf(err error) admission {
	p, _ := errors.AsType[*access.Problem](err)
	var code grant.Code
	switch {
	case p.Reason == v1alpha1.ReasonKindDisabled:
		code = grant.CodeGatewayKindOff
	case p.Reason == v1alpha1.ReasonSnapshotNotFound, p.Reason == v1alpha1.ReasonSnapshotRefused:
		code = grant.CodeSnapshotRefused
	case p.Reason == v1alpha1.ReasonPolicyDenied:
		code = grant.CodePolicyDenied
	case v1alpha1.Explain(p.Reason).State == v1alpha1.MountFailed:
		code = grant.CodeWorkspaceRefused
	}
	return admission{reason: p.Reason, refusal: &grant.Refusal{Code: code, Message: p.Message}}
}
