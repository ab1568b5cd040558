package agent

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/tree"
	"github.com/datalayer/node-mounts/internal/plan"
)

// conflictBackoff is the requeue delay after ErrConflict. The watch event usually arrives sooner.
const conflictBackoff = 100 * time.Millisecond

// maxBackoff is the requeue delay of a Pod that waits for a change which causes no watch event.
const maxBackoff = 30 * time.Second

// reconciler performs one reconcile or resync of one Pod, while state.mu is held.
type reconciler struct {
	// Shared by all Pods.
	cfg              *Config
	trees            *tree.Node
	node             *nodeState
	pods             *podRegistry
	jobs             *jobRunner
	workspaceManager *workspace.Manager

	// The Pod. pod is the zero value in a resync, and if the Pod has been deleted.
	pod   plan.Pod
	state *podState
	log   *slog.Logger

	// Set by apply.
	desired  plan.Plan
	problems problems
	treePoll time.Duration // when to try again to publish the empty tree, or 0

	// awaitsCutOff is set by retain if a revoked copy is about to be cut off.
	awaitsCutOff bool
}

func (a *Agent) newReconciler(s *podState, pod plan.Pod) *reconciler {
	return &reconciler{
		cfg: a.cfg, trees: a.trees, node: a.node, pods: a.pods, jobs: a.jobs, workspaceManager: a.workspaceManager,
		pod: pod, state: s, log: a.cfg.Log.With("pod", s.ref),
	}
}

// Reconcile brings the mounts and the status of one Pod up to date. The caller must call it again
// after requeueAfter, unless that is 0, and with exponential backoff after an error. Concurrent
// calls for the same Pod are serialized.
func (a *Agent) Reconcile(ctx context.Context, uid string) (requeueAfter time.Duration, err error) {
	pod, found := a.cfg.API.Pod(uid)
	s := a.pods.get(uid)
	if s == nil {
		isOurs := found && a.needsAgent(pod)
		if !isOurs || !journal.ValidUID(uid) {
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
		retainErr := r.retain(ctx, delivery.Retention{})
		err = errors.Join(err, retainErr)
		s.mounts.prune()
		s.lastReconcile = a.reconciles.Add(1)
	}()
	if s.journal.dirty {
		r.tryWriteJournal()
	}
	r.trackResize()
	r.recheckHeld(ctx)
	reserveRetry := r.reserveDisk()
	if found && pod.Node == a.cfg.Policy.Node {
		requeueAfter, err = r.dispatch(ctx)
	} else {
		requeueAfter, err = r.reconcileMissing(ctx)
	}
	r.saveOnNotice()
	if errors.Is(err, ErrConflict) {
		return conflictBackoff, nil
	}
	requeueAfter = earliest(requeueAfter, reserveRetry)
	requeueAfter = earliest(requeueAfter, s.held.recheckInterval())
	reportAfter, workspaceErr := r.reconcileWorkspaces(ctx)
	return earliest(requeueAfter, reportAfter), errors.Join(err, workspaceErr)
}

// needsAgent reports whether the agent has anything to do for a Pod of which it has no state yet.
func (a *Agent) needsAgent(pod plan.Pod) bool {
	hasRequest := pod.Grant != nil || pod.Discards != nil
	return hasRequest || reportsOnStorage(pod) || needsEarlyTree(pod, a.cfg.Policy)
}

// dispatch selects what to do from the lifecycle of a Pod that the watch cache has.
func (r *reconciler) dispatch(ctx context.Context) (time.Duration, error) {
	switch {
	case r.pod.Finished, r.pod.Terminating:
		return r.reconcileStopping(ctx)
	case r.pod.Grant == nil && needsEarlyTree(r.pod, r.cfg.Policy):
		return r.reconcileIdle(ctx)
	case r.pod.Grant == nil:
		return r.release(ctx, podUngranted)
	}
	return r.apply(ctx)
}

// needsEarlyTree reports whether the Pod gets an empty tree before its first grant.
func needsEarlyTree(pod plan.Pod, pol plan.Policy) bool {
	return pod.Pooled && pod.Unsupported(pol) == ""
}

// reconcileIdle handles a pooled Pod without a grant. It unmounts everything and publishes the empty
// tree. If the Pod could not receive mounts, its status reports that, so that its pool can avoid handing it out.
func (r *reconciler) reconcileIdle(ctx context.Context) (time.Duration, error) {
	s := r.state
	r.cancelUndesiredJobs(nil)
	s.request.refusals = nil
	// Each step runs even if an earlier one has failed.
	treeErr := r.removeInvalidTree(ctx)
	revokeErr := r.revoke(ctx, s.mounts.targets())
	copies := r.beginDiscards()
	retainErr := r.retain(ctx, copies)
	if err := errors.Join(treeErr, revokeErr, retainErr); err != nil || len(accessible(s.held.mounts)) > 0 {
		statusErr := r.reportUnreleased(ctx)
		return 0, errors.Join(err, statusErr)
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
	r.updateView(viewWaiting)
	statusErr := r.reportUngranted(ctx)
	return poll, errors.Join(err, statusErr)
}

// mounter returns the mounter for a grant.
func (r *reconciler) mounter(id plan.Identity) delivery.Mounter { return r.cfg.Mounters.For(id) }

// earliest returns the shorter of two delays, where 0 means never.
func earliest(a, b time.Duration) time.Duration {
	if a == 0 {
		return b
	}
	if b == 0 {
		return a
	}
	return min(a, b)
}
