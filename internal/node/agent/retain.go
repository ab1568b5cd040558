package agent

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/grant"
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
		errs = append(errs, a.newReconciler(s, plan.Pod{}).retain(ctx, nil))
	}
	return errors.Join(errs...)
}

// retain frees what the mounters keep for the Pod and it no longer uses.
//
// Data belongs to a target, so neither an edit of the entry, nor a refusal, nor a reboot can lose it. It is discarded
// once set no longer names the target. If set is nil, or it or one of its targets is unreadable, all data is kept.
//
// A holder must outlive the last mount of its volume. The journal names the holder of every mount from before it
// is attached until it is no longer held, so it alone decides which holders are in use.
func (r *reconciler) retain(ctx context.Context, set *grant.Set) error {
	var used delivery.Used
	if set != nil && set.Invalid == nil && !slices.ContainsFunc(set.Refused, func(e grant.Refusal) bool { return strings.HasPrefix(e.Key, "#") }) {
		used.Set = set
	}
	for _, m := range r.state.mounts.inJournal() {
		used.Holders = append(used.Holders, m.entry.Holder, m.entry.NextHolder)
	}
	for _, h := range r.state.held.mounts {
		used.Holders = append(used.Holders, h.Entry.Holder)
	}
	var errs []error
	for _, m := range r.cfg.Mounters.Retainers() {
		discarded, err := m.Retain(ctx, r.state.ref.UID, used)
		errs = append(errs, err)
		for _, target := range discarded {
			r.log.Info("discarded the changes", "target", target)
			if r.pod.Name != "" && !r.pod.Terminating {
				r.cfg.Events.Event(r.pod, false, ReasonDiscarded, target+" was revoked, and its changes were discarded")
			}
		}
	}
	return errors.Join(errs...)
}
