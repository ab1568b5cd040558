package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
)

// loadRetained adopts what the mounters keep for Pods. The Pods of the journal must have been loaded; it may have lost
// others in a power cut.
func (a *Agent) loadRetained(ctx context.Context) error {
	for _, m := range a.cfg.Mounters.Retainers() {
		pods, err := m.Load()
		if err != nil {
			return err
		}
		for _, ref := range pods {
			if s := a.pods.add(ref.UID); s.ref.Name == "" {
				s.ref = ref
			}
		}
	}
	var errs []error
	for _, s := range a.pods.all() {
		errs = append(errs, a.newReconciler(s, plan.Pod{}).retain(ctx, delivery.Retention{}))
	}
	return errors.Join(errs...)
}

// retain frees what the mounters keep for the Pod and it no longer uses.
//
// A copy is deleted only if retention says so. Neither a revocation, nor an edit or a refusal of its entry, nor a
// reboot can lose it.
func (r *reconciler) retain(ctx context.Context, retention delivery.Retention) error {
	before := r.copies()
	r.cutOffRevoked(ctx, retention, before)
	used := r.inUse(retention, before)
	var errs []error
	for _, m := range r.cfg.Mounters.Retainers() {
		errs = append(errs, m.Retain(ctx, r.state.ref.UID, used))
	}
	after := r.copies()
	for _, c := range before {
		isKept := slices.ContainsFunc(after, func(kept delivery.Copy) bool { return kept.ID == c.ID })
		if isKept || c.Workspace != "" { // the copy of a workspace ends with its release, which is no discard
			continue
		}
		r.recordDiscard(c)
		if !retention.PodEnded {
			r.cfg.Events.Event(r.pod, false, ReasonDiscarded, fmt.Sprintf("%s: the copy %s was discarded on request", c.Target, c.ID))
		}
	}
	return errors.Join(errs...)
}

// inUse adds to retention the holders that the Pod needs, and the workspaces that its processes may write to.
//
// A holder must outlive the last mount of its volume. The journal names the holder of every mount from before it is
// attached until it is no longer held. The copy of a workspace also needs the holder of its image, which saves read.
func (r *reconciler) inUse(retention delivery.Retention, copies []delivery.Copy) delivery.Used {
	used := delivery.Used{Retention: retention}
	mayHaveProcesses := r.state.termination.exited.IsZero()
	for _, m := range r.state.mounts.inJournal() {
		used.Holders = append(used.Holders, m.entry.Holder, m.entry.NextHolder)
		if mayHaveProcesses {
			used.InUse = append(used.InUse, m.entry.Identity.Workspace)
		}
	}
	for _, h := range r.state.held.mounts {
		used.Holders = append(used.Holders, h.Entry.Holder)
		if !h.CutOff {
			used.InUse = append(used.InUse, h.Entry.Identity.Workspace)
		}
	}
	for _, c := range copies {
		used.Holders = append(used.Holders, c.Holder)
	}
	return used
}
