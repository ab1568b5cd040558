package workspaces

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// action is a change that a plan asks for. A reconcile attempts each at most once.
type action string

const (
	noAction         action = ""
	askAgent         action = "askAgent"         // create the inquiry about the writer's copy
	reclaim          action = "reclaim"          // adopt the workspace's own directory again
	recordSettings   action = "recordSettings"   // commit plan.record, with the parts of the spec that can change
	discardRecovered action = "discardRecovered" // delete the recovered changes of plan.discarded
	recordUnpins     action = "recordUnpins"     // commit plan.record, which lacks some pins
	resize           action = "resize"           // authorize, charge and record spec.size and spec.history.budget
	recordPins       action = "recordPins"       // admit and commit plan.newPins
	saveReleased     action = "saveReleased"     // add the checkpoint for a save request while no node holds the lock
	compareWithFork  action = "compareWithFork"  // find what the new promotion would overwrite
	recordDecisions  action = "recordDecisions"  // commit plan.record, which starts or ends a rewind or a drop
	requestOfWriter  action = "requestOfWriter"  // write plan.request to the writer's Pod
	expire           action = "expire"           // delete the idle workspace
)

// perform carries out a plan's action, and updates the facts that this changes.
func (r *reconciler) perform(ctx context.Context, w *v1alpha1.Workspace, p plan, f *facts) (err error) {
	head := f.head
	switch p.action {
	case noAction:
	case askAgent:
		logFailedInquiry(ctx, f.inquiry, inquiry.Create(ctx, r.Store.StorageFor(inquiry.Dir), f.inquiry))
	case reclaim:
		head, err = r.retention.Reclaim(ctx, w, head)
	case recordSettings:
		head, err = r.commit(ctx, w, p.record, "recording the workspace's settings")
	case discardRecovered:
		err = r.discardRecovered(ctx, w, p.discarded, f)
	case recordUnpins:
		head, err = r.commit(ctx, w, p.record, "unpinning a checkpoint")
	case resize:
		head, err = r.resize(ctx, w, head)
	case recordPins:
		head, err = r.recordPins(ctx, w, p.newPins, f)
	case saveReleased:
		head, err = r.saveReleased(ctx, w, head)
	case compareWithFork:
		err = r.compareWithFork(ctx, w, f)
	case recordDecisions:
		head, err = r.commit(ctx, w, p.record, "recording the request")
	case requestOfWriter:
		err = r.writeRequest(ctx, f.pod.object, w.Status.Writer, p.request)
	case expire:
		err = r.expire(ctx, w, head)
	}
	if err == nil {
		f.head = head
	}
	return err
}

func (r *reconciler) commit(ctx context.Context, w *v1alpha1.Workspace, next records.Record, doing string) (records.Record, error) {
	head, err := r.Commit(ctx, w.Namespace, w.Status.StoreID, next)
	return head, catalog.StoreProblem(doing, err)
}

func (r *reconciler) discardRecovered(ctx context.Context, w *v1alpha1.Workspace, writers []string, f *facts) error {
	for _, writer := range writers {
		entry := catalog.AuditRecord(audit.Discard, w)
		entry.Copy = writer
		entry.Node, entry.Pod = "", "" // those are of the present writer
		r.Audit(entry)
		if err := r.SeriesOf(w).Recovered(writer).Delete(ctx); err != nil {
			return catalog.StoreProblem("deleting the recovered changes", err)
		}
	}
	return r.readRecovered(ctx, w, f)
}

// saveReleased returns the head whose newest checkpoint is the result of a save request. A note takes a commit.
func (r *reconciler) saveReleased(ctx context.Context, w *v1alpha1.Workspace, head records.Record) (records.Record, error) {
	saved, err := checkpoints.SaveReleased(ctx, r.SeriesOf(w), w.Spec.SaveNote)
	wasOpenedMeanwhile := err == nil && saved.Writer != head.Writer
	switch {
	case wasOpenedMeanwhile, errors.Is(err, checkpoints.ErrOpen), errors.Is(err, checkpoints.ErrNotLocked):
		return head, records.ErrConflict
	case errors.Is(err, checkpoints.ErrNeedsMount): // nothing is unsaved
		return head, nil
	case errors.Is(err, pack.ErrDamaged):
		return head, err
	}
	return saved, catalog.StoreProblem("adding the checkpoint", err)
}

// forwardSaveEarly passes a save request to the writer in the status before the head is read, so that the save does not
// wait for that read. A request to a superseded writer does no harm. Only a conflict is an error: the plan repeats the
// request after any other failure, and reports that.
func (r *reconciler) forwardSaveEarly(ctx context.Context, w *v1alpha1.Workspace, object *corev1.Pod) error {
	pod := r.describePod(object, w.Name, w.Status.Writer)
	isAtWork := pod.keepsMount && pod.showsCopy
	if !hasSaveRequest(w) || !isAtWork || isForwarded(w, pod.request) || isSavingForPromotion(w, pod) {
		return nil
	}
	if err := r.writeRequest(ctx, object, w.Status.Writer, withSave(pod.request, w, r.Clock.Now())); apierrors.IsConflict(err) {
		return err
	}
	return nil
}

// writeRequest sets a writer's entry in its Pod's annotation. It drops the entries for copies that the agent no longer
// lists, which bounds the annotation.
func (r *reconciler) writeRequest(ctx context.Context, pod *corev1.Pod, writer string, next grant.SaveRequest) error {
	reports := grant.DecodeWorkspaceReports(pod.Annotations[r.Names.WorkspaceReports])
	ready, _ := grant.DecodeStatus(pod.Annotations[r.Names.Ready]) // an unreadable one lists nothing
	requests := grant.DecodeSaveRequests(pod.Annotations[r.Names.SaveRequests])
	maps.DeleteFunc(requests, func(id string, _ grant.SaveRequest) bool {
		_, isReported := reports[id]
		return !isReported && !slices.ContainsFunc(ready.Copies, func(copied grant.Copy) bool { return copied.ID == id })
	})
	requests[writer] = next
	return r.Annotate(ctx, pod, r.Names.SaveRequests, requests.Encode())
}

// resize returns the head that records a larger size, another budget for the history, or both.
func (r *reconciler) resize(ctx context.Context, w *v1alpha1.Workspace, head records.Record) (records.Record, error) {
	resized := w.DeepCopy()
	if isGrowing(w) {
		resized.Status.Size = w.Spec.Size
	}
	next := withSettings(head, resized)
	next.Object.HistoryBudget = cmp.Or(w.Spec.History.BudgetBytes(), head.Object.HistoryBudget)
	if isLowered := budgetOf(next) < budgetOf(head); isLowered {
		if err := r.CheckPins(ctx, r.SeriesOf(w), next); err != nil {
			return head, catalog.PinProblem(w.Name, fmt.Errorf("spec.history.budget cannot be lowered: %w", err))
		}
	}
	needsRoom := isGrowing(w) || budgetOf(next) > budgetOf(head)
	if needsRoom {
		if err := r.reserveGrowth(ctx, resized, head, &next); err != nil {
			return head, err
		}
	}
	r.Audit(catalog.AuditRecord(audit.PrepareWorkspace, resized))
	committed, err := r.commit(ctx, w, next, "recording the workspace's size")
	if err == nil && !needsRoom {
		r.LowerReservation(w)
	}
	return committed, err
}

// reserveGrowth authorizes and charges the step from head to next. If the policy does not let a default budget grow with the
// size, it sets the budget of next.
func (r *reconciler) reserveGrowth(ctx context.Context, resized *v1alpha1.Workspace, head records.Record, next *records.Record) error {
	allowed, err := r.authorize(ctx, resized)
	if err != nil {
		return err
	}
	var raised int64 // a budget that the workspace has already needs no permission
	if next.Object.HistoryBudget > budgetOf(head) {
		raised = next.Object.HistoryBudget
	}
	size := resized.Status.Size.Value()
	if keepsSize := size <= head.Object.Size; keepsSize && policy.PredatesLimit(allowed.policy, resized) {
		size = 0
	}
	decision, err := allowed.decide(resized, size, raised)
	if err != nil {
		return err
	}
	if limitsDefault := next.Object.HistoryBudget == 0 && decision.HistoryBudget > 0; limitsDefault {
		next.Object.HistoryBudget = max(decision.HistoryBudget, budgetOf(head))
	}
	resized.Status.HistoryBytes = catalog.HistoryBytes(*next)
	_, err = r.Reserve(ctx, resized, allowed.namespace)
	return err
}

func budgetOf(head records.Record) int64 {
	return grant.HistoryBudget(head.Object.Size, head.Object.HistoryBudget)
}

// recordPins returns the head with those of the pins that are admitted, and adds the others to the facts.
func (r *reconciler) recordPins(ctx context.Context, w *v1alpha1.Workspace, pins []v1alpha1.Pin, f *facts) (records.Record, error) {
	next := f.head
	for _, pin := range pins {
		err := r.AddPin(ctx, r.SeriesOf(w), &next, records.Pin{Checkpoint: pin.Checkpoint, ObjectUID: string(w.UID)}, catalog.RootOf(pin.Digest))
		err = catalog.PinProblem(w.Name, err)
		problem, isProblem := errors.AsType[*access.Problem](err)
		switch {
		case isProblem && v1alpha1.Explain(problem.Reason).State == v1alpha1.MountFailed:
			f.refusedPins = append(f.refusedPins, v1alpha1.PinStatus{Pin: pin, Reason: problem.Reason, Message: catalog.Truncate(problem.Message)})
			r.Warn(w, problem.Reason, problem.Message)
		case err != nil:
			return f.head, err
		}
	}
	if len(f.refusedPins) == len(pins) {
		return f.head, nil
	}
	return r.commit(ctx, w, next, "pinning the checkpoint")
}

// expire deletes a workspace unless its object or its directory has changed since the plan.
//
// It marks the directory first, because no node opens a marked one, and only one of those two commits can succeed. If the
// object outlives the mark, as after a crash, the next reconcile reclaims its directory.
func (r *reconciler) expire(ctx context.Context, w *v1alpha1.Workspace, head records.Record) error {
	r.Audit(catalog.AuditRecord(audit.ExpireWorkspace, w))
	head.DeletedAt = r.Clock.Now().UTC()
	if _, err := r.commit(ctx, w, head, "marking the idle workspace as deleted"); err != nil {
		return err
	}
	if err := r.deleteVersion(ctx, w); err != nil {
		return err
	}
	outcome := fmt.Sprintf("for %s, a Workspace with the same name and owner gets its files back", r.retention.Retention)
	if w.Spec.IsTemporary() {
		outcome = "it is temporary, so its files are purged"
	}
	cause := fmt.Sprintf("%s without use", w.Spec.IdleTTL())
	if w.Spec.HomeOf != "" {
		cause = "its workdir " + w.Spec.HomeOf
	}
	r.Inform(w, v1alpha1.EventExpired, fmt.Sprintf("deleted after %s: %s", cause, outcome))
	return nil
}

// deleteVersion deletes a workspace, unless it has changed since it was read.
func (r *reconciler) deleteVersion(ctx context.Context, w *v1alpha1.Workspace) error {
	err := r.Writer.Delete(ctx, w.DeepCopy(), client.Preconditions{UID: &w.UID, ResourceVersion: &w.ResourceVersion})
	if client.IgnoreNotFound(err) != nil {
		return fmt.Errorf("deleting the idle Workspace: %w", err)
	}
	return nil
}
