package agent

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/node/held"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
)

// The reconciler's only part in a rewind is to unmount the workspace, or to refuse. The target is then missing like any
// other, and the job that mounts it again rewinds it first (see package workspace). So the status and the status file
// report it as pending, or say why it has failed.

// unmountForRewinds unmounts the workspaces that await that, if they stay desired. It must precede the diff.
func (r *reconciler) unmountForRewinds(ctx context.Context) {
	for _, c := range r.workspaces() {
		if !c.AwaitsUnmount || !c.Mounted {
			continue
		}
		m := r.state.mounts.get(c.Target)
		isDesired := containsMount(r.desired.Mounts, m.target, m.entry.Identity)
		if !isDesired {
			continue
		}
		if err := r.unmountForRewind(ctx, m, c); err != nil && ctx.Err() == nil {
			r.workspaceManager.RefuseRewind(r.state.ref.UID, c.ID, err)
		}
	}
}

// unmountForRewind leaves the mount as it is if a process uses it, or if the Pod might not get it back.
func (r *reconciler) unmountForRewind(ctx context.Context, m *mountState, c delivery.Copy) error {
	if err := r.checkRemountable(m); err != nil {
		return err
	}
	if err := r.checkNoOtherMount(c); err != nil {
		return err
	}
	// gVisor's cache looks like the files that its processes have open, so both are cut off.
	if r.canCutOff(m.entry) {
		if err := r.revoke(ctx, []string{m.target}); err != nil {
			return err
		}
		return r.cutOff(ctx, c.ID)
	}
	return r.unmountIfUnused(ctx, m)
}

// unmountIfUnused searches first, because the kernel's check misses a copy of the mount in another namespace.
func (r *reconciler) unmountIfUnused(ctx context.Context, m *mountState) error {
	if m.target == rootfs.Target {
		if reason := r.newSearch().FindUser(ctx, held.Attached{Dev: m.entry.Record.Dev, IsRoot: true}); reason != "" {
			return &workspace.BusyError{Reason: reason}
		}
		r.leaveRoot(ctx)
	}
	if reason := r.findUser(ctx, m); reason != "" {
		return &workspace.BusyError{Reason: reason}
	}
	m.beginUnmount()
	r.tryWriteJournal()
	r.updateStatusFile(ctx)
	err := r.state.tree.UnmountTarget(ctx, m.target)
	if errors.Is(err, mnt.ErrBusy) {
		m.cancelUnmount()
		r.tryWriteJournal()
		r.updateStatusFile(ctx)
		return r.explainBusy(ctx, m)
	}
	// This repeats an unmount that has failed otherwise, and finds a process that has copied the mount just now.
	return r.revoke(ctx, []string{m.target})
}

// checkRemountable returns an error if something is known to keep the Pod from getting the mount again.
func (r *reconciler) checkRemountable(m *mountState) error {
	if m.isDead() {
		return errors.New("the mount does not work: " + m.deadReason)
	}
	if err := r.writeJournal(); err != nil {
		return errors.New(err.Error()) // its text is meant for the status, unlike that of the error which it wraps
	}
	// A limit that was lowered applies only to new mounts, and this one would count as new.
	afterUnmount := r.state.record()
	afterUnmount.Mounts = slices.DeleteFunc(afterUnmount.Mounts, func(e journal.Entry) bool { return e.Target == m.target })
	others := r.reserve(r.state.mounts.count())
	if refusal := r.findSetRefusal(plan.Diff(afterUnmount.ActualMounts(), r.desired), others); refusal != nil {
		return errors.New("the Pod gets no new mounts: " + refusal.Message)
	}
	i := slices.IndexFunc(r.desired.Mounts, func(want plan.Mount) bool { return want.Target() == m.target })
	if reason := r.blockedByHeld(r.desired.Mounts[i]); reason != "" {
		return errors.New(reason)
	}
	return nil
}

// checkNoOtherMount returns a *workspace.BusyError if the Pod can still write to the workspace through an earlier mount.
func (r *reconciler) checkNoOtherMount(c delivery.Copy) error {
	for _, h := range accessible(r.state.held.mounts) {
		willBeCutOff := h.Entry.Copy == c.ID && r.canCutOff(h.Entry)
		if h.Entry.Identity.Workspace == c.Workspace && !willBeCutOff {
			return &workspace.BusyError{Reason: "it was unmounted from " + h.Target + ", but " + h.Reason}
		}
	}
	for _, m := range r.state.mounts.attached() {
		if m.entry.Identity.Workspace == c.Workspace && m.entry.Copy != c.ID {
			return &workspace.BusyError{Reason: "an earlier copy of it is still mounted at " + m.target}
		}
	}
	return nil
}

// findUser says which process uses an attached mount, or returns "".
func (r *reconciler) findUser(ctx context.Context, m *mountState) string {
	return r.newSearch().FindUser(ctx, held.Attached{Dev: m.entry.Record.Dev, Tree: r.state.tree.Mount.Record.Dev})
}

// explainBusy returns the error for a mount that the kernel has found busy.
func (r *reconciler) explainBusy(ctx context.Context, m *mountState) error {
	if reason := r.findUser(ctx, m); reason != "" {
		return &workspace.BusyError{Reason: reason}
	}
	return &workspace.BusyError{Reason: "the kernel reports it busy, although no process of the Pod was found using it"}
}

// followRewind refuses the rewind of a workspace that a revoked mount keeps in use. It returns when to look at a rewind
// again that waits for its unmount, or 0.
func (r *reconciler) followRewind(c delivery.Copy) time.Duration {
	if !c.AwaitsUnmount {
		return 0
	}
	if err := r.checkNoOtherMount(c); err != nil {
		r.workspaceManager.RefuseRewind(r.state.ref.UID, c.ID, err)
		return 0
	}
	return maxPollInterval
}
