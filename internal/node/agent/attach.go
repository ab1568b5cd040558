package agent

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/tree"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// attachAll attaches the mounts that jobs have returned, after writing all of them to the journal.
// A mount that fails does not affect the others. The only error is a *journalError, and then
// nothing was attached.
func (r *reconciler) attachAll(ctx context.Context, results []jobResult) error {
	mounts := &r.state.mounts
	var ready []jobResult
	anyNew := false
	for _, res := range results {
		m := mounts.get(res.job.mount.Target())
		// A dead mount whose new mount shows the same directory through the same holder would gain nothing.
		unchanged := res.sameRoot && res.Holder == m.entry.Holder
		switch {
		case res.err != nil && !res.job.optional:
			r.recordFailure(m, res, res.err)
		case res.err != nil, unchanged:
			res.done(false)
			m.abort() // not a failure: the dead mount waits for its storage
			m.clearFailure()
		case res.sameRoot: // keep the old mount, with the files that are open in it
			res.done(true)
			m.recovered(res.Holder)
			r.tryWriteJournal()
			r.log.Info("the mount works again", "target", m.target, "holder", res.Holder.Name)
		case m.phase == phaseRemounting:
			m.beginSwap(res.Holder)
			ready = append(ready, res)
		default:
			m.beginAttach(mounts.nextOrder(), res.Holder, r.cfg.Clock.Now())
			ready = append(ready, res)
			anyNew = true
		}
	}
	if len(ready) == 0 {
		return nil
	}
	if err := r.writeJournal(); err != nil {
		for _, res := range ready {
			res.done(false)
			mounts.get(res.job.mount.Target()).abort()
		}
		if !anyNew {
			return nil // the status still reports the mounts as dead
		}
		r.reserve(mounts.count())
		return err
	}
	for _, res := range ready {
		m := mounts.get(res.job.mount.Target())
		r.attachOne(ctx, m, res)
	}
	r.updateStatusFile(ctx)
	r.tryWriteJournal()
	return nil
}

// attachOne attaches one mount and records the outcome.
func (r *reconciler) attachOne(ctx context.Context, m *mountState, res jobResult) {
	want := res.job.mount
	isRemount := m.phase == phaseRemounting
	var rec mnt.Record
	err := panics.CatchAndLog(r.log, func() (err error) {
		rec, err = r.moveIntoTree(ctx, m, res)
		return err
	}, "target", m.target)
	if err != nil {
		r.recordFailure(m, res, err)
		// After a timeout, undoing would block too, so the next reconcile does it.
		if !isRemount && !errors.Is(err, deadline.ErrHung) {
			r.undoAttach(ctx, m)
		}
		return
	}
	rec.Note = strings.Trim(res.Note+"; "+want.Note(), "; ")
	if res.Warning != "" {
		rec.Note = delivery.WarningPrefix + res.Warning
		r.emitWarning(ReasonWarning, m.target+": "+res.Warning)
	}
	old := m.entry
	m.attached(rec, res.Holder, r.cfg.Clock.Now())
	m.recordContent(res.Copy, res.CacheKey)
	m.recordAccess(res.access)
	r.audit(audit.Mount, m.entry, "")
	r.cfg.Metrics.Granted(want.Kind(), res.took)
	r.log.Info("granted", "target", m.target, "kind", want.Kind(), "flags", rec.Flags.String(), "took", res.took, "remount", isRemount)
	if !isRemount {
		return
	}
	r.emitWarning(ReasonRemounted, m.target+" was remounted after it had failed: "+m.entry.LastFailure)
	if res.job.traits.AbortsOnRelease {
		r.auditUnmounted(old)
	} else {
		r.recordHeld(ctx, []journal.Held{{Target: old.Target, Entry: old, Record: *res.job.replaces}})
	}
}

// moveIntoTree attaches a job's mount at its target, or swaps it for the dead mount there, and
// checks that it has the flags of its grant. It arranges for res.done to be called.
func (r *reconciler) moveIntoTree(ctx context.Context, m *mountState, res jobResult) (mnt.Record, error) {
	move := r.state.tree.Replace
	if m.phase != phaseRemounting {
		move = r.state.tree.Attach
		for _, other := range r.state.mounts.targets() {
			if other != m.target && grant.Overlap(other, m.target) {
				res.done(false)
				return mnt.Record{}, fmt.Errorf("%w: %s is not unmounted yet", tree.ErrOccupied, other)
			}
		}
	}
	rec, err := move(ctx, res.Detached, m.target, res.done)
	if err != nil {
		return mnt.Record{}, err
	}
	required := delivery.Grant{Mount: res.job.mount}.Flags()
	if rec.Flags&required != required {
		return mnt.Record{}, fmt.Errorf("the mount has the flags %s, but the grant requires %s", rec.Flags, required)
	}
	return rec, nil
}

// undoAttach removes what a failed attach has left. If that fails too, the next reconcile revokes it.
func (r *reconciler) undoAttach(ctx context.Context, m *mountState) {
	if err := r.unmount(ctx, m.target, false); err != nil {
		r.log.Error("undoing a failed grant", "target", m.target, "error", err)
		return
	}
	m.unmounted()
}
