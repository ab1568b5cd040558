package v1alpha1

import (
	"cmp"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/grant"
)

// WorkspaceFinalizer is on a Workspace only while a node has it, so that a deletion waits for the final save.
const WorkspaceFinalizer = "mounts.datalayer.io/in-use"

// Workspace is a writable copy that outlives its Pod: it is saved to the store, and continues in the next Pod
// that mounts it, on any node. One Pod has it at a time. Deleting it waits while it is mounted. Its files are then
// retained, and a new Workspace with the same name and owner adopts them, unless it is temporary.
//
// +kubebuilder:object:root=true
// +kubebuilder:subresource:status
// +kubebuilder:resource:shortName=ws
// +kubebuilder:selectablefield:JSONPath=`.spec.user`
// +kubebuilder:selectablefield:JSONPath=`.spec.author.name`
// +kubebuilder:printcolumn:name=User,type=string,JSONPath=`.spec['author.name','user']`
// +kubebuilder:printcolumn:name=Reason,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].reason`
// +kubebuilder:printcolumn:name=Base,type=string,JSONPath=`.status.base.summary`
// +kubebuilder:printcolumn:name=Size,type=string,JSONPath=`.status.size`
// +kubebuilder:printcolumn:name=Used,type=string,JSONPath=`.status.used`
// +kubebuilder:printcolumn:name=Inodes,type=string,JSONPath=`.status.inodes.summary`
// +kubebuilder:printcolumn:name=Pod,type=string,JSONPath=`.status.podName`
// +kubebuilder:printcolumn:name=Saved,type=string,JSONPath=`.status.conditions[?(@.type=="Saved")].status`
// +kubebuilder:printcolumn:name=Last-Used,type=date,JSONPath=`.status.lastUsedAt`
// +kubebuilder:printcolumn:name=Last-Save,type=date,priority=1,JSONPath=`.status.savedAt`
// +kubebuilder:printcolumn:name=Parent,type=string,priority=1,JSONPath=`.status.parent.name`
// +kubebuilder:printcolumn:name=Node,type=string,priority=1,JSONPath=`.status.nodeName`
// +kubebuilder:printcolumn:name=Changes-Lost,type=string,priority=1,JSONPath=`.status.conditions[?(@.type=="ChangesLost")].status`
// +kubebuilder:printcolumn:name=Damaged,type=string,priority=1,JSONPath=`.status.conditions[?(@.type=="Damaged")].status`
// +kubebuilder:printcolumn:name=Message,type=string,priority=1,JSONPath=`.status.conditions[?(@.type=="Ready")].message`
// +kubebuilder:printcolumn:name=Age,type=date,JSONPath=`.metadata.creationTimestamp`
// +kubebuilder:validation:XValidation:rule=`!has(self.spec.size) || has(oldSelf.spec.size) && oldSelf.spec.size == self.spec.size || !has(self.status) || !has(self.status.size) || !self.spec.size.matches(r'^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$') || !self.status.size.matches(r'^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$') || !quantity(self.spec.size).isLessThan(quantity(self.status.size))`,message="a workspace cannot shrink below status.size",fieldPath=".spec.size"
// +kubebuilder:validation:XValidation:rule=`!has(self.spec.image) || self.spec.image.reference in [oldSelf.spec.?image.?reference.orValue(""), oldSelf.?status.?base.?image.?reference.orValue("")] || (oldSelf.?status.?imageDigest.hasValue() ? self.spec.image.reference.endsWith('@' + oldSelf.status.imageDigest) : has(oldSelf.spec.image) ? self.spec.image.reference.contains('@') && self.spec.image.reference.find('@.*') == oldSelf.spec.image.reference.find('@.*') : !oldSelf.?status.?base.hasValue())`,message="the base cannot change: to move it, write REPOSITORY@DIGEST with the digest in status.imageDigest; otherwise create another Workspace",fieldPath=".spec.image"
type Workspace struct {
	metav1.TypeMeta `json:",inline"`
	// metadata is the standard object metadata.
	//
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// spec defines what the workspace starts from, how large it is, and how often it is saved.
	//
	// +required
	Spec WorkspaceSpec `json:"spec"`
	// status shows which Pod has the workspace, and what is stored.
	//
	// +kubebuilder:default={conditions: {{type: "Ready", status: "Unknown", reason: "WaitingForController", message: "waiting for the workspace controller, which runs if the chart has controller.enabled, copyOnWrite.enabled, and store.url or sharedVolume.claimName, and serves this namespace", lastTransitionTime: "1970-01-01T00:00:00Z"}}}
	// +optional
	Status WorkspaceStatus `json:"status,omitzero"`
}

// Ref returns "NAME@ID", the value of [grant.Mount.Workspace].
func (w *Workspace) Ref() string {
	return grant.ObjectRef{Name: w.Name, ID: w.Status.StoreID}.String()
}

// ReadyCondition returns the Ready condition. Its reason is ReasonWaitingForController until the status applies to
// the current spec.
func (w *Workspace) ReadyCondition() metav1.Condition {
	if w.HasRestoredStatus() {
		return currentReady(nil, w.Generation)
	}
	return currentReady(w.Status.Conditions, w.Generation)
}

// HasRestoredStatus reports whether the status was written for another object, or names another object's directory. It
// then says nothing about this one.
func (w *Workspace) HasRestoredStatus() bool {
	namesOtherUID := w.Status.ObjectUID != "" && w.Status.ObjectUID != w.UID
	return namesOtherUID || isForeignStoreID(w.Status.StoreID, RetainedWorkspace, w.Name, w.Spec.Access)
}

// Prepared reports whether the workspace has its directory and its size, and so can be mounted. That never changes back.
func (w *Workspace) Prepared() bool { return w.Status.Size != nil && !w.HasRestoredStatus() }

// Opened reports whether the status shows that a node has had the workspace, or that it stores a checkpoint or adopted
// data. A false result may be outdated.
func (w *Workspace) Opened() bool {
	return w.Status.Record > 0 || w.Status.LostRecord != "" || w.Status.Adopted
}

// AbandonRequested reports whether spec.abandon is set, and the workspace controller has not decided on it yet.
func (w *Workspace) AbandonRequested() bool {
	isDecided := w.Status.Abandoned || w.Opened()
	return w.Spec.Abandon != "" && w.Spec.Abandon == w.UID && !isDecided
}

// IsExpiring reports whether the workspace controller is about to delete the workspace, because its idle TTL has ended.
func (w *Workspace) IsExpiring() bool { return w.ReadyCondition().Reason == ReasonExpiring }

// StoredBytes returns what counts against limits.stored, which is the most that the workspace can take in the store:
// [grant.StoreFactor] times its size, its history's budget, its base, and the recovered changes.
func (w *Workspace) StoredBytes() int64 {
	bytes := grant.StoreFactor*cmp.Or(w.Status.Size, &resource.Quantity{}).Value() + w.Status.HistoryBytes
	bytes += w.Status.BaseBytes + w.Status.Snapshot.Bytes
	for _, r := range w.Status.Recovered {
		bytes += r.Bytes
	}
	return bytes
}

// Resume is [Mount.Grant] for a mount whose source is the workspace w, which must be prepared. An image is as the
// spec names it, without status.imageDigest.
func (m Mount) Resume(w *Workspace) grant.Mount {
	spec := w.EffectiveSpec()
	spec.Image = w.Spec.Image
	g := spec.Entry(m, &MountSnapshot{Status: MountSnapshotStatus{Base: w.Status.Base.PulledFrom(spec.Image)}})
	g.Size = cmp.Or(w.Status.Size, &resource.Quantity{}).Value()
	g.Snapshot = w.Status.Snapshot.Ref
	g.Workspace = w.Ref()
	g.SaveInterval = time.Duration(w.Spec.SaveIntervalSeconds) * time.Second
	g.Takeover = w.Status.Takeover
	return g
}

// EffectiveSpec returns the spec with the checkout in status.git and with status.imageDigest, if those are set.
func (w *Workspace) EffectiveSpec() WorkspaceSpec {
	spec := w.Spec.WithImageDigest(w.Status.ImageDigest)
	if adopted := w.Status.Git; adopted != nil && spec.Git != nil {
		spec.Git = &GitSource{URL: spec.Git.URL, SecretName: spec.Git.SecretName, Commit: adopted.Commit, Branch: adopted.Branch, Depth: adopted.Depth}
	}
	return spec
}

// StartsEmpty reports whether the spec has no base.
func (s WorkspaceSpec) StartsEmpty() bool { return s.Git == nil && s.Image == nil && !s.InheritsBase() }

// InheritsBase reports whether the workspace starts from a snapshot or is a fork, so that only its status shows the
// commit or the image beneath it.
func (s WorkspaceSpec) InheritsBase() bool { return s.Snapshot != nil || s.Fork != nil }

// Entry returns m as a plain copy with the spec's base and size. base is the snapshot, if the spec names one.
func (s WorkspaceSpec) Entry(m Mount, base *MountSnapshot) grant.Mount {
	m.Git = s.Git
	m.Image = s.Image
	m.Empty = &EmptySource{}
	m.CopyOnWrite = &CopyOnWrite{Size: s.Size}
	if s.InheritsBase() {
		m.Snapshot = cmp.Or(s.Snapshot, &SnapshotSource{})
		return m.FromSnapshot(base)
	}
	return m.Grant() // git and image precede empty
}

// WorkspaceList is a list of Workspaces.
//
// +kubebuilder:object:root=true
type WorkspaceList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []Workspace `json:"items"`
}

// WriterID identifies a writer, which is the copy of a workspace on one node. Some fields also accept the name of
// another loss: "damaged-NUMBER" or "record-NUMBER".
//
// +kubebuilder:validation:Pattern=`^\w[\w.-]*$`
// +kubebuilder:validation:MinLength=1
// +kubebuilder:validation:MaxLength=64
type WriterID = string

// Text is a short string that only a controller writes.
//
// +kubebuilder:validation:MinLength=1
// +kubebuilder:validation:MaxLength=1024
type Text = string

// WorkspaceSpec has at most one base: git, image, snapshot or fork. Without one, the workspace starts empty. The base is
// shared and read-only, and does not count against the size. The policy must allow a writable copy of it, at creation
// and at each mount. Only a secretName may have variables, which get the values of each mount.
//
// +kubebuilder:validation:AtMostOneOf=git;snapshot;fork
// +kubebuilder:validation:XValidation:rule=`!has(self.image) || !has(self.git) && (!has(self.snapshot) && !has(self.fork) || self.image.reference.contains('@'))`,message="a workspace has at most one base: beside snapshot or fork, image can only name their digest under another repository",fieldPath=".image"
// +kubebuilder:validation:XValidation:rule=`has(self.git) == has(oldSelf.git) && (has(self.image) == has(oldSelf.image) || has(self.image) && (has(self.snapshot) || has(self.fork))) && has(self.snapshot) == has(oldSelf.snapshot) && has(self.fork) == has(oldSelf.fork)`,message="the base cannot change: create another Workspace"
// +kubebuilder:validation:XValidation:rule=`(has(self.temporary) && self.temporary) == (has(oldSelf.temporary) && oldSelf.temporary)`,message="cannot change: to keep a temporary workspace, take a snapshot of it",fieldPath=".temporary"
// +kubebuilder:validation:XValidation:rule=`has(self.user) ? has(oldSelf.user) && self.user == oldSelf.user : !has(oldSelf.user)`,message="the user cannot change: start another Workspace from a snapshot",fieldPath=".user"
// +kubebuilder:validation:XValidation:rule=`(!has(self.git) || !self.git.url.contains('$(')) && (!has(self.image) || !self.image.reference.contains('$('))`,message="git.url and image.reference must not have variables, because the base is the same in every Pod"
// +kubebuilder:validation:XValidation:rule=`!has(oldSelf.abandon) || has(self.abandon) && self.abandon == oldSelf.abandon`,message="cannot be withdrawn",fieldPath=".abandon"
type WorkspaceSpec struct {
	Access `json:",inline"`

	// git is a commit of a Git repository. The workspace stores it after the first mount, and then needs neither the
	// server nor the Secret. Its url and secretName may change, as when the repository has moved: the next mount then
	// fetches the commit from the new url.
	//
	// +kubebuilder:validation:XValidation:rule=`self.commit == oldSelf.commit && (has(self.depth) ? self.depth : 0) == (has(oldSelf.depth) ? oldSelf.depth : 0) && (has(self.branch) ? has(oldSelf.branch) && self.branch == oldSelf.branch : !has(oldSelf.branch))`,message="the base cannot change: create another Workspace"
	// +optional
	Git *GitSource `json:"git,omitempty"`
	// revision is the branch or tag that git.commit was resolved from. A MountBinding's template with the same revision
	// continues the workspace.
	//
	// +optional
	Revision Revision `json:"revision,omitempty"`
	// image is an OCI image. The first mount pins its digest. The reference may change to that digest under another
	// repository, as when the registry has moved: the next mount then pulls it from there. For that, it may also be set
	// beside snapshot or fork.
	//
	// +optional
	Image *ImageSource `json:"image,omitempty"`
	// snapshot is a MountSnapshot, which may be deleted once the workspace is ready.
	//
	// +kubebuilder:validation:XValidation:rule=`self.name == oldSelf.name`,message="the base cannot change: create another Workspace"
	// +optional
	Snapshot *SnapshotSource `json:"snapshot,omitempty"`
	// fork is a checkpoint of another Workspace, which keeps it until this one is purged. A fork is always temporary, and its
	// default size is that of the other Workspace.
	//
	// +kubebuilder:validation:XValidation:rule=`self == oldSelf`,message="the base cannot change: create another Workspace"
	// +optional
	Fork *ForkSource `json:"fork,omitempty"`
	// temporary purges the files when the workspace is deleted, and gives idleTTLSeconds the default of a day.
	//
	// +optional
	Temporary bool `json:"temporary,omitzero"`

	// size limits the changes, from 16Mi to 4Ti, and counts three times against the policy's limits.stored, besides
	// history.budget. It has the same default as a mount's copyOnWrite.size, and may grow, also while it is mounted.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') && !quantity(self).isLessThan(quantity('16Mi')) && !quantity(self).isGreaterThan(quantity('4Ti'))`,message="must be from 16Mi to 4Ti, such as 500Mi or 1.5Gi"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	Size *resource.Quantity `json:"size,omitempty"`
	// saveIntervalSeconds is the time between saves while the workspace is mounted and has changes. Defaults to 300.
	//
	// +kubebuilder:validation:Minimum=5
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	SaveIntervalSeconds int32 `json:"saveIntervalSeconds,omitempty"`
	// idleTTLSeconds deletes the workspace once it has been unused for so long: since status.lastUsedAt, or since this
	// object became ready if that is later. Its files are retained, unless it is temporary. It is kept while a
	// MountBinding or a fork needs it, or anything is not saved; the condition Ready says why. Setting it needs the verb
	// delete.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	IdleTTLSeconds int32 `json:"idleTTLSeconds,omitempty"`
	// saveRequest asks for a save when it is raised. The save has ended once status.saveRequest is at least as high.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	SaveRequest int64 `json:"saveRequest,omitempty"`
	// saveNote becomes the note of the checkpoint that saveRequest results in. Set or remove it with each request.
	//
	// +kubebuilder:validation:XValidation:rule=`size(bytes(self)) <= 200`,message="must have at most 200 bytes"
	// +optional
	SaveNote Note `json:"saveNote,omitempty"`
	// history defines which checkpoints are kept.
	//
	// +optional
	History History `json:"history,omitzero"`
	// pins are checkpoints that are kept until they are removed from this list. Together with the checkpoints that forks
	// start from, they must fit history.budget, and be at most 16. status.pins shows the results.
	//
	// +kubebuilder:validation:MaxItems=16
	// +listType=map
	// +listMapKey=checkpoint
	// +optional
	Pins []Pin `json:"pins,omitempty"`
	// rewind asks for the content of an earlier checkpoint, or promotes a fork. A request that the object is created with
	// is never carried out.
	//
	// +optional
	Rewind RewindRequest `json:"rewind,omitzero"`
	// dropHistory asks for older checkpoints to be removed for good. A request that the object is created with is never
	// carried out.
	//
	// +optional
	DropHistory DropHistoryRequest `json:"dropHistory,omitzero"`
	// takeover is the value of status.writer if that writer's node is lost. The next Pod then continues from the last
	// save, although the writer has not released the workspace. That is not needed if the writer's Node is deleted, has
	// the taint node.kubernetes.io/out-of-service, or has lost its disk.
	//
	// +kubebuilder:validation:XValidation:rule=`!self.startsWith('damaged-')`,message="must name a writer: to continue without damaged files, set acceptDamage"
	// +optional
	Takeover WriterID `json:"takeover,omitempty"`
	// acceptDamage is the value "damaged-NUMBER" that the condition Damaged names. The next Pod then continues without the
	// damaged files. That deletes nothing.
	//
	// +kubebuilder:validation:Pattern=`^damaged-[0-9]+$`
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +optional
	AcceptDamage string `json:"acceptDamage,omitempty"`
	// acceptLoss clears the condition ChangesLost if it lists the value that the condition names: a writer, or
	// status.lostRecord. That deletes nothing.
	//
	// +kubebuilder:validation:MaxItems=64
	// +listType=set
	// +optional
	AcceptLoss []WriterID `json:"acceptLoss,omitempty"`
	// discard lists writers whose recovered changes are deleted, also if those arrive later. See status.recovered.
	//
	// +kubebuilder:validation:MaxItems=64
	// +listType=set
	// +optional
	Discard []WriterID `json:"discard,omitempty"`
	// fromTemplate is true if the controller has created the object from a MountBinding's template. Until a node opens
	// it, a later template then also corrects it to a smaller size, or to another commit of its revision.
	//
	// +optional
	FromTemplate bool `json:"fromTemplate,omitzero"`
	// abandon locks the workspace for ever if it is this object's UID, unless a node has opened it. The controller sets
	// it before it replaces a workspace that a MountBinding corrects.
	//
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +optional
	Abandon types.UID `json:"abandon,omitempty"`
}
