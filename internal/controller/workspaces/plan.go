package workspaces

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// The files plan*.go make no request, and read no clock.

// plan is what follows from a workspace and the facts about it.
type plan struct {
	status       v1alpha1.WorkspaceStatus
	warnings     []access.Problem // to emit as Events
	auditRecords []audit.Record

	// action is the next change. record, discarded, newPins and request are its arguments.
	action    action
	record    records.Record
	discarded []string
	newPins   []v1alpha1.Pin
	request   grant.SaveRequest

	// The status is complete, and the remaining fields are valid, only if no action is left.

	needsRewindWorker, needsDropWorker bool
	poll                               poll
	idle                               idleState
	// seenWriter is the last writer that the status takes into account. A purge waits for any other.
	seenWriter string
	// requeueAfter is when to reconcile without an event, or 0 for never.
	requeueAfter time.Duration
	// retryErr is a failure that is retried with a backoff, as one of the API server is.
	retryErr error
}

// planner builds a plan.
type planner struct {
	facts
	plan
	// w is a copy of the workspace, whose status the steps bring up to date.
	w *v1alpha1.Workspace
	// blockers are the reasons why the workspace is not ready.
	blockers []error
	// promotionWaits is true if a new promotion cannot be decided yet.
	promotionWaits bool
}

// makePlan computes a workspace's status and the next action. It changes neither argument. Given its own status, it
// repeats no warning and no audit record.
func makePlan(w *v1alpha1.Workspace, f facts) plan {
	p := &planner{facts: f, w: w.DeepCopy()}
	p.request = f.pod.request
	for _, step := range p.steps() {
		if step(); p.action != noAction {
			break
		}
	}
	p.status, p.seenWriter = p.w.Status, f.head.Writer.ID
	if f.unreadErr != nil || f.headErr != nil {
		p.seenWriter = p.status.Writer
	}
	return p.plan
}

// steps returns the steps in their order. Each may read the fields of the status that earlier ones have set.
func (p *planner) steps() []func() {
	switch {
	case p.unreadErr != nil:
		return []func(){func() { p.block(p.unreadErr) }, p.conclude}
	case p.headErr != nil:
		return []func(){p.reportUnreadableHead, p.planWriterRequest, p.conclude}
	case catalog.HasReason(p.outcomes[reclaim], v1alpha1.ReasonAdoptionNotAllowed):
		return []func(){p.forgetDirectory, p.conclude}
	}
	return []func(){
		p.planInquiry, p.copyHead, p.planOwnership, func() { p.block(p.storeErr) }, p.planRecovered,
		p.setDamaged, p.setSaved, p.setChangesLost, p.setDropped, p.setTakeover,
		p.planUnpins, p.planResize, p.planPins, // in this order, so that each makes room for the next
		p.planSave, p.planHistory, p.planWriterRequest,
		p.planLifecycle, p.setMountFailed, p.planPolls, p.conclude,
	}
}

// schedule makes an action the plan's next one, unless the reconcile has attempted it already. Then it returns false and
// the outcome.
func (p *planner) schedule(a action) (isScheduled bool, outcome error) {
	outcome, wasAttempted := p.outcomes[a]
	if !wasAttempted {
		p.action = a
	}
	return !wasAttempted, outcome
}

// require schedules an action without which the workspace is not ready, and reports whether it has succeeded.
func (p *planner) require(a action) (hasSucceeded bool) {
	isScheduled, outcome := p.schedule(a)
	p.block(outcome)
	return !isScheduled && outcome == nil
}

// block adds a reason why the workspace is not ready, unless that is nil.
func (p *planner) block(reason error) {
	if reason != nil {
		p.blockers = append(p.blockers, reason)
	}
}

func (p *planner) warn(reason, message string) {
	p.warnings = append(p.warnings, access.Problem{Reason: reason, Message: message})
}

func (p *planner) setCondition(conditionType string, status metav1.ConditionStatus, reason, message string) {
	catalog.SetCondition(p.w, p.now, metav1.Condition{Type: conditionType, Status: status, Reason: reason, Message: message})
}

// planInquiry asks the node's agent whether it still has the writer's copy. The poller finds the reply.
func (p *planner) planInquiry() {
	if p.needsInquiry {
		_, _ = p.schedule(askAgent) // see logFailedInquiry
	}
}

// ownsHead is false if reclaiming the directory has failed. Nothing in the directory may be changed then.
func (p *planner) ownsHead() bool { return p.head.Object.UID == string(p.w.UID) }

// planOwnership makes the head name this object, and record the parts of its spec that can change.
func (p *planner) planOwnership() {
	isMarked := !p.head.DeletedAt.IsZero() || p.head.SetAside
	isWronglyMarked := isMarked && p.w.DeletionTimestamp == nil
	p.record = withSettings(p.head, p.w)
	discardsCopy := p.record.DiscardFailed(p.w.Spec.Discard)
	switch {
	case !p.ownsHead(), isWronglyMarked:
		p.require(reclaim)
	case p.record.Object != p.head.Object, p.record.Keep != p.head.Keep, discardsCopy:
		p.require(recordSettings)
	}
}

// withSettings returns head with the parts of a prepared workspace's spec that can change. A successor is compared with
// those, and the writer thins the history by them.
func withSettings(head records.Record, w *v1alpha1.Workspace) records.Record {
	head.Object = catalog.WithOwner(head.Object, w.Spec.Access)
	head.Object.Size = max(head.Object.Size, w.Status.Size.Value())
	if git := w.Spec.Git; git != nil {
		head.Object.Origin.Base.Source = git.URL
		head.Object.Origin.Secret = git.SecretName
	}
	if image := w.Status.Base.PulledFrom(w.Spec.Image).ImageToPull(); image != nil {
		head.Object.Origin.Base.Source = image.Reference
	}
	if keep := catalog.KeepOf(w.Spec.History); keep != head.Keep.Effective() {
		head.Keep = keep
	}
	return head
}

// forgetDirectory clears the status of a workspace whose directory belongs to another namespace or cluster now, so that
// no Pod gets it.
func (p *planner) forgetDirectory() {
	meta.RemoveStatusCondition(&p.w.Status.Conditions, v1alpha1.ConditionSaved)
	p.w.Status = v1alpha1.WorkspaceStatus{Conditions: p.w.Status.Conditions}
	p.block(p.outcomes[reclaim])
}

// isHeadLost reports whether the directory is missing or its head is damaged, so that no save can follow.
func (p *planner) isHeadLost() bool {
	return catalog.HasReason(p.headErr, v1alpha1.ReasonWorkspaceRefused)
}

// reportUnreadableHead updates what the status can show without the store.
func (p *planner) reportUnreadableHead() {
	w := p.w
	p.block(p.headErr)
	if p.isHeadLost() {
		refuseRequests(w, records.Record{}, v1alpha1.ReasonWorkspaceRefused, p.headErr.Error())
		if w.DeletionTimestamp != nil {
			w.Status.Writer = "" // so the deletion does not wait for a final save
		}
	}
	switch {
	case w.Status.Writer != "":
		p.setSaved()
		p.planSave()
	case p.isHeadLost() && hasSaveRequest(w):
		failSaveRequest(w, w.Spec.SaveRequest, p.headErr.Error())
	}
}

// planWriterRequest sends what the earlier steps have added to the request for the writer's agent.
func (p *planner) planWriterRequest() {
	if p.request != p.pod.request {
		p.require(requestOfWriter)
	}
}

// planResize applies a larger size or another history budget to a workspace that is otherwise ready.
func (p *planner) planResize() {
	budget := p.w.Spec.History.BudgetBytes()
	hasOtherBudget := budget != 0 && budget != p.head.Object.HistoryBudget
	isDesired := isGrowing(p.w) || hasOtherBudget
	if isDesired && len(p.blockers) == 0 && p.w.DeletionTimestamp == nil {
		p.require(resize)
	}
}

func isGrowing(w *v1alpha1.Workspace) bool {
	return w.Spec.Size != nil && w.Spec.Size.Value() > w.Status.Size.Value()
}

// planLifecycle deals with the deletion and the expiry of a workspace that is otherwise ready.
func (p *planner) planLifecycle() {
	w := p.w
	switch {
	case len(p.blockers) > 0:
	case w.DeletionTimestamp != nil:
		p.block(terminating(w, p.head))
	default:
		p.planExpiry()
	}
}

// terminating returns the problem of a workspace that is being deleted.
func terminating(w *v1alpha1.Workspace, head records.Record) error {
	switch forks := head.Forks(); {
	case w.Status.Writer != "":
		return access.Problemf(v1alpha1.ReasonTerminating, "the deletion waits for %s to unmount and save the workspace: %s", describeWriter(w), takeoverHint(w))
	case len(forks) > 0 && v1alpha1.PurgeRequested(w):
		return access.Problemf(v1alpha1.ReasonTerminating, "the purge waits for the forks %s: delete them or purge their retained data, or remove the annotation %s", records.ListForks(forks), v1alpha1.PurgeAnnotation)
	}
	return access.Problemf(v1alpha1.ReasonTerminating, "the workspace is being deleted")
}

// planPolls asks for polls if the directory may change without a report.
func (p *planner) planPolls() {
	p.poll = poll{
		number: p.head.Number, recovered: p.recoveredNumbers, inquiry: p.inquiry, reply: p.reply,
		loss: catalog.FindCondition(p.w, v1alpha1.ConditionChangesLost).Message,
	}
	for _, t := range p.head.Takeovers {
		p.poll.lostNodes = append(p.poll.lostNodes, t.From.Node)
	}
	writerIsSilent := p.w.Status.Writer != "" && !p.pod.hasReport
	awaitsRelease := writerIsSilent && !p.node.isLost()
	switch {
	case awaitsRelease, p.reply == inquiry.Asked, p.lagsBehindReport(), hasPendingRequest(p.head):
		p.poll.expects = expectsChange
	case writerIsSilent, p.reply == inquiry.Missing:
		p.poll.expects = expectsLostWriter
	case p.poll.loss != "", len(p.poll.lostNodes) > 0:
		p.poll.expects = expectsRecovery
	}
}

// conclude sets the condition Ready, and the time of the next reconcile.
func (p *planner) conclude() {
	w := p.w
	problem, isProblem := errors.AsType[*access.Problem](errors.Join(p.blockers...))
	p.retryErr = errors.Join(slices.DeleteFunc(p.blockers, catalog.IsProblem)...)
	switch {
	case isProblem:
		isNew := problem.Reason != w.ReadyCondition().Reason
		if code := catalog.CodeOf(problem.Reason); code != "" && isNew {
			p.auditRecords = append(p.auditRecords, catalog.RefusalRecord(w, code))
		}
		p.setCondition(v1alpha1.ConditionReady, metav1.ConditionFalse, problem.Reason, problem.Message)
	case p.retryErr != nil:
		p.setCondition(v1alpha1.ConditionReady, metav1.ConditionFalse, v1alpha1.ReasonInProgress, "retrying after an error: "+p.retryErr.Error())
	case p.isMountFailing():
		p.setCondition(v1alpha1.ConditionReady, metav1.ConditionFalse, p.failedMount.Reason, p.describeFailedMount())
	case w.Status.Writer != "":
		p.setCondition(v1alpha1.ConditionReady, metav1.ConditionTrue, v1alpha1.ReasonMounted, describeWriter(w)+" has the workspace")
	default:
		p.setCondition(v1alpha1.ConditionReady, metav1.ConditionTrue, v1alpha1.ReasonAvailable, p.idle.describe())
	}
	// The save request of a workspace that cannot be prepared would wait until a user corrects the workspace.
	ready := w.ReadyCondition()
	isRefused := !w.Prepared() && v1alpha1.Explain(ready.Reason).State == v1alpha1.MountFailed
	if isRefused && hasSaveRequest(w) {
		failSaveRequest(w, w.Spec.SaveRequest, fmt.Sprintf("the workspace has never been ready: %s: %s", ready.Reason, ready.Message))
	}
	p.requeueAfter = p.nextReconcile()
}

// nextReconcile returns when to reconcile without an event, or 0 for never.
func (p *planner) nextReconcile() time.Duration {
	ready := p.w.ReadyCondition()
	saved := savedCondition(p.w)
	waitsForWriter := ready.Reason == v1alpha1.ReasonTerminating && p.w.Status.Writer != ""
	waitsForMount := ready.Reason == p.failedMount.Reason // its MountBinding causes an event
	isBlocked := ready.Status != metav1.ConditionTrue && !waitsForWriter && !waitsForMount
	blockedFor := p.now.Sub(ready.LastTransitionTime.Time)
	switch {
	case isBlocked && v1alpha1.Explain(ready.Reason).State == v1alpha1.MountPending:
		return slowBackoff(blockedFor)
	case isBlocked: // neither a changed policy, nor freed space, nor a repaired store causes an event
		return max(workers.RetryInterval, slowBackoff(blockedFor))
	case p.pod.isUnwatched:
		return workers.RetryInterval
	case hasPendingRequest(p.head), p.promotionWaits: // it may time out
		return workers.RetryInterval
	case saved.Status == metav1.ConditionUnknown: // it becomes overdue
		return max(overdueAfter-p.now.Sub(saved.LastTransitionTime.Time), time.Second)
	case saved.Status == metav1.ConditionFalse && hasSaveRequest(p.w): // the request may time out
		return workers.RetryInterval
	}
	return 0
}

// slowBackoff returns when to look again at a wait that has lasted so long, and may last for days. Each look reads the store.
func slowBackoff(waited time.Duration) time.Duration {
	if waited >= overdueAfter {
		return time.Minute
	}
	return workers.Backoff(waited)
}

func describeWriter(w *v1alpha1.Workspace) string {
	return fmt.Sprintf("the Pod %s on the node %s", w.Status.PodName, w.Status.NodeName)
}

func takeoverHint(w *v1alpha1.Workspace) string {
	return "if that node is lost, delete the Node, or set spec.takeover to " + w.Status.Writer
}
