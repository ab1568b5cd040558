package agent

import (
	"context"
	"errors"
	"sync"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/tree"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// updateHealth updates the phase of every attached mount from its mounter's Status. In the Pod's
// first reconcile it also probes the mounts; later probes are left to Resync.
func (r *reconciler) updateHealth(ctx context.Context) error {
	if !r.state.probed {
		r.state.probed = true
		r.probeAll(ctx)
	}
	for _, m := range r.state.mounts.attached() {
		status := r.mountStatus(m)
		if status.Unknown && r.cfg.Clock.Since(r.state.request.since) < notReadyTimeout {
			return tree.NotReadyError(status.Err.Error())
		}
		if status.Monitored {
			setHealth(m, status.Err)
		}
		if status.Warning != "" {
			r.recordWarning(m, status.Warning)
		}
	}
	return nil
}

// recordWarning makes a mounter's warning the note of the mount, which the status shows.
func (r *reconciler) recordWarning(m *mountState, warning string) {
	rec := *m.entry.Record
	note := delivery.WarningPrefix + warning
	if rec.Note == note {
		return
	}
	rec.Note = note
	m.updateRecord(rec)
	r.tryWriteJournal()
}

// mountStatus returns what the mounter knows about an attached mount.
func (r *reconciler) mountStatus(m *mountState) delivery.Status {
	return r.mounter(m.entry.Identity).Status(r.state.attachment(m.entry))
}

// setHealth marks the mount as healthy if err is nil, and otherwise as dead for that reason.
func setHealth(m *mountState, err error) {
	if err == nil {
		m.markHealthy()
		return
	}
	_, reason := delivery.Explain(err)
	m.markDead(reason)
	m.markSourceDeleted(errors.Is(err, mountcheck.ErrDeleted))
}

// probeAll probes the storage of every attached mount. Dead mounts stay in place: an I/O error shows
// the user that something is wrong, and an empty directory would not. The probes run in parallel, so
// they take one timeout, or two if many wait for the budget of a shared storage. A mount that could
// not be probed keeps its phase.
func (r *reconciler) probeAll(ctx context.Context) { r.probeMounts(ctx, r.state.mounts.attached()) }

// probeMounts probes the storage of the given attached mounts concurrently, and records their health.
func (r *reconciler) probeMounts(ctx context.Context, mounts []*mountState) {
	var probes sync.WaitGroup
	for _, m := range mounts {
		probes.Go(func() { // each goroutine modifies only its own m
			err := panics.CatchAndLog(r.log, func() error { return r.probe(ctx, m.entry) }, "target", m.target)
			canceled := err != nil && ctx.Err() != nil
			neverStarted := errors.Is(err, deadline.ErrQueueTimeout)
			if !canceled && !neverStarted {
				setHealth(m, err)
			}
			if err == nil {
				r.recheckAccess(ctx, m)
			}
		})
	}
	probes.Wait()
}

// recheckAccess checks whether the Pod's user can write to a mount, unless that is already known. It
// is unknown for an adopted mount, and an administrator may have corrected the permissions of another.
func (r *reconciler) recheckAccess(ctx context.Context, m *mountState) {
	user := r.state.user
	if user == nil || m.writable {
		return
	}
	if m.entry.Record.Flags&mnt.ReadOnly != 0 {
		return
	}
	ids := r.state.ids // the check may outlive the Pod's lock
	check := func(root *beneath.Dir) error { return mountcheck.Writable(root, *user, ids) }
	_, err := r.state.tree.Inspect(ctx, m.target, r.budgetKeys(m.entry), check)
	m.recordAccess(err)
}

// probe asks the mounter to contact the storage of an attached mount, and returns why it is dead, or nil.
func (r *reconciler) probe(ctx context.Context, e journal.Entry) error {
	mounter := r.mounter(e.Identity)
	attachment := r.state.attachment(e)
	if status := mounter.Status(attachment); status.NeedsRemount() {
		return status.Err // the mount may still respond, so a probe would wrongly succeed
	}
	return mounter.Probe(ctx, attachment, func(check func(root *beneath.Dir) error) error {
		_, err := r.state.tree.Inspect(ctx, e.Target, r.budgetKeys(e), check)
		return err
	})
}

// budgetKeys identifies the storage that a mount shares with others.
func (r *reconciler) budgetKeys(e journal.Entry) []deadline.Key {
	if e.Record == nil {
		return nil
	}
	keys := r.cfg.Mounters.BudgetKeys(r.state.attachment(e))
	return append(keys, mountcheck.PodKey(r.state.ref.UID))
}
