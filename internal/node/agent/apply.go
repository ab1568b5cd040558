package agent

import (
	"context"
	"errors"
	"time"

	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/tree"
	"github.com/datalayer/node-mounts/internal/plan"
)

const (
	// notReadyTimeout is how long the agent waits, for example for kubelet to create the volume and
	// start a container, before it reports NOT_READY.
	notReadyTimeout = time.Minute
	// Range of the polling interval during that wait.
	minPollInterval = 50 * time.Millisecond
	maxPollInterval = time.Second
)

// apply reconciles a live Pod that has a grant annotation, and writes its status at most once.
func (r *reconciler) apply(ctx context.Context) (time.Duration, error) {
	set := grant.Decode(*r.pod.Grant)
	r.desired = plan.Build(set, r.cfg.Policy.ForPod(r.pod))
	r.problems = problems{}
	r.recordRequests(set)
	r.recordSecretVersions(set)
	r.state.user = r.pod.SecurityContext.User(r.cfg.Policy.Owner)
	r.clearUndesiredFailures()
	r.observeHolderProblems()
	r.cancelUndesiredJobs(r.desired.Mounts)
	isNewRequest := r.state.request.observe(r.pod, r.cfg.Clock.Now())
	if isNewRequest {
		r.startRequest()
	}
	if err := r.removeInvalidTree(ctx); err != nil {
		return r.finish(ctx, err)
	}
	r.unmountForRewinds(ctx)
	copies := r.beginDiscards()
	steps := r.diff(r.desired)
	r.reportRefusedMounts(r.desired.Refused)
	// Revoke first: no limit or error may keep a revoked mount in the Pod.
	revokeErr := r.revoke(ctx, steps.Revoke)
	retainErr := r.retain(ctx, copies)
	mountErr := r.ensureMounts(ctx, steps)
	requeueAfter, err := r.finish(ctx, mountErr)
	return earliest(requeueAfter, r.treePoll), errors.Join(revokeErr, retainErr, err)
}

// observeHolderProblems makes failed mounts due for a retry when the controller changes what it
// reports about the Pod's holders, because the cause of their failure may be gone.
func (r *reconciler) observeHolderProblems() {
	reported := ptr.Deref(r.pod.HolderProblems, "")
	if reported != r.state.holderProblems {
		r.state.holderProblems = reported
		r.state.resetBackoffs()
	}
}

// diff returns the steps that lead from the Pod's mounts to the desired ones. A mount whose mounter
// reports it as excluded, or that only a cut-off can repair, is marked for unmounting first, so that
// the steps revoke and recreate it.
func (r *reconciler) diff(desired plan.Plan) plan.Steps {
	for _, m := range r.state.mounts.attached() {
		if status := r.mountStatus(m); status.Excluded {
			r.emitWarning(ReasonUnmounted, m.target+" was unmounted: "+status.Err.Error())
			m.beginUnmount()
		} else if r.needsCutOffToRecover(m) {
			r.emitWarning(ReasonUnmounted, m.target+" was unmounted to be mounted again: "+m.deadReason)
			m.beginUnmount()
			m.clearFailure()
		}
	}
	return plan.Diff(r.state.record().ActualMounts(), desired)
}

// ensureMounts mounts what is missing and verifies the result. It returns only errors that affect
// the whole Pod; the failure of one mount is recorded in its mountState.
func (r *reconciler) ensureMounts(ctx context.Context, steps plan.Steps) (err error) {
	refusal := r.admitSet(steps)
	r.problems.addRefusals(refusal, r.desired.Refused)
	nothingToMount := refusal != nil || len(steps.Grant) == 0
	if nothingToMount && r.state.mounts.count() == 0 {
		if needsEarlyTree(r.pod, r.cfg.Policy) {
			r.treePoll, err = r.ensureEmptyTree(ctx)
		}
		return err
	}
	if err := r.ensureTree(ctx); err != nil {
		return err
	}
	if err := r.readIDMap(ctx); err != nil {
		return err
	}
	if err := r.updateHealth(ctx); err != nil {
		return err
	}
	if refusal == nil && r.node.cannotMount() == "" {
		if err := r.createMounts(ctx, steps.Grant); err != nil {
			return err
		}
	}
	r.updateSecrets(ctx)
	return r.verify(ctx)
}

// createMounts starts the jobs that are due, and attaches the results that arrive in time. An
// unwritable journal is recorded as a problem and not returned, so that existing mounts are still verified.
func (r *reconciler) createMounts(ctx context.Context, missing []plan.Mount) error {
	r.pollRefusedSecrets(ctx)
	r.startJobs(missing)
	err := r.attachResults(ctx)
	if unwritable, ok := errors.AsType[*journalError](err); ok {
		r.problems.add(grant.WholeSet, grant.CodeMountFailed, unwritable.Error())
	} else if err != nil {
		return err
	}
	r.reportFetches()
	return nil
}

// admitSet returns the reason why the Pod can get no new mounts. If there is none, it reserves the
// new mounts against the node's limit and returns nil.
func (r *reconciler) admitSet(steps plan.Steps) *grant.Refusal {
	existing := r.state.mounts.count()
	// Reserve before checking, so that two Pods cannot both take the node's last free mounts.
	others := r.reserve(existing + len(steps.Grant))
	refusal := r.findSetRefusal(steps, others)
	if refusal != nil {
		r.reserve(existing)
	}
	return refusal
}

// findSetRefusal returns the first reason to refuse the whole set, or nil. others is the number of
// mounts that the node's other Pods have reserved.
func (r *reconciler) findSetRefusal(steps plan.Steps, others int) *grant.Refusal {
	if reason := r.pod.Unsupported(r.cfg.Policy); reason != "" && len(r.desired.Mounts) > 0 {
		return &grant.Refusal{Key: grant.WholeSet, Code: grant.CodePodUnsupported, Message: reason}
	}
	if r.desired.SetRefusal != nil {
		return r.desired.SetRefusal
	}
	if refusal := r.desired.CheckLimits(steps, r.spareCopies(), others, r.cfg.Policy); refusal != nil {
		return refusal
	}
	if fault := r.node.cannotMount(); fault != "" && len(steps.Grant) > 0 {
		return &grant.Refusal{Key: grant.WholeSet, Code: grant.CodeMountFailed, Message: fault}
	}
	return nil
}

// finish writes the status, unless a mount is pending, and returns the result of the reconcile.
// err is the error that affected the whole Pod, or nil.
func (r *reconciler) finish(ctx context.Context, err error) (time.Duration, error) {
	code, message := grant.CodeMountFailed, ""
	var retryErr error // returned to the caller, which retries with backoff
	notReady, _ := errors.AsType[tree.NotReadyError](err)
	refusal, _ := errors.AsType[*grant.Refusal](err)
	switch {
	case err == nil:
	case notReady != "":
		code, message = grant.CodeNotReady, notReady.Error()
	case ctx.Err() != nil:
		return 0, err
	case errors.Is(err, tree.ErrLost):
		r.log.Warn("preparing the Pod's tree", "error", err)
		return minPollInterval, nil
	case refusal != nil:
		code, message = refusal.Code, refusal.Message
	case isJournalError(err):
		message = err.Error()
	default:
		code, message = delivery.Explain(err)
		retryErr = err
		r.log.Warn("preparing the Pod's tree", "error", err)
	}
	r.addMountProblems(r.problems)
	defer r.auditRefusals()
	mayBePending := err == nil || notReady != ""
	if mayBePending {
		r.updateStatusFile(ctx)
		requeueAfter, err := r.withholdStatus(ctx, notReady)
		if requeueAfter > 0 {
			return requeueAfter, err
		}
	}
	if message != "" {
		r.problems.add(grant.WholeSet, code, message)
		r.updateStatusFile(ctx)
	}
	status := r.state.buildStatus(r.desired.Hash, r.problems)
	if err := r.writeStatus(ctx, status); err != nil {
		return 0, errors.Join(retryErr, err)
	}
	delay := r.nextRetryDelay()
	waitsForContainers := code == grant.CodeNotReady || r.problems.anyInvisible()
	if waitsForContainers {
		delay = earliest(delay, maxPollInterval)
	}
	if delay == 0 && r.problems.has(grant.WholeSet) {
		delay = maxBackoff // a limit or a fault can clear without an event for this Pod
	}
	return delay, retryErr
}

// kubeletPollInterval returns when to check again on a Pod that is not ready for its mounts, or 0
// once notReadyTimeout has passed. Until then the agent writes no status, because a status is a
// result and not a progress report.
func (r *reconciler) kubeletPollInterval() time.Duration {
	waited := r.cfg.Clock.Since(r.state.request.since)
	if waited >= notReadyTimeout {
		return 0
	}
	if r.state.tree.Publication == nil {
		return minPollInterval // gVisor opens the volume soon after the Pod's first process starts
	}
	return min(max(minPollInterval, waited/4), maxPollInterval)
}

// addMountProblems adds the dead, failed, timed-out, held and unwritable mounts to found.
func (r *reconciler) addMountProblems(found problems) {
	for _, m := range r.state.mounts.all() {
		f := m.failure
		switch {
		case m.isDead() && f != nil && f.message != m.deadReason:
			found.add(m.target, grant.CodeMountDead, m.deadReason+"; remounting failed: "+f.message)
		case m.isDead():
			found.add(m.target, grant.CodeMountDead, m.deadReason)
		case f != nil && f.code == grant.CodeNotReady:
			// The status is withheld until this mount's timeout has passed, so the result is final.
			found.add(m.target, grant.CodeMountFailed, f.message)
		case f != nil:
			found.add(m.target, f.code, f.message)
		case m.job != nil && r.timeLeft(m.job) <= 0:
			found.add(m.target, grant.CodeMountFailed, "timed out: "+m.job.traits.WaitingFor+": the agent keeps trying")
		}
	}
	for _, want := range r.desired.Mounts {
		if reason := r.blockedByHeld(want); reason != "" && !r.state.mounts.get(want.Target()).inJournal() {
			found.add(want.Target(), grant.CodeHeld, reason)
		}
	}
	found.addHeld(r.state)
	for _, m := range r.state.mounts.attached() {
		if m.unwritableReason != "" {
			found.add(m.target, grant.CodeNotWritable, m.unwritableReason)
		}
	}
}

// nextRetryDelay returns the delay until the next retry or remount is due, or 0 if none is scheduled.
func (r *reconciler) nextRetryDelay() (delay time.Duration) {
	dueIn := func(d time.Duration) { delay = earliest(delay, max(d, minPollInterval)) }
	now := r.cfg.Clock.Now()
	for _, m := range r.state.mounts.all() {
		switch {
		case m.job != nil: // the job enqueues the Pod when it finishes
		case m.failure != nil:
			dueIn(m.failure.nextAction().Sub(now))
		case m.isDead() && r.mountStatus(m).NeedsRemount():
			dueIn(minRemountInterval - now.Sub(m.remountedAt))
		}
	}
	return delay
}
