package agent

import (
	"context"

	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
)

// A holder must outlive the last mount of its volume. The journal names the holder of every mount from before it
// is attached until it is no longer held, so it alone decides which holders are in use.

// loadHolders adopts the holders that the journal names. All Pods must have been loaded.
func (a *Agent) loadHolders(ctx context.Context) error {
	for _, m := range a.cfg.Mounters {
		if user, ok := m.(delivery.HolderUser); ok {
			if err := user.LoadHolders(); err != nil {
				return err
			}
		}
	}
	for _, s := range a.pods.all() {
		a.retainHolders(ctx, s)
	}
	return nil
}

// retainHolders releases the holders that the Pod no longer uses. It requires s.mu.
func (a *Agent) retainHolders(ctx context.Context, s *podState) {
	var used []holder.Ref
	for _, m := range s.mounts.inJournal() {
		used = append(used, m.entry.Holder, m.entry.NextHolder)
	}
	for _, h := range s.held.mounts {
		used = append(used, h.Entry.Holder)
	}
	for _, m := range a.cfg.Mounters {
		if user, ok := m.(delivery.HolderUser); ok {
			user.RetainHolders(ctx, s.ref.UID, used)
		}
	}
}

// observeHolderProblems retries the failed mounts as soon as the controller reports other problems, or none.
func (r *reconciler) observeHolderProblems() {
	var problems string
	if r.pod.HolderProblems != nil {
		problems = *r.pod.HolderProblems
	}
	if problems != r.state.holderProblems {
		r.state.holderProblems = problems
		r.state.resetBackoffs()
	}
}
