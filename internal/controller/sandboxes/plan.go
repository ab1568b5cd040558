package sandboxes

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
)

// verb is the kind of an action.
type verb string

const (
	createClaim     verb = "create the claim"
	deleteClaim     verb = "delete the claim"
	labelWithClaim  verb = "label with the claim"
	labelAsleep     verb = "label as asleep"
	deleteObject    verb = "delete the sandbox"
	takeOver        verb = "take over"
	abandon         verb = "abandon"
	deleteWorkspace verb = "delete"
)

// action is one write.
type action struct {
	verb      verb
	workspace *v1alpha1.Workspace // for labelAsleep, it is the object's new owner
	warmPod   string              // the Sandbox that createClaim names, or ""
}

func (a action) String() string {
	switch {
	case a.warmPod != "":
		return string(a.verb) + " for " + a.warmPod
	case a.workspace != nil && a.verb != labelAsleep:
		return string(a.verb) + " the workspace " + a.workspace.Name
	}
	return string(a.verb)
}

// plan is the next status of a sandbox, and what to do. createClaim is never combined with another action.
type plan struct {
	status  v1alpha1.MountBindingStatus
	actions []action
	// dueAt is when the plan changes without an event, or the zero time.
	dueAt time.Time
}

type planner struct {
	Facts
	plan
	spec  *v1alpha1.SandboxSpec
	state *v1alpha1.SandboxStatus // in plan.status
}

func makePlan(f Facts) plan {
	p := &planner{Facts: f, spec: f.Object.Spec.Sandbox}
	p.status = *f.Mounts.DeepCopy()
	p.status.Sandbox, p.status.Claim = f.Object.Status.Sandbox, f.Object.Status.Claim
	p.state = &p.status.Sandbox
	if !f.IsSynced {
		p.notReady(v1alpha1.ReasonInProgress, "waiting for the controller to list the SandboxClaims and the Workspaces: if that lasts, see its log")
		p.dueAt = f.now.Add(time.Second)
		return p.plan
	}
	p.describePod()
	p.state.Home, p.state.HomeSize = f.Object.KeptHome()
	p.spreadTakeovers()
	p.followRequests()
	// Each step can enter the phase of a later one.
	if p.state.Phase == v1alpha1.SandboxReplacing && p.releaseClaim() {
		p.enter(v1alpha1.SandboxStarting)
	}
	if p.state.Phase == v1alpha1.SandboxStarting {
		p.planStart()
	}
	if p.state.Phase == v1alpha1.SandboxRunning || p.state.Phase == v1alpha1.SandboxFailed {
		p.planUse()
	}
	if !keepsClaim(p.state.Phase) {
		p.planStop()
	}
	if keepsClaim(p.state.Phase) && p.hasClaim() && p.Object.Labels[v1alpha1.OwnerLabel] != string(p.claim.GetUID()) {
		p.do(action{verb: labelWithClaim})
	}
	return p.plan
}

// followRequests enters the phase that a client has asked for.
func (p *planner) followRequests() {
	switch {
	case p.Object.IsEnding():
		p.enter(v1alpha1.SandboxEnding)
	case p.Object.HasWakeRequest():
		p.state.WakeRequest = p.spec.WakeRequest
		p.state.Failure = v1alpha1.SandboxFailure{}
		p.state.Moves = 0
		if p.spec.AwakeUntil != nil && p.now.Before(p.spec.AwakeUntil.Time) {
			p.enter(v1alpha1.SandboxReplacing)
		} else { // it was withdrawn, or the object comes from a backup
			p.enter(v1alpha1.SandboxStopping)
		}
	case p.spec.AwakeUntil == nil && p.state.Phase == v1alpha1.SandboxStarting:
		p.avoidSlowNode()
		p.enter(v1alpha1.SandboxStopping)
	case p.spec.AwakeUntil == nil && p.state.Phase != v1alpha1.SandboxAsleep:
		p.enter(v1alpha1.SandboxStopping)
	}
}

// planUse follows a sandbox that has started.
func (p *planner) planUse() {
	workdir := p.workdir()
	// A start can outlast the idle timeout, and its caller must still find the sandbox awake.
	isIdle := p.isPast(p.spec.AwakeUntil.Time) && p.isPast(p.state.Since.Add(min(p.spec.IdleTimeout(), firstUseTimeout)))
	switch {
	case workdir != nil && workdir.DeletionTimestamp != nil:
		p.enter(v1alpha1.SandboxEnding)
	case isIdle, !p.hasClaim(), p.isTakenOver():
		p.leavePod()
	default:
		p.state.CannotSleep = p.describeLossesOfSleep()
		p.followPod()
	}
}

// leavePod puts a sandbox to sleep if the next use wakes it, and otherwise ends it.
func (p *planner) leavePod() {
	if p.spec.IdleTimeout() > 0 {
		p.enter(v1alpha1.SandboxStopping)
	} else {
		p.enter(v1alpha1.SandboxEnding)
	}
}

// followPod switches between Running and Failed. The claim stays, because an administrator may resume its Sandbox, and
// its Pod shows the cause.
func (p *planner) followPod() {
	failure := p.claimFailure()
	if failure.Reason == "" || p.spec.VolumeClaimTemplates != "" { // a wake would delete those volumes
		p.enter(v1alpha1.SandboxRunning)
		p.state.Failure = v1alpha1.SandboxFailure{}
		if len(p.Object.Spec.Mounts) == 0 && p.Pod == nil {
			p.setReady(metav1.ConditionTrue, v1alpha1.ReasonMounted, "the sandbox has no mounts")
		}
		return
	}
	p.enter(v1alpha1.SandboxFailed)
	p.note(failure)
	p.notReady(failure.Reason, failure.Message)
}

// claimFailure returns why a claim gets no running Pod by itself, or the zero value.
func (p *planner) claimFailure() v1alpha1.SandboxFailure {
	ready := agentsandbox.Ready(p.claim)
	switch ready.Reason {
	case "WarmPoolNotFound", "TemplateNotFound":
		if p.state.Name == "" { // a running sandbox outlives its pool
			return v1alpha1.SandboxFailure{Reason: v1alpha1.ReasonPoolNotFound, Message: ready.Message}
		}
	case "InvalidMetadata", "EnvVarsInjectionRejected", "VolumeClaimTemplatesError", "InvalidConfiguration",
		"ClaimExpired", "SandboxExpired", "SandboxSuspended", "PodFailed", "PodSucceeded":
		message := fmt.Sprintf("agent-sandbox reports %s: %s", ready.Reason, ready.Message)
		if p.Pod != nil && p.Pod.Status.Message != "" {
			message = p.Pod.Name + ": " + p.Pod.Status.Message
		}
		return v1alpha1.SandboxFailure{Reason: v1alpha1.ReasonPodFailed, Message: message}
	}
	return v1alpha1.SandboxFailure{}
}

func (p *planner) describeLossesOfSleep() string {
	switch {
	case p.Pod != nil && len(p.Pod.PlainCopies) > 0:
		return fmt.Sprintf("%.900s: a plain copy is not stored, so sleep would lose it", strings.Join(p.Pod.PlainCopies, ", "))
	case p.Object.Workdir() == "":
		return "a sandbox can sleep only if its workdir is a workspace"
	case p.spec.VolumeClaimTemplates != "":
		return "sleep would delete the claim's volumes"
	}
	return ""
}

// describePod records the Pod of the present claim. That of an earlier claim stays until the next start.
func (p *planner) describePod() {
	if p.Pod == nil {
		return
	}
	p.state.PodName, p.state.PodUID, p.state.NodeName = p.Pod.Name, p.Pod.UID, p.Pod.Spec.NodeName
	if owner := metav1.GetControllerOf(p.Pod); owner != nil {
		p.state.Name = owner.Name
	}
}

// spreadTakeovers takes all of the sandbox's workspaces from a Pod from which one has been taken over. The sandbox could
// otherwise neither continue nor get another Pod.
func (p *planner) spreadTakeovers() {
	for _, w := range p.Workspaces {
		sharesLostPod := slices.ContainsFunc(p.Workspaces, func(other Workspace) bool {
			return hasTakeover(other) && other.Status.PodUID == w.Status.PodUID && p.owns(other)
		})
		isHeld := w.Status.Writer != "" && w.Status.PodUID != "" && !hasTakeover(w)
		if sharesLostPod && isHeld && p.owns(w) {
			p.do(action{verb: takeOver, workspace: w.Workspace})
		}
	}
}

func hasTakeover(w Workspace) bool {
	return w.Status.Writer != "" && w.Spec.Takeover == w.Status.Writer
}

// isTakenOver reports whether the present Pod has lost a workspace, and has no volumes that would be deleted with it.
func (p *planner) isTakenOver() bool {
	isOfPod := func(w Workspace) bool { return hasTakeover(w) && w.Status.PodUID == string(p.state.PodUID) }
	return p.spec.VolumeClaimTemplates == "" && slices.ContainsFunc(p.Workspaces, isOfPod)
}

// owns reports whether whoever may write the sandbox may also change a workspace.
func (p *planner) owns(w Workspace) bool {
	own := p.Object.Spec.Access
	hasPolicy := own.Author != nil || own.PolicyName() == w.Spec.PolicyName()
	return own.UserID() == w.Spec.UserID() && hasPolicy
}

// hasClaim reports whether the claim in the status exists, and is not being deleted.
func (p *planner) hasClaim() bool {
	return p.claim != nil && p.claim.GetUID() == p.status.Claim.UID && p.claim.GetDeletionTimestamp() == nil
}

func (p *planner) enter(phase v1alpha1.SandboxPhase) {
	if p.state.Phase != phase {
		p.state.Phase = phase
		p.state.Since = metav1.NewMicroTime(p.now)
		p.state.CannotSleep = ""
	}
}

func (p *planner) do(a action) { p.actions = append(p.actions, a) }

// isPast reports whether a time has come, and otherwise has the sandbox reconciled then.
func (p *planner) isPast(t time.Time) bool {
	if !p.now.Before(t) {
		return true
	}
	if p.dueAt.IsZero() || t.Before(p.dueAt) {
		p.dueAt = t
	}
	return false
}

// note records a failure. One with the same reason keeps its time.
func (p *planner) note(failure v1alpha1.SandboxFailure) {
	if failure.Target == v1alpha1.HomeTarget && p.Object.MountsHome() {
		failure.Message = "a workspace keeps $HOME through sleep, unless the caller opts out: " + failure.Message
	}
	failure.Message = fmt.Sprintf("%.*s", v1alpha1.MaxStatusMessage, failure.Message)
	failure.Since = metav1.NewMicroTime(p.now)
	if failure.Reason == p.state.Failure.Reason {
		failure.Since = p.state.Failure.Since
	}
	p.state.Failure = failure
}

func (p *planner) notReady(reason, message string) {
	p.setReady(metav1.ConditionFalse, reason, message)
}

// setReady replaces the condition that the mounts alone would have.
func (p *planner) setReady(status metav1.ConditionStatus, reason, message string) {
	ready := metav1.Condition{
		Type: v1alpha1.ConditionReady, Status: status, Reason: reason, Message: message,
		ObservedGeneration: p.Object.Generation, LastTransitionTime: metav1.NewTime(p.now),
	}
	if stored := meta.FindStatusCondition(p.Object.Status.Conditions, ready.Type); stored != nil && stored.Status == status {
		ready.LastTransitionTime = stored.LastTransitionTime
	}
	meta.SetStatusCondition(&p.status.Conditions, ready)
	meta.FindStatusCondition(p.status.Conditions, ready.Type).LastTransitionTime = ready.LastTransitionTime
}
