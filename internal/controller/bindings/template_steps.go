package bindings

import (
	"cmp"
	"fmt"

	"k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// This file decides whether a mount creates, continues or replaces its workspace. It reads only the caches, and all
// its errors are of the type *access.Problem.

// templateStep is a write that brings a Workspace closer to a template. A replacement takes three: stepAbandon, then
// stepDelete once the workspace controller has made sure that no node has opened the workspace, then stepCreate.
type templateStep int

const (
	stepNone templateStep = iota // the template is applied
	stepCreate
	stepUpdate
	stepAbandon
	stepDelete
)

// nextStep returns the next step for a template that is not applied yet, or why none can be taken now. w is nil if the
// Workspace does not exist.
func (s *shared) nextStep(t template, w *v1alpha1.Workspace) (templateStep, error) {
	if _, err := s.usablePolicy(t.object); err != nil {
		return stepNone, err
	}
	switch {
	case t.object.Spec.Sandbox != nil && !t.object.IsAwake(): // the cleanup of a failed start would miss a new workspace
		return stepNone, waitingProblem("waiting for the sandbox to wake")
	case t.HomeOf != "" && !s.mayHaveHome(t, w):
		return stepNone, waitingProblem("waiting for the Workspace %s, to which $HOME belongs", t.HomeOf)
	case w == nil:
		return stepCreate, s.checkCreation(t)
	case decode.Problem(w) != "":
		return stepNone, access.CheckWorkspace(t.name, w)
	case w.Status.Abandoned && w.Spec.Abandon != w.UID: // a status alone must not cause a deletion
		return stepNone, access.CheckWorkspace(t.name, w)
	case w.Status.Abandoned && w.DeletionTimestamp == nil:
		return stepDelete, s.checkReplacement(t, w)
	case w.Status.Abandoned:
		return stepNone, waitingProblem("waiting for the Workspace %s to be replaced", t.name)
	case w.DeletionTimestamp != nil && t.HomeOf != "":
		return stepNone, waitingProblem("waiting for the deletion of the earlier $HOME: `kubectl describe workspace %s` says why", t.name)
	case w.DeletionTimestamp != nil:
		return stepNone, terminatingProblem(t.name)
	case w.IsExpiring(): // it may be too late to keep it, and the template would not be applied again
		return stepNone, waitingProblem("waiting for the idle Workspace %s to be kept, or deleted and created again", t.name)
	case w.AbandonRequested():
		return stepNone, refusalOrWait(w, "to be replaced")
	case !t.Continues(w.EffectiveSpec()):
		return stepAbandon, s.checkReplacement(t, w)
	case t.correctsDetail(w) && s.checkReplacement(t, w) == nil:
		return stepAbandon, nil
	case !equality.Semantic.DeepEqual(t.updatedSpec(w), w.Spec):
		return stepUpdate, s.checkUpdate(t, w)
	}
	return stepNone, nil
}

// templateProblem returns why a mount cannot have w, which may be nil, as its template asks.
func (s *shared) templateProblem(t template, w *v1alpha1.Workspace, progress templateProgress) error {
	if !progress.applied {
		step, err := s.nextStep(t, w)
		switch {
		case err != nil:
			return err
		case step == stepNone: // a resume does not wait for templateReconciler to find the same
		case progress.failure != nil:
			return progress.failure
		default:
			return waitingProblem("waiting for the controller to write the Workspace %s", t.name)
		}
	}
	switch {
	case w == nil:
		return access.Problemf(v1alpha1.ReasonWorkspaceNotFound, "the Workspace %s has been deleted: to create it again, repeat the call, or raise the template's attempt", t.name)
	case decode.Problem(w) != "":
		return access.CheckWorkspace(t.name, w)
	case !t.Continues(w.EffectiveSpec()):
		// Another user may have taken the name since the template was applied, and the message shows the base.
		if err := t.checkOwner(w); err != nil {
			return err
		}
		if t.mayPrecedeMove(w) {
			return nil
		}
		return t.conflictWith(w)
	case t.awaitsBudget(w):
		return refusalOrWait(w, "to get its history budget")
	case !w.Prepared() || !isLarger(t.Size, w.Status.Size):
		return nil
	case isLarger(t.Size, w.Spec.Size):
		return access.Problemf(v1alpha1.ReasonWorkspaceConflict, "the size of the Workspace %s has been lowered since the template asked for %s", t.name, t.Size)
	}
	return refusalOrWait(w, "to grow")
}

// mayPrecedeMove reports whether an applied template names a tag, and w has been given a digest since. That is how its
// owner moves the image, which must also help a MountBinding that is waiting for the old registry.
func (t template) mayPrecedeMove(w *v1alpha1.Workspace) bool {
	namesTag := t.Image != nil && grant.ImageDigest(t.Image.Reference) == ""
	namesDigest := w.Spec.Image != nil && grant.ImageDigest(w.Spec.Image.Reference) != ""
	return namesTag && namesDigest && w.Opened() && t.Temporary == w.Spec.IsTemporary()
}

// awaitsBudget reports whether the template has given w a history budget that the workspace controller has not accepted.
func (t template) awaitsBudget(w *v1alpha1.Workspace) bool {
	budget := t.History.BudgetBytes()
	isRequested := budget != 0 && budget == w.Spec.History.BudgetBytes()
	isAccepted := budget == w.Status.HistoryBytes || w.ReadyCondition().Status == metav1.ConditionTrue
	return isRequested && w.Prepared() && !isAccepted
}

// correctsDetail reports whether the template, which continues w, differs from the one that created w in a way that may
// have kept a node from opening it: a size did not fit, a digest was wrong, or a forced push has removed a commit.
func (t template) correctsDetail(w *v1alpha1.Workspace) bool {
	describesBase := t.HasBase() || w.Spec.StartsEmpty()
	if !w.Spec.FromTemplate || !describesBase {
		return false
	}
	isSmaller := t.Size != nil && isLarger(w.Status.Size, t.Size)
	hasOtherCommit := t.Git != nil && t.Git.Commit != w.Spec.Git.Commit
	hasOtherImage := t.Image != nil && *t.Image != *w.Spec.Image
	return isSmaller || hasOtherCommit || hasOtherImage
}

// updatedSpec returns the spec of w, which the template continues, with the template's settings.
func (t template) updatedSpec(w *v1alpha1.Workspace) v1alpha1.WorkspaceSpec {
	spec := *w.Spec.DeepCopy()
	t.applySettings(&spec)
	if isRefused(w) && !w.Prepared() { // another policy may have higher limits
		spec.Policy = t.object.Spec.Policy
	}
	// Adopted data keeps its size, which may be larger than the one in the spec.
	keepsAdoptedSize := isLarger(w.Status.Size, spec.Size) && !isLarger(t.Size, w.Status.Size)
	switch {
	case t.Size == nil, keepsAdoptedSize:
	case isLarger(t.Size, cmp.Or(spec.Size, w.Status.Size)):
		spec.Size = t.Size
	case isRefused(w) && isLarger(t.Size, w.Status.Size): // a smaller size replaces the refused one
		spec.Size = t.Size
	case isRefused(w) && isLarger(spec.Size, w.Status.Size): // the refused growth is withdrawn
		spec.Size = w.Status.Size
	}
	return spec
}

// checkCreation returns a problem unless the template describes a workspace that its policy allows. The workspace
// controller checks the policy again, but its refusal would leave an object behind.
func (s *shared) checkCreation(t template) error {
	if !t.CanCreate() {
		return access.CheckWorkspace(t.name, nil)
	}
	// Admission has checked the policy in a derived name, but cannot compute the hash of the user.
	ownPrefix := objectname.Prefix(t.object.Spec.PolicyName(), t.object.Spec.User)
	if prefix, _ := objectname.Split(t.name); prefix != "" && prefix != ownPrefix {
		return access.Problemf(v1alpha1.ReasonPolicyDenied, "the name `%s` is reserved for another user: choose another name", t.name)
	}
	if err := s.checkRetainedPolicy(t); err != nil {
		return err
	}
	// Retained data has its own commit and base snapshot. The workspace controller checks the policy when it is adopted.
	if s.continuedSpec(t) != nil {
		return nil
	}
	if t.Git != nil && t.Git.Commit == v1alpha1.UnresolvedCommit {
		return access.Problemf(v1alpha1.ReasonWorkspaceNotFound, "the Workspace %s cannot be created without a commit: repeat the call, or set git.commit", t.name)
	}
	if t.Fork != nil {
		return s.checkFork(t)
	}
	if t.Snapshot == nil {
		planned := &v1alpha1.Workspace{
			ObjectMeta: metav1.ObjectMeta{Namespace: t.object.Namespace, Name: t.name},
			Spec:       t.Spec(t.object.Spec.Access),
		}
		return s.checkPolicy(t, planned)
	}
	base := s.cachedSnapshot(t.object.Namespace, t.Snapshot.Name)
	if err := access.CheckSnapshot(t.Snapshot.Name, base); err != nil {
		return err
	}
	return s.checkPolicy(t, base)
}

// checkFork returns a problem if the cache shows that the template may not fork its origin. No event of the origin reaches
// the template, so one that is missing or not ready is left to the workspace controller.
func (s *shared) checkFork(t template) error {
	origin := s.cachedWorkspace(t.object.Namespace, t.Fork.Workspace)
	if origin == nil || !origin.Prepared() || origin.DeletionTimestamp != nil {
		return nil
	}
	if err := access.CheckRelative(t.object.Spec.Access, origin.Name, origin); err != nil {
		return err
	}
	return s.checkPolicy(t, origin)
}

// checkReplacement returns a problem unless w may be deleted, and then created from the template.
func (s *shared) checkReplacement(t template, w *v1alpha1.Workspace) error {
	if err := t.checkOwner(w); err != nil {
		return err
	}
	if !w.Status.Abandoned && s.mayHaveData(w) {
		return t.conflictWith(w)
	}
	return s.checkCreation(t)
}

// mayHaveData reports whether deleting w could lose files: a node has opened it, it has adopted them or waits for
// them to be restored, or it has the only copy of its base.
func (s *shared) mayHaveData(w *v1alpha1.Workspace) bool {
	if w.Opened() || w.ReadyCondition().Reason == v1alpha1.ReasonRetainedDataNotFound {
		return true
	}
	if !w.Spec.InheritsBase() || !w.Prepared() {
		return false
	}
	if w.Spec.Fork != nil { // only its pin may keep the checkpoint
		return true
	}
	base := s.cachedSnapshot(w.Namespace, w.Spec.Snapshot.Name)
	return access.CheckSnapshot(w.Spec.Snapshot.Name, base) != nil || base.ContentRef() != w.Status.Snapshot.Ref
}

// checkUpdate returns a problem unless w may get the template's settings.
func (s *shared) checkUpdate(t template, w *v1alpha1.Workspace) error {
	if err := t.checkOwner(w); err != nil {
		return err
	}
	if !w.Prepared() { // its base is not known yet, so only the workspace controller can check it
		return nil
	}
	// The size and the budget that w has already need no permission, because the policy may have been lowered since.
	t.WorkspaceTemplate = t.DeepCopy()
	if !isLarger(t.Size, w.Status.Size) {
		t.Size = nil
	}
	if t.History.BudgetBytes() <= w.Status.HistoryBytes {
		t.History.Budget = nil
	}
	updated := *w
	if t.Relocate(&updated.Spec) {
		updated.Status.Base = nil // the policy need not allow the old location any more
	}
	return s.checkPolicy(t, &updated)
}

// checkOwner returns a problem unless admission would let the writer of the MountBinding change and delete w. A rule's
// workspaceNames shares a workspace only for mounting.
func (t template) checkOwner(w *v1alpha1.Workspace) error {
	writer := t.object.Spec.Access
	if writer.UserID() != w.Spec.UserID() {
		return access.Problemf(v1alpha1.ReasonPolicyDenied, "the Workspace %s belongs to another user: choose another name", t.name)
	}
	// All that is known of a service is that it may delegate the MountBinding's policy.
	if writer.Author == nil && writer.PolicyName() != w.Spec.PolicyName() {
		return access.Problemf(v1alpha1.ReasonPolicyDenied, "the Workspace %s can be changed only under its own MountPolicy, %s", t.name, w.Spec.PolicyName())
	}
	return nil
}

// checkPolicy returns a problem unless the policy allows a copy of base, a MountSnapshot or a Workspace, with the
// template's size and history budget.
func (s *shared) checkPolicy(t template, base any) error {
	p, err := s.usablePolicy(t.object)
	if err != nil {
		return err
	}
	var size int64
	if t.Size != nil {
		size = t.Size.Value()
	}
	_, refusal := policy.CheckCopy(p, t.object.Spec.Access, base, size, t.History.BudgetBytes())
	return access.Refused(refusal)
}

// usablePolicy returns an object's policy, once it is certain that the object may use it.
func (s *shared) usablePolicy(o *v1alpha1.MountBinding) (*v1alpha1.MountPolicy, error) {
	permission := s.permissionOf(o)
	if permission.denial != nil {
		return nil, access.Refused(permission.denial)
	}
	if permission.pending != "" {
		return nil, waitingProblem("waiting for %s", permission.pending)
	}
	return permission.policy, nil
}

// isLarger reports whether a is set and exceeds b, for which nil counts as 0.
func isLarger(a, b *resource.Quantity) bool {
	if a == nil {
		return false
	}
	return b == nil || a.Value() > b.Value()
}

// isRefused reports whether the workspace controller has refused the current spec of w.
func isRefused(w *v1alpha1.Workspace) bool {
	return v1alpha1.Explain(w.ReadyCondition().Reason).State == v1alpha1.MountFailed
}

// refusalOrWait describes what the workspace controller has made of a change to w so far.
func refusalOrWait(w *v1alpha1.Workspace, change string) error {
	if ready := w.ReadyCondition(); isRefused(w) {
		return access.Problemf(ready.Reason, "the Workspace %s is not ready: %s", w.Name, ready.Message)
	}
	return waitingProblem("waiting for the Workspace %s %s: `kubectl describe workspace %[1]s` says why", w.Name, change)
}

func waitingProblem(format string, args ...any) error {
	return access.Problemf(v1alpha1.ReasonWorkspaceNotReady, format, args...)
}

func terminatingProblem(name string) error {
	return access.Problemf(v1alpha1.ReasonTerminating, "the Workspace %s is being deleted", name)
}

// conflictWith returns why the template does not continue w.
func (t template) conflictWith(w *v1alpha1.Workspace) error {
	if t.DiffersInLifetime(w.Spec) {
		return access.Problemf(v1alpha1.ReasonWorkspaceConflict, "the Workspace %s exists, and its setting temporary is %t, which cannot change: use the same, or only its name", w.Name, w.Spec.IsTemporary())
	}
	base := string(grant.KindEmpty)
	switch {
	case w.Spec.Git != nil:
		base = w.Spec.Git.URL + "@" + w.EffectiveSpec().Git.Commit
	case w.Spec.Image != nil && !w.Spec.InheritsBase():
		base = w.EffectiveSpec().Image.Reference
	case w.Spec.Fork != nil:
		base = fmt.Sprintf("the checkpoint %d of the workspace %s", w.Spec.Fork.Checkpoint, w.Spec.Fork.Workspace)
	case w.Spec.Snapshot != nil:
		base = "the snapshot " + w.Spec.Snapshot.Name
	}
	return access.Problemf(v1alpha1.ReasonWorkspaceConflict, "the Workspace %s exists with another base: %s", w.Name, base)
}
