package v1alpha1

import (
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/grant"
)

// MountSnapshot is a named copy of one checkpoint of a Workspace. Use it to share that state, or to keep the state
// after the workspace is deleted. Writable copies and workspaces in the same namespace can start from a snapshot, and
// are not affected by its deletion. The content of a deleted snapshot is retained.
//
// +kubebuilder:object:root=true
// +kubebuilder:subresource:status
// +kubebuilder:resource:shortName=msnap
// +kubebuilder:printcolumn:name=Ready,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].status`
// +kubebuilder:printcolumn:name=Reason,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].reason`
// +kubebuilder:printcolumn:name=Base,type=string,JSONPath=`.status.base.summary`
// +kubebuilder:printcolumn:name=Size,type=string,JSONPath=`.status.size`
// +kubebuilder:printcolumn:name=Workspace,type=string,priority=1,JSONPath=`.spec.workspace.name`
// +kubebuilder:printcolumn:name=Damaged,type=string,priority=1,JSONPath=`.status.conditions[?(@.type=="Damaged")].status`
// +kubebuilder:printcolumn:name=Message,type=string,priority=1,JSONPath=`.status.conditions[?(@.type=="Ready")].message`
// +kubebuilder:printcolumn:name=Age,type=date,JSONPath=`.metadata.creationTimestamp`
// +kubebuilder:validation:XValidation:rule=`!has(self.spec.image) || has(oldSelf.spec.image) && self.spec.image == oldSelf.spec.image || oldSelf.?status.?base.?image.hasValue() && oldSelf.status.base.image.reference.contains('@') && self.spec.image.reference.find('@.*') == oldSelf.status.base.image.reference.find('@.*')`,message="the base cannot change: to move it, write REPOSITORY@DIGEST with the digest in status.base.image",fieldPath=".spec.image"
type MountSnapshot struct {
	metav1.TypeMeta `json:",inline"`
	// metadata is the standard object metadata.
	//
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// spec names the checkpoint to take a snapshot of.
	//
	// +required
	Spec MountSnapshotSpec `json:"spec,omitzero"`
	// status is the progress or the result.
	//
	// +kubebuilder:default={conditions: {{type: "Ready", status: "Unknown", reason: "WaitingForController", message: "waiting for the workspace controller, which runs if the chart has controller.enabled, copyOnWrite.enabled, and store.url or sharedVolume.claimName, and serves this namespace", lastTransitionTime: "1970-01-01T00:00:00Z"}}}
	// +optional
	Status MountSnapshotStatus `json:"status,omitzero"`
}

// Ref returns "NAME@ID", which identifies the snapshot's directory.
func (s *MountSnapshot) Ref() string {
	return grant.ObjectRef{Name: s.Name, ID: s.Status.StoreID}.String()
}

// ContentRef returns the value of [grant.Mount.Snapshot] that starts a mount from this snapshot, once it is ready.
func (s *MountSnapshot) ContentRef() string {
	return grant.ObjectRef{Name: s.Name, ID: s.Status.StoreID, Digest: s.Status.Digest}.String()
}

// ReadyCondition returns the Ready condition. Its reason is ReasonWaitingForController if there is none yet.
func (s *MountSnapshot) ReadyCondition() metav1.Condition {
	if c := meta.FindStatusCondition(s.Status.Conditions, ConditionReady); c != nil && !s.HasRestoredStatus() {
		return *c
	}
	return metav1.Condition{Type: ConditionReady, Status: metav1.ConditionUnknown, Reason: ReasonWaitingForController}
}

// HasRestoredStatus reports whether the status was written for another object, or names another object's directory.
// Such a status must be ignored.
func (s *MountSnapshot) HasRestoredStatus() bool {
	namesOtherUID := s.Status.ObjectUID != "" && s.Status.ObjectUID != s.UID
	return namesOtherUID || isForeignStoreID(s.Status.StoreID, RetainedSnapshot, s.Name, s.Spec.Access)
}

// Done reports whether the snapshot is stored or has failed.
func (s *MountSnapshot) Done() bool {
	reason := s.ReadyCondition().Reason
	return reason != ReasonWaitingForController && reason != ReasonInProgress && reason != ReasonAdoptionNotAllowed
}

// StoredBytes returns the snapshot's size in the store once it is stored, and otherwise 0.
func (s *MountSnapshot) StoredBytes() int64 {
	if s.ReadyCondition().Status != metav1.ConditionTrue {
		return 0
	}
	return s.Status.TotalBytes
}

// MountSnapshotList is a list of MountSnapshots.
//
// +kubebuilder:object:root=true
type MountSnapshotList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []MountSnapshot `json:"items"`
}

// MountSnapshotSpec names the checkpoint to take a snapshot of.
//
// +kubebuilder:validation:XValidation:rule=`self.policy == oldSelf.policy && (has(self.user) ? has(oldSelf.user) && self.user == oldSelf.user : !has(oldSelf.user))`,message="a snapshot is taken once: create another one"
// +kubebuilder:validation:XValidation:rule=`!has(self.image) || !self.image.reference.contains('$(')`,message="must not have variables, because the base is the same in every Pod",fieldPath=".image"
type MountSnapshotSpec struct {
	Access `json:",inline"`

	// workspace names a Workspace, mounted or not. To include the latest changes of a mounted workspace, request a save
	// first.
	//
	// +kubebuilder:validation:XValidation:rule=`self == oldSelf`,message="a snapshot is taken once: create another one"
	// +required
	Workspace *WorkspaceRef `json:"workspace,omitempty"`
	// image is a new location for the base image, for example after a registry move. It must name the same digest as
	// status.base.image. New copies and workspaces pull the image from this location.
	//
	// +optional
	Image *ImageSource `json:"image,omitempty"`
	// ttlSeconds is how long after its creation the snapshot is deleted and purged. By default it is kept.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	TTLSeconds int32 `json:"ttlSeconds,omitempty"`
}

// WorkspaceRef selects a checkpoint of a Workspace. The default is the newest checkpoint. If a final save is in
// progress, the snapshot waits for that save.
//
// +kubebuilder:validation:AtMostOneOf=recovered;checkpoint
// +kubebuilder:validation:XValidation:rule=`!has(self.digest) || has(self.checkpoint)`,message="requires checkpoint",fieldPath=".digest"
type WorkspaceRef struct {
	// name is the name of a Workspace in this namespace.
	//
	// +required
	Name ObjectName `json:"name,omitempty"`
	// recovered selects changes that were recovered after a takeover. Set it to a writer ID from the Workspace's
	// status.recovered.
	//
	// +optional
	Recovered WriterID `json:"recovered,omitempty"`
	// checkpoint is the number of a checkpoint in the workspace's history.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	Checkpoint int64 `json:"checkpoint,omitempty"`
	// digest is optional. It must match the checkpoint's digest, or the snapshot fails.
	//
	// +optional
	Digest Digest `json:"digest,omitempty"`
}

// MountSnapshotStatus is the progress or the result of a snapshot.
//
// +kubebuilder:validation:MinProperties=1
type MountSnapshotStatus struct {
	// conditions contains the Ready condition, which is true once the snapshot is stored. Until then its reason is
	// WaitingForController, InProgress or AdoptionNotAllowed. Any other reason is a failure, which is final. The
	// Damaged condition appears while some stored data cannot be read.
	//
	// +listType=map
	// +listMapKey=type
	// +kubebuilder:validation:MaxItems=8
	// +optional
	Conditions []metav1.Condition `json:"conditions,omitempty"`
	// storeID names the directory in the store. It stays the same when a later object adopts the data.
	//
	// +optional
	StoreID StoreID `json:"storeID,omitempty"`
	// objectUID is the UID of the object for which this status was written. A status with another object's UID, such as
	// a status restored from a backup, is ignored.
	//
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +optional
	ObjectUID types.UID `json:"objectUID,omitempty"`
	// adopted is true if the snapshot took over the retained data of an earlier MountSnapshot.
	//
	// +optional
	Adopted bool `json:"adopted,omitzero"`
	// check is the last check of the stored data.
	//
	// +optional
	Check Check `json:"check,omitzero"`
	// copySize is the size of the workspace that the snapshot is taken of, and the default size of its copies.
	//
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +kubebuilder:validation:Pattern=`^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$`
	// +optional
	CopySize *resource.Quantity `json:"copySize,omitempty"`
	// base is the source that the snapshot's changes apply to. Copies of the snapshot use the same base.
	//
	// +optional
	Base *SnapshotBase `json:"base,omitempty"`
	// size is the snapshot's size in the store, including a Git base, rounded up for display.
	//
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +kubebuilder:validation:Pattern=`^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$`
	// +optional
	Size *resource.Quantity `json:"size,omitempty"`
	// totalBytes is the snapshot's size in the store, in bytes. While the snapshot is in progress, it is unset or an
	// estimate.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	TotalBytes int64 `json:"totalBytes,omitempty"`
	// writtenBytes is how many of the totalBytes have been written.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	WrittenBytes int64 `json:"writtenBytes,omitempty"`
	// diskBytes is the maximum disk space that the snapshot's changes use on a node. It counts against the policy's
	// limits.nodeDisk once for each copy.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	DiskBytes int64 `json:"diskBytes,omitempty"`
	// digest identifies the snapshot's content, as "sha256:HEX".
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=128
	// +optional
	Digest string `json:"digest,omitempty"`
}

// SnapshotBase is the base of a writable copy: one of git, image and empty.
//
// +kubebuilder:validation:ExactlyOneOf=git;image;empty
type SnapshotBase struct {
	// git is the base commit. It names no branch, because branches are saved with the changes. After a node mounts the
	// base, url is the URL that the commit was fetched from.
	//
	// +optional
	Git *GitSource `json:"git,omitempty"`
	// stored is true if the store contains the files of the Git base. A mount then needs neither the Git server nor a
	// Secret.
	//
	// +optional
	Stored bool `json:"stored,omitzero"`
	// image is the base image. After a node mounts the base, the reference names the repository that the image was
	// pulled from.
	//
	// +optional
	Image *ImageSource `json:"image,omitempty"`
	// movedTo is the reference that the next mount pulls, if it differs from image.
	//
	// +optional
	MovedTo Text `json:"movedTo,omitempty"`
	// empty is the base of a scratch directory.
	//
	// +optional
	Empty *EmptySource `json:"empty,omitempty"`
	// summary describes the base for kubectl get.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=4096
	// +required
	Summary string `json:"summary,omitempty"`
}

// IsStored reports whether b is a Git base that can be mounted from the store, without the Git server. b may be nil.
func (b *SnapshotBase) IsStored() bool { return b != nil && b.Git != nil && b.Stored }
