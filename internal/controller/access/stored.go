package access

import (
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

// Problem is an error with a reason and a message for an object's status. The State in v1alpha1.Explain(Reason) shows
// whether it is a failure or only a wait.
type Problem struct{ Reason, Message string }

// Problemf returns a *Problem.
func Problemf(reason, format string, args ...any) error {
	return &Problem{reason, fmt.Sprintf(format, args...)}
}

// Refused returns a refusal as a *Problem, or nil.
func Refused(r *grant.Refusal) error {
	if r == nil {
		return nil
	}
	return &Problem{v1alpha1.ReasonOf(r.Code), r.Message}
}

// Error returns the message.
func (p *Problem) Error() string { return p.Message }

// CheckSnapshot returns a *Problem unless the named snapshot is stored. s is nil or empty if it does not exist.
func CheckSnapshot(name string, s *v1alpha1.MountSnapshot) error {
	switch {
	case s == nil || s.UID == "" || s.DeletionTimestamp != nil:
		return Problemf(v1alpha1.ReasonSnapshotNotFound, "the MountSnapshot %s does not exist in this namespace", name)
	case decode.Problem(s) != "":
		return Problemf(v1alpha1.ReasonSnapshotRefused, "%s", decode.Problem(s))
	case s.ReadyCondition().Reason == v1alpha1.ReasonStoreUnavailable:
		return Problemf(v1alpha1.ReasonSnapshotNotReady, "the MountSnapshot %s is not ready yet: %s", name, s.ReadyCondition().Message)
	case s.ReadyCondition().Reason == v1alpha1.ReasonAdoptionNotAllowed:
		return Problemf(v1alpha1.ReasonAdoptionNotAllowed, "the MountSnapshot %s is not ready: %s", name, s.ReadyCondition().Message)
	case !s.Done():
		return Problemf(v1alpha1.ReasonSnapshotNotReady, "the MountSnapshot %s is not ready yet", name)
	case s.ReadyCondition().Status != metav1.ConditionTrue || s.Status.Base == nil:
		return Problemf(v1alpha1.ReasonSnapshotRefused, "the MountSnapshot %s has failed (%s): delete it and create it again", name, s.ReadyCondition().Reason)
	}
	return nil
}

// CheckWorkspace returns a *Problem unless the named workspace is prepared; it may be terminating. w is nil or empty if
// it does not exist.
func CheckWorkspace(name string, w *v1alpha1.Workspace) error {
	switch {
	case w == nil || w.UID == "" || w.Status.Abandoned:
		return Problemf(v1alpha1.ReasonWorkspaceNotFound, "the Workspace %s does not exist in this namespace", name)
	case decode.Problem(w) != "":
		return Problemf(v1alpha1.ReasonUndecodable, "%s", decode.Problem(w))
	case w.Prepared():
		return nil
	case v1alpha1.Explain(w.ReadyCondition().Reason).State == v1alpha1.MountFailed, w.ReadyCondition().Reason == v1alpha1.ReasonStoreUnavailable:
		return Problemf(w.ReadyCondition().Reason, "the Workspace %s is not ready: %s", name, w.ReadyCondition().Message)
	}
	return Problemf(v1alpha1.ReasonWorkspaceNotReady, "the Workspace %s is not ready yet: `kubectl describe workspace %[1]s` says why", name)
}

// CheckRelative returns a *Problem unless an object with the access a may fork or promote the named workspace. Only its
// owner may, under its own policy: a fork pins its history, and keeps the setuid bits that a snapshot loses. w is empty if
// it does not exist.
func CheckRelative(a v1alpha1.Access, name string, w *v1alpha1.Workspace) error {
	switch {
	case w.UID == "", decode.Problem(w) != "":
	case a.UserID() != w.Spec.UserID():
		return Problemf(v1alpha1.ReasonPolicyDenied, "the Workspace %s belongs to another user, who alone can fork or promote it: start from a snapshot of it", name)
	case a.PolicyName() != w.Spec.PolicyName():
		return Problemf(v1alpha1.ReasonPolicyDenied, "the Workspace %s can be forked or promoted only under its own MountPolicy, %s", name, w.Spec.PolicyName())
	case w.DeletionTimestamp != nil:
		return Problemf(v1alpha1.ReasonTerminating, "the Workspace %s is being deleted", name)
	}
	return CheckWorkspace(name, w)
}

// CheckRetainedPolicy returns a *Problem if an object with the access a may not adopt its owner's retained data, because
// that is another policy's. A service may change and purge only what its own policy has, and an adoption would make the
// data that. An author has those rights under any policy.
func CheckRetainedPolicy(name string, owner v1alpha1.RetainedOwner, a v1alpha1.Access) error {
	if owner.Author || owner.Policy == a.PolicyName() {
		return nil
	}
	return Problemf(v1alpha1.ReasonRetainedDataConflict,
		"the retained data of %s belongs to the MountPolicy %s: use that policy to get it back or to purge it, or choose another name", name, owner.Policy)
}
