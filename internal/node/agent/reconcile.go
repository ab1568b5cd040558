package agent

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/tree"
	"github.com/datalayer/node-mounts/internal/plan"
)

// conflictBackoff is the requeue delay after ErrConflict. The watch event usually arrives sooner.
const conflictBackoff = 100 * time.Millisecond

// maxBackoff is the requeue delay of a Pod that only a change without an event can help.
const maxBackoff = 30 * time.Second

// reconciler performs one reconcile or resync of one Pod, while state.mu is held.
type reconciler struct {
	// Shared by all Pods.
	cfg   *Config
	trees *tree.Node
	node  *nodeState
	pods  *podRegistry
	jobs  *jobRunner

	// The Pod. pod is the zero value in a resync, and if the Pod has been deleted.
	pod   plan.Pod
	state *podState
	log   *slog.Logger

	// Set by apply.
	desired  plan.Plan
	problems problems
	treePoll time.Duration // the result of ensureEmptyTree
}

func (a *Agent) newReconciler(s *podState, pod plan.Pod) *reconciler {
	return &reconciler{cfg: a.cfg, trees: a.trees, node: a.node, pods: a.pods, jobs: a.jobs, pod: pod, state: s, log: a.cfg.Log.With("pod", s.ref)}
}

// Reconcile brings the mounts and the status of one Pod up to date. The caller must call it again
// after requeueAfter, unless that is 0, and with exponential backoff after an error. Concurrent
// calls for the same Pod are serialized.
func (a *Agent) Reconcile(ctx context.Context, uid string) (requeueAfter time.Duration, err error) {
	pod, found := a.cfg.API.Pod(uid)
	s := a.pods.get(uid)
	if s == nil {
		needsAgent := found && (pod.Grant != nil || pod.Discards != nil || reportsOnStorage(pod) || needsEarlyTree(pod, a.cfg.Policy))
		if !needsAgent || !journal.ValidUID(uid) {
			return 0, nil
		}
		s = a.pods.add(uid)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if found {
		s.ref.Namespace, s.ref.Name = pod.Namespace, pod.Name
	}
	r := a.newReconciler(s, pod)
	defer func() {
		err = errors.Join(err, r.retain(ctx, delivery.Retention{}))
		s.mounts.prune()
		s.lastReconcile = a.reconciles.Add(1)
	}()
	if s.journal.dirty {
		r.trySave()
	}
	r.recheckHeld(ctx)
	retry := r.reserveDisk()
	requeueAfter, err = r.dispatch(ctx, found)
	if errors.Is(err, ErrConflict) {
		return conflictBackoff, nil
	}
	return earliest(earliest(requeueAfter, retry), s.held.recheckInterval()), errors.Join(err, r.reconcileSnapshots(ctx))
}

// dispatch selects what to do from the Pod's lifecycle. cached is false if the watch cache lacks it.
func (r *reconciler) dispatch(ctx context.Context, cached bool) (time.Duration, error) {
	switch {
	case !cached || r.pod.Node != r.cfg.Policy.Node:
		return r.reconcileMissing(ctx)
	case r.pod.Finished, r.pod.Terminating:
		return r.reconcileStopping(ctx)
	case r.pod.Grant == nil && needsEarlyTree(r.pod, r.cfg.Policy):
		return r.reconcileIdle(ctx)
	case r.pod.Grant == nil:
		return r.release(ctx, true, false)
	}
	return r.apply(ctx)
}

// needsEarlyTree reports whether the Pod gets an empty tree before its first grant.
func needsEarlyTree(pod plan.Pod, pol plan.Policy) bool {
	return pod.Pooled && pod.Unsupported(pol) == ""
}

// reconcileIdle handles a pooled Pod without a grant. It unmounts everything and publishes the empty
// tree. The Pod's status has a failure while it could not receive mounts, so that it need not be handed out.
func (r *reconciler) reconcileIdle(ctx context.Context) (time.Duration, error) {
	s := r.state
	r.cancelUndesiredJobs(nil)
	s.request.refusals = nil
	if err := errors.Join(r.removeInvalidTree(ctx), r.revoke(ctx, s.mounts.targets()), r.retain(ctx, r.beginDiscards())); err != nil || len(s.held.mounts) > 0 {
		return 0, errors.Join(err, r.reportUnreleased(ctx, true))
	}
	r.reserve(0)
	if s.request.since.IsZero() {
		s.request.since = r.cfg.Clock.Now()
	}
	poll, err := r.ensureEmptyTree(ctx)
	r.updateStatusFile(ctx)
	if refusal, ok := errors.AsType[*grant.Refusal](err); ok {
		found := problems{}
		found.addRefusals(refusal, nil)
		return 0, r.writeStatus(ctx, s.buildStatus("", found))
	}
	r.updateView(viewWaiting, nil)
	return poll, errors.Join(err, r.reportUngranted(ctx))
}

// mounter returns the mounter for a grant.
func (r *reconciler) mounter(id plan.Identity) delivery.Mounter { return r.cfg.Mounters.For(id) }

// earliest returns the shorter of two delays, where 0 means never.
func earliest(a, b time.Duration) time.Duration {
	if a == 0 || b == 0 {
		return a + b
	}
	return min(a, b)
}
