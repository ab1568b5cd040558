package snapshots

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// This file has the time of a workspace's last use, and deletes it after spec.idleTTLSeconds (docs/adr/0064).

// idleState describes an unmounted workspace that has a TTL. It is the zero value for any other.
type idleState struct {
	expiresAt time.Time
	// keptBecause is why the workspace is not deleted at that time, or "".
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

// setLastUsed never goes back in time, as the store does when it is restored from a backup.
func setLastUsed(status *v1alpha1.WorkspaceStatus, head records.Record) {
	stored := optionalTime(head.LastUsedAt())
	if status.LastUsedAt == nil || status.LastUsedAt.Before(stored) {
		status.LastUsedAt = stored
	}
}

// idleExpiry returns when the TTL of an unmounted workspace ends. The time before the object got its directory does not
// count, so one that is restored or adopts data has its whole TTL.
func idleExpiry(w *v1alpha1.Workspace, head records.Record) time.Time {
	starts := []time.Time{w.CreationTimestamp.Time, head.AssignedAt, head.LastUsedAt()}
	if w.Status.LastUsedAt != nil {
		starts = append(starts, w.Status.LastUsedAt.Time)
	}
	return slices.MaxFunc(starts, time.Time.Compare).Add(time.Duration(w.Spec.IdleTTLSeconds) * time.Second)
}

// expireIfIdle takes the next step towards the deletion of a workspace whose TTL is over. The status must show head.
//
// That takes two reconciles. The first only returns a problem with the reason Expiring, which makes the templates of new
// MountBindings wait. The second checks everything again, and deletes the workspace. So a new binding either keeps the
// workspace, or creates it again afterwards.
func (r *workspaceReconciler) expireIfIdle(ctx context.Context, w *v1alpha1.Workspace, head records.Record) (idleState, error) {
	if w.Spec.IdleTTLSeconds == 0 || w.Status.Writer != "" {
		return idleState{}, nil
	}
	if unfinished := describeUnfinished(w, head); unfinished != "" {
		return idleState{keptBecause: unfinished}, nil
	}
	expiresAt := idleExpiry(w, head)
	if r.clock.Now().Before(expiresAt) {
		return idleState{expiresAt: expiresAt}, nil
	}
	dependent, err := r.findDependent(ctx, w)
	if err != nil {
		return idleState{}, fmt.Errorf("checking whether the idle workspace is needed: %w", err)
	}
	if dependent != "" {
		return idleState{keptBecause: dependent + " needs it"}, nil
	}
	if w.IsExpiring() {
		if err := r.deleteIdle(ctx, w, head); err != nil {
			return idleState{}, err
		}
	}
	return idleState{}, access.Problemf(v1alpha1.ReasonExpiring, "the workspace is being deleted, because its idle TTL has ended")
}

// describeUnfinished returns what a node, the controller or the user has yet to do about a workspace, or "". Each of
// these ends with a change that causes a reconcile.
func describeUnfinished(w *v1alpha1.Workspace, head records.Record) string {
	isDamaged := head.Damage.Exists() || len(head.Missing) > 0 || damagedCondition(w).Status == metav1.ConditionTrue
	hasLostChanges := meta.IsStatusConditionTrue(w.Status.Conditions, v1alpha1.ConditionChangesLost)
	switch {
	case head.IsOpen():
		return "it is locked"
	case hasLostChanges, len(w.Status.Recovered) > 0:
		return "spec.discard does not list its lost or recovered changes"
	case isDamaged:
		return "it is damaged"
	case head.LacksGit():
		return "its Git base is not stored"
	case savedCondition(w).Status != metav1.ConditionTrue, hasSaveRequest(w):
		return "a save is pending"
	case w.HasRewindRequest(), w.HasDropHistoryRequest(), head.Rewind.Pending, head.Drop.Pending:
		return "a change of its history is pending"
	}
	return ""
}

// deleteIdle deletes a workspace unless its directory has changed since the head that was checked.
//
// It marks the directory first, because no node opens a marked one, and only one of the two commits can succeed. If the
// object outlives the mark, as after a crash, the next reconcile reclaims its directory.
func (r *workspaceReconciler) deleteIdle(ctx context.Context, w *v1alpha1.Workspace, checked records.Record) error {
	r.audit(audit.ExpireWorkspace, w)
	marked := checked
	marked.DeletedAt = r.clock.Now().UTC()
	_, err := r.commit(ctx, w.Namespace, w.Status.StoreID, marked)
	if errors.Is(err, records.ErrConflict) {
		return access.Problemf(v1alpha1.ReasonInProgress, "the workspace has changed just before its idle TTL would have deleted it")
	}
	if err != nil {
		return storeProblem("marking the idle workspace as deleted", err)
	}
	err = r.writer.Delete(ctx, w.DeepCopy(), client.Preconditions{UID: &w.UID, ResourceVersion: &w.ResourceVersion})
	if client.IgnoreNotFound(err) != nil {
		return fmt.Errorf("deleting the idle Workspace: %w", err)
	}
	if r.events != nil {
		ttl := time.Duration(w.Spec.IdleTTLSeconds) * time.Second
		r.events.Eventf(w, corev1.EventTypeNormal, v1alpha1.EventExpired,
			"deleted after %s without use: for %s, a Workspace with the same name and owner gets its files back", ttl, r.retention)
	}
	return nil
}
