package agent

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"slices"
	"sync"

	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// revoke unmounts the targets in parallel, and records which of them a process of the Pod can still
// access: a successful unmount does not prove that none can. A mount that cannot be unmounted
// becomes Stuck, and its error is returned.
//
// revoke proceeds even if the journal cannot be written. A full disk must neither leave a sandbox
// with access that it has lost, nor block kubelet from evicting a Pod to free the disk.
func (r *reconciler) revoke(ctx context.Context, targets []string) error {
	if len(targets) == 0 {
		return nil
	}
	if slices.Contains(targets, rootfs.Target) && r.state.root.resizing == nil {
		r.leaveRoot(ctx)
	}
	s := r.state
	root, err := s.tree.Open()
	if errors.Is(err, fs.ErrNotExist) { // without a tree, nothing is mounted
		r.forgetMounts(targets)
		return nil
	}
	if err != nil {
		return err
	}
	defer root.Close()
	revoked := make([]*revocation, len(targets))
	for i, target := range targets {
		m := s.mounts.get(target)
		revoked[i] = &revocation{mount: m, inUse: m.isDead()}
		m.beginUnmount()
	}
	r.updateStatusFile(ctx)
	r.identifyMounts(root, revoked)
	r.unmountRecorded(ctx, revoked)
	var errs []error
	var candidates []journal.Held
	for _, rev := range revoked {
		if rev.err != nil {
			errs = append(errs, rev.err)
			r.reportStuck(rev.mount, rev.err)
			continue
		}
		aborted := r.recordUnmounted(rev.mount, rev.inUse)
		if !aborted && rev.held != nil {
			candidates = append(candidates, *rev.held)
		}
	}
	// Search only after all unmounts, or two mounts of one source would look like copies of each other.
	r.recordHeld(ctx, candidates)
	r.tryWriteJournal()
	return errors.Join(errs...)
}

// forgetMounts records that the mounts are gone with their tree.
func (r *reconciler) forgetMounts(targets []string) {
	for _, target := range targets {
		m := r.state.mounts.get(target)
		r.auditUnmounted(m.entry)
		m.lost()
	}
	r.tryWriteJournal()
}

// revocation is the progress of one target during revoke.
type revocation struct {
	mount *mountState
	// held identifies the mount for the search for uses. It is nil if nothing was mounted.
	held *journal.Held
	// inUse is true if the mount was busy, or dead: a process may be blocked in it.
	inUse bool
	err   error // of the last unmount
}

// identifyMounts sets each revocation's held field. It takes the source directory's current path
// from the kernel, without accessing the storage, because the directory may have been renamed.
func (r *reconciler) identifyMounts(root *beneath.Dir, revoked []*revocation) {
	children, err := r.cfg.Table.Children(root)
	if err != nil {
		r.log.Warn("listing the mounts in the tree", "error", err)
	}
	for _, rev := range revoked {
		e := rev.mount.entry
		i := slices.IndexFunc(children, func(m mnt.Mount) bool { return m.RelativeTo(root.Path()) == e.Target })
		isMounted := i >= 0
		var rec mnt.Record
		switch {
		case e.Record != nil:
			rec = *e.Record
			if isMounted && children[i].Dev == rec.Dev {
				rec.Root = children[i].Root
			}
		case isMounted:
			rec = mnt.Record{Dev: children[i].Dev, Root: children[i].Root}
		default:
			continue
		}
		rev.held = &journal.Held{Target: e.Target, Entry: e, Record: rec}
	}
}

// unmountRecorded unmounts the mounts, lazily where they are busy. While it does, the journal lists
// all of them as held, so that the next agent knows what to search for if this one is killed.
func (r *reconciler) unmountRecorded(ctx context.Context, revoked []*revocation) {
	held := &r.state.held
	others := mergeHeld(held.mounts, revoked)
	saveIntent := func() {
		held.mounts = slices.Clone(others)
		for _, rev := range revoked {
			if rev.held != nil {
				held.mounts = append(held.mounts, *rev.held)
			}
		}
		r.tryWriteJournal()
	}
	saveIntent()
	r.unmountAll(ctx, revoked, false)
	busy := slices.DeleteFunc(slices.Clone(revoked), func(rev *revocation) bool { return !errors.Is(rev.err, mnt.ErrBusy) })
	if len(busy) > 0 {
		r.markBusy(busy)
		saveIntent()
		r.unmountAll(ctx, busy, true)
	}
	held.mounts = others
}

// mergeHeld finds the held mounts that are being revoked again, carries what is known about them over to
// their revocations, and returns the other held mounts. Before Linux 6.8, which has unique mount IDs, a
// match may also be an earlier mount of the same directory.
func mergeHeld(held []journal.Held, revoked []*revocation) (others []journal.Held) {
	others = held[:0]
	for _, h := range held {
		i := slices.IndexFunc(revoked, func(rev *revocation) bool {
			return rev.held != nil && rev.held.Target == h.Target && mayBeSameMount(rev.held.Record, h.Record)
		})
		switch {
		case i < 0:
			others = append(others, h)
		case h.Busy:
			revoked[i].held.Busy = true
			revoked[i].held.BusyExplained = h.BusyExplained
		}
	}
	return others
}

// mayBeSameMount reports whether two records can describe one mount. A record that was taken from the
// mount table has no ID. A mount has such a record if an agent was killed while it revoked the mount.
func mayBeSameMount(a, b mnt.Record) bool {
	sameDirectory := a.Dev == b.Dev && a.Root == b.Root
	idsConflict := a.ID != 0 && b.ID != 0 && a.ID != b.ID
	return sameDirectory && a.Flags == b.Flags && !idsConflict
}

// unmountAll unmounts all targets in parallel, and sets each revocation's err.
func (r *reconciler) unmountAll(ctx context.Context, revoked []*revocation, lazily bool) {
	var unmounts sync.WaitGroup
	for _, rev := range revoked {
		target := rev.mount.target
		unmounts.Go(func() {
			rev.err = panics.CatchAndLog(r.log, func() error { return r.unmount(ctx, target, lazily) }, "target", target)
		})
	}
	unmounts.Wait()
}

func (r *reconciler) unmount(ctx context.Context, target string, lazily bool) error {
	switch {
	case target == rootfs.Target && r.state.root.resizing != nil: // its containers keep their cover on rootfs.Path
		return r.state.tree.VacateTarget(ctx, target, lazily)
	case lazily:
		return r.state.tree.UnmountTargetLazily(ctx, target)
	}
	return r.state.tree.UnmountTarget(ctx, target)
}

// markBusy records that the unmounts failed with EBUSY. Two causes need no process of the Pod: a
// submount, and one of the agent's own calls being blocked in the mount.
func (r *reconciler) markBusy(busy []*revocation) {
	table, err := r.cfg.Table.List()
	if err != nil {
		r.log.Warn("listing the submounts of grants", "error", err)
	}
	for _, rev := range busy {
		rev.inUse = true
		h := rev.held
		if h == nil {
			continue
		}
		point := path.Join(r.state.tree.Path(), h.Target)
		for _, m := range table {
			if m.Point != point && mnt.Within(point, m.Point) {
				h.Nested = append(h.Nested, mnt.Record{Dev: m.Dev, Root: m.Root})
			}
		}
		agentIsBlocked := r.cfg.Budget.AbandonedFor(r.state.tree.MountKey(h.Target).Name) > 0
		h.Busy = true
		h.BusyExplained = len(h.Nested) > 0 || agentIsBlocked
	}
}

// reportStuck records a failed unmount. Only the first failure emits an Event and counts as a leak.
func (r *reconciler) reportStuck(m *mountState, err error) {
	if m.phase != phaseStuck {
		r.cfg.Metrics.Leaked()
		r.emitWarning(ReasonHeld, m.target+" was revoked, but "+unmountFailedReason)
	}
	m.unmountFailed()
	r.log.Error("unmount failed", "target", m.target, "error", err)
}

// recordUnmounted records a successful unmount and releases the mount's resources. It returns true
// if that also cut off open files, which completes the revocation without a search for uses.
func (r *reconciler) recordUnmounted(m *mountState, inUse bool) (aborted bool) {
	shared := r.releaseResources(m.entry, inUse)
	aborted = !shared && r.mounter(m.entry.Identity).Traits().AbortsOnRelease
	if aborted {
		r.reportRevoked(m.target)
		r.auditUnmounted(m.entry)
	}
	m.unmounted()
	return aborted
}

// reportRevoked logs and counts a mount that the Pod can no longer access.
func (r *reconciler) reportRevoked(target string) {
	r.cfg.Metrics.Revoked()
	r.log.Info("revoked", "target", target)
}

// releaseResources calls Mounter.Release for a mount that no longer exists. It reports whether the
// resources stay because other mounts share them.
func (r *reconciler) releaseResources(e journal.Entry, abort bool) (shared bool) {
	if e.Record == nil {
		return false
	}
	err := r.mounter(e.Identity).Release(r.state.attachment(e), abort)
	shared = errors.Is(err, delivery.ErrShared)
	if err != nil && !shared {
		r.log.Warn("releasing a mount's resources", "target", e.Target, "error", err)
	}
	return shared
}
