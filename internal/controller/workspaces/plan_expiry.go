package workspaces

import (
	"time"

	"k8s.io/apimachinery/pkg/api/meta"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// idleState describes an unmounted workspace with a TTL. It is the zero value for any other.
type idleState struct {
	expiresAt time.Time
	// keptBecause is why the TTL does not apply, or "".
	keptBecause string
}

// describe returns the message of the reason Available.
func (s idleState) describe() string {
	const available = "no Pod has the workspace"
	switch {
	case s.keptBecause != "":
		return available + "; its idle TTL does not apply, because " + s.keptBecause
	case !s.expiresAt.IsZero():
		return available + "; its idle TTL ends at " + s.expiresAt.UTC().Format(time.RFC3339)
	}
	return available
}

// planExpiry deletes a workspace whose idle TTL has ended (docs/design/store.md#idle-workspaces).
//
// That takes two reconciles. The first only reports the reason Expiring, which makes the templates of new MountBindings
// wait. The second checks everything again, and deletes the workspace. So a new binding either keeps the workspace, or
// creates it again afterwards.
func (p *planner) planExpiry() {
	expiresAt := catalog.IdleExpiry(p.w, p.head)
	if expiresAt.IsZero() || p.head.IsOpen() || p.hasWorkdir {
		return
	}
	switch unfinished := p.describeUnfinished(); {
	case unfinished != "":
		p.idle.keptBecause = unfinished
	case !p.isPastTTL, p.now.Before(expiresAt): // reclaiming the directory starts the TTL again
		p.idle.expiresAt = expiresAt
	case p.dependent != "":
		p.idle.keptBecause = p.dependent + " needs it"
	default:
		if p.w.IsExpiring() {
			p.require(expire) // its failure precedes the reason below
		}
		p.block(access.Problemf(v1alpha1.ReasonExpiring, "the workspace is being deleted, because its idle TTL has ended"))
	}
}

// describeUnfinished returns what a node, the controller or the user has yet to do about an unmounted workspace, or "".
// Each of these ends with a change that causes a reconcile.
//
// Changes that are merely lost keep no workspace, because their node seldom returns. If it does, it stores them in the
// retained directory.
func (p *planner) describeUnfinished() string {
	w, head := p.w, p.head
	isDamaged := head.Damage.Exists() || len(head.Missing) > 0 || meta.IsStatusConditionTrue(w.Status.Conditions, v1alpha1.ConditionDamaged)
	switch {
	case len(w.Status.Recovered) > 0:
		return "spec.discard does not list its recovered changes"
	case len(head.Forks()) > 0:
		return "its forks need it: " + records.ListForks(head.Forks())
	case isDamaged && !w.Spec.IsTemporary():
		return "it is damaged"
	case head.LacksGit() && !w.Spec.IsTemporary():
		return "its Git base is not stored"
	case hasSaveRequest(w):
		return "a save is pending"
	case w.HasRewindRequest(), w.HasDropHistoryRequest(), hasPendingRequest(head):
		return "a change of its history is pending"
	}
	return ""
}
