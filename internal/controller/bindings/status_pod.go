package bindings

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// A message stays if the controller stops, so it must not blame only the agent.
const (
	orController    = ", or for the controller to read its report"
	waitingForAgent = "waiting for the agent of its node" + orController
)

// podResult is the state of one object in one Pod.
type podResult struct {
	v1alpha1.PodStatus
	failed          bool // Reason is that of a failure
	mounts          []v1alpha1.MountStatus
	unmountedCopies []v1alpha1.CopyStatus
	workspaces      grant.WorkspaceReports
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

// severity is what the state of one mount means for its Pod.
type severity int

const (
	harmless  severity = iota // the mount is in place, or skipped
	tolerated                 // an optional mount has failed, and the Pod is ready without it
	blocking                  // the Pod is not ready
)

// add records the state of a mount that the Pod needs, or of the Pod itself if m has no target.
func (p *podResult) add(m v1alpha1.MountStatus) {
	m = p.list(m)
	p.summarize(m, severityOf(m))
}

// addOptional records the state of an attachment's mount, whose failure leaves the Pod ready.
func (p *podResult) addOptional(m v1alpha1.MountStatus) {
	m = p.list(m)
	if m.State == v1alpha1.MountFailed && m.Reason != v1alpha1.ReasonHeld {
		p.summarize(m, tolerated)
		return
	}
	p.summarize(m, severityOf(m))
}

func severityOf(m v1alpha1.MountStatus) severity {
	if m.State == v1alpha1.MountMounted || m.State == v1alpha1.MountSkipped {
		return harmless
	}
	return blocking
}

// list completes m from its reason, and adds it to the Pod's mounts if it has a target.
func (p *podResult) list(m v1alpha1.MountStatus) v1alpha1.MountStatus {
	m.State = v1alpha1.Explain(m.Reason).State
	m.Message = truncate(m.Message)
	if m.Target != "" {
		p.mounts = append(p.mounts, m)
	}
	return m
}

// summarize adds m to the Pod's readiness, reason and message. The reason is that of the first blocking failure, or
// else of the first wait, or else of the first tolerated failure.
func (p *podResult) summarize(m v1alpha1.MountStatus, s severity) {
	if s == harmless {
		return
	}
	failed := m.State == v1alpha1.MountFailed
	isFirst := p.Reason == ""
	isFirstBlocking := s == blocking && p.Ready
	isFirstBlockingFailure := s == blocking && failed && !p.failed
	if isFirst || isFirstBlocking || isFirstBlockingFailure {
		p.Reason = m.Reason
		p.failed = failed
	}
	if s == blocking {
		p.Ready = false
	}
	message := m.Message
	if m.Target != "" {
		message = m.Target + ": " + message
	}
	if p.Message != "" {
		message = p.Message + "; " + message
	}
	p.Message = truncate(message)
}

// evaluatePod compares an object's desired mounts with the status that the Pod's agent reports. It ignores
// the mounts and problems of other objects.
func (r *statusReconciler) evaluatePod(o *v1alpha1.MountBinding, pod *corev1.Pod, desired []desiredMount, problems []problem) podResult {
	status, upToDate := r.agentStatus(pod)
	discards := r.discardsOf(o, pod)
	granted := r.managedMounts(pod)
	desired = slices.DeleteFunc(slices.Clone(desired), func(m desiredMount) bool { return m.spec.object.UID != o.UID })
	states := map[string]v1alpha1.MountStatus{} // by target
	for _, m := range desired {
		reported := reportedState(m.Target, status, discards)
		isUnexplained := !upToDate || reported.Reason == v1alpha1.ReasonPodNotReady
		waitsForPod := isUnexplained && podProblem(pod) != ""
		switch {
		case !containsMount(granted, m.Mount) && m.opensNewWorkspace():
			states[m.Target] = inProgress(m.Target, "not mounted yet: a new workspace waits until all mounts of its MountBinding are accepted")
		case !containsMount(granted, m.Mount): // the target may still hold a different mount
			states[m.Target] = inProgress(m.Target, "not mounted yet")
		case waitsForPod:
			states[m.Target] = v1alpha1.MountStatus{Target: m.Target, Reason: v1alpha1.ReasonPodNotReady, Message: podProblem(pod)}
		case !upToDate:
			states[m.Target] = inProgress(m.Target, r.describeWait(pod, m))
		default:
			states[m.Target] = checkSize(reported, m.spec.requestedSize())
		}
	}

	result := podResult{PodStatus: v1alpha1.PodStatus{Name: pod.Name, Ready: true}}
	result.workspaces = grant.DecodeWorkspaceReports(pod.Annotations[r.Names.WorkspaceReports])
	hasProblem := map[string]bool{} // by target
	for _, p := range problems {
		if p.objectUID != o.UID {
			continue
		}
		hasProblem[p.target] = true
		state := states[p.target] // a copy that may not change stays mounted, and keeps its ID in the status
		state.Target = p.target
		state.Reason = p.reason
		state.Message = p.message
		if p.optional {
			result.addOptional(state)
		} else {
			result.add(state)
		}
	}
	for _, m := range desired {
		switch {
		case hasProblem[m.Target]:
		case m.spec.optional:
			result.addOptional(states[m.Target])
		default:
			result.add(states[m.Target])
		}
	}
	if len(discards) > 0 {
		result.add(r.discardState(o, discards[0]))
	}
	if !upToDate && result.Ready {
		result.add(inProgress("", waitingForAgent))
	}
	result.unmountedCopies = unmountedCopies(o, status)
	return result
}

// describeWait says why a Pod has no status for a mount that it is granted.
func (r *statusReconciler) describeWait(pod *corev1.Pod, m desiredMount) string {
	if m.spec.Workspace == nil {
		return waitingForAgent
	}
	w := r.cachedWorkspace(pod.Namespace, m.spec.Workspace.Name)
	if w != nil && w.HasRewindRequest() && w.Status.PodName == pod.Name {
		return "waiting for the agent of its node to rewind the workspace" + orController
	}
	return waitingForAgent
}

func inProgress(target, message string) v1alpha1.MountStatus {
	return v1alpha1.MountStatus{Target: target, Reason: v1alpha1.ReasonInProgress, Message: message}
}

// discardState says why the Pod still has a copy that the object discards.
func (r *statusReconciler) discardState(o *v1alpha1.MountBinding, pending grant.Discard) v1alpha1.MountStatus {
	if denial := r.permissionOf(o).denial; denial != nil {
		return v1alpha1.MountStatus{Reason: v1alpha1.ReasonOf(denial.Code), Message: denial.Message}
	}
	return inProgress("", "waiting for the discard of the copy "+pending.ID)
}

// unmountedCopies returns the copies of an object's user that an agent keeps but does not mount, without workspaces.
func unmountedCopies(o *v1alpha1.MountBinding, status grant.Status) (copies []v1alpha1.CopyStatus) {
	for _, c := range status.Copies[:min(len(status.Copies), grant.MaxCopies)] {
		if !c.Mounted && c.Workspace == "" && o.Spec.Owns(c) {
			copies = append(copies, v1alpha1.CopyStatus{ID: c.ID, Target: c.Target, Base: c.Base, Size: resource.NewQuantity(c.Size, resource.BinarySI)})
		}
	}
	return copies
}

// reportedState returns the state of a granted target in a status that is up to date.
func reportedState(target string, status grant.Status, discards grant.Discards) v1alpha1.MountStatus {
	mounted := slices.Contains(status.Mounted, target)
	key := target
	if status.Failed[target] == "" && !mounted { // the cause, if any, concerns the whole grant
		key = grant.WholeSet
	}
	state := v1alpha1.MountStatus{Target: target, Reason: v1alpha1.ReasonMounted, Message: status.Messages[key]}
	c, isCopy := status.MountedCopy(target)
	if isCopy {
		state.CopyID = c.ID
		state.Size = resource.NewQuantity(c.Size, resource.BinarySI)
		state.ChangesLost = v1alpha1.LossOf(c.Loss)
	}
	code := status.Failed[key]
	switch {
	case code != "": // CodeHeld on a mounted target means that a process still holds the mount it replaced
		state.Reason = v1alpha1.ReasonOf(code)
		state.Message = cmp.Or(state.Message, string(code))
	case !mounted:
		state.Reason = v1alpha1.ReasonInProgress
		state.Message = "not mounted yet"
	case isCopy && slices.Contains(discards, c.Discard()):
		state.Reason = v1alpha1.ReasonInProgress
		state.Message = "not reset yet"
	}
	return state
}

// requestedSize returns the size that the spec itself asks for, or nil. A default is no request, and neither is the size
// of a Workspace that another client has grown.
func (spec mountSpec) requestedSize() *resource.Quantity {
	switch {
	case spec.Workspace != nil && spec.Workspace.Template != nil:
		return spec.Workspace.Template.Size
	case spec.CopyOnWrite != nil:
		return spec.CopyOnWrite.Size
	}
	return nil
}

// checkSize turns the state of a mounted copy into a failure if that is smaller than requested. A node that cannot grow a
// copy keeps it mounted, and gives only a warning.
func checkSize(state v1alpha1.MountStatus, requested *resource.Quantity) v1alpha1.MountStatus {
	isMountedCopy := state.Reason == v1alpha1.ReasonMounted && state.Size != nil
	if !isMountedCopy || !isLarger(requested, state.Size) {
		return state
	}
	cause := cmp.Or(strings.TrimPrefix(state.Message, "warning: "), "its node has not grown it")
	state.Reason = v1alpha1.ReasonNotGrown
	state.Message = fmt.Sprintf("it is mounted with %s instead of %s: %s", state.Size, requested, cause)
	return state
}
