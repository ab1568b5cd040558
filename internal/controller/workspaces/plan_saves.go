package workspaces

import (
	"fmt"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/store/records"
)

const (
	// overdueAfter is how long a save may be awaited before the condition Saved is false.
	overdueAfter = 10 * time.Minute
	// resultTimeout is how long a request waits for an agent that seems not to work. It may work all the same: an agent is
	// also unready while it cannot mount some other kind.
	resultTimeout = 30 * time.Second

	baseNotStored = "the changes are stored, but not the Git base: mount the workspace once more while the Git server has its commit"
)

func savedCondition(w *v1alpha1.Workspace) metav1.Condition {
	return catalog.FindCondition(w, v1alpha1.ConditionSaved)
}

// lagsBehindReport reports whether the agent has committed a record or a checkpoint that the status does not show. Either
// the controller cannot read it yet, or the store has lost it.
func (p *planner) lagsBehindReport() bool {
	return p.pod.report.Record > p.w.Status.Record || p.pod.report.Checkpoint > p.w.Status.Checkpoint.Number
}

// wasReleasedWithoutBase reports whether the Git base will not be stored until the user mounts the workspace again.
func (p *planner) wasReleasedWithoutBase() bool {
	return p.head.LacksGit() && !p.head.IsOpen() && p.head.Newest().Exists()
}

// isSaved reports whether no save is pending. With a writer, that needs a working agent, whose silence means nothing
// otherwise.
func (p *planner) isSaved() bool {
	if p.w.Status.Writer == "" {
		return true
	}
	agentWatchesCopy := p.node.problem() == "" && p.pod.showsCopy
	hasUnsavedChanges := !p.pod.report.UnsavedSince.IsZero() || p.lagsBehindReport()
	awaitsNewStore := p.w.Status.Store.Generation < p.store.Generation || p.head.AwaitsRepair()
	isStored := !hasUnsavedChanges && !awaitsNewStore && !p.head.LacksGit()
	return agentWatchesCopy && p.pod.isGranted() && isStored
}

// setSaved sets the condition Saved, and the progress.
func (p *planner) setSaved() {
	w, report := p.w, p.pod.report
	w.Status.WrittenBytes = statusNumber(report.Progress.Written)
	w.Status.TotalBytes = statusNumber(report.Progress.Total)

	cause := ""
	if problem := p.node.problem(); problem != "" {
		cause = ": " + problem
	}
	previous := savedCondition(w)
	isOverdue := previous.Status == metav1.ConditionUnknown && p.now.Sub(previous.LastTransitionTime.Time) >= overdueAfter
	next := metav1.Condition{Status: metav1.ConditionFalse}
	switch {
	case report.Failure.Code != "":
		next.Reason = v1alpha1.ReasonSaveFailed
		next.Message = fmt.Sprintf("%s keeps its changes, and retries: %s", describeWriter(w), report.Failure)
	case p.isHeadLost(): // the agent may report no failure until the copy changes
		next.Reason = v1alpha1.ReasonSaveFailed
		next.Message = fmt.Sprintf("%s may have the only copy: %v", describeWriter(w), p.headErr)
	case p.wasReleasedWithoutBase():
		next.Reason, next.Message = v1alpha1.ReasonBaseNotStored, baseNotStored
	case p.isSaved():
		next = metav1.Condition{Status: metav1.ConditionTrue, Reason: v1alpha1.ReasonStored, Message: "no save is pending"}
	case previous.Status == metav1.ConditionFalse: // a retry is no success yet
		next = previous
	case isOverdue:
		next.Reason = v1alpha1.ReasonSaveOverdue
		next.Message = fmt.Sprintf("%s has not stored its changes%s; %s", describeWriter(w), cause, takeoverHint(w))
	default:
		next = metav1.Condition{Status: metav1.ConditionUnknown, Reason: v1alpha1.ReasonInProgress}
		next.Message = fmt.Sprintf("waiting for %s to store its changes%s", describeWriter(w), cause)
	}
	if next.Status == metav1.ConditionFalse && next.Reason != previous.Reason {
		p.warn(next.Reason, next.Message)
	}
	p.setCondition(v1alpha1.ConditionSaved, next.Status, next.Reason, next.Message)
}

func hasSaveRequest(w *v1alpha1.Workspace) bool { return w.Spec.SaveRequest > w.Status.SaveRequest }

// failSaveRequest records that the requests up to number have failed.
func failSaveRequest(w *v1alpha1.Workspace, number int64, failure string) {
	completeSaveRequest(w, number, records.Checkpoint{})
	w.Status.SaveRequestError = catalog.Truncate(failure)
}

// completeSaveRequest records that the requests up to number have succeeded. result is the zero value if there is no
// checkpoint.
func completeSaveRequest(w *v1alpha1.Workspace, number int64, result records.Checkpoint) {
	w.Status.SaveRequest = number
	w.Status.SaveRequestError = ""
	w.Status.SaveRequestCheckpoint = describeCheckpoint(result)
}

// failSaveOfSupersededWriter fails a pending request if the writer in the status has lost the lock without a release.
// Neither the next writer's save nor the absence of a writer means that its changes are stored. The status must not show
// the head yet.
func (p *planner) failSaveOfSupersededWriter() {
	w := p.w
	writer := w.Status.Writer
	leftUnrepaired := p.head.IsRolledBack() && p.head.Rollback.Writer == writer
	keptItsChanges := p.head.Writer.ID == writer && !leftUnrepaired
	if !hasSaveRequest(w) || writer == "" || keptItsChanges {
		return
	}
	wasTakenOver := slices.ContainsFunc(p.head.Takeovers, func(t records.Takeover) bool { return t.From.ID == writer })
	storeHasGoneBack := p.head.Number < w.Status.Record || leftUnrepaired
	if wasTakenOver || storeHasGoneBack {
		failure := fmt.Sprintf("%s (writer %s) has lost the workspace before the save: see the condition ChangesLost", describeWriter(w), writer)
		failSaveRequest(w, w.Spec.SaveRequest, failure)
	}
}

// planSave passes spec.saveRequest to the writer's Pod, or copies the result from its report. If that Pod has lost the
// mount or is about to, the final save is the result.
func (p *planner) planSave() {
	w := p.w
	p.takeSaveResult()
	switch {
	case !hasSaveRequest(w) && w.Spec.SaveNote == "": // The spec loses it after the result is reported, which is more urgent.
		p.request.Note = ""
	case !hasSaveRequest(w):
	case w.Status.Writer == "":
		p.planSaveWithoutWriter()
	case p.saveCannotComplete():
		failSaveRequest(w, w.Spec.SaveRequest, savedCondition(w).Message)
	case p.pod.isGranted() && !isForwarded(w, p.request) && !isSavingForPromotion(w, p.pod):
		p.request = withSave(p.request, w, p.now)
	}
}

// isForwarded reports whether the request to a writer contains the workspace's spec.saveRequest.
func isForwarded(w *v1alpha1.Workspace, sent grant.SaveRequest) bool {
	return sent.UID == string(w.UID) && sent.Number == w.Spec.SaveRequest
}

// withSave adds the workspace's spec.saveRequest to the request for a writer.
func withSave(next grant.SaveRequest, w *v1alpha1.Workspace, now time.Time) grant.SaveRequest {
	next.UID, next.Number, next.Note = string(w.UID), w.Spec.SaveRequest, w.Spec.SaveNote
	next.RequestedAt = now.UTC().Truncate(time.Second)
	return next
}

func (p *planner) planSaveWithoutWriter() {
	w := p.w
	if p.wasReleasedWithoutBase() {
		failSaveRequest(w, w.Spec.SaveRequest, baseNotStored)
		return
	}
	if !p.ownsHead() {
		return
	}
	switch isScheduled, outcome := p.schedule(saveReleased); {
	case isScheduled:
	case outcome != nil:
		failSaveRequest(w, w.Spec.SaveRequest, outcome.Error())
	default:
		completeSaveRequest(w, w.Spec.SaveRequest, p.head.Newest())
	}
}

// takeSaveResult ends the request that the agent has completed. A later one may have been made meanwhile. A success
// counts only once the status shows its checkpoint.
func (p *planner) takeSaveResult() {
	w, result := p.w, p.pod.report.Requested
	// A copy can outlive its Workspace, and the numbers of the next Workspace start again.
	isOfThisObject := result.UID == string(w.UID)
	isAwaited := w.Status.SaveRequest < result.Number && result.Number <= w.Spec.SaveRequest
	hasFailed := result.Failure.Code != ""
	switch {
	case !isOfThisObject, !isAwaited:
	case hasFailed && p.pod.keepsMount:
		failSaveRequest(w, result.Number, result.Failure.String())
	case !hasFailed && !p.lagsBehindReport():
		completeSaveRequest(w, result.Number, p.findReported(result.Checkpoint))
	}
}

// findReported returns the checkpoint that an agent has reported. If a later save has thinned it out already, the result
// contains only what the report shows, and the present time.
func (p *planner) findReported(reported grant.Checkpoint) records.Checkpoint {
	root := catalog.RootOf(reported.Digest)
	if kept, err := p.head.Find(reported.Number, root); err == nil {
		return kept
	}
	return records.Checkpoint{Number: reported.Number, Root: root, SavedAt: p.now, Added: reported.Bytes}
}

// saveCannotComplete reports whether a save request should fail with the condition Saved, because no result is expected.
func (p *planner) saveCannotComplete() bool {
	saved := savedCondition(p.w)
	if saved.Status != metav1.ConditionFalse {
		return false
	}
	if !p.pod.keepsMount {
		return true // the final save is failing or overdue
	}
	sent := p.pod.request
	isUnanswered := sent.UID == string(p.w.UID) && sent.Number > p.w.Status.SaveRequest
	agentSeemsStuck := saved.Reason == v1alpha1.ReasonSaveOverdue || p.node.problem() != ""
	return agentSeemsStuck && isUnanswered && p.now.Sub(sent.RequestedAt) >= resultTimeout
}
