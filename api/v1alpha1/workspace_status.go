package v1alpha1

import (
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// WorkspaceStatus shows which Pod has a workspace, and what is stored.
//
// +kubebuilder:validation:MinProperties=1
type WorkspaceStatus struct {
	// conditions has Ready, which is true if the workspace has its size and can be mounted; Saved, which is false while
	// saves fail or are overdue, and unknown while one is awaited or the node has no ready agent; after a
	// takeover, ChangesLost; Damaged while some stored data cannot be read; and MountFailed from a failed mount until the
	// next successful one.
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
	// base is what the changes apply to.
	//
	// +optional
	Base *SnapshotBase `json:"base,omitempty"`
	// git has the commit, the branch and the depth of adopted data, if they are not those of spec.git, as when
	// spec.revision has moved since. Mounts use these.
	//
	// +optional
	Git *GitSource `json:"git,omitempty"`
	// baseBytes is what a Git base counts against limits.stored: its size once it is stored, and until then the room that
	// is reserved for it.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	BaseBytes int64 `json:"baseBytes,omitempty"`
	// imageDigest is the digest that the base image had at the first mount.
	//
	// +optional
	ImageDigest Text `json:"imageDigest,omitempty"`
	// snapshot is the base snapshot.
	//
	// +optional
	Snapshot BaseSnapshot `json:"snapshot,omitzero"`
	// parent is set for a fork. Its base and its snapshot are those of the parent.
	//
	// +optional
	Parent Parent `json:"parent,omitzero"`
	// size is the size that the policy has allowed. Adopted data keeps its size although spec.size is smaller.
	//
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +kubebuilder:validation:Pattern=`^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$`
	// +optional
	Size *resource.Quantity `json:"size,omitempty"`
	// used is how much of size the changes took at the last save.
	//
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +kubebuilder:validation:Pattern=`^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$`
	// +optional
	Used *resource.Quantity `json:"used,omitempty"`
	// inodes is how many files, directories and symlinks the changes had at the last save, and how many they can have.
	//
	// +optional
	Inodes Inodes `json:"inodes,omitzero"`
	// check is the last check of the stored data.
	//
	// +optional
	Check Check `json:"check,omitzero"`
	// savedAt is the time of the last save. Nothing is saved while nothing changes.
	//
	// +optional
	SavedAt *metav1.Time `json:"savedAt,omitempty"`
	// lastUsedAt is when the workspace was last mounted or unmounted, or got a checkpoint. While podName is set, it is
	// in use although this time may be old. Reading it through a MountExport or a MountSnapshot does not count.
	//
	// +optional
	LastUsedAt *metav1.Time `json:"lastUsedAt,omitempty"`
	// record is the number of the latest record in the store, once the workspace was opened or saved. After
	// lostRecord, it stays until the next mount.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	Record int64 `json:"record,omitempty"`
	// abandoned is true once spec.abandon has taken effect: no node has opened the workspace, and none can.
	//
	// +optional
	Abandoned bool `json:"abandoned,omitzero"`
	// lostRecord is "record-NUMBER" if the store once had that record, but now has only older ones, as after the restore
	// of a backup.
	//
	// +optional
	LostRecord WriterID `json:"lostRecord,omitempty"`
	// store is the store that this status describes.
	//
	// +optional
	Store StoreReference `json:"store,omitzero"`
	// omitted describes what the last save could not store, such as devices.
	//
	// +optional
	Omitted Text `json:"omitted,omitempty"`
	// podName is the Pod that has the workspace, until its final save is stored.
	//
	// +optional
	PodName Text `json:"podName,omitempty"`
	// podUID is the UID of that Pod.
	//
	// +optional
	PodUID Text `json:"podUID,omitempty"`
	// target is where a Pod has last mounted the workspace. Clients use it as the default target of a fork.
	//
	// +optional
	Target Text `json:"target,omitempty"`
	// nodeName is the node of the Pod in podName.
	//
	// +optional
	NodeName Text `json:"nodeName,omitempty"`
	// nodeUID is the UID of the Node that has the writer's copy. It is unset once that Node was deleted or its agent
	// lacks the copy, so a replacement with the same name does not end a takeover.
	//
	// +optional
	NodeUID Text `json:"nodeUID,omitempty"`
	// writer is the ID of the workspace's copy on that node. Set spec.takeover to it if the node is lost.
	//
	// +optional
	Writer WriterID `json:"writer,omitempty"`
	// takeover is the writer whose unsaved changes the next Pod may lose, or the damage whose files it may leave out.
	//
	// +optional
	Takeover WriterID `json:"takeover,omitempty"`
	// totalBytes estimates the size of a long save or restore that is in progress.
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
	// saveRequest is the last spec.saveRequest that has ended.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	SaveRequest int64 `json:"saveRequest,omitempty"`
	// saveRequestError is why the save for saveRequest has failed. It is unset if the save is stored.
	//
	// +optional
	SaveRequestError Text `json:"saveRequestError,omitempty"`
	// saveRequestCheckpoint is the checkpoint that has the state at saveRequest. It is unset if that save has failed, or
	// if the workspace has no checkpoint and needs a mount for its first one, because the store lacks its base.
	//
	// +optional
	SaveRequestCheckpoint Checkpoint `json:"saveRequestCheckpoint,omitzero"`
	// checkpoint is the newest checkpoint. `node-mounts checkpoints` lists all of them.
	//
	// +optional
	Checkpoint Checkpoint `json:"checkpoint,omitzero"`
	// keptCheckpoints is the number of checkpoints in the history.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	KeptCheckpoints int32 `json:"keptCheckpoints,omitempty"`
	// historyBytes is what the history counts against limits.stored: the budget that the policy has allowed, or more until
	// the history has shrunk to a lowered budget.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	HistoryBytes int64 `json:"historyBytes,omitempty"`
	// droppedCheckpoints is set once the history has exceeded its budget.
	//
	// +optional
	DroppedCheckpoints DroppedCheckpoints `json:"droppedCheckpoints,omitzero"`
	// pins lists the checkpoints that a user has pinned, and the entries of spec.pins that are refused.
	//
	// +kubebuilder:validation:MaxItems=32
	// +listType=atomic
	// +optional
	Pins []PinStatus `json:"pins,omitempty"`
	// forks are the names of the forks whose parent this workspace is. While there are any, their checkpoints stay, and
	// its purge and its idle TTL wait.
	//
	// +kubebuilder:validation:MaxItems=256
	// +listType=atomic
	// +optional
	Forks []Text `json:"forks,omitempty"`
	// rewind is the result of the last spec.rewind that has ended.
	//
	// +optional
	Rewind RewindResult `json:"rewind,omitzero"`
	// dropHistory is the result of the last spec.dropHistory that has ended.
	//
	// +optional
	DropHistory RequestResult `json:"dropHistory,omitzero"`
	// recovered lists the changes that writers have stored after a takeover. To get at them, take a MountSnapshot
	// with spec.workspace.recovered, and mount that.
	//
	// +kubebuilder:validation:MaxItems=64
	// +listType=atomic
	// +optional
	Recovered []RecoveredChanges `json:"recovered,omitempty"`
}

// Inodes is the use of a copy's inodes. It has one for each 4Ki of its size. Without a free one, creating a file fails
// with ENOSPC.
type Inodes struct {
	// used includes a few that the filesystem needs itself.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Used int64 `json:"used,omitempty"`
	// total is the number of all inodes.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Total int64 `json:"total,omitempty"`
	// summary is used as a percentage of total, such as "42%".
	//
	// +required
	Summary Text `json:"summary,omitempty"`
}

// BaseSnapshot is the snapshot that a workspace started from.
type BaseSnapshot struct {
	// ref identifies the MountSnapshot, as "NAME@ID@DIGEST".
	//
	// +required
	Ref Text `json:"ref,omitempty"`
	// bytes is the size of the snapshot's changes in the store.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	Bytes int64 `json:"bytes,omitempty"`
	// diskBytes is the most that they take on a node, and counts against limits.nodeDisk.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	DiskBytes int64 `json:"diskBytes,omitempty"`
	// shared is true if the snapshot is another user's. The policy of each mount must then list it in snapshotNames.
	//
	// +optional
	Shared bool `json:"shared,omitzero"`
}

// RecoveredChanges is the whole workspace as a writer had it when it noticed a takeover.
type RecoveredChanges struct {
	// writer is the writer's ID, for a MountSnapshot's spec.workspace.recovered and for spec.discard.
	//
	// +required
	Writer WriterID `json:"writer,omitempty"`
	// podName is the Pod that made the changes.
	//
	// +optional
	PodName Text `json:"podName,omitempty"`
	// bytes is the size of the changes in the store.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	Bytes int64 `json:"bytes,omitempty"`
}

// StoreReference identifies a store.
//
// +kubebuilder:validation:MinProperties=1
type StoreReference struct {
	// name is the location of its bucket, or the name of its PersistentVolumeClaim.
	//
	// +optional
	Name Text `json:"name,omitempty"`
	// generation is the chart value store.generation, which an administrator raises after replacing the store. It changes
	// here once the workspace continues in the new store.
	//
	// +optional
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	Generation int64 `json:"generation,omitempty"`
}
