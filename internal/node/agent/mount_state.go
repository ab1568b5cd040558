package agent

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
)

// mountPhase is the phase of one target of a Pod. The labels are methods of mountState.
//
//	             startJob            beginAttach             attached
//	Unmounted ────────────► Mounting ───────────► Attaching ──────────► Mounted ◄─────────┐
//	  ▲   ▲                  │    ▲                   │                  │   ▲            │
//	  │   │ clearFailure     │    │                   │         markDead │   │ markHealthy│ attached
//	  │   │           fail   │    │ startJob          │ fail             ▼   │            │
//	  │  Failed ◄────────────┘    │                   │                  Dead ───────► Remounting
//	  │   └───────────────────────┘                   │                    ▲   startJob   │
//	  │                    unmounted                  ▼                    └──────────────┘
//	  ├────────────────────────────────────────── Unmounting                     fail
//	  │                    unmounted                  │ unmountFailed
//	  └──────────────────────────────────────────── Stuck
//
// Not drawn:
//   - beginUnmount leads from Attaching, Mounted, Dead and Remounting to Unmounting.
//   - cancelUnmount leads from Unmounting back to Mounted, if a mount is too busy for a rewind.
//   - abort and cancelJob undo startJob or beginAttach without recording a failure.
//   - beginSwap stays in Remounting.
//   - recovered leads from Remounting to Mounted without replacing the mount.
//   - lost leads to Unmounted when another process has unmounted the mount or its tree.
//   - adopt takes the phase from the journal and the mount table.
//   - A target with a recorded failure rests in Failed instead of Unmounted.
//
// "Held" is not a phase. A mount that a process still uses after it was unmounted moves to
// podState.held, because its target is free and may be mounted again in the meantime.
type mountPhase int

const (
	phaseUnmounted  mountPhase = iota // nothing is mounted and no job is running
	phaseMounting                     // a job is creating the mount
	phaseFailed                       // the last attempt failed; waiting for its backoff
	phaseAttaching                    // the mount is being attached in the tree
	phaseMounted                      // attached, and healthy as far as is known
	phaseDead                         // attached, but its storage or process has failed
	phaseRemounting                   // dead, and a job is creating its replacement
	phaseUnmounting                   // to be unmounted; it may be gone already
	phaseStuck                        // the unmount failed; every reconcile retries it
)

func (p mountPhase) String() string {
	return [...]string{"Unmounted", "Mounting", "Failed", "Attaching", "Mounted", "Dead", "Remounting", "Unmounting", "Stuck"}[p]
}

// journalState returns the state of the journal entry in phase p, or "" if there is no entry.
func (p mountPhase) journalState() journal.State {
	switch p {
	case phaseAttaching:
		return journal.Granting
	case phaseMounted, phaseDead, phaseRemounting:
		return journal.Mounted
	case phaseUnmounting, phaseStuck:
		return journal.Revoking
	case phaseUnmounted, phaseMounting, phaseFailed:
	}
	return ""
}

// mountState is all that the agent knows about one target of a Pod. podState.mu guards it. Other
// files read its fields, but only the methods in this file assign them.
type mountState struct {
	target string
	phase  mountPhase

	// entry is the journal entry, and order its position among the Pod's entries. Both are zero
	// unless inJournal. entry.Record is never nil if isAttached.
	entry journal.Entry
	order int

	// job is set in Mounting and Remounting.
	job *job
	// canceledJob, if not nil, is closed once the last canceled job has released its resources.
	canceledJob <-chan struct{}
	// failure is the last failed attempt, or nil. It is kept during a retry.
	failure *failure

	// deadReason is set in Dead and Remounting.
	deadReason string
	// sourceDeleted is true if the mount is dead because its directory was deleted.
	sourceDeleted bool
	// remountedAt is when a dead mount was last replaced.
	remountedAt time.Time

	// writable is true once the Pod's user was found to have write access. unwritableReason is set
	// while it has none.
	writable         bool
	unwritableReason string

	// seenBy holds the IDs of the running containers that were verified to see the mount.
	seenBy map[string]bool
}

// inJournal reports whether something may be mounted at the target.
func (m *mountState) inJournal() bool { return m.phase.journalState() != "" }

// isAttached reports whether the mount is in the tree and is meant to stay, healthy or not.
func (m *mountState) isAttached() bool { return m.phase.journalState() == journal.Mounted }

// isDead reports whether the attached mount does not work.
func (m *mountState) isDead() bool { return m.phase == phaseDead || m.phase == phaseRemounting }

// isRevoked reports whether the mount is to be unmounted.
func (m *mountState) isRevoked() bool { return m.phase.journalState() == journal.Revoking }

// inBackoff reports whether it is too early to retry a failed attempt.
func (m *mountState) inBackoff(now time.Time) bool {
	return m.failure != nil && now.Before(m.failure.retryAt)
}

// edges lists the phases in which a transition is allowed, each with the next phase.
type edges map[mountPhase]mountPhase

// move changes the phase and clears the fields that the new phase does not have. A transition that
// is not allowed is a bug: move panics, which fails the current reconcile of this Pod only.
func (m *mountState) move(transition string, allowed edges) {
	next, ok := allowed[m.phase]
	if !ok {
		panic(fmt.Sprintf("mount %s: %s is not allowed in phase %s", m.target, transition, m.phase))
	}
	if next == phaseUnmounted && m.failure != nil {
		next = phaseFailed
	}
	m.phase = next
	m.entry.State = next.journalState()
	if next != phaseMounting && next != phaseRemounting {
		m.job, m.entry.NextHolder = nil, holder.Ref{}
	}
	if !m.isDead() {
		m.deadReason, m.sourceDeleted = "", false
	}
	if !m.inJournal() {
		m.entry, m.order = journal.Entry{}, 0
		m.seenBy = nil
		m.remountedAt = time.Time{}
	}
}

// startJob records that j is creating the mount, or the replacement of a dead one.
func (m *mountState) startJob(j *job) {
	m.move("startJob", edges{phaseUnmounted: phaseMounting, phaseFailed: phaseMounting, phaseDead: phaseRemounting})
	m.job, m.canceledJob = j, nil
}

// cancelJob cancels the running job, if there is one.
func (m *mountState) cancelJob() {
	if m.job == nil {
		return
	}
	m.job.cancel()
	m.canceledJob = m.job.exited
	m.abort()
}

// abort ends an attempt that has mounted nothing, without recording a failure.
func (m *mountState) abort() {
	m.move("abort", edges{phaseMounting: phaseUnmounted, phaseAttaching: phaseUnmounted, phaseRemounting: phaseDead})
}

// fail ends an attempt with a failure. A failed attach may have left a mount point to remove.
func (m *mountState) fail(f failure) {
	m.move("fail", edges{phaseMounting: phaseFailed, phaseAttaching: phaseUnmounting, phaseRemounting: phaseDead})
	m.failure = &f
}

// restoreFailure records a failure that the Pod's status already reports, from an earlier agent.
func (m *mountState) restoreFailure(f failure) {
	m.move("restoreFailure", edges{phaseUnmounted: phaseFailed, phaseMounting: phaseMounting})
	m.failure = &f
}

// clearFailure forgets the last failure, so that the next attempt counts as the first.
func (m *mountState) clearFailure() {
	m.failure = nil
	if m.phase == phaseFailed {
		m.move("clearFailure", edges{phaseFailed: phaseUnmounted})
	}
}

// beginAttach creates the journal entry for the mount that the job has returned.
func (m *mountState) beginAttach(order int, from holder.Ref, now time.Time) {
	j := m.job
	m.move("beginAttach", edges{phaseMounting: phaseAttaching})
	m.order = order
	m.entry = journal.Entry{
		Target: m.target, Identity: j.mount.Identity(), State: m.entry.State, Holder: from, Origin: j.mount.Origin(), MountedAt: now.UTC(),
	}
}

// beginSwap adds the holder of the dead mount's replacement to the journal entry.
func (m *mountState) beginSwap(from holder.Ref) {
	m.move("beginSwap", edges{phaseRemounting: phaseRemounting})
	m.entry.NextHolder = from
}

// attached records that the new mount, or the replacement of the dead one, is in the tree.
func (m *mountState) attached(rec mnt.Record, from holder.Ref, now time.Time) {
	if m.phase == phaseRemounting {
		m.entry.Origin = m.job.mount.Origin()
		m.entry.MountedAt = now.UTC()
		m.entry.Remounts++
		m.entry.LastFailure = m.deadReason
		m.remountedAt = now
		m.seenBy = nil
	}
	m.move("attached", edges{phaseAttaching: phaseMounted, phaseRemounting: phaseMounted})
	m.entry.Record, m.entry.Holder = &rec, from
	m.failure = nil
	m.writable, m.unwritableReason = false, ""
}

// recordContent records which writable copy or cached content the attached mount shows.
func (m *mountState) recordContent(copyID, cacheKey string) {
	m.entry.Copy, m.entry.CacheKey = copyID, cacheKey
}

// recovered records that the job has found the dead mount to work again, through another holder.
func (m *mountState) recovered(from holder.Ref) {
	m.move("recovered", edges{phaseRemounting: phaseMounted})
	m.entry.Holder = from
	m.failure = nil
}

// markDead records that the mount does not work, or updates the reason.
func (m *mountState) markDead(reason string) {
	m.move("markDead", edges{phaseMounted: phaseDead, phaseDead: phaseDead, phaseRemounting: phaseRemounting})
	m.deadReason = reason
}

// markSourceDeleted records whether the mount is dead because its directory was deleted.
func (m *mountState) markSourceDeleted(deleted bool) { m.sourceDeleted = deleted }

// recordAccess records the result of mountcheck.Writable. An error of the storage changes nothing.
func (m *mountState) recordAccess(err error) {
	if denied, ok := errors.AsType[*mountcheck.NotWritableError](err); ok {
		m.writable, m.unwritableReason = false, denied.Error()
	} else if err == nil {
		m.writable, m.unwritableReason = true, ""
	}
}

// markHealthy records that the mount works. Attempts to replace it are then obsolete.
func (m *mountState) markHealthy() {
	if m.phase == phaseRemounting {
		m.cancelJob()
	}
	m.move("markHealthy", edges{phaseMounted: phaseMounted, phaseDead: phaseMounted})
	m.failure = nil
}

// beginUnmount marks the mount for unmounting.
func (m *mountState) beginUnmount() {
	if m.phase == phaseRemounting {
		m.cancelJob()
	}
	m.move("beginUnmount", edges{
		phaseAttaching: phaseUnmounting, phaseMounted: phaseUnmounting, phaseDead: phaseUnmounting,
		phaseUnmounting: phaseUnmounting, phaseStuck: phaseStuck,
	})
}

// cancelUnmount reverts beginUnmount for a healthy mount that is still in the tree.
func (m *mountState) cancelUnmount() { m.move("cancelUnmount", edges{phaseUnmounting: phaseMounted}) }

// unmountFailed records that the mount is still in the tree.
func (m *mountState) unmountFailed() {
	m.move("unmountFailed", edges{phaseUnmounting: phaseStuck, phaseStuck: phaseStuck})
}

// unmounted records that the mount and its mount point are gone.
func (m *mountState) unmounted() {
	m.move("unmounted", edges{phaseUnmounting: phaseUnmounted, phaseStuck: phaseUnmounted})
}

// lost records that the mount is gone although the agent did not unmount it.
func (m *mountState) lost() {
	m.beginUnmount()
	m.unmounted()
}

// adopt replaces the entry by one from the journal on disk or from a comparison with the mount
// table. Anything but a complete mount is marked for unmounting. order is used for a new entry.
func (m *mountState) adopt(e journal.Entry, order int) {
	if !m.inJournal() {
		m.cancelJob() // the target is occupied
		m.move("adopt", edges{phaseUnmounted: phaseMounted, phaseFailed: phaseMounted})
		m.order = order
	}
	if e.State != journal.Mounted || e.Record == nil {
		m.beginUnmount()
	}
	e.State = m.entry.State
	m.entry = e
}

// updateRecord replaces the record of a mount whose source directory has been renamed, or whose note has changed.
func (m *mountState) updateRecord(rec mnt.Record) { m.entry.Record = &rec }

// markSeen records that a container sees the mount.
func (m *mountState) markSeen(containerID string) {
	if m.seenBy == nil {
		m.seenBy = map[string]bool{}
	}
	m.seenBy[containerID] = true
	m.entry.Verified = true
}

// retainSeen forgets that the mount was seen by any container other than these.
func (m *mountState) retainSeen(containerIDs []string) {
	maps.DeleteFunc(m.seenBy, func(id string, _ bool) bool { return !slices.Contains(containerIDs, id) })
}

// isEmpty reports whether m is equivalent to a new mountState.
func (m *mountState) isEmpty() bool {
	if m.phase != phaseUnmounted {
		return false
	}
	select {
	case <-m.canceledJob:
		return true
	default:
		return m.canceledJob == nil
	}
}
