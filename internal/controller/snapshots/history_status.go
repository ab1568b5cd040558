package snapshots

import (
	"cmp"
	"fmt"
	"strings"
	"unicode"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// This file converts between a workspace's history in the store and in the API. Nodes write the records too, so each
// value is brought within the CRD's limits: one that the API server refused would block the whole status.

// maxReason is the CRD's limit on the reason of a request's result.
const maxReason = 64

// keepOf returns the counts that spec.history asks for.
func keepOf(history v1alpha1.History) records.Keep {
	history = history.Or(historyOf(defaultKeep()))
	return records.Keep{Last: int(history.KeepLast), Hourly: int(*history.KeepHourly), Daily: int(*history.KeepDaily)}.Effective()
}

func defaultKeep() records.Keep { return records.Keep{}.Effective() }

// historyOf returns the spec.history that asks for these counts.
func historyOf(keep records.Keep) v1alpha1.History {
	return v1alpha1.History{KeepLast: int32(keep.Last), KeepHourly: new(int32(keep.Hourly)), KeepDaily: new(int32(keep.Daily))}
}

// rootOf returns zero for a digest that is empty or invalid. The API server has validated those in a spec.
func rootOf(digest v1alpha1.Digest) pack.Digest {
	root, _ := pack.ParseDigest(digest)
	return root
}

func statusNumber(n int64) int64 { return min(max(n, 0), maxStatusNumber) }

// describeCheckpoint returns the zero value if c is none.
func describeCheckpoint(c records.Checkpoint) v1alpha1.Checkpoint {
	if !c.Exists() || c.Number < 1 || c.SavedAt.IsZero() {
		return v1alpha1.Checkpoint{}
	}
	if len(c.Note) > records.MaxNote || strings.ContainsFunc(c.Note, unicode.IsControl) {
		c.Note = ""
	}
	return v1alpha1.Checkpoint{
		Number: statusNumber(c.Number), Digest: c.Root.String(), SavedAt: metav1.NewTime(c.SavedAt).Rfc3339Copy(),
		Note: c.Note, AddedBytes: statusNumber(c.Added), RewoundTo: statusNumber(c.RewoundTo),
	}
}

// setCheckpoints copies what the head says about its checkpoints to the status.
func setCheckpoints(status *v1alpha1.WorkspaceStatus, head records.Record) {
	status.Checkpoint = describeCheckpoint(head.Newest())
	status.KeptCheckpoints = int32(len(head.Checkpoints))
	if head.Drop.HasSucceeded() && status.SaveRequestCheckpoint.Number < head.Drop.Before {
		status.SaveRequestCheckpoint.Note = "" // it has been dropped with its checkpoint
	}
}

// describeResult converts the result of a request that has ended. success is the message unless it has failed.
func describeResult(result records.Result, success string) v1alpha1.RequestResult {
	described := v1alpha1.RequestResult{Request: statusNumber(result.Request), Reason: v1alpha1.ReasonCompleted, Message: success}
	if !result.HasSucceeded() {
		described.Reason = fmt.Sprintf("%.*s", maxReason, result.Reason)
		described.Message = truncate(result.Message)
	}
	return described
}

// hasEnded reports whether the store has the end of the request in the status, or of a later one.
func hasEnded(stored records.Result, shown v1alpha1.RequestResult) bool {
	return !stored.Pending && stored.Request >= max(shown.Request, 1)
}

// setRewindResult copies the end of the head's rewind to the status.
func setRewindResult(status *v1alpha1.WorkspaceStatus, rewind records.Rewind) {
	if !hasEnded(rewind.Result, status.Rewind.RequestResult) {
		return
	}
	success := fmt.Sprintf("the workspace has got the content of the checkpoint %d: a rewind to the checkpoint %d undoes that", rewind.Target, rewind.Previous.Number)
	status.Rewind = v1alpha1.RewindResult{
		RequestResult: describeResult(rewind.Result, success),
		Checkpoint:    describeCheckpoint(rewind.Checkpoint),
		Previous:      describeCheckpoint(rewind.Previous),
	}
}

// setDropResult copies the end of the head's drop to the status.
func setDropResult(status *v1alpha1.WorkspaceStatus, drop records.Drop) {
	if !hasEnded(drop.Result, status.DropHistory) {
		return
	}
	success := fmt.Sprintf("the checkpoints before %d are gone with their data; snapshots and recovered changes keep theirs", drop.Before)
	if drop.Before == 0 {
		success = "the workspace had no checkpoint"
	}
	status.DropHistory = describeResult(drop.Result, success)
}

// awaitsRemount reports whether the result of a rewind must not be shown yet, because the Pod may still lack the mount.
func awaitsRemount(w *v1alpha1.Workspace, seen observation) bool {
	rewind := seen.head.Rewind
	isNew := rewind.Request > max(w.Status.Rewind.Request, seen.pod.report.Rewind)
	if !isNew || !seen.pod.keepsMount || isGivenUp(w) {
		return false
	}
	switch rewind.Reason {
	case "":
		return true
	case records.ReasonBusy, records.ReasonDamaged, records.ReasonRewindFailed: // the reasons of a node agent
		return seen.node.problem() == "" && savedCondition(w).Status != metav1.ConditionFalse
	}
	return false
}

// inheritResults gives a workspace that adopts a directory the results of that directory's requests, so that its own get
// higher numbers. A pending one was the earlier object's, and is never carried out.
func inheritResults(w *v1alpha1.Workspace, head records.Record) {
	setRewindResult(&w.Status, head.Rewind)
	setDropResult(&w.Status, head.Drop)
	for _, q := range requestsOf(w, &head) {
		if q.stored.Pending && q.stored.Request >= q.shown.Request {
			q.show(statusNumber(q.stored.Request), q.abortReason, "the Workspace was deleted before the request had ended")
		}
	}
}

// auditResults logs the requests whose end the status has begun to show.
func (r *workspaceReconciler) auditResults(w *v1alpha1.Workspace, before *v1alpha1.WorkspaceStatus) {
	if before.Size == nil || before.ObjectUID != w.UID { // the results are inherited, or those of the manifest
		return
	}
	earlier := requestsOf(&v1alpha1.Workspace{Status: *before}, &records.Record{})
	for i, q := range requestsOf(w, &records.Record{}) {
		isUnchanged := q.shown.Request == earlier[i].shown.Request && q.shown.Reason == earlier[i].shown.Reason
		if !isUnchanged && q.shown.Request > 0 {
			r.auditRequest(w, q, *q.shown)
		}
	}
}

// auditRequest logs a request's result, or its start if that has no reason.
func (r *workspaceReconciler) auditRequest(w *v1alpha1.Workspace, q request, result v1alpha1.RequestResult) {
	record := recordOf(w)
	record.Action = q.action
	record.Request = result.Request
	record.Reason = cmp.Or(result.Reason, v1alpha1.ReasonInProgress)
	if result.Request == q.number && q.checkpoint > 0 {
		record.Checkpoint = &q.checkpoint
		record.Digest = q.digest
	}
	audit.Log(r.auditLog, record)
}
