package workspaces

import (
	"errors"
	"fmt"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// This file decides whether a new promotion would drop the workspace's own work (docs/design/store.md#promotions). The
// workspace is saved and compared before the request is pending, so a refusal unmounts nothing.

// decidePromotion starts or ends a new promotion in next, unless it must wait.
func (p *planner) decidePromotion(q request, next *records.Record) {
	isDecided, err := p.checkPromotion()
	refusal, isRefused := errors.AsType[*access.Problem](err)
	switch {
	case !isDecided:
		p.promotionWaits = true
		return
	case isRefused:
		q.end(q.number, refusal.Reason, refusal.Message)
	case p.w.Spec.Rewind.DryRunRequest == q.number:
		q.end(q.number, v1alpha1.ReasonDryRun, "the promotion would be accepted, and nothing has changed")
	default:
		_ = next.RequestPromotion(q.number, p.promotion.fork.ref()) // the request is new
	}
	next.Rewind.Overwritten = p.promotion.overwritten
}

// checkPromotion returns a problem if a new promotion may not start. isDecided is false while a save or the comparison is
// outstanding.
func (p *planner) checkPromotion() (isDecided bool, refusal error) {
	hasEnded, saveErr := p.saveForPromotion()
	if !hasEnded {
		return false, nil
	}
	onlyReports := isForced(p.w)
	switch {
	case saveErr != nil && onlyReports: // the rewind's own save may still succeed
		p.promotion.overwritten = unknownChanges()
		return true, nil
	case saveErr != nil:
		return true, access.Problemf(v1alpha1.ReasonRewindFailed, "saving the present state: %v", saveErr)
	}
	isScheduled, compareErr := p.schedule(compareWithFork)
	changes := p.promotion.overwritten.Changed.Count()
	switch {
	case isScheduled, errors.Is(compareErr, errComparisonWaits):
		return false, nil
	case onlyReports:
		return true, nil
	case compareErr != nil:
		return true, access.Problemf(v1alpha1.ReasonRewindFailed,
			"the workspace may have changes that the fork lacks, so repeat the promotion, or force it: comparing them has failed: %v", compareErr)
	case changes == 1:
		return true, access.Problemf(v1alpha1.ReasonParentChanged, "%s1 path", records.ParentChangedPrefix)
	case changes > 1: // every user of the namespace can read the message, so it names no file
		return true, access.Problemf(v1alpha1.ReasonParentChanged, "%s%d paths", records.ParentChangedPrefix, changes)
	}
	return true, nil
}

// isForced reports whether a promotion replaces all of the workspace's changes.
func isForced(w *v1alpha1.Workspace) bool { return w.Spec.Rewind.ForceRequest == w.Spec.Rewind.Request }

// protectionOf returns which changes refuse the promotion, or are reported as changed if it is forced.
func protectionOf(w *v1alpha1.Workspace, head records.Record) diff.Protection {
	return diff.Protection{
		OverwritesIgnored: isForced(w) || w.Spec.Rewind.OverwriteIgnoredRequest == w.Spec.Rewind.Request,
		IsRoot:            w.Status.Target == rootfs.Target && head.Base.Kind == grant.KindImage,
		WorkingDir:        head.WorkingDir,
	}
}

// unknownChanges names the whole workspace.
func unknownChanges() records.Overwritten {
	return records.Overwritten{Changed: records.Paths{First: []string{"./"}}}
}

// saveForPromotion asks the writer for a save, and reports whether the head has its result, or why it never will.
func (p *planner) saveForPromotion() (hasEnded bool, _ error) {
	w, result := p.w, p.pod.report.Requested
	desired := promotionSave(w, p.request)
	saved := savedCondition(w)
	switch {
	case w.Status.Writer == "":
		return true, nil
	case !p.pod.keepsMount && saved.Status == metav1.ConditionFalse:
		return true, errors.New(saved.Message)
	case !p.pod.keepsMount && saved.Status == metav1.ConditionUnknown:
		return p.saveTimesOut(saved.LastTransitionTime.Time)
	case !p.pod.keepsMount: // the final save ends with the release
		return false, nil
	case result.Completes(desired) && result.Failure.Code != "":
		return true, errors.New(result.Failure.String())
	case result.Completes(desired):
		return !p.lagsBehindReport(), nil
	case p.request == desired:
		return p.saveTimesOut(p.request.RequestedAt)
	case !hasSaveRequest(w): // a writer has one request at a time
		p.request = desired
		p.request.RequestedAt = p.now.UTC().Truncate(time.Second)
	}
	return false, nil
}

// saveTimesOut reports whether a save that is awaited since a time is no longer expected, and why.
func (p *planner) saveTimesOut(since time.Time) (hasTimedOut bool, _ error) {
	waited := p.now.Sub(since)
	switch problem := p.node.problem(); {
	case problem != "" && waited >= resultTimeout:
		return true, fmt.Errorf("%s has not responded: %s", describeWriter(p.w), problem)
	case p.pod.report.Progress.Total == 0 && waited >= overdueAfter:
		return true, fmt.Errorf("%s has not responded within %v", describeWriter(p.w), overdueAfter)
	}
	return false, nil
}

// promotionSave replaces the save in the request for a writer with the one for spec.rewind. Its UID sets its number apart
// from those of spec.saveRequest.
func promotionSave(w *v1alpha1.Workspace, next grant.SaveRequest) grant.SaveRequest {
	next.UID, next.Number, next.Note = string(w.UID)+"-promotion", w.Spec.Rewind.Request, ""
	return next
}

// isSavingForPromotion reports whether a save request must wait, because it would replace that of a promotion.
func isSavingForPromotion(w *v1alpha1.Workspace, pod writerPod) bool {
	isSent := pod.request == promotionSave(w, pod.request)
	return isSent && w.HasRewindRequest() && !pod.report.Requested.Completes(pod.request)
}
