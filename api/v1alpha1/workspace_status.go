package v1alpha1

import (
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// WorkspaceStatus shows which Pod mounts a workspace, and what is stored.
//
// +kubebuilder:validation:MinProperties=1
type WorkspaceStatus struct {
	// conditions describes the workspace's health. Ready is true if the size is allocated and the workspace can be
	// mounted. Saved is false while saves fail or are overdue, and unknown while a save is pending or the node's agent
	// is not ready. ChangesLost appears after a takeover or a rollback of the store. Damaged appears while some stored
	// data cannot be read. MountFailed appears after a failed mount, until a mount succeeds. DuplicateData appears
	// while the store has another directory for the workspace's name and owner, as after a late restore.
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
	// adopted is true if the workspace took over the retained data of an earlier Workspace.
	//
	// +optional
	Adopted bool `json:"adopted,omitzero"`
	// base is the source that the workspace's changes apply to.
	//
	// +optional
	Base *SnapshotBase `json:"base,omitempty"`
	// git is the commit, branch and depth of adopted data. It is set only if they differ from spec.git, for example
	// because spec.revision has moved. Mounts then use these values.
	//
	// +optional
	Git *GitSource `json:"git,omitempty"`
	// baseBytes is the space that a Git base counts against limits.stored. It is a reservation until the base is
	// stored, and the actual size afterwards.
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
	// parent is the checkpoint that a fork builds on. A fork inherits base and snapshot from its parent.
	//
	// +optional
	Parent Parent `json:"parent,omitzero"`
	// size is the size that the policy has allowed. Adopted data keeps its size even if spec.size is smaller.
	//
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +kubebuilder:validation:Pattern=`^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$`
	// +optional
	Size *resource.Quantity `json:"size,omitempty"`
	// used is the space that the changes occupied at the last save.
	//
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +kubebuilder:validation:Pattern=`^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$`
	// +optional
	Used *resource.Quantity `json:"used,omitempty"`
	// inodes reports the number of files, directories and symlinks in the changes at the last save, and the limit.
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
	// lastUsedAt is the time of the last mount, unmount or checkpoint. While podName is set, the workspace is in use
	// even if this time is old. Exports and snapshots do not count as use.
	//
	// +optional
	LastUsedAt *metav1.Time `json:"lastUsedAt,omitempty"`
	// record is the number of the workspace's latest metadata record in the store. It is set once the workspace is
	// opened or saved. If lostRecord is set, record keeps its value until the next mount.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	Record int64 `json:"record,omitempty"`
	// abandoned is true once spec.abandon has taken effect: no node has opened the workspace, and none can.
	//
	// +optional
	Abandoned bool `json:"abandoned,omitzero"`
	// lostRecord is set to "record-NUMBER" if that record disappeared from the store and only older records remain, for
	// example after a backup was restored.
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
	// podName is the Pod that mounts the workspace. It stays set until the Pod's final save is stored.
	//
	// +optional
	PodName Text `json:"podName,omitempty"`
	// podUID is the UID of the Pod in podName.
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
	// lastNodeName is the node that has last mounted the workspace, and so probably has its files in a cache. Until a
	// fork is mounted, it is the node of the workspace that was forked. Clients prefer that node for the next Pod.
	//
	// +optional
	LastNodeName Text `json:"lastNodeName,omitempty"`
	// nodeUID is the UID of the Node that holds the workspace's writable copy. It is cleared when the Node is deleted
	// or its agent no longer finds the copy, so that a new Node with the same name does not cancel a takeover.
	//
	// +optional
	NodeUID Text `json:"nodeUID,omitempty"`
	// writer is the ID of the workspace's writable copy on the node in nodeName. Set spec.takeover to it if the node is
	// lost.
	//
	// +optional
	Writer WriterID `json:"writer,omitempty"`
	// takeover identifies the loss that the next mount may accept: either a writer whose unsaved changes are left
	// behind, or damage whose files are left out.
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
	// saveRequest is the last spec.saveRequest that finished, successfully or not.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	SaveRequest int64 `json:"saveRequest,omitempty"`
	// saveRequestError is why the save for saveRequest has failed. It is unset if the save is stored.
	//
	// +optional
	SaveRequestError Text `json:"saveRequestError,omitempty"`
	// saveRequestCheckpoint is the checkpoint that contains the files as of saveRequest. It is unset if the save
	// failed. It is also unset if no checkpoint exists yet and the base is not stored; such a workspace must be mounted
	// first.
	//
	// +optional
	SaveRequestCheckpoint Checkpoint `json:"saveRequestCheckpoint,omitzero"`
	// checkpoint is the newest checkpoint. `node-mounts checkpoints` lists the whole history.
	//
	// +optional
	Checkpoint Checkpoint `json:"checkpoint,omitzero"`
	// keptCheckpoints is the number of checkpoints in the history.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	KeptCheckpoints int32 `json:"keptCheckpoints,omitempty"`
	// historyBytes is the space that the history counts against limits.stored. It equals the budget that the policy
	// allowed. After the budget is lowered, it stays higher until the history shrinks.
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
	// forks lists the forks whose parent is this workspace. While forks exist, the checkpoints that they start from are
	// kept, and this workspace neither expires nor is purged.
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
	// recovered lists unsaved changes that a lost node stored when it returned after a takeover. To read the changes,
	// create a MountSnapshot with spec.workspace.recovered, and mount the snapshot.
	//
	// +kubebuilder:validation:MaxItems=64
	// +listType=atomic
	// +optional
	Recovered []RecoveredChanges `json:"recovered,omitempty"`
}

// Inodes reports a copy's inode usage. A copy gets one inode for each 4Ki of its size. When no inode is free, creating
// a file fails with ENOSPC.
type Inodes struct {
	// used is the number of inodes in use, including a few that the filesystem itself needs.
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
	// summary is the percentage of inodes in use, such as "42%".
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
	// diskBytes is the maximum disk space that the snapshot's changes use on a node. It counts against the policy's
	// limits.nodeDisk.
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

// RecoveredChanges is the complete state of a workspace on a node at the time that the node noticed a takeover.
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
	// name is the location of the store's bucket, or the name of its PersistentVolumeClaim.
	//
	// +optional
	Name Text `json:"name,omitempty"`
	// generation is the chart value store.generation, which an administrator raises after replacing the store. This
	// field is updated once the workspace continues in the new store.
	//
	// +optional
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	Generation int64 `json:"generation,omitempty"`
}
