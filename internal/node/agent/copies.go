package agent

import (
	"context"
	"slices"

	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// copies returns the Pod's writable copies.
func (r *reconciler) copies() []delivery.Copy {
	copies := r.cfg.Mounters.Copies(r.state.ref.UID)
	for _, m := range r.state.mounts.attached() {
		if i := slices.IndexFunc(copies, func(c delivery.Copy) bool { return c.ID == m.entry.Copy }); i >= 0 {
			copies[i].Mounted = true
		}
	}
	return copies
}

// listCopies returns the copies for the status and the node view.
func (r *reconciler) listCopies() (list []grant.Copy) {
	for _, c := range r.copies() {
		list = append(list, c.Copy)
	}
	return list
}

// spareCopies returns the number of copies that are neither mounted nor about to be.
func (r *reconciler) spareCopies() int {
	return len(slices.DeleteFunc(r.copies(), func(c delivery.Copy) bool { return c.Mounted || r.desired.UsesCopy(c.Key) }))
}

// reserve sets the Pod's share of the node's limit to n mounts and its spare copies, and returns the other Pods' total.
func (r *reconciler) reserve(n int) (others int) { return r.pods.reserve(r.state, n+r.spareCopies()) }

// beginDiscards marks the mounts of the copies that are to be discarded for unmounting, and returns what retain must
// do once they are unmounted.
func (r *reconciler) beginDiscards() delivery.Retention {
	copies := r.listCopies()
	discards := grant.DecodeDiscards(ptr.Deref(r.pod.Discards, "")).Pending(copies)
	for _, c := range copies {
		if !slices.Contains(discards, c.Discard()) {
			continue
		}
		m := r.state.mounts.get(c.Target)
		mayBeMountingIt := m.job != nil && m.job.mount.Identity().User == c.User
		if mayBeMountingIt {
			m.cancelJob()
		}
		if c.Mounted {
			m.beginUnmount()
		}
	}
	return delivery.Retention{Desired: &r.desired, Discards: discards}
}

// recordDiscard records that a copy is gone. Mounts that have failed become pending again, because the copy may have
// been in their way. Otherwise the client that requested the discard would take their old failures for its result.
func (r *reconciler) recordDiscard(c delivery.Copy) {
	for _, m := range r.state.mounts.withFailure() {
		m.clearFailure()
	}
	rec := r.auditRecord(audit.Discard, c.Key.Grant(), "")
	rec.Copy = c.ID
	audit.Log(r.cfg.AuditLog, rec)
}

// heldCopyOfOtherUser returns a revoked copy that keeps want from being mounted, if there is one. Through /proc,
// the Pod's next user could reach the files that a process still has open. Only while the copy's user has other
// mounts is the Pod meant to be shared.
func (r *reconciler) heldCopyOfOtherUser(want plan.Mount) (_ journal.Held, found bool) {
	i := slices.IndexFunc(r.state.held.mounts, func(h journal.Held) bool {
		id := h.Entry.Identity
		if !id.IsCopy() || id.User == want.Identity().User {
			return false
		}
		podIsShared := slices.ContainsFunc(r.desired.Mounts, func(m plan.Mount) bool { return m.Identity().User == id.User })
		return !podIsShared || grant.Overlap(h.Target, want.Target())
	})
	if i < 0 {
		return journal.Held{}, false
	}
	return r.state.held.mounts[i], true
}

// needsStatus reports whether a Pod without a grant keeps a status, which lists its copies or confirms their discard.
func (r *reconciler) needsStatus() bool {
	if r.pod.Finished {
		return false
	}
	return r.pod.Discards != nil || len(r.copies()) > 0
}

// reportUngranted updates the status of a Pod that has nothing mounted or granted.
func (r *reconciler) reportUngranted(ctx context.Context) error {
	if !r.needsStatus() {
		r.pods.clearStatus(r.state)
		return r.removeStatus(ctx)
	}
	return r.writeStatus(ctx, r.state.buildStatus("", nil))
}
