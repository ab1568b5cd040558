package agent

import (
	"context"
	"errors"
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
// A copy is deleted only if copies says so. Neither a revocation, nor an edit or a refusal of its entry, nor a reboot
// can lose it.
//
// A holder must outlive the last mount of its volume. The journal names the holder of every mount from before it
// is attached until it is no longer held, so it decides which holders are in use, besides those whose images
// the saves of workspaces read.
func (r *reconciler) retain(ctx context.Context, copies delivery.Retention) error {
	used := delivery.Used{Retention: copies}
	for _, m := range r.state.mounts.inJournal() {
		used.Holders = append(used.Holders, m.entry.Holder, m.entry.NextHolder)
		if r.state.termination.exited.IsZero() {
			used.InUse = append(used.InUse, m.entry.Identity.Workspace)
		}
	}
	for _, h := range r.state.held.mounts {
		used.Holders = append(used.Holders, h.Entry.Holder)
		used.InUse = append(used.InUse, h.Entry.Identity.Workspace)
	}
	before := r.copies()
	for _, c := range before {
		used.Holders = append(used.Holders, c.Holder)
	}
	var errs []error
	for _, m := range r.cfg.Mounters.Retainers() {
		errs = append(errs, m.Retain(ctx, r.state.ref.UID, used))
	}
	after := r.copies()
	for _, c := range before {
		if c.Workspace == "" && !slices.ContainsFunc(after, func(kept delivery.Copy) bool { return kept.ID == c.ID }) {
			r.reportDiscarded(c, copies.PodEnded)
		}
	}
	return errors.Join(errs...)
}
