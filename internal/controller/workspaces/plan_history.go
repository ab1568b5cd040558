package workspaces

import (
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// This file decides on spec.rewind and spec.dropHistory (docs/design/store.md#rewinds). Each decision is a commit. The
// holder of the lock does the work: the writer's node agent, or historyWorker.

// planHistory commits the decisions on the rewind and the drop, shows their results, and hands the pending ones over.
func (p *planner) planHistory() {
	w := p.w
	decided, started := p.decideRequests()
	if p.action != noAction {
		return
	}
	if lastDecision(decided) != lastDecision(p.head) && p.ownsHead() {
		isScheduled, outcome := p.schedule(recordDecisions)
		if isScheduled {
			p.record = decided
			p.auditRecords = append(p.auditRecords, started...)
			return
		}
		p.block(outcome)
	}
	if !p.awaitsRemount() {
		setRewindResult(&w.Status, p.head.Rewind)
	}
	setDropResult(&w.Status, p.head.Drop)
	if outcome := p.outcomes[recordDecisions]; catalog.IsFull(outcome) { // which can last for longer than any caller waits
		refuseRequests(w, p.head, v1alpha1.ReasonNoSpace, outcome.Error())
	}
	p.handOver()
}

// decideRequests returns the head with the decisions that are due, and the audit records of the requests that they start.
func (p *planner) decideRequests() (next records.Record, started []audit.Record) {
	next = p.head
	for _, q := range requestsOf(p.w, &next) {
		q.recordShownResult()
		if !q.isNew() {
			if cause := p.causeToAbort(q); cause != "" {
				q.end(q.stored.Request, q.abortReason, cause)
			}
			continue
		}
		if refusal := p.refusalOf(q); refusal != nil {
			q.end(q.number, refusal.Reason, refusal.Message)
			continue
		}
		if q.fork != "" {
			p.decidePromotion(q, &next)
		} else {
			_ = q.start(q.number, q.checkpoint, catalog.RootOf(q.digest)) // it fails if its checkpoint is missing or pinned
		}
		if q.stored.IsPending(q.number) {
			q.stored.RequestedAt = p.now.UTC()
			started = append(started, q.auditRecord(p.w, v1alpha1.RequestResult{Request: q.number}))
		}
	}
	if next.Rewind.Result != p.head.Rewind.Result {
		next.Rewind.DecidedIn = next.Number + 1
	}
	if next.Drop.Result != p.head.Drop.Result {
		next.Drop.DecidedIn = next.Number + 1
	}
	return next, started
}

// refusalOf returns why a new request may not start, or nil.
func (p *planner) refusalOf(q request) *access.Problem {
	switch {
	case q.isCanceled:
		return &access.Problem{Reason: v1alpha1.ReasonRequestCanceled, Message: "the request was withdrawn"}
	case p.w.DeletionTimestamp != nil:
		return &access.Problem{Reason: v1alpha1.ReasonTerminating, Message: "the workspace is being deleted"}
	case catalog.TakeoverAllowed(p.w):
		return &access.Problem{Reason: q.abortReason, Message: describeLostWriter(p.w)}
	case q.action == audit.DropHistory && len(p.newPins) > 0:
		return &access.Problem{Reason: q.abortReason, Message: "an entry of spec.pins is not recorded yet: see the condition Ready"}
	case q.fork != "" && p.denial == nil:
		return p.promotion.refusal
	}
	return p.denial
}

// causeToAbort returns why a pending request must end now, or "" if it may go on or is not pending.
func (p *planner) causeToAbort(q request) string {
	w := p.w
	waited := p.now.Sub(q.stored.RequestedAt)
	saved := savedCondition(w)
	finalSaveIsStuck := !p.pod.keepsMount && saved.Status == metav1.ConditionFalse
	// A drop reports no progress. It needs no timeout, because it deletes only what was saved before its request.
	rewindIsIgnored := q.action == audit.RewindWorkspace && p.pod.report.Progress.Total == 0
	switch {
	case !q.stored.Pending:
		return ""
	case q.isCanceled, q.number != q.stored.Request:
		return "the request was withdrawn"
	case w.DeletionTimestamp != nil:
		return "the workspace is being deleted"
	case catalog.TakeoverAllowed(w):
		return describeLostWriter(w)
	case w.Status.Writer == "", waited < resultTimeout:
		return ""
	case p.node.problem() != "":
		return fmt.Sprintf("%s has not carried out the request: %s", describeWriter(w), p.node.problem())
	case finalSaveIsStuck, saved.Reason == v1alpha1.ReasonSaveOverdue:
		return saved.Message
	case rewindIsIgnored && waited >= overdueAfter:
		return fmt.Sprintf("%s has not carried out the request within %v", describeWriter(w), overdueAfter)
	}
	return ""
}

func describeLostWriter(w *v1alpha1.Workspace) string {
	return describeWriter(w) + " is lost with its unsaved changes: mount the workspace in another Pod first"
}

// awaitsRemount reports whether the result of a rewind must not be shown yet, because the Pod may still lack the mount.
func (p *planner) awaitsRemount() bool {
	rewind := p.head.Rewind
	isNew := rewind.Request > max(p.w.Status.Rewind.Request, p.pod.report.Rewind)
	if !isNew || !p.pod.keepsMount || catalog.TakeoverAllowed(p.w) {
		return false
	}
	switch rewind.Reason {
	case "":
		return true
	case records.ReasonBusy, records.ReasonDamaged, records.ReasonRewindFailed: // the reasons of a node agent
		return p.node.problem() == "" && savedCondition(p.w).Status != metav1.ConditionFalse
	}
	return false
}

// handOver passes the requests in the head to the holder of the lock.
func (p *planner) handOver() {
	head := p.head
	if !head.IsOpen() {
		p.needsRewindWorker, p.needsDropWorker = head.Rewind.Pending, head.Drop.Pending
		return
	}
	// The agent also learns of an aborted rewind, because the Pod may be without its mount. It is never sent the number of
	// its own commit, because each new number interrupts a drop.
	hasMissedDecision := p.pod.hasReport && p.pod.report.Record < lastDecision(head)
	concernsAgent := hasPendingRequest(head) || hasMissedDecision
	mayKeepCopy := p.pod.isGranted() || p.pod.hasReport // a process may hold a revoked mount
	if concernsAgent && mayKeepCopy {
		p.request.Record = lastDecision(head)
	}
}

func hasPendingRequest(head records.Record) bool { return head.Rewind.Pending || head.Drop.Pending }

// lastDecision returns the number of the last record in which the controller has started or ended a request.
func lastDecision(head records.Record) int64 { return max(head.Rewind.DecidedIn, head.Drop.DecidedIn) }
