package bindings

import (
	"cmp"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

const waitingForAgent = "waiting for the agent of its node"

// podResult is the state of one object in one Pod.
type podResult struct {
	v1alpha1.PodStatus
	failed          bool // Reason is that of a failure
	mounts          []v1alpha1.MountStatus
	unmountedCopies []v1alpha1.CopyStatus
}

// rank sorts Pods that are not ready before ready ones, and within each group those with a failure first.
func (p podResult) rank() int {
	rank := 0
	if p.Ready {
		rank += 2
	}
	if !p.failed {
		rank++
	}
	return rank
}

// progress orders the states by their distance from ready.
func progress(state v1alpha1.MountState) int {
	return slices.Index([]v1alpha1.MountState{v1alpha1.MountFailed, v1alpha1.MountPending, v1alpha1.MountUnmounting, v1alpha1.MountMounted, v1alpha1.MountSkipped}, state)
}

func truncate(message string) string { return fmt.Sprintf("%.*s", v1alpha1.MaxStatusMessage, message) }

// add records the state of a mount, or of the Pod if m has no target. The failure of an optional mount leaves the
// Pod ready.
func (p *podResult) add(m v1alpha1.MountStatus, optional bool) {
	m.State, m.Message = v1alpha1.Explain(m.Reason).State, truncate(m.Message)
	message := m.Message
	if m.Target != "" {
		p.mounts, message = append(p.mounts, m), m.Target+": "+message
	}
	if m.State == v1alpha1.MountMounted || m.State == v1alpha1.MountSkipped {
		return
	}
	failed := m.State == v1alpha1.MountFailed
	tolerated := optional && failed && m.Reason != v1alpha1.ReasonHeld
	if p.Ready && (!tolerated || p.Reason == "") || failed && !tolerated && !p.failed {
		p.Reason, p.failed = m.Reason, failed
	}
	if p.Message != "" {
		message = p.Message + "; " + message
	}
	p.Ready, p.Message = p.Ready && tolerated, truncate(message)
}

// evaluatePod compares an object's desired mounts with the status that the Pod's agent reports. It ignores
// the mounts and problems of other objects.
func (r *statusReconciler) evaluatePod(o *v1alpha1.MountBinding, pod *corev1.Pod, desired []desiredMount, problems []problem) podResult {
	result := podResult{PodStatus: v1alpha1.PodStatus{Name: pod.Name, Ready: true}}
	hasProblem := map[string]bool{} // by target
	for _, p := range problems {
		if p.objectUID == o.UID {
			hasProblem[p.target] = true
			result.add(v1alpha1.MountStatus{Target: p.target, Reason: p.reason, Message: p.message}, p.optional)
		}
	}
	granted := r.managedMounts(pod)
	status, upToDate := r.agentStatus(pod)
	discards := r.discardsOf(o, pod)
	for _, m := range desired {
		if m.spec.object.UID != o.UID || hasProblem[m.Target] {
			continue
		}
		state := v1alpha1.MountStatus{Target: m.Target, Reason: v1alpha1.ReasonInProgress}
		switch {
		case !containsMount(granted, m.Mount): // the target may still hold a different mount
			state.Message = "not mounted yet"
		case !upToDate:
			state.Message = waitingForAgent
		default:
			state = reportedState(m.Target, status, discards)
		}
		result.add(state, m.spec.optional)
	}
	if len(discards) > 0 {
		state := v1alpha1.MountStatus{Reason: v1alpha1.ReasonInProgress, Message: "waiting for the discard of the copy " + discards[0].ID}
		if denial := r.permissionOf(o).denial; denial != nil {
			state.Reason, state.Message = v1alpha1.ReasonOf(denial.Code), denial.Message
		}
		result.add(state, false)
	}
	if !upToDate && result.Ready {
		result.add(v1alpha1.MountStatus{Reason: v1alpha1.ReasonInProgress, Message: waitingForAgent}, false)
	}
	for _, c := range status.Copies[:min(len(status.Copies), grant.MaxCopies)] {
		if !c.Mounted && c.Workspace == "" && o.Spec.Owns(c) {
			unmounted := v1alpha1.CopyStatus{ID: c.ID, Target: c.Target, Base: c.Base, Size: resource.NewQuantity(c.Size, resource.BinarySI)}
			result.unmountedCopies = append(result.unmountedCopies, unmounted)
		}
	}
	return result
}

// reportedState returns the state of a granted target in a status that is up to date.
func reportedState(target string, status grant.Status, discards grant.Discards) v1alpha1.MountStatus {
	key, mounted := target, slices.Contains(status.Mounted, target)
	if status.Failed[key] == "" && !mounted {
		key = grant.WholeSet
	}
	state := v1alpha1.MountStatus{Target: target, Reason: v1alpha1.ReasonMounted, Message: status.Messages[key]}
	c, isCopy := status.MountedCopy(target)
	if isCopy {
		state.CopyID, state.Size = c.ID, resource.NewQuantity(c.Size, resource.BinarySI)
	}
	switch code := status.Failed[key]; {
	case code != "": // CodeHeld on a mounted target means that a process still holds the mount it replaced
		state.Reason, state.Message = v1alpha1.ReasonOf(code), cmp.Or(state.Message, string(code))
	case !mounted:
		state.Reason, state.Message = v1alpha1.ReasonInProgress, "not mounted yet"
	case isCopy && slices.Contains(discards, c.Discard()):
		state.Reason, state.Message = v1alpha1.ReasonInProgress, "not reset yet"
	}
	return state
}
