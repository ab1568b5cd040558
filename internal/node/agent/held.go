package agent

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/mnt/pivot"
	"github.com/datalayer/node-mounts/internal/node/held"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// Range of the interval between searches for held mounts. A search costs more the more mounts a tenant has
// created, so the interval is at least searchCostFactor times the duration of the last one.
const (
	minHeldRecheck   = 5 * time.Second
	maxHeldRecheck   = time.Minute
	searchCostFactor = 20
)

// maxHeldOnDisk is the number of held copies and repositories above which a Pod gets no further one. Their open files keep
// disk space that no other limit counts.
const maxHeldOnDisk = 8

// holdsTooMany reports whether the Pod holds so many revoked mounts that want must wait. Without this
// limit, a Pod could collect them without end.
func (r *reconciler) holdsTooMany(want plan.Mount) bool {
	if len(r.state.held.mounts) > r.cfg.Policy.MaxPerPod {
		return true
	}
	if !r.usesNodeDisk(want.Identity()) {
		return false
	}
	heldOnDisk := 0
	for _, h := range r.state.held.mounts {
		if r.usesNodeDisk(h.Entry.Identity) {
			heldOnDisk++
		}
	}
	return heldOnDisk > maxHeldOnDisk
}

// usesNodeDisk reports whether a mount keeps its files on the node's disk.
func (r *reconciler) usesNodeDisk(id plan.Identity) bool {
	_, isFetched := r.mounter(id).(delivery.Fetcher)
	return isFetched || id.IsCopy()
}

// accessible returns the held mounts that have not been cut off. Only those are reported.
func accessible(mounts []journal.Held) []journal.Held {
	return slices.DeleteFunc(slices.Clone(mounts), func(h journal.Held) bool { return h.CutOff })
}

// recheckInterval returns when to search again, or 0 if nothing is held.
func (h *heldState) recheckInterval() time.Duration {
	if len(h.mounts) == 0 {
		return 0
	}
	return min(max(minHeldRecheck, searchCostFactor*h.searchTook), maxHeldRecheck)
}

// recordHeld adds those of the just-unmounted mounts that are still held to the Pod's state.
func (r *reconciler) recordHeld(ctx context.Context, unmounted []journal.Held) {
	for _, h := range r.stillHeld(ctx, unmounted) {
		r.state.held.mounts = append(r.state.held.mounts, h)
		r.audit(audit.Unmount, h.Entry, grant.CodeHeld)
		if r.canCutOff(h.Entry) {
			continue // cutOffRevoked warns if it fails
		}
		r.emitWarning(ReasonHeld, fmt.Sprintf("%s was revoked, but %s", h.Target, h.Reason))
		r.log.Error("mount is held", "target", h.Target, "reason", h.Reason)
	}
}

// recheckHeld drops the held mounts that no process can access any longer.
func (r *reconciler) recheckHeld(ctx context.Context) {
	h := &r.state.held
	if len(h.mounts) == 0 {
		return
	}
	if r.rootID() == "" && slices.ContainsFunc(h.mounts, func(m journal.Held) bool { return canBeRoot(m.Entry) }) {
		r.leaveRoot(ctx) // the attempt at its revocation may have failed
	}
	r.state.tree.UnmountOrphanedCopies(ctx, r.state.mounts.targets())
	started := r.cfg.Clock.Now()
	h.mounts = r.stillHeld(ctx, h.mounts)
	h.searchTook = r.cfg.Clock.Since(started)
	r.tryWriteJournal()
}

func (r *reconciler) newSearch() *held.Search {
	return &held.Search{Processes: r.cfg.Processes, Budget: r.cfg.Budget, Root: r.cfg.Root, PodUID: r.state.ref.UID}
}

// stillHeld returns the candidates that are held, each with its Reason, and reports the others as revoked.
func (r *reconciler) stillHeld(ctx context.Context, candidates []journal.Held) []journal.Held {
	search := r.newSearch()
	search.Candidates, search.AlreadyHeld = candidates, r.state.held.mounts
	for _, point := range r.pod.OtherMountPaths {
		search.OtherVolumes = append(search.OtherVolumes, point, rootfs.OldRoot+point)
	}
	for _, m := range r.state.mounts.attached() {
		search.Granted = append(search.Granted, *m.entry.Record)
		if canBeRoot(m.entry) {
			search.Granted = append(search.Granted, pivot.Binds(*m.entry.Record)...)
		}
	}
	results := search.Run(ctx)
	hasLeft := r.state.root.leaveErr == nil && r.state.root.resizing == nil
	mayBeInRoot := r.attachedRoot() == nil && !hasLeft
	for i, h := range results {
		if mayBeInRoot && canBeRoot(h.Entry) && h.Reason == "" {
			results[i].Reason = "a container has not left that root"
		}
	}
	isFree := func(h journal.Held) bool { return h.Reason == "" }
	for _, h := range results {
		if isFree(h) && !h.CutOff {
			r.reportRevoked(h.Target)
			r.audit(audit.Unmount, h.Entry, "")
		}
	}
	return slices.DeleteFunc(results, isFree)
}
