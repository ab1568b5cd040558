package agent

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// errTargetOccupied means that the target in the Pod's tree is something other than the agent's
// own empty directory. Only root on the node can cause that.
var errTargetOccupied = &grant.Refusal{Code: grant.CodeMountFailed, Message: "something else occupies the target in the Pod's tree"}

// attachAll attaches the mounts that jobs have returned, after writing all of them to the journal.
// A mount that fails does not affect the others. The only error is a *journalError, and then
// nothing was attached.
func (r *reconciler) attachAll(ctx context.Context, tree *beneath.Dir, results []jobResult) error {
	mounts := &r.state.mounts
	var ready []jobResult
	anyNew := false
	for _, res := range results {
		m := mounts.get(res.job.mount.Target())
		switch {
		case res.err != nil && !res.job.optional:
			r.recordFailure(m, res, res.err)
		case res.err != nil, res.sameRoot && res.Holder == m.entry.Holder:
			res.done(false)
			m.abort() // not a failure: the dead mount waits for its storage
			m.clearFailure()
		case res.sameRoot: // keep the old mount, with the files that are open in it
			res.done(true)
			m.recovered(res.Holder)
			r.trySave()
			r.log.Info("the mount works again", "target", m.target, "holder", res.Holder.Name)
		case m.phase == phaseRemounting:
			m.beginSwap(res.Holder)
			ready = append(ready, res)
		default:
			m.beginAttach(mounts.nextOrder(), res.Holder, r.cfg.Clock.Now())
			ready, anyNew = append(ready, res), true
		}
	}
	if len(ready) == 0 {
		return nil
	}
	if err := r.save(); err != nil {
		for _, res := range ready {
			res.done(false)
			mounts.get(res.job.mount.Target()).abort()
		}
		if !anyNew {
			return nil // the status still reports the mounts as dead
		}
		r.pods.reserve(r.state, mounts.count())
		return err
	}
	for _, res := range ready {
		r.attachOne(ctx, tree, mounts.get(res.job.mount.Target()), res)
	}
	r.updateStatusFile(ctx)
	r.trySave()
	return nil
}

// attachOne attaches one mount and records the outcome.
func (r *reconciler) attachOne(ctx context.Context, tree *beneath.Dir, m *mountState, res jobResult) {
	want, isRemount := res.job.mount, m.phase == phaseRemounting
	var rec mnt.Record
	err := panics.CatchAndLog(r.log, func() (err error) {
		rec, err = r.attach(ctx, tree, m.target, res, isRemount)
		if flags := (delivery.Grant{Mount: want}).Flags(); err == nil && rec.Flags&flags != flags {
			err = fmt.Errorf("the mount has the flags %s, but the grant requires %s", rec.Flags, flags)
		}
		return err
	}, "target", m.target)
	if err != nil {
		r.recordFailure(m, res, err)
		if !isRemount && !errors.Is(err, deadline.ErrHung) { // undoing would block too: the next reconcile does it
			r.undoAttach(ctx, tree, m)
		}
		return
	}
	rec.Note = res.Note
	if res.Warning != "" {
		rec.Note = "warning: " + res.Warning
		r.cfg.Events.Event(r.pod, true, ReasonWarning, m.target+": "+res.Warning)
	}
	old := m.entry
	m.attached(rec, res.Holder, r.cfg.Clock.Now())
	m.recordAccess(res.access)
	r.audit(audit.Mount, m.entry, "")
	r.cfg.Metrics.Granted(want.Kind(), res.took)
	r.log.Info("granted", "target", m.target, "kind", want.Kind(), "flags", rec.Flags.String(), "took", res.took, "remount", isRemount)
	if !isRemount {
		return
	}
	r.cfg.Events.Event(r.pod, true, ReasonRemounted, m.target+" was remounted after it had failed: "+m.entry.LastFailure)
	if res.job.traits.AbortsOnRelease {
		r.auditUnmounted(old)
	} else {
		r.recordHeld(ctx, []journal.Held{{Target: old.Target, Entry: old, Record: *res.job.replaces}})
	}
}

// attach attaches a new mount, or replaces a dead one, and releases res. The calls wait for the locks of the tree
// and the mount point, which a tenant can hold, and for the dead mount. They may therefore outlive the reconcile.
func (r *reconciler) attach(ctx context.Context, tree *beneath.Dir, target string, res jobResult, isRemount bool) (mnt.Record, error) {
	var taken atomic.Bool // by the call, which may never start
	defer func() {
		if !taken.Swap(true) {
			res.done(false)
		}
	}()
	uid := r.state.ref.UID
	change, keys := r.cfg.Table.Swap, []deadline.Key{mountKey(tree, target)}
	if !isRemount {
		if err := r.createMountPoint(ctx, tree, target); err != nil {
			return mnt.Record{}, err
		}
		// The target stays in the journal while it cannot be unmounted, so a late mount is not overlooked.
		change, keys = r.fs.mount, []deadline.Key{unmountKey(tree, target), treeKey(uid)}
	}
	return deadline.Do(ctx, r.cfg.Budget, localTimeout, func() (rec mnt.Record, err error) {
		if taken.Swap(true) {
			return rec, context.Canceled
		}
		defer func() { res.done(err == nil) }()
		tree, err := r.fs.trees.Open(uid)
		if err != nil {
			return rec, err
		}
		defer tree.Close()
		return change(res.Detached, tree, target)
	}, nil, keys...)
}

// createMountPoint is not called any earlier, so that the sandbox does not see an empty directory while the job runs.
func (r *reconciler) createMountPoint(ctx context.Context, tree *beneath.Dir, target string) error {
	for _, other := range r.state.mounts.targets() {
		if other != target && grant.Overlap(other, target) {
			return fmt.Errorf("%w: %s is not unmounted yet", errTargetOccupied, other)
		}
	}
	return deadline.DoWithDup(ctx, r.cfg.Budget, localTimeout, tree, func(tree *beneath.Dir) error {
		return r.state.tree.writer.createMountPoint(r.cfg.Table, tree, target)
	}, treeKey(r.state.ref.UID))
}

// mount attaches m on the mount point target.
func (f *nodeFS) mount(m mnt.Detached, tree *beneath.Dir, target string) (mnt.Record, error) {
	point, err := tree.OpenTarget(target)
	if errors.Is(err, beneath.ErrEscapes) || errors.Is(err, unix.ENOTDIR) {
		return mnt.Record{}, errors.Join(errTargetOccupied, err)
	}
	if err != nil {
		return mnt.Record{}, err
	}
	defer point.Close()
	return f.cfg.Table.Attach(m, point)
}

// undoAttach removes what a failed attach has left. If that fails too, the next reconcile revokes it.
func (r *reconciler) undoAttach(ctx context.Context, tree *beneath.Dir, m *mountState) {
	if err := r.fs.unmount(ctx, &r.state.tree.writer, tree, m.target, false); err != nil {
		r.log.Error("undoing a failed grant", "target", m.target, "error", err)
		return
	}
	m.unmounted()
}
