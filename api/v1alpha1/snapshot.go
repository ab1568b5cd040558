package v1alpha1

import (
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/grant"
)

// Reasons of a MountSnapshot's Ready condition. Any other reason is the [grant.Code] of a final failure.
const (
	SnapshotInProgress = "InProgress"
	SnapshotStored     = "Stored"
)

// MountSnapshot is a crash-consistent copy of the changes in a copy-on-write mount, taken once, while
// the Pod runs. Any Pod of the namespace can start a mount from it. Deleting it frees its storage, and
// does not affect such mounts.
//
// +kubebuilder:object:root=true
// +kubebuilder:subresource:status
// +kubebuilder:resource:shortName=msnap
// +kubebuilder:printcolumn:name=Ready,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].status`
// +kubebuilder:printcolumn:name=Base,type=string,JSONPath=`.status.base.summary`
// +kubebuilder:printcolumn:name=Size,type=string,JSONPath=`.status.size`
// +kubebuilder:printcolumn:name=Pod,type=string,priority=1,JSONPath=`.spec.pod`
// +kubebuilder:printcolumn:name=Message,type=string,priority=1,JSONPath=`.status.conditions[?(@.type=="Ready")].message`
// +kubebuilder:printcolumn:name=Age,type=date,JSONPath=`.metadata.creationTimestamp`
type MountSnapshot struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	Spec MountSnapshotSpec `json:"spec"`
	// +kubebuilder:default={conditions: {{type: "Ready", status: "Unknown", reason: "InProgress", message: "waiting for the snapshot controller, which runs if the chart has copyOnWrite.enabled, sharedClaim.name and controller.enabled, and serves this namespace", lastTransitionTime: "1970-01-01T00:00:00Z"}}}
	Status MountSnapshotStatus `json:"status,omitempty"`
}

// Ref returns "NAME@UID", the snapshot's key in [grant.SnapshotRequests].
func (s *MountSnapshot) Ref() string {
	return grant.SnapshotRef{Name: s.Name, UID: string(s.UID)}.String()
}

// ForkRef returns the value of [grant.Mount.Snapshot] that starts a mount from this snapshot, once it is ready.
func (s *MountSnapshot) ForkRef() string {
	return grant.SnapshotRef{Name: s.Name, UID: string(s.UID), Digest: s.Status.Digest}.String()
}

// ReadyCondition returns the Ready condition. Its reason is SnapshotInProgress if there is none yet.
func (s *MountSnapshot) ReadyCondition() metav1.Condition {
	if c := meta.FindStatusCondition(s.Status.Conditions, "Ready"); c != nil {
		return *c
	}
	return metav1.Condition{Type: "Ready", Status: metav1.ConditionUnknown, Reason: SnapshotInProgress}
}

// MountSnapshotList is a list of MountSnapshots.
//
// +kubebuilder:object:root=true
type MountSnapshotList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []MountSnapshot `json:"items"`
}

// MountSnapshotSpec names the mount to take a snapshot of.
//
// +kubebuilder:validation:XValidation:rule="!has(self.author) || has(self.podUID)",message="an object with an author needs podUID, which `kubectl get pod NAME -o jsonpath={.metadata.uid}` prints"
// +kubebuilder:validation:XValidation:rule="self.policy == oldSelf.policy && (has(self.user) ? has(oldSelf.user) && self.user == oldSelf.user : !has(oldSelf.user)) && (has(self.podUID) ? has(oldSelf.podUID) && self.podUID == oldSelf.podUID : !has(oldSelf.podUID))",message="a snapshot is taken once: create another one"
type MountSnapshotSpec struct {
	Access `json:",inline"`

	// The name of a running Pod in this namespace.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=253
	// +kubebuilder:validation:XValidation:rule="self == oldSelf",message="a snapshot is taken once: create another one"
	Pod string `json:"pod"`
	// The UID that the Pod must have.
	//
	// +kubebuilder:validation:MaxLength=64
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:Type=string
	// +optional
	PodUID types.UID `json:"podUID,omitempty"`
	// The target of a mount of that Pod, with the mode "cow" and the kind "git", "image" or "empty".
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=383
	// +kubebuilder:validation:XValidation:rule="self == oldSelf",message="a snapshot is taken once: create another one"
	Target string `json:"target"`
	// How long after its creation the snapshot is deleted, such as "24h". By default it is kept.
	//
	// +kubebuilder:validation:XValidation:rule="duration(self) > duration('0s')",message="ttl must be a positive duration, such as 24h"
	// +optional
	TTL *metav1.Duration `json:"ttl,omitempty"`
}

// MountSnapshotStatus is the progress or the result of a snapshot.
type MountSnapshotStatus struct {
	// The Ready condition is true once the snapshot is stored. Until then its reason is InProgress.
	// Any other reason is the code of a failure, which is final.
	//
	// +listType=map
	// +listMapKey=type
	// +optional
	Conditions []metav1.Condition `json:"conditions,omitempty"`
	// The UID of the Pod that the snapshot is taken of.
	//
	// +optional
	PodUID types.UID `json:"podUID,omitempty"`
	// What the changes apply to. A mount that starts from the snapshot must have this base.
	//
	// +optional
	Base *SnapshotBase `json:"base,omitempty"`
	// The size of the snapshot's file on the shared claim, rounded up for display.
	//
	// +optional
	Size *resource.Quantity `json:"size,omitempty"`
	// The size of that file in bytes. While the snapshot is in progress, it is 0 or an estimate.
	//
	// +optional
	TotalBytes int64 `json:"totalBytes,omitempty"`
	// How many of those bytes have been written.
	//
	// +optional
	WrittenBytes int64 `json:"writtenBytes,omitempty"`
	// The file's digest, "sha256:HEX".
	//
	// +optional
	Digest string `json:"digest,omitempty"`
	// How long writes to the mount were blocked.
	//
	// +optional
	Paused *metav1.Duration `json:"paused,omitempty"`
}

// SnapshotBase is the base of a copy-on-write mount.
type SnapshotBase struct {
	// "git", "image" or "empty".
	Kind string `json:"kind"`
	// The URL of the git repository, or "REPOSITORY@sha256:HEX" of the image.
	//
	// +optional
	Source string `json:"source,omitempty"`
	// The commit ID.
	//
	// +optional
	Revision string `json:"revision,omitempty"`
	// The other fields in short, for kubectl get.
	Summary string `json:"summary"`
}
