package v1alpha1

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// AsleepLabel marks the MountBinding of a sleeping sandbox. The controller sets it, and no controller watches an object
// that has it, so sleeping sandboxes cost neither memory nor time at a restart. A write that wakes or ends the sandbox
// must remove the label.
const AsleepLabel = "mounts.datalayer.io/asleep"

// NotAsleep is the label selector for all MountBindings except those of sleeping sandboxes.
const NotAsleep = "!" + AsleepLabel

// SandboxName returns the name of the user's sandbox whose workdir is the Workspace with this name. All calls for one
// workspace thus meet in one object.
func SandboxName(a Access, workspace string) string {
	user := a.User
	if a.Author != nil {
		user = ""
	}
	// Names.to_claim in python/src/node_mounts/_object_names.py derives the same name.
	return fmt.Sprintf("workspace-%.16x", sha256.Sum256([]byte(a.PolicyName()+"/"+workspace+"/"+user)))
}

// SandboxEnd says which temporary workspaces are purged when a sandbox ends.
//
// +kubebuilder:validation:Enum=PurgeTemporary;PurgeCreated
type SandboxEnd string

// The values of [SandboxSpec.End].
const (
	PurgeTemporary SandboxEnd = "PurgeTemporary"
	PurgeCreated   SandboxEnd = "PurgeCreated"
)

// VariableValue is the value of an environment variable. Admission limits the size of the whole spec.
//
// +kubebuilder:validation:MaxLength=131072
type VariableValue = string

// SandboxSpec describes a sandbox: a Pod from a warm pool, with the mounts of its MountBinding. The object outlives that
// Pod. Its labels are copied to each SandboxClaim. A change of the pool or of the Pod's options applies to the next Pod.
//
// +kubebuilder:validation:XValidation:rule=`!has(oldSelf.end) || has(self.end)`,message="cannot be withdrawn",fieldPath=".end"
// +kubebuilder:validation:XValidation:rule=`!has(self.idleTimeoutSeconds) || !has(self.volumeClaimTemplates)`,message="sleep would delete the claim's volumes: mount a workspace or a PersistentVolumeClaim instead",fieldPath=".volumeClaimTemplates"
type SandboxSpec struct {
	// pool is the name of a SandboxWarmPool in this namespace.
	//
	// +required
	Pool ObjectName `json:"pool,omitempty"`
	// workdir is the target in which commands start. The sandbox can sleep only if that is a workspace, and it ends when
	// that workspace is deleted.
	//
	// +optional
	Workdir Target `json:"workdir,omitempty"`
	// wakeRequest is a counter. Increase it to get a new Pod, which replaces a running one. The same write must remove
	// the label mounts.datalayer.io/asleep, and awakeUntil must be in the future.
	//
	// +kubebuilder:validation:XValidation:rule=`self >= oldSelf`,message="cannot decrease"
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	WakeRequest int64 `json:"wakeRequest,omitempty"`
	// awakeUntil is when the sandbox falls asleep or, without idleTimeoutSeconds, ends. A client postpones it while the
	// sandbox is in use. Remove the field to suspend the sandbox.
	//
	// +optional
	AwakeUntil *metav1.Time `json:"awakeUntil,omitempty"`
	// idleTimeoutSeconds is for how long each use keeps the sandbox awake. Such a sandbox may mount no plain copy.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	IdleTimeoutSeconds int32 `json:"idleTimeoutSeconds,omitempty"`
	// end ends the sandbox. The controller waits for the final saves, and then deletes this object. With PurgeTemporary,
	// it first purges the user's temporary workspaces that no other Pod needs. With PurgeCreated, it purges only those
	// that the sandbox has created.
	//
	// +optional
	End SandboxEnd `json:"end,omitempty"`

	// home configures the workspace in which a sandbox with idleTimeoutSeconds keeps its $HOME. The controller creates it,
	// and mounts it at the target "agent", unless the Pod has a root filesystem or another mount there.
	//
	// +optional
	Home SandboxHome `json:"home,omitzero"`
	// podLabels are added to the Pod.
	//
	// +kubebuilder:validation:MinProperties=1
	// +kubebuilder:validation:MaxProperties=64
	// +optional
	PodLabels map[string]string `json:"podLabels,omitempty"`
	// podAnnotations are added to the Pod.
	//
	// +kubebuilder:validation:MinProperties=1
	// +kubebuilder:validation:MaxProperties=64
	// +optional
	PodAnnotations map[string]string `json:"podAnnotations,omitempty"`
	// env sets variables in the Pod, which is then not a warm one. All who may read this object see the values, so mount a
	// Secret for keys.
	//
	// +kubebuilder:validation:MaxItems=256
	// +listType=atomic
	// +optional
	Env []SandboxVariable `json:"env,omitempty"`
	// volumeClaimTemplates is that field of a SandboxClaim, as JSON. The Pod is then not a warm one, and the sandbox cannot
	// sleep, because the volumes are deleted with the claim.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=16384
	// +optional
	VolumeClaimTemplates string `json:"volumeClaimTemplates,omitempty"`
}

// SandboxVariable is an environment variable of a sandbox's Pod.
type SandboxVariable struct {
	// name is the variable's name.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=1024
	// +required
	Name string `json:"name,omitempty"`
	// value is the variable's value.
	//
	// +optional
	Value VariableValue `json:"value"`
}

// IdleTimeout returns idleTimeoutSeconds as a duration, which is 0 if the field is not set.
func (s *SandboxSpec) IdleTimeout() time.Duration {
	return time.Duration(s.IdleTimeoutSeconds) * time.Second
}

// SandboxPhase is the stage of a sandbox's life.
//
// +kubebuilder:validation:Enum=Starting;Running;Failed;Replacing;Stopping;Asleep;Ending
type SandboxPhase string

// The phases of a sandbox. In the last four, the controller deletes its claim, whatever a client writes afterwards.
const (
	SandboxStarting  SandboxPhase = "Starting"
	SandboxRunning   SandboxPhase = "Running"
	SandboxFailed    SandboxPhase = "Failed"
	SandboxReplacing SandboxPhase = "Replacing"
	SandboxStopping  SandboxPhase = "Stopping"
	SandboxAsleep    SandboxPhase = "Asleep"
	SandboxEnding    SandboxPhase = "Ending"
)

// SandboxStatus is the observed state of a sandbox.
type SandboxStatus struct {
	// phase is Starting until the Pod is ready and has all mounts, and then Running. It is Failed while that Pod has ended
	// or is suspended. Replacing precedes the next Pod. Stopping waits for the final saves, and is followed by Asleep.
	// Ending is followed by the deletion of this object.
	//
	// +required
	Phase SandboxPhase `json:"phase,omitempty"`
	// since is when the phase began, or when a starting sandbox got its claim.
	//
	// +required
	Since metav1.MicroTime `json:"since,omitzero"`
	// wakeRequest is the spec.sandbox.wakeRequest that the phase refers to.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	WakeRequest int64 `json:"wakeRequest,omitempty"`
	// failure is why the last start has failed, or why the phase is Failed. While the sandbox is Starting, it is a failure
	// that may still clear. The next wake clears it.
	//
	// +optional
	Failure SandboxFailure `json:"failure,omitzero"`
	// hasRun is true once the sandbox has been Running. Until then, a failed start deletes the object after a minute.
	//
	// +optional
	HasRun bool `json:"hasRun,omitzero"`
	// cannotSleep says which files a running sandbox would lose by sleeping. While it is set, a suspension is refused.
	//
	// +optional
	CannotSleep Text `json:"cannotSleep,omitempty"`
	// home is the name of the Workspace that keeps $HOME, and is mounted unless spec.mounts has the target "agent".
	//
	// +optional
	Home Text `json:"home,omitempty"`
	// homeSize is spec.sandbox.home.size as of the last wake.
	//
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +kubebuilder:validation:Pattern=`^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$`
	// +optional
	HomeSize *resource.Quantity `json:"homeSize,omitempty"`
	// name is the name of agent-sandbox's Sandbox object.
	//
	// +optional
	Name Text `json:"name,omitempty"`
	// podName is the name of the sandbox's last Pod.
	//
	// +optional
	PodName Text `json:"podName,omitempty"`
	// podUID is the UID of the Pod in podName.
	//
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +optional
	PodUID types.UID `json:"podUID,omitempty"`
	// nodeName is the node of the Pod in podName.
	//
	// +optional
	NodeName Text `json:"nodeName,omitempty"`
	// moves is how many Pods the present start has left, because they were not ready or their node could not mount.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=100
	// +optional
	Moves int32 `json:"moves,omitempty"`
	// avoided is a node on which a start has failed.
	//
	// +optional
	Avoided AvoidedNode `json:"avoided,omitzero"`
}

// SandboxFailure is why a sandbox has no working Pod.
type SandboxFailure struct {
	// reason is the machine-readable cause, such as PolicyDenied or PoolNotFound.
	//
	// +required
	Reason Text `json:"reason,omitempty"`
	// message is a human-readable explanation.
	//
	// +optional
	Message Text `json:"message,omitempty"`
	// target is the mount that has failed, if any.
	//
	// +optional
	Target Text `json:"target,omitempty"`
	// since is when the failure first occurred.
	//
	// +required
	Since metav1.MicroTime `json:"since,omitzero"`
}

// AvoidedNode is a node that a sandbox gets only if no other has a warm Pod.
type AvoidedNode struct {
	// name is the node's name.
	//
	// +required
	Name Text `json:"name,omitempty"`
	// until is when the node is used again.
	//
	// +required
	Until metav1.Time `json:"until,omitzero"`
}

// Workdir returns the name of the Workspace that is a sandbox's workdir, or "" if it has none.
func (o *MountBinding) Workdir() string {
	if o.Spec.Sandbox == nil {
		return ""
	}
	i := slices.IndexFunc(o.Spec.Mounts, func(m Mount) bool { return m.Target == o.Spec.Sandbox.Workdir && m.Workspace != nil })
	if i < 0 {
		return ""
	}
	return o.Spec.Mounts[i].Workspace.Name
}

// HasWakeRequest reports whether the controller has yet to act on spec.sandbox.wakeRequest.
func (o *MountBinding) HasWakeRequest() bool {
	return o.Spec.Sandbox != nil && o.Spec.Sandbox.WakeRequest > o.Status.Sandbox.WakeRequest
}

// IsEnding reports whether the object is a sandbox that can no longer wake.
func (o *MountBinding) IsEnding() bool {
	if o.Spec.Sandbox == nil {
		return false
	}
	return o.Spec.Sandbox.End != "" || o.Status.Sandbox.Phase == SandboxEnding || o.DeletionTimestamp != nil
}

// IsAwake reports whether the object is a sandbox that is running, or is getting a Pod. Once awakeUntil has passed, it is
// still true until the controller has acted, because a renewal can come first.
func (o *MountBinding) IsAwake() bool {
	if o.Spec.Sandbox == nil || o.Spec.Sandbox.AwakeUntil == nil || o.IsEnding() {
		return false
	}
	return o.HasWakeRequest() || slices.Contains([]SandboxPhase{SandboxReplacing, SandboxStarting, SandboxRunning}, o.Status.Sandbox.Phase)
}
