package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/tree"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Readers treat the first status for their hash as final, so none is written while a mount is
// pending: see docs/design/mounts.md#the-first-status-is-complete. Only a first attempt is pending. During a retry the
// status keeps the last failure, so that other changes are still reported.

const (
	// mountTimeout is how long a mount may be pending, in addition to its mounter's ExtraTimeout.
	// Mounters fail sooner, with a better message; this covers one that does not.
	mountTimeout = time.Minute
	// progressDelay is how long a status is withheld before an Event reports the reason.
	progressDelay = 5 * time.Second
)

// requestState tracks the current request: a value of the grant annotation that a writer expects a
// status for.
type requestState struct {
	annotation string
	since      time.Time
	// statusVersion is the resource version of the Pod that has the status, or that the status was
	// written to. It is "" until then.
	statusVersion string
	// measured is true if the time to ready has been recorded, or is unknown. The reconcile that
	// observes the ready status sets it; no other status is written before that.
	measured bool
	// lastProgress is the message of the last Event about pending mounts.
	lastProgress string
	// refusals are the current refusals, which are already in the audit trail.
	refusals []auditedRefusal
}

// observe updates q from the Pod and reports whether the Pod has a request that is new to this
// agent. A writer makes a new request by changing the annotation, or by removing or replacing its
// status. A Pod that lacks a status because none was written yet, or because the watch has not
// delivered the write, makes no new request.
func (q *requestState) observe(pod plan.Pod, now time.Time) (isNew bool) {
	st, reported := statusFor(pod.Ready, grant.Decode(*pod.Grant).Hash)
	changedSinceStatus := q.statusVersion != "" && q.statusVersion != pod.ResourceVersion
	statusRemoved := changedSinceStatus && !reported
	isFirst := q.since.IsZero()
	isNew = isFirst || q.annotation != *pod.Grant || statusRemoved
	if isNew {
		q.annotation = *pod.Grant
		q.since = now
		q.statusVersion = ""
		// If the status exists already, the start of the request is unknown and is not measured.
		q.measured = reported
	}
	if reported {
		q.statusVersion = pod.ResourceVersion
		if st.State == grant.StateReady {
			q.measured = true
		}
	}
	return isNew
}

// startRequest is called once for each request, and by a new agent for the current one. A request
// without a status gets a new attempt at each mount, because the cause may have been fixed. A mount
// that the status already reports as failed is retried, and must not become pending again.
func (r *reconciler) startRequest() {
	r.state.request.lastProgress = ""
	st, reported := statusFor(r.pod.Ready, r.desired.Hash)
	if !reported {
		for _, m := range r.state.mounts.withFailure() {
			m.clearFailure()
		}
		return
	}
	for _, want := range r.desired.Mounts {
		m := r.state.mounts.get(want.Target())
		hasNoResult := m.failure == nil && !m.inJournal()
		if hasNoResult && st.Failed[m.target] == grant.CodeMountFailed {
			m.restoreFailure(failure{identity: want.Identity(), code: grant.CodeMountFailed, message: st.Messages[m.target]})
		}
	}
}

// timeLeft returns how long the job's mount may still be pending.
func (r *reconciler) timeLeft(j *job) time.Duration {
	return mountTimeout + j.traits.ExtraTimeout - r.cfg.Clock.Since(j.started)
}

// pendingMounts returns what each pending target waits for, and the time until the first of their
// timeouts. Nothing is pending in a set that is refused as a whole.
func (r *reconciler) pendingMounts() (pending map[string]string, timeout time.Duration) {
	pending = map[string]string{}
	if r.problems.has(grant.WholeSet) {
		return pending, 0
	}
	add := func(target, reason string, left time.Duration) {
		if left > 0 {
			pending[target] = reason
			timeout = earliest(timeout, left)
		}
	}
	for _, m := range r.state.mounts.all() {
		f := m.failure
		switch {
		case m.inJournal(): // a mount that is being replaced is reported as dead
		case f != nil && f.waitsForStore():
			// The previous Pod's final save and an outage are usually short, so wait a moment before reporting them.
			add(m.target, f.message, progressDelay-r.cfg.Clock.Since(f.since))
		case f != nil && f.code.Transient():
			add(m.target, f.message, mountTimeout-r.cfg.Clock.Since(f.since))
		case f == nil && m.phase == phaseMounting:
			add(m.target, m.job.traits.WaitingFor, r.timeLeft(m.job))
		}
	}
	return pending, timeout
}

// withholdStatus is called before writing the status. It returns when to reconcile again, or 0 if
// nothing is pending and the status is due. notReady is what the whole Pod waits for, or "".
func (r *reconciler) withholdStatus(ctx context.Context, notReady tree.NotReadyError) (time.Duration, error) {
	pending, delay := r.pendingMounts()
	st, reported := statusFor(r.pod.Ready, r.desired.Hash)
	statusIsOutdated := false
	if reported {
		statusIsOutdated = len(pending) > 0 || r.listsMissingMount(st)
	}
	podIsWaiting := notReady != ""
	if len(pending) > 0 {
		delay = earliest(delay, r.nextRetryDelay())
		if podIsWaiting {
			delay = earliest(delay, maxPollInterval)
		}
	}
	if poll := r.kubeletPollInterval(); podIsWaiting && poll > 0 {
		pending[grant.WholeSet] = string(notReady)
		delay = earliest(delay, poll)
	}
	if len(pending) == 0 {
		return 0, nil
	}
	r.updateView(viewWaiting)
	if statusIsOutdated {
		return delay, r.removeStatus(ctx)
	}
	untilProgressEvent := progressDelay - r.cfg.Clock.Since(r.state.request.since)
	if untilProgressEvent > 0 {
		return min(delay, untilProgressEvent), nil
	}
	if !reported {
		r.reportProgress(pending)
	}
	return delay, nil
}

// listsMissingMount reports whether st lists a target that is not mounted, as after a reboot.
func (r *reconciler) listsMissingMount(st grant.Status) bool {
	return slices.ContainsFunc(st.Mounted, func(target string) bool { return !r.state.mounts.get(target).isAttached() })
}

// reportProgress emits an Event with what is pending and what has failed so far, once for each change.
func (r *reconciler) reportProgress(pending map[string]string) {
	var parts []string
	for _, key := range slices.Sorted(maps.Keys(pending)) {
		parts = append(parts, eventSubject(key)+": "+pending[key])
	}
	st := r.state.buildStatus(r.desired.Hash, r.problems)
	maps.DeleteFunc(st.Failed, func(key string, _ grant.Code) bool { return pending[key] != "" })
	message := fmt.Sprintf("set %s is pending: %s; %s", r.desired.Hash, strings.Join(parts, "; "), r.state.describe(st))
	if request := &r.state.request; message != request.lastProgress {
		request.lastProgress = message
		r.emitNormal(ReasonPending, message)
	}
}
