package sandboxes

import (
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

const (
	// reportTimeout is how long a sandbox that is not worth keeping shows why its start has failed.
	reportTimeout = time.Minute
	// settleTimeout is how long the cache may lack a workspace that a template has just created.
	settleTimeout = 2 * time.Second
)

// planStop deletes the claim, and waits for the final saves. It then lets the sandbox sleep, or deletes it.
func (p *planner) planStop() {
	if !p.releaseClaim() || p.state.Phase == v1alpha1.SandboxReplacing || !p.awaitFinalSaves() {
		return
	}
	if p.state.Phase == v1alpha1.SandboxStopping {
		p.enter(v1alpha1.SandboxAsleep)
	}
	switch {
	case p.state.Phase == v1alpha1.SandboxEnding:
		p.notReady(v1alpha1.ReasonInProgress, "the sandbox is ending, and waits for the purge of its temporary workspaces")
	case p.state.Failure.Reason != "":
		p.notReady(p.state.Failure.Reason, describe(p.state.Failure))
	default:
		p.notReady(v1alpha1.ReasonAsleep, "the sandbox sleeps")
	}
	if !p.cleanUp() {
		return
	}
	workdir := p.workdir()
	lifetime := time.Duration(0)
	switch {
	case p.state.Phase == v1alpha1.SandboxAsleep && p.state.HasRun && workdir != nil:
		p.do(action{verb: labelAsleep, workspace: workdir.Workspace})
		return
	case p.state.Phase == v1alpha1.SandboxAsleep:
		lifetime = reportTimeout
	case !p.state.HasRun:
		lifetime = settleTimeout
	}
	if p.isPast(p.state.Since.Add(lifetime)) {
		p.do(action{verb: deleteObject})
	}
}

// releaseClaim deletes the sandbox's claim, and reports whether that is gone. A claim that only names the sandbox as its
// owner is deleted too: a crash has lost its record, or another account has forged it.
func (p *planner) releaseClaim() (isGone bool) {
	isRecorded := p.claim != nil && p.claim.GetUID() == p.status.Claim.UID
	namesOwner := p.claim != nil && metav1.IsControlledBy(p.claim, p.Object)
	if !isRecorded && !namesOwner {
		p.status.Claim = v1alpha1.BoundClaim{}
		return true
	}
	if p.claim.GetDeletionTimestamp() == nil && !slices.Contains(p.actions, action{verb: deleteClaim}) {
		p.do(action{verb: deleteClaim})
	}
	p.notReady(v1alpha1.ReasonInProgress, "waiting for the deletion of the SandboxClaim")
	return false
}

// awaitFinalSaves reports whether the last Pod has released its workspaces, or they were taken from it.
func (p *planner) awaitFinalSaves() (areStored bool) {
	for _, entry := range p.Mounts.Workspaces {
		isTakenOver := slices.ContainsFunc(p.Workspaces, func(w Workspace) bool { return w.Status.Takeover == entry.Writer })
		if entry.Writer != "" && !isTakenOver {
			p.notReady(v1alpha1.ReasonUnmounting, entry.Target+": the workspace's final save is not stored yet")
			return false
		}
	}
	return true
}

// cleanUp deletes the workspaces that end with the sandbox, and reports whether they are gone.
func (p *planner) cleanUp() (isDone bool) {
	isDone = true
	for _, w := range p.Workspaces {
		isInOtherPod := w.Status.Writer != "" && w.Status.PodUID != string(p.state.PodUID)
		if w.IsShared || isInOtherPod || !p.owns(w) {
			continue
		}
		isCreated := slices.ContainsFunc(p.Mounts.Workspaces, func(e v1alpha1.WorkspaceMountStatus) bool { return e.Name == w.Name && e.Created })
		endsWithCreator := p.spec.End == v1alpha1.PurgeCreated && isCreated
		isSelected := p.spec.End == v1alpha1.PurgeTemporary || endsWithCreator
		isPurged := isSelected && w.Spec.IsTemporary()
		// The status may lag behind a node, so the workspace controller decides whether it has been opened.
		isUnused := isCreated && !p.state.HasRun && !w.Opened()
		switch {
		case !isPurged && !isUnused:
			continue
		case w.DeletionTimestamp != nil, !isPurged && w.AbandonRequested():
		case isPurged, w.Status.Abandoned:
			p.do(action{verb: deleteWorkspace, workspace: w.Workspace})
		default:
			p.do(action{verb: abandon, workspace: w.Workspace})
		}
		isDone = false
	}
	return isDone
}
