package v1alpha1

import (
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/grant"
)

// MountSnapshot is a checkpoint of a Workspace, copied out under its own name to share it or to outlive the workspace.
// Copies and workspaces of the namespace can start from it. Deleting it does not affect those, and retains its content.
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

// HasRestoredStatus reports whether the status was written for another object, or names another object's directory. It
// then says nothing about this one.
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

	// workspace names a Workspace, mounted or not. To include the latest changes of a mounted one, request a save first.
	//
	// +kubebuilder:validation:XValidation:rule=`self == oldSelf`,message="a snapshot is taken once: create another one"
	// +required
	Workspace *WorkspaceRef `json:"workspace,omitempty"`
	// image is the digest of status.base.image under another repository, as when the registry has moved. New copies and
	// workspaces pull it from there.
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

// WorkspaceRef selects a checkpoint of a Workspace. The default is the newest, after a final save that is under way.
//
// +kubebuilder:validation:AtMostOneOf=recovered;checkpoint
// +kubebuilder:validation:XValidation:rule=`!has(self.digest) || has(self.checkpoint)`,message="requires checkpoint",fieldPath=".digest"
type WorkspaceRef struct {
	// name is the name of a Workspace in this namespace.
	//
	// +required
	Name ObjectName `json:"name,omitempty"`
	// recovered selects the changes of a writer in the Workspace's status.recovered.
	//
	// +optional
	Recovered WriterID `json:"recovered,omitempty"`
	// checkpoint is the number of a kept checkpoint.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	Checkpoint int64 `json:"checkpoint,omitempty"`
	// digest makes the snapshot fail unless the checkpoint has this digest.
	//
	// +optional
	Digest Digest `json:"digest,omitempty"`
}

// MountSnapshotStatus is the progress or the result of a snapshot.
//
// +kubebuilder:validation:MinProperties=1
type MountSnapshotStatus struct {
	// conditions has the Ready condition, which is true once the snapshot is stored. Until then its reason is
	// WaitingForController, InProgress or AdoptionNotAllowed. Any other reason is a failure, which is final. It also has
	// Damaged while some stored data cannot be read.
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
	// objectUID is the UID of the object that the controller has given storeID to. A status with another object's UID,
	// as from a backup, is ignored.
	//
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +optional
	ObjectUID types.UID `json:"objectUID,omitempty"`
	// adopted is true if the data is that of an earlier object.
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
	// base is what the changes apply to, and so the base of its copies.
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
	// totalBytes is the same size in bytes. While the snapshot is in progress, it is unset or an estimate.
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
	// diskBytes is the most that the snapshot's changes take on a node. Each copy counts that against limits.nodeDisk.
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
	// git is a commit. It has no branch, because the snapshot has the copy's branches. Once a node has mounted it, its url
	// is the one that has served the commit.
	//
	// +optional
	Git *GitSource `json:"git,omitempty"`
	// stored is true if the store has the files of git. A mount then needs neither the Git server nor a Secret.
	//
	// +optional
	Stored bool `json:"stored,omitzero"`
	// image is an image. Once a node has mounted it, its repository is the one that has served the digest.
	//
	// +optional
	Image *ImageSource `json:"image,omitempty"`
	// movedTo is the reference that the next mount pulls, if that is not the one in image.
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

// IsStored reports whether a mount of b, which may be nil, needs no Git server although its base is a commit.
func (b *SnapshotBase) IsStored() bool { return b != nil && b.Git != nil && b.Stored }
