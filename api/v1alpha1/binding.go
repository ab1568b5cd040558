package v1alpha1

import (
	"fmt"
	"strings"

	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/grant"
)

// MountBinding mounts directories into running Pods. Removing a mount, or deleting the object, only unmounts: a
// writable copy keeps its changes until it is discarded or its Pod ends. With spec.sandbox, the object is a sandbox, and
// the controller also gets and ends its Pods.
//
// +kubebuilder:object:root=true
// +kubebuilder:subresource:status
// +kubebuilder:resource:shortName=mb
// +kubebuilder:selectablefield:JSONPath=`.spec.user`
// +kubebuilder:selectablefield:JSONPath=`.spec.author.name`
// +kubebuilder:printcolumn:name=Ready,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].status`
// +kubebuilder:printcolumn:name=Reason,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].reason`
// +kubebuilder:printcolumn:name=Pods,type=string,JSONPath=`.status.summary`
// +kubebuilder:printcolumn:name=Policy,type=string,JSONPath=`.spec.policy`
// +kubebuilder:printcolumn:name=Author,type=string,priority=1,JSONPath=`.spec.author.name`
// +kubebuilder:printcolumn:name=Message,type=string,priority=1,JSONPath=`.status.conditions[?(@.type=="Ready")].message`
// +kubebuilder:printcolumn:name=Age,type=date,JSONPath=`.metadata.creationTimestamp`
// +kubebuilder:validation:XValidation:rule=`size(self.metadata.name) <= 100`,message="metadata.name may have at most 100 characters"
// +kubebuilder:validation:XValidation:rule=`!has(self.spec.sandbox) || has(self.spec.pods.sandboxClaim) && self.spec.pods.sandboxClaim == self.metadata.name`,message="must be the object's own name, because the controller creates that claim",fieldPath=".spec.pods.sandboxClaim"
// +kubebuilder:validation:XValidation:rule=`!has(self.spec.sandbox) || has(self.spec.sandbox.awakeUntil) || !oldSelf.spec.?sandbox.?awakeUntil.hasValue() || !self.?status.?sandbox.?cannotSleep.hasValue()`,messageExpression=`"WorkspaceRequired: " + self.status.sandbox.cannotSleep`,fieldPath=".spec.sandbox.awakeUntil"
type MountBinding struct {
	metav1.TypeMeta `json:",inline"`
	// metadata is the standard object metadata.
	//
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// spec defines what to mount, and into which Pods.
	//
	// +required
	Spec MountBindingSpec `json:"spec,omitzero"`
	// status is the state of the mounts. It describes the current spec once the observedGeneration of the Ready
	// condition equals metadata.generation.
	//
	// +kubebuilder:default={conditions: {{type: "Ready", status: "Unknown", reason: "WaitingForController", message: "waiting for the controller, which runs if the chart has controller.enabled and serves this namespace", lastTransitionTime: "1970-01-01T00:00:00Z"}}}
	// +optional
	Status MountBindingStatus `json:"status,omitzero"`
}

// MountBindingList is a list of MountBindings.
//
// +kubebuilder:object:root=true
type MountBindingList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []MountBinding `json:"items"`
}

// OwnerLabel holds the UID of the Pod or SandboxClaim for which the CLI or a client library created a MountBinding.
// Clients use the label to find each other's bindings. Anyone can set it, so it does not prove ownership.
const OwnerLabel = "mounts.datalayer.io/owner-uid"

// OriginPrefix starts the "uid" of every grant entry that comes from a MountBinding.
const OriginPrefix = "mountbindings/"

// Origin returns "mountbindings/NAME", the "uid" of the object's grant entries, which appears in the audit log. The
// limit on the name makes it fit into the 128 bytes of that field.
func (o *MountBinding) Origin() string { return OriginPrefix + o.Name }

// OriginName returns the name of the MountBinding in an entry's "uid", or "" if the entry does not come from a
// MountBinding.
func OriginName(origin string) string {
	if name, ok := strings.CutPrefix(origin, OriginPrefix); ok {
		return name
	}
	return ""
}

// ReadyCondition returns the Ready condition. Its reason is ReasonWaitingForController until the status applies to
// the current spec.
func (o *MountBinding) ReadyCondition() metav1.Condition {
	return currentReady(o.Status.Conditions, o.Generation)
}

// currentReady returns the Ready condition if it describes this generation, and otherwise one that waits for the
// controller.
func currentReady(conditions []metav1.Condition, generation int64) metav1.Condition {
	waiting := metav1.Condition{Type: ConditionReady, Status: metav1.ConditionUnknown, Reason: ReasonWaitingForController}
	c := meta.FindStatusCondition(conditions, ConditionReady)
	if c == nil {
		return waiting
	}
	isDefault := c.Reason == ReasonWaitingForController // The CRD's default has no generation, but a helpful message.
	if c.ObservedGeneration == generation || isDefault {
		return *c
	}
	return waiting
}

// MountBindingSpec defines what to mount, and into which Pods.
//
// +kubebuilder:validation:XValidation:rule=`has(self.mounts) || has(self.attachments) || has(self.discard) || has(self.sandbox)`,message="at least one of mounts, attachments and discard is required"
// +kubebuilder:validation:XValidation:rule=`has(self.sandbox) == has(oldSelf.sandbox) && (!has(self.sandbox) || (has(self.user) ? has(oldSelf.user) && self.user == oldSelf.user : !has(oldSelf.user)) && self.policy == oldSelf.policy)`,message="cannot be added or removed, and its user and policy cannot change: create another object",fieldPath=".sandbox"
// +kubebuilder:validation:XValidation:rule=`!self.?sandbox.?idleTimeoutSeconds.hasValue() || !has(self.mounts) || !self.mounts.exists(m, has(m.copyOnWrite) || has(m.empty) || has(m.snapshot))`,message="WorkspaceRequired: the sandbox has an idle timeout, and sleep would lose a plain copy, which is not stored",fieldPath=".mounts"
// +kubebuilder:validation:XValidation:rule=`!has(self.author) || has(self.pods.uid) || has(self.sandbox)`,message="an object with an author needs pods.name and pods.uid, which kubectl get pod NAME -o jsonpath={.metadata.uid} prints",fieldPath=".pods.uid"
type MountBindingSpec struct {
	Access `json:",inline"`

	// pods selects the Pods, in this namespace, that receive the mounts.
	//
	// +required
	Pods PodSelector `json:"pods,omitzero"`
	// mounts are the directories to mount. An application that waits for one of them starts only when all are mounted.
	// With an empty list, the object is Ready once its earlier mounts are unmounted.
	//
	// +kubebuilder:validation:XValidation:rule=`self.all(a, self.all(b, !b.target.startsWith(a.target + '/')))`,message="a target must not be inside another target"
	// +kubebuilder:validation:MaxItems=32
	// +listType=map
	// +listMapKey=target
	// +optional
	Mounts []Mount `json:"mounts,omitempty"`
	// attachments are sources that users attached in the Contents service. A Pod counts as ready without an
	// attachment that cannot be mounted.
	//
	// +kubebuilder:validation:MinItems=1
	// +kubebuilder:validation:MaxItems=32
	// +listType=map
	// +listMapKey=uid
	// +optional
	Attachments []Attachment `json:"attachments,omitempty"`
	// discard lists the IDs of writable copies whose changes should be deleted. Find the IDs in status.mounts and
	// status.unmountedCopies. A mounted copy is replaced by a fresh copy with a new ID. An ID is ignored if its copy no
	// longer exists or belongs to another user.
	//
	// +kubebuilder:validation:MinItems=1
	// +kubebuilder:validation:MaxItems=64
	// +kubebuilder:validation:items:MaxLength=64
	// +kubebuilder:validation:items:Pattern=`^[0-9a-f]{16}$`
	// +listType=set
	// +optional
	Discard []string `json:"discard,omitempty"`
	// sandbox makes the controller claim a Pod for the mounts from a pool of agent-sandbox, and end that Pod.
	// pods.sandboxClaim must then be the name of this object.
	//
	// +optional
	Sandbox *SandboxSpec `json:"sandbox,omitempty"`
}

// PodSelector selects Pods by exactly one of name, selector and sandboxClaim.
//
// +kubebuilder:validation:XValidation:rule=`[has(self.name), has(self.selector), has(self.sandboxClaim)].exists_one(x, x)`,message="exactly one of name, selector and sandboxClaim is required"
// +kubebuilder:validation:XValidation:rule=`!has(self.uid) || has(self.name)`,message="uid requires name",fieldPath=".uid"
// +kubebuilder:validation:MinProperties=1
type PodSelector struct {
	// name selects the Pod with this name, even if it is created later or again. Once that is the Pod of a
	// SandboxClaim, only the Pods of that claim are selected.
	//
	// +optional
	Name ObjectName `json:"name,omitempty"`
	// uid restricts name to the Pod with this UID, so that a later Pod of the same name is not selected.
	//
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +optional
	UID types.UID `json:"uid,omitempty"`
	// selector selects all Pods with these labels.
	//
	// +kubebuilder:validation:XValidation:rule=`has(self.matchLabels) && size(self.matchLabels) > 0 || has(self.matchExpressions) && size(self.matchExpressions) > 0`,message="the selector must not be empty: it would select every Pod"
	// +kubebuilder:validation:XValidation:rule=`!has(self.matchExpressions) || self.matchExpressions.all(e, has(e.values) && size(e.values) > 0 ? e.operator == 'In' || e.operator == 'NotIn' : e.operator == 'Exists' || e.operator == 'DoesNotExist')`,message="an operator must be In or NotIn with values, or Exists or DoesNotExist without",fieldPath=".matchExpressions"
	// +optional
	Selector *metav1.LabelSelector `json:"selector,omitempty"`
	// sandboxClaim selects the Pod of this SandboxClaim (kubernetes-sigs/agent-sandbox), including its new Pod
	// after a suspend and resume. If the claim is deleted, a later claim of the same name is not selected.
	//
	// +optional
	SandboxClaim ObjectName `json:"sandboxClaim,omitempty"`
}

// Matches reports whether Name or Selector selects the Pod. It returns false for a SandboxClaim,
// which takes API requests to resolve.
func (p PodSelector) Matches(pod metav1.Object) bool {
	if p.Selector == nil {
		nameMatches := p.Name != "" && p.Name == pod.GetName()
		uidMatches := p.UID == "" || p.UID == pod.GetUID()
		return nameMatches && uidMatches
	}
	selector, err := metav1.LabelSelectorAsSelector(p.Selector)
	return err == nil && selector.Matches(labels.Set(pod.GetLabels()))
}

// Limits of a status. The API server refuses one that exceeds them.
const (
	MaxStatusMounts  = 128  // of MountBindingStatus.Mounts, and of each PodStatus.Targets
	MaxStatusPods    = 20   // of MountBindingStatus.Pods
	MaxStatusMessage = 1024 // in characters
)

// MountBindingStatus is the observed state of the mounts.
//
// +kubebuilder:validation:MinProperties=1
type MountBindingStatus struct {
	// conditions contains Ready, and may contain Saved and ChangesLost. Ready is true when every mount is mounted in
	// every selected Pod, and all unmounts, final saves and discards are complete. Otherwise its reason is the reason
	// of the first Pod in pods, or NoPods. Saved appears while a workspace's saves fail. ChangesLost appears while a
	// mount reports changesLost, until the loss is listed in the Workspace's spec.acceptLoss.
	//
	// +listType=map
	// +listMapKey=type
	// +kubebuilder:validation:MaxItems=8
	// +optional
	Conditions []metav1.Condition `json:"conditions,omitempty"`
	// mounts reports the state of each target. A removed target stays listed until it is unmounted. If several Pods are
	// selected, each entry describes the Pod that is furthest from ready.
	//
	// +kubebuilder:validation:MaxItems=128
	// +listType=atomic
	// +optional
	Mounts []MountStatus `json:"mounts,omitempty"`
	// workspaces lists the workspaces that the binding mounts. A removed workspace stays listed until its final save is
	// stored.
	//
	// +kubebuilder:validation:MaxItems=128
	// +listType=atomic
	// +optional
	Workspaces []WorkspaceMountStatus `json:"workspaces,omitempty"`
	// unmountedCopies lists the user's writable copies that were unmounted from the Pod and still hold their changes.
	// They take space until they are discarded. They are listed only if one Pod is selected.
	//
	// +kubebuilder:validation:MaxItems=64
	// +listType=atomic
	// +optional
	UnmountedCopies []CopyStatus `json:"unmountedCopies,omitempty"`
	// totalPods is the number of Pods that are selected, or in which a mount of this binding remains.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	TotalPods int32 `json:"totalPods,omitempty"`
	// readyPods is how many of the totalPods are ready.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	ReadyPods int32 `json:"readyPods,omitempty"`
	// summary is readyPods and totalPods for kubectl get, such as "2/3".
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=32
	// +optional
	Summary string `json:"summary,omitempty"`
	// pods reports the state of up to 20 Pods. Pods with a failure come first, followed by other Pods that are not
	// ready.
	//
	// +kubebuilder:validation:MaxItems=20
	// +listType=map
	// +listMapKey=name
	// +optional
	Pods []PodStatus `json:"pods,omitempty"`
	// claim is the SandboxClaim that the binding belongs to: the claim that owns it, or else the first claim that
	// spec.pods has selected by its name or by the name of its Pod. A later claim of that name gets no mounts. For a
	// sandbox, it is the claim that the controller has created last.
	//
	// +optional
	Claim BoundClaim `json:"claim,omitzero"`
	// sandbox is the state of spec.sandbox.
	//
	// +optional
	Sandbox SandboxStatus `json:"sandbox,omitzero"`
}

// BoundClaim identifies the only SandboxClaim whose Pods a MountBinding selects.
type BoundClaim struct {
	// name is the spec.pods.sandboxClaim or spec.pods.name that has selected the claim.
	//
	// +required
	Name ObjectName `json:"name,omitempty"`
	// uid is the UID of the claim.
	//
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +required
	UID types.UID `json:"uid,omitempty"`
}

// MountState is the progress of a mount.
//
// +kubebuilder:validation:Enum=Pending;Mounted;Failed;Skipped;Unmounting
type MountState string

// The states of a mount. Only Failed needs action from the user. A failed mount is still retried.
const (
	MountPending    MountState = "Pending"
	MountMounted    MountState = "Mounted"
	MountFailed     MountState = "Failed"
	MountSkipped    MountState = "Skipped"
	MountUnmounting MountState = "Unmounting"
)

// MountStatus is the state of one mount.
type MountStatus struct {
	// target is the mount's target.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=383
	// +required
	Target string `json:"target,omitempty"`
	// state is Pending, Mounted, Failed (until its cause is removed), Skipped (see the reason) or Unmounting.
	//
	// +required
	State MountState `json:"state,omitempty"`
	// reason is the machine-readable cause of the state, such as PolicyDenied or TargetTaken.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=128
	// +required
	Reason string `json:"reason,omitempty"`
	// message is a human-readable explanation of the state.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=1024
	// +optional
	Message string `json:"message,omitempty"`
	// copyID is the ID of the writable copy that is mounted, for spec.discard. It is set only if one Pod is selected.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +optional
	CopyID string `json:"copyID,omitempty"`
	// size is the space that the mounted copy reserves on the node's disk.
	//
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +kubebuilder:validation:Pattern=`^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$`
	// +optional
	Size *resource.Quantity `json:"size,omitempty"`
	// changesLost is set if the mount is a workspace that was resumed without some of its changes. The field appears as
	// soon as the state is Mounted. Later mounts of the workspace do not report the same loss again.
	//
	// +optional
	ChangesLost *Loss `json:"changesLost,omitempty"`
}

// Loss describes why a workspace lost changes, and which checkpoint it resumed from.
type Loss struct {
	// cause is takeover (from a node that had not made its final save), damage (damaged files were left out), or
	// rollback (the store was emptied, or restored from a backup).
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=32
	// +required
	Cause string `json:"cause,omitempty"`
	// savedAt is the time of the checkpoint that the workspace resumed from. It is unset if the workspace started again
	// from its base.
	//
	// +optional
	SavedAt *metav1.Time `json:"savedAt,omitempty"`
}

// LossOf converts a loss that a node agent reported to its API form. It returns nil if nothing was lost.
func LossOf(reported grant.Loss) *Loss {
	if reported.Cause == "" {
		return nil
	}
	loss := &Loss{Cause: fmt.Sprintf("%.32s", reported.Cause)}
	if !reported.SavedAt.IsZero() {
		loss.SavedAt = new(metav1.NewTime(reported.SavedAt).Rfc3339Copy()) // as the API server stores it
	}
	return loss
}

// String returns a human-readable description of the loss.
func (l Loss) String() string {
	reported := grant.Loss{Cause: grant.LossCause(l.Cause)}
	if l.SavedAt != nil {
		reported.SavedAt = l.SavedAt.Time
	}
	return reported.String()
}

// CopyStatus describes a writable copy that is not mounted.
type CopyStatus struct {
	// id is the copy's ID, for spec.discard.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +required
	ID string `json:"id,omitempty"`
	// target is where the copy was mounted. A mount with this target and the same base brings its changes back.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=383
	// +required
	Target string `json:"target,omitempty"`
	// base is a human-readable description of the source that the copy started from.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=1024
	// +optional
	Base string `json:"base,omitempty"`
	// size is the space that the copy reserves on the node's disk.
	//
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +kubebuilder:validation:Pattern=`^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$`
	// +optional
	Size *resource.Quantity `json:"size,omitempty"`
}

// PodStatus is the state of the object's mounts in one Pod.
type PodStatus struct {
	// name is the Pod's name.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=253
	// +required
	Name string `json:"name,omitempty"`
	// ready is true if every mount is mounted in the Pod, and every removed mount is unmounted.
	//
	// +optional
	Ready bool `json:"ready"`
	// reason is the reason of the Pod's first failed mount or, if none has failed, of its first pending one.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=128
	// +optional
	Reason string `json:"reason,omitempty"`
	// message explains which mounts are missing, and why.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=1024
	// +optional
	Message string `json:"message,omitempty"`
	// targets are the targets of this object in the Pod, including removed ones until their unmount is confirmed.
	//
	// +kubebuilder:validation:MaxItems=128
	// +kubebuilder:validation:items:MaxLength=383
	// +listType=atomic
	// +optional
	Targets []string `json:"targets,omitempty"`
}
