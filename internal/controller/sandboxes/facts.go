// Package sandboxes gets, places, replaces and ends the Pods of MountBindings that have spec.sandbox.
//
// A reconcile reads the [Facts], computes the status and the actions in a pure function (plan*.go), and carries those
// out (controller.go). A new claim precedes the status that records it. Every other action follows a status that is
// known to be stored, so a renewal that the API server has accepted cannot lose against an expiry.
//
// docs/design/tenancy.md#conversations has the reasons, and testdata/scenarios the cases.
package sandboxes

import (
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// Facts are what a plan is based on. They must not be modified.
type Facts struct {
	// Object is the sandbox with its stored status.
	Object *v1alpha1.MountBinding
	// Mounts is the status that the object would have now without spec.sandbox.
	Mounts v1alpha1.MountBindingStatus
	// Pod is that of the claim in the status. It is nil if there is none yet, or if it lacks the gateway's label.
	Pod *Pod
	// Workspaces are those in the spec that exist.
	Workspaces []Workspace
	// IsSynced is false until claims and workspaces have been listed, which they never are without agent-sandbox.
	IsSynced bool

	// Controller adds the rest.
	now       time.Time
	claim     metav1.Object           // has the object's name; nil if none has
	objection v1alpha1.SandboxFailure // why the sandbox may not get a claim, or not yet
	warm      []WarmPod               // of the pool, that no claim has named
}

// Pod is a sandbox's Pod.
type Pod struct {
	*corev1.Pod
	// PlainCopies are the targets of the mounted copies that are no workspaces, whichever object has granted them.
	PlainCopies []string
}

// Workspace is one that a sandbox mounts.
type Workspace struct {
	*v1alpha1.Workspace
	Target string
	// IsShared is true if another MountBinding, which is neither asleep nor ending, names the workspace too.
	IsShared bool
}

// KeepsPod reports whether a sandbox's spec is meant for the Pod of its present claim.
func KeepsPod(o *v1alpha1.MountBinding) bool {
	return !o.HasWakeRequest() && !o.IsEnding() && keepsClaim(o.Status.Sandbox.Phase)
}

func keepsClaim(phase v1alpha1.SandboxPhase) bool {
	return slices.Contains([]v1alpha1.SandboxPhase{v1alpha1.SandboxStarting, v1alpha1.SandboxRunning, v1alpha1.SandboxFailed}, phase)
}

// Advances reports whether a status has something that the next plan for o depends on, so that it must be stored at once.
func Advances(o *v1alpha1.MountBinding, next v1alpha1.MountBindingStatus) bool {
	if o.Spec.Sandbox == nil {
		return false
	}
	before, after := o.Status.Sandbox, next.Sandbox
	isSameStage := before.Phase == after.Phase && before.WakeRequest == after.WakeRequest && o.Status.Claim == next.Claim
	return !isSameStage || before.Failure.Reason != after.Failure.Reason || before.Home != after.Home
}

// mayNeedClaim reports whether a plan can end with a new claim.
func (f Facts) mayNeedClaim() bool {
	return f.Object.IsAwake() && f.claim == nil
}

// workdir returns the workspace that is the workdir, or nil.
func (f Facts) workdir() *Workspace {
	i := slices.IndexFunc(f.Workspaces, func(w Workspace) bool { return w.Target == f.Object.Spec.Sandbox.Workdir })
	if i < 0 {
		return nil
	}
	return &f.Workspaces[i]
}
