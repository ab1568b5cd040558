package workspaces

import (
	"cmp"
	"fmt"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// maxReason is the CRD's limit on the reason of a request's result.
const maxReason = 64

// request is a workspace's rewind or its drop of history, in the spec, in the status and in a record.
type request struct {
	// These are from the spec. number is 0 if that contains no request.
	number, checkpoint int64
	digest             v1alpha1.Digest
	fork               string // is set for a promotion
	isCanceled         bool

	shown  *v1alpha1.RequestResult // in the status
	stored *records.Result         // in the record

	// start and fail change the record. Their only error is records.ErrUnchanged. show ends a request in the status alone.
	start func(number, checkpoint int64, root pack.Digest) error
	fail  func(number int64, reason, message string) error
	show  func(number int64, reason, message string)

	action audit.Action
	// abortReason ends a request that may have been started. An aborted rewind has changed nothing, but a drop may have.
	abortReason string
}

// requestsOf returns the rewind and the drop, which change w.Status and head in place.
func requestsOf(w *v1alpha1.Workspace, head *records.Record) []request {
	rewind, drop := w.Spec.Rewind, w.Spec.DropHistory
	showRewind := func(number int64, reason, message string) {
		w.Status.Rewind = v1alpha1.RewindResult{RequestResult: v1alpha1.RequestResult{Request: number, Reason: reason, Message: catalog.Truncate(message)}}
	}
	showDrop := func(number int64, reason, message string) {
		w.Status.DropHistory = v1alpha1.RequestResult{Request: number, Reason: reason, Message: catalog.Truncate(message)}
	}
	return []request{{
		number: rewind.Request, checkpoint: rewind.Checkpoint, digest: rewind.Digest, fork: rewind.Fork, isCanceled: rewind.Cancel,
		shown: &w.Status.Rewind.RequestResult, stored: &head.Rewind.Result,
		start: head.RequestRewind, fail: head.FailRewind, show: showRewind,
		action: audit.RewindWorkspace, abortReason: v1alpha1.ReasonRequestCanceled,
	}, {
		number: drop.Request, checkpoint: drop.Before, digest: drop.Digest,
		shown: &w.Status.DropHistory, stored: &head.Drop.Result,
		start: head.RequestDrop, fail: head.FailDrop, show: showDrop,
		action: audit.DropHistory, abortReason: v1alpha1.ReasonDropHistoryFailed,
	}}
}

// isNew reports whether the spec contains a request that neither the record nor the status knows.
func (q request) isNew() bool { return q.number > max(q.stored.Request, q.shown.Request) }

func (q request) isNewPromotion() bool { return q.isNew() && q.fork != "" }

// end fails a request in the record, unless the record shows its end already.
func (q request) end(number int64, reason, message string) { _ = q.fail(number, reason, message) }

// recordShownResult ends a request in the record if only the status shows its end. Either it was refused without a
// commit, or the store was restored from an older backup.
func (q request) recordShownResult() {
	reason, message := q.shown.Reason, q.shown.Message
	if q.shown.Succeeded() {
		reason, message = q.abortReason, "the store was replaced by a backup from before the request's end, and the request is not repeated"
	}
	q.end(q.shown.Request, reason, message)
}

// auditRecord describes a request's result, or its start if the result lacks a reason.
func (q request) auditRecord(w *v1alpha1.Workspace, result v1alpha1.RequestResult) audit.Record {
	entry := catalog.AuditRecord(q.action, w)
	entry.Request = result.Request
	entry.Reason = cmp.Or(result.Reason, v1alpha1.ReasonInProgress)
	if result.Request == q.number && q.checkpoint > 0 {
		entry.Checkpoint = &q.checkpoint
		entry.Digest, entry.From = q.digest, q.fork
	}
	return entry
}

// refuseRequests ends the new requests in the status alone. head may be the zero value. The next reconcile that can write
// to the store records their end.
func refuseRequests(w *v1alpha1.Workspace, head records.Record, reason, message string) {
	for _, q := range requestsOf(w, &head) {
		if q.isNew() {
			q.show(q.number, reason, message)
		}
	}
}

// describeResult converts the result of a request that has ended. success is the message unless it has failed.
func describeResult(result records.Result, success string) v1alpha1.RequestResult {
	described := v1alpha1.RequestResult{Request: statusNumber(result.Request), Reason: v1alpha1.ReasonCompleted, Message: success}
	if !result.HasSucceeded() {
		described.Reason = fmt.Sprintf("%.*s", maxReason, result.Reason)
		described.Message = catalog.Truncate(result.Message)
	}
	return described
}

// hasEnded reports whether the store records the end of the request in the status, or of a later one.
func hasEnded(stored records.Result, shown v1alpha1.RequestResult) bool {
	return !stored.Pending && stored.Request >= max(shown.Request, 1)
}

// setRewindResult copies the end of the head's rewind to the status.
func setRewindResult(status *v1alpha1.WorkspaceStatus, rewind records.Rewind) {
	if !hasEnded(rewind.Result, status.Rewind.RequestResult) {
		return
	}
	source := fmt.Sprint("the checkpoint ", rewind.Target)
	if rewind.Fork.ID != "" {
		source = fmt.Sprintf("the fork %.253s", rewind.Fork.Name)
	}
	success := fmt.Sprintf("the workspace has got the content of %s: a rewind to the checkpoint %d undoes that", source, rewind.Previous.Number)
	status.Rewind = v1alpha1.RewindResult{
		RequestResult: describeResult(rewind.Result, success),
		Checkpoint:    describeCheckpoint(rewind.Checkpoint),
		Previous:      describeCheckpoint(rewind.Previous),
		Changed:       statusNumber(rewind.Overwritten.Changed.Count()),
		Ignored:       statusNumber(rewind.Overwritten.Ignored.Count()),
	}
}

// setDropResult copies the end of the head's drop to the status.
func setDropResult(status *v1alpha1.WorkspaceStatus, drop records.Drop) {
	if !hasEnded(drop.Result, status.DropHistory) {
		return
	}
	success := fmt.Sprintf("the checkpoints before %d are gone with their data; snapshots, other workspaces and recovered changes keep theirs", drop.Before)
	if drop.Before == 0 {
		success = "the workspace had no checkpoint"
	}
	status.DropHistory = describeResult(drop.Result, success)
}

// inheritResults gives a workspace that adopts a directory the results of that directory's requests, so that its own get
// higher numbers. A pending request was the earlier object's, and is never carried out.
func inheritResults(w *v1alpha1.Workspace, head records.Record) {
	setRewindResult(&w.Status, head.Rewind)
	setDropResult(&w.Status, head.Drop)
	for _, q := range requestsOf(w, &head) {
		if q.stored.Pending && q.stored.Request >= q.shown.Request {
			q.show(statusNumber(q.stored.Request), q.abortReason, "the Workspace was deleted before the request had ended")
		}
	}
}

// endedRequests returns the audit records of the requests whose end the status shows, and did not show before.
func endedRequests(w *v1alpha1.Workspace, before *v1alpha1.WorkspaceStatus) (ended []audit.Record) {
	if before.Size == nil || before.ObjectUID != w.UID { // the results are inherited, or those of the manifest
		return nil
	}
	earlier := requestsOf(&v1alpha1.Workspace{Status: *before}, &records.Record{})
	for i, q := range requestsOf(w, &records.Record{}) {
		isUnchanged := q.shown.Request == earlier[i].shown.Request && q.shown.Reason == earlier[i].shown.Reason
		if !isUnchanged && q.shown.Request > 0 {
			ended = append(ended, q.auditRecord(w, *q.shown))
		}
	}
	return ended
}
