package agent

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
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

// holdsTooMany reports whether want must wait for held mounts, which a Pod could otherwise collect without end.
func (r *reconciler) holdsTooMany(want plan.Mount) bool {
	onDisk := func(id plan.Identity) bool {
		_, fetched := r.mounter(id).(delivery.Fetcher)
		return fetched || id.IsCopy()
	}
	all := r.state.held.mounts
	costly := slices.DeleteFunc(slices.Clone(all), func(h journal.Held) bool { return !onDisk(h.Entry.Identity) })
	return len(all) > r.cfg.Policy.MaxPerPod || onDisk(want.Identity()) && len(costly) > maxHeldOnDisk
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
		r.cfg.Events.Event(r.pod, true, ReasonHeld, fmt.Sprintf("%s was revoked, but %s", h.Target, h.Reason))
		r.log.Error("mount is held", "target", h.Target, "reason", h.Reason)
	}
}

// recheckHeld drops the held mounts that no process can access any longer.
func (r *reconciler) recheckHeld(ctx context.Context) {
	h := &r.state.held
	if len(h.mounts) == 0 {
		return
	}
	r.state.tree.UnmountOrphanedCopies(ctx, r.state.mounts.targets())
	started := r.cfg.Clock.Now()
	h.mounts = r.stillHeld(ctx, h.mounts)
	h.searchTook = r.cfg.Clock.Since(started)
	r.trySave()
}

// stillHeld returns the candidates that are held, each with its Reason, and reports the others as revoked.
func (r *reconciler) stillHeld(ctx context.Context, candidates []journal.Held) []journal.Held {
	q := held.Search{
		Processes: r.cfg.Processes, Budget: r.cfg.Budget, Root: r.cfg.Root, PodUID: r.state.ref.UID,
		Candidates: candidates, AlreadyHeld: r.state.held.mounts, OtherVolumes: r.pod.OtherMountPaths,
	}
	for _, m := range r.state.mounts.attached() {
		q.Granted = append(q.Granted, *m.entry.Record)
	}
	return slices.DeleteFunc(q.Run(ctx), func(h journal.Held) bool {
		if h.Reason == "" {
			r.reportRevoked(h.Target)
			r.audit(audit.Unmount, h.Entry, "")
		}
		return h.Reason == ""
	})
}
