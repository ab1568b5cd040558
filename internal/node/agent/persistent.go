package agent

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
)

// The data of a delivery.Persistent mounter belongs to a target, not to a mount. Unmounting keeps it, so
// neither an edit of the entry, nor a refusal, nor a reboot can lose it.

// loadPersistent registers the Pods that have such data. The journal may have lost them in a power cut.
func (a *Agent) loadPersistent() error {
	for _, m := range a.cfg.Mounters {
		p, ok := m.(delivery.Persistent)
		if !ok {
			continue
		}
		pods, err := p.Load()
		if err != nil {
			return err
		}
		for _, ref := range pods {
			if s := a.pods.add(ref.UID); s.ref.Name == "" {
				s.ref = ref
			}
		}
	}
	return nil
}

// discardRevoked discards the data of the targets that the set no longer names. If the set or one of its
// targets is unreadable, that is unknown, and everything is kept.
func (r *reconciler) discardRevoked(ctx context.Context, set grant.Set) error {
	if set.Invalid != nil || slices.ContainsFunc(set.Refused, func(e grant.Refusal) bool { return strings.HasPrefix(e.Key, "#") }) {
		return nil
	}
	var errs []error
	for _, m := range r.cfg.Mounters {
		p, ok := m.(delivery.Persistent)
		if !ok {
			continue
		}
		discarded, err := p.Retain(ctx, r.state.ref.UID, set.Targets())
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

// discardAll discards the data of all the Pod's targets.
func (r *reconciler) discardAll(ctx context.Context) error { return r.discardRevoked(ctx, grant.Set{}) }
