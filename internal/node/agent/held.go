package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// A mount is held if a process can still access it after it was unmounted. That happens in two ways:
// the process has a file open in it, which makes the unmount fail with EBUSY, or it has a copy of
// the mount in its own mount namespace.

const (
	// searchTimeout ends a slow search for uses with a partial result. It is shorter than
	// localTimeout, which abandons a search that is blocked.
	searchTimeout = localTimeout * 4 / 5
	// Range of the interval between searches. A search costs more the more mounts a tenant has
	// created, so the interval is at least searchCostFactor times the duration of the last one.
	minHeldRecheck   = 5 * time.Second
	maxHeldRecheck   = time.Minute
	searchCostFactor = 20
)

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
	held := &r.state.held
	if len(held.mounts) == 0 {
		return
	}
	r.unmountOrphanedCopies(ctx)
	started := r.cfg.Clock.Now()
	held.mounts = r.stillHeld(ctx, held.mounts)
	held.searchTook = r.cfg.Clock.Since(started)
	r.trySave()
}

// stillHeld returns the candidates that are held, each with its Reason, and reports the others as revoked.
func (r *reconciler) stillHeld(ctx context.Context, candidates []journal.Held) []journal.Held {
	q := useSearch{
		cfg: r.cfg, uid: r.state.ref.UID, otherVolumes: r.pod.OtherMountPaths,
		candidates: slices.Clone(candidates), alreadyHeld: slices.Clone(r.state.held.mounts),
	}
	for _, m := range r.state.mounts.attached() {
		q.granted = append(q.granted, *m.entry.Record)
	}
	searchCtx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	found, err := deadline.Do(ctx, r.cfg.Budget, localTimeout, func() ([]journal.Held, error) { return q.run(searchCtx), nil }, nil,
		deadline.Key{Name: "uses:" + q.uid, Limit: 2})
	if err != nil {
		found = slices.Clone(candidates)
		for i := range found {
			found[i].Reason = q.inconclusive(err)
		}
	}
	return slices.DeleteFunc(found, func(h journal.Held) bool {
		if h.Reason == "" {
			r.reportRevoked(h.Target)
			r.audit(audit.Unmount, h.Entry, "")
		}
		return h.Reason == ""
	})
}

// useSearch searches a Pod's processes for unmounted mounts. It holds copies of the Pod's state,
// because a blocked search outlives its reconcile.
type useSearch struct {
	cfg          *Config
	uid          string
	candidates   []journal.Held
	alreadyHeld  []journal.Held
	granted      []mnt.Record // mounts that the Pod is entitled to
	otherVolumes []string     // mount paths of its other volumes
}

// run returns the candidates with Reason set, or with Reason "" if they are not held. If the search
// is incomplete, all of them count as held.
func (q *useSearch) run(ctx context.Context) []journal.Held {
	ps, err := q.cfg.Processes.List(q.uid)
	for i := range q.candidates {
		q.candidates[i].Reason = ""
	}
	if len(ps) == 0 && err == nil {
		return q.candidates
	}
	visible, copiesErr := q.findCopies(ctx, ps)
	devices := map[mnt.Dev]bool{}
	for _, h := range q.candidates {
		devices[h.Record.Dev] = true
		for _, nested := range h.Nested {
			devices[nested.Dev] = true
		}
	}
	uses, usesErr := q.cfg.Processes.FindUses(ctx, ps, devices, visible)
	err = errors.Join(err, copiesErr, usesErr)
	for i := range q.candidates {
		h := &q.candidates[i]
		use := slices.IndexFunc(uses, func(u procs.Use) bool { return q.attributes(u, *h) })
		switch {
		case h.Reason != "":
		case use >= 0:
			h.BusyExplained, h.Reason = true, uses[use].String()
		case err != nil:
			h.Reason = q.inconclusive(err)
		case h.Busy && !h.BusyExplained:
			h.Reason = "the kernel reported it busy, although no process of the Pod was found using it"
		}
	}
	return q.candidates
}

// attributes reports whether u is a use of h. A use identifies only the filesystem, so it is
// attributed to the busy mounts of that filesystem, or to all of them if none was busy.
func (q *useSearch) attributes(u procs.Use, h journal.Held) bool {
	busyOnDevice := func(other journal.Held) bool { return other.Busy && other.OnDevice(u.Dev) }
	return h.OnDevice(u.Dev) && (h.Busy || !slices.ContainsFunc(slices.Concat(q.candidates, q.alreadyHeld), busyOnDevice))
}

// findCopies sets the Reason of each candidate that has a copy in a mount namespace of the
// processes. It returns the IDs of all mounts in those namespaces.
func (q *useSearch) findCopies(ctx context.Context, ps []procs.Process) (visible map[int]bool, err error) {
	visible = map[int]bool{}
	seenNamespaces, seenContainers := map[uint64]bool{}, map[string]bool{}
	for _, p := range ps { // sorted by start time
		if ctx.Err() != nil {
			return visible, errors.Join(err, ctx.Err())
		}
		isContainerInit := !seenContainers[p.Container]
		seenContainers[p.Container] = true
		if seenNamespaces[p.MountNS] {
			continue
		}
		mounts, readErr := q.cfg.Processes.Mounts(p)
		if errors.Is(readErr, procs.ErrExited) {
			continue
		}
		seenNamespaces[p.MountNS] = true
		err = errors.Join(err, readErr)
		for _, m := range mounts {
			visible[m.ID] = true
			// Trust a volume's path only in the container's own namespace. In another one, the tenant may
			// have mounted anything over it.
			isOtherVolume := isContainerInit && slices.Contains(q.otherVolumes, m.Point)
			if isOtherVolume || slices.ContainsFunc(q.granted, func(rec mnt.Record) bool { return rec.Matches(m) }) {
				continue
			}
			for i := range q.candidates {
				if q.candidates[i].HasCopy(m) {
					q.candidates[i].Reason = fmt.Sprintf("process %d has a copy of the mount at %q", p.PID, m.Point)
				}
			}
		}
	}
	return visible, err
}

// inconclusive returns the Reason for a search that failed with err.
func (q *useSearch) inconclusive(err error) string {
	cause := strings.NewReplacer(q.cfg.Root, "", "\n", "; ").Replace(err.Error())
	switch {
	case errors.Is(err, procs.ErrTooLarge):
		cause = procs.ErrTooLarge.Error()
	case errors.Is(err, context.DeadlineExceeded):
		cause = "searching the Pod's processes took longer than " + searchTimeout.String()
	}
	return "it is unknown whether a process still uses it: " + cause
}
