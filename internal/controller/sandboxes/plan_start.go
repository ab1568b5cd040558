package sandboxes

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

const (
	// refusalTimeout is how long a refusal must last. The caches may lack what its caller has just corrected.
	refusalTimeout = 500 * time.Millisecond
	// retryTimeout is how long a failure that a node retries must last. It retries after 2 and 6 seconds.
	retryTimeout = 10 * time.Second
	// restoreTimeout replaces retryTimeout for files from the store, whose failure cannot be a mistake of the caller.
	restoreTimeout = time.Minute
	// unreadyTimeout is how long a claim may lack a ready Pod while the pool has one.
	unreadyTimeout = 5 * time.Second
	// abandonedTimeout is for how long after awakeUntil a start continues. Its caller does not renew while it waits.
	abandonedTimeout = 10 * time.Minute
	// firstUseTimeout is the least time that a sandbox stays awake after its start, unless its idle timeout is shorter.
	firstUseTimeout = 30 * time.Second
	// avoidTimeout is for how long a sandbox avoids a node on which it has failed to start.
	avoidTimeout = 10 * time.Minute

	// maxMoves limits how many Pods one start leaves. A lost node can have many that still look warm.
	maxMoves = 4
)

// planStart gets a claim, and follows it until the sandbox runs.
func (p *planner) planStart() {
	switch {
	case p.isPast(p.spec.AwakeUntil.Add(abandonedTimeout)):
		p.enter(v1alpha1.SandboxStopping)
	case p.status.Claim.UID == "":
		p.planClaim()
	case !p.hasClaim():
		p.fail(v1alpha1.SandboxFailure{Reason: v1alpha1.ReasonPodFailed, Message: "the SandboxClaim was deleted before it was ready"}, 0)
	default:
		p.awaitPod()
	}
}

func (p *planner) planClaim() {
	objection := p.objection
	switch {
	case p.claim != nil && !p.releaseClaim():
		return
	case p.claim != nil && p.claim.GetDeletionTimestamp() != nil:
		objection = v1alpha1.SandboxFailure{Reason: v1alpha1.ReasonInProgress, Message: "waiting for the deletion of an earlier SandboxClaim"}
	case p.claim != nil:
		message := "another client has created the SandboxClaim " + p.Object.Name + ": wait until it has expired, or have it deleted"
		objection = v1alpha1.SandboxFailure{Reason: v1alpha1.ReasonPolicyDenied, Message: message}
	case p.spec.IdleTimeout() > 0 && p.Object.Workdir() == "":
		objection = v1alpha1.SandboxFailure{Reason: v1alpha1.ReasonWorkspaceRequired, Message: p.describeLossesOfSleep(), Target: p.spec.Workdir}
	}
	switch {
	case objection.Reason == "" && len(p.actions) == 0:
		p.state.Name, p.state.PodName, p.state.PodUID, p.state.NodeName = "", "", "", ""
		p.state.Failure = v1alpha1.SandboxFailure{}
		p.state.Since = metav1.NewMicroTime(p.now)
		p.do(action{verb: createClaim, warmPod: p.choose().Name})
		p.notReady(v1alpha1.ReasonInProgress, "waiting for a Pod from the pool")
	case objection.Reason == "":
		p.notReady(v1alpha1.ReasonInProgress, "waiting for a takeover")
	case v1alpha1.Explain(objection.Reason).State == v1alpha1.MountFailed:
		p.notReady(v1alpha1.ReasonInProgress, "checking the mounts")
		p.fail(objection, refusalTimeout)
	default:
		p.notReady(objection.Reason, describe(objection))
	}
}

// awaitPod follows a claim until its Pod is ready and has all mounts.
func (p *planner) awaitPod() {
	claim := agentsandbox.Ready(p.claim)
	isClaimReady := claim.Status == metav1.ConditionTrue
	hasMounts := len(p.Object.Spec.Mounts) == 0 || meta.IsStatusConditionTrue(p.Mounts.Conditions, v1alpha1.ConditionReady)
	if isClaimReady {
		p.state.Name = agentsandbox.SandboxName(p.claim)
	}
	if p.Pod == nil || hasMounts { // otherwise the mounts have the better explanation
		p.notReady(v1alpha1.ReasonPodNotReady, describeClaim(claim))
	}
	isOnLostNode := p.Pod != nil && podinfo.NodeLost(p.Pod.Status)
	switch {
	case p.claimFailure().Reason != "":
		p.fail(p.claimFailure(), 0)
	case isOnLostNode && p.state.Moves < maxMoves:
		p.move()
	case isClaimReady && hasMounts && !isOnLostNode:
		p.status.Conditions = slices.Clone(p.Mounts.Conditions)
		p.state.HasRun = true
		p.enter(v1alpha1.SandboxRunning)
	case !isClaimReady && p.mayLeaveUnreadyPod() && p.isPast(p.state.Since.Add(unreadyTimeout)):
		p.move()
	default:
		p.followMounts()
	}
}

// mayLeaveUnreadyPod reports whether the pool has a better Pod. One that waits for its mounts may be ready only with them.
func (p *planner) mayLeaveUnreadyPod() bool {
	isMounting := slices.ContainsFunc(p.Mounts.Mounts, func(m v1alpha1.MountStatus) bool { return m.Reason != v1alpha1.ReasonPodNotReady })
	return !isMounting && p.state.Moves < maxMoves && p.choose().Name != ""
}

// followMounts waits for the node's retries of a failed mount, tries one other node, or fails the start.
func (p *planner) followMounts() {
	var failed []v1alpha1.MountStatus
	for _, m := range p.Mounts.Mounts {
		if m.State == v1alpha1.MountFailed {
			failed = append(failed, m)
		}
	}
	if len(failed) == 0 {
		return
	}
	m := slices.MinFunc(failed, func(a, b v1alpha1.MountStatus) int { return cmp.Compare(p.timeoutOf(a), p.timeoutOf(b)) })
	failure := v1alpha1.SandboxFailure{Reason: m.Reason, Message: m.Message, Target: m.Target}
	p.note(failure)
	isOfStore := p.timeoutOf(m) == restoreTimeout
	hasOtherNode := slices.ContainsFunc(p.candidates(), func(w WarmPod) bool { return w.Node != p.state.NodeName })
	mayMove := hasOtherNode && p.state.Moves == 0
	switch {
	case mayMove && isOfNode(m.Reason), mayMove && isOfStore && p.isPast(p.state.Failure.Since.Add(retryTimeout)):
		p.move()
	default:
		p.fail(failure, p.timeoutOf(m))
	}
}

// isOfNode reports whether another node may not have a failure.
func isOfNode(reason string) bool {
	return slices.Contains([]string{v1alpha1.ReasonNoSpace, v1alpha1.ReasonTooManyMounts, v1alpha1.ReasonVolumeRefused, v1alpha1.ReasonHolderFailed}, reason)
}

// timeoutOf returns how long the failure of a mount must last to fail the start.
func (p *planner) timeoutOf(m v1alpha1.MountStatus) time.Duration {
	isFromStore := slices.ContainsFunc(p.Workspaces, func(w Workspace) bool {
		fetchesBase := w.Spec.Git != nil || w.Spec.Image != nil
		isStored := w.Opened() || !fetchesBase
		return w.Target == m.Target && isStored
	})
	switch {
	case m.Reason == v1alpha1.ReasonMountFailed && isFromStore:
		return restoreTimeout
	case m.Reason == v1alpha1.ReasonMountFailed, isOfNode(m.Reason):
		return retryTimeout
	}
	return 0
}

// fail ends the start once a failure has lasted for the timeout.
func (p *planner) fail(failure v1alpha1.SandboxFailure, timeout time.Duration) {
	p.note(failure)
	if p.isPast(p.state.Failure.Since.Add(timeout)) {
		p.enter(v1alpha1.SandboxStopping)
	}
}

// move continues the start in another Pod.
func (p *planner) move() {
	p.avoidNode()
	p.state.Moves++
	p.state.Failure = v1alpha1.SandboxFailure{}
	p.enter(v1alpha1.SandboxReplacing)
}

// avoidSlowNode follows a start that its caller has given up, as when the node's agent hangs.
func (p *planner) avoidSlowNode() {
	if p.hasClaim() && p.now.Sub(p.state.Since.Time) >= retryTimeout {
		p.avoidNode()
	}
}

func (p *planner) avoidNode() {
	if p.state.NodeName != "" {
		p.state.Avoided = v1alpha1.AvoidedNode{Name: p.state.NodeName, Until: metav1.NewTime(p.now.Add(avoidTimeout)).Rfc3339Copy()}
	}
}

func describeClaim(ready metav1.Condition) string {
	if ready.Reason == "" {
		return "waiting for agent-sandbox's controller to report on the SandboxClaim"
	}
	if ready.Status == metav1.ConditionTrue {
		return "the Pod lacks the gateway's label: prepare the pool's template for mounts"
	}
	return "the sandbox has no ready Pod (" + ready.Reason + "): " + strings.TrimPrefix(ready.Message, "Error seen: ")
}

func describe(f v1alpha1.SandboxFailure) string {
	if f.Target == "" {
		return f.Message
	}
	return f.Target + ": " + f.Message
}
