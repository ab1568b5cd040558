package v1alpha1

import (
	"cmp"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/grant"
)

// WorkspaceFinalizer makes the deletion of a Workspace wait for the final save. It is set only while a node uses the
// workspace.
const WorkspaceFinalizer = "mounts.datalayer.io/in-use"

// Workspace is a writable directory that outlives its Pod. Its changes are saved to the store, and restored in the next
// Pod that mounts it, on any node. Only one Pod can mount a workspace at a time, and deletion waits until the workspace
// is unmounted. Unless the workspace is temporary, its files are retained after deletion, and a new Workspace with the
// same name and owner adopts them.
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
	// status shows which Pod mounts the workspace, and what is stored.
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

// HasRestoredStatus reports whether the status was written for another object, or names another object's directory.
// Such a status must be ignored.
func (w *Workspace) HasRestoredStatus() bool {
	namesOtherUID := w.Status.ObjectUID != "" && w.Status.ObjectUID != w.UID
	return namesOtherUID || isForeignStoreID(w.Status.StoreID, RetainedWorkspace, w.Name, w.Spec.Access)
}

// Prepared reports whether the workspace was assigned a store directory and a size, and so can be mounted. A prepared
// workspace stays prepared.
func (w *Workspace) Prepared() bool { return w.Status.Size != nil && !w.HasRestoredStatus() }

// Opened reports whether the status shows that a node ever opened the workspace, or that the workspace stores a
// checkpoint or adopted data. A false result may be outdated.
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

// Resume returns the grant entry that mounts the workspace w, which must be prepared. A base image keeps the reference
// from the spec, without status.imageDigest.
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

// Entry returns the grant entry that mounts m as a plain writable copy of the spec's base and size. If the spec names a
// snapshot or a fork, base supplies the commit or image.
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

// WriterID identifies a writer, which is the copy of a workspace on one node. Some fields also accept "damaged-NUMBER",
// which identifies damaged data, or "record-NUMBER", which identifies a rollback of the store.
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

// WorkspaceSpec describes a workspace. Set at most one base to start from: git, image, snapshot or fork. Without a
// base, the workspace starts empty. The base is shared and read-only, and does not count against the size. The policy
// must allow a writable copy of the base, at creation and at each mount. Only secretName may contain variables, which
// are expanded for each mount.
//
// +kubebuilder:validation:AtMostOneOf=git;snapshot;fork
// +kubebuilder:validation:XValidation:rule=`!has(self.image) || !has(self.git) && (!has(self.snapshot) && !has(self.fork) || self.image.reference.contains('@'))`,message="a workspace has at most one base: beside snapshot or fork, image can only name their digest under another repository",fieldPath=".image"
// +kubebuilder:validation:XValidation:rule=`has(self.git) == has(oldSelf.git) && (has(self.image) == has(oldSelf.image) || has(self.image) && (has(self.snapshot) || has(self.fork))) && has(self.snapshot) == has(oldSelf.snapshot) && has(self.fork) == has(oldSelf.fork)`,message="the base cannot change: create another Workspace"
// +kubebuilder:validation:XValidation:rule=`(has(self.temporary) && self.temporary) == (has(oldSelf.temporary) && oldSelf.temporary)`,message="cannot change: to keep a temporary workspace, take a snapshot of it",fieldPath=".temporary"
// +kubebuilder:validation:XValidation:rule=`has(self.user) ? has(oldSelf.user) && self.user == oldSelf.user : !has(oldSelf.user)`,message="the user cannot change: start another Workspace from a snapshot",fieldPath=".user"
// +kubebuilder:validation:XValidation:rule=`(!has(self.git) || !self.git.url.contains('$(')) && (!has(self.image) || !self.image.reference.contains('$('))`,message="git.url and image.reference must not have variables, because the base is the same in every Pod"
// +kubebuilder:validation:XValidation:rule=`has(self.homeOf) ? has(oldSelf.homeOf) && self.homeOf == oldSelf.homeOf : !has(oldSelf.homeOf)`,message="cannot change",fieldPath=".homeOf"
// +kubebuilder:validation:XValidation:rule=`!has(oldSelf.abandon) || has(self.abandon) && self.abandon == oldSelf.abandon`,message="cannot be withdrawn",fieldPath=".abandon"
// +kubebuilder:validation:XValidation:rule=`!self.?temporary.orValue(false) || !self.?fork.?persistent.orValue(false)`,message="a persistent fork cannot be temporary: omit one of the two",fieldPath=".temporary"
type WorkspaceSpec struct {
	Access `json:",inline"`

	// git is the Git commit to start from. The commit is stored after the first mount, and the workspace then needs
	// neither the Git server nor the Secret. If the repository moves, url and secretName may be changed; the next mount
	// then fetches the commit from the new url.
	//
	// +kubebuilder:validation:XValidation:rule=`self.commit == oldSelf.commit && (has(self.depth) ? self.depth : 0) == (has(oldSelf.depth) ? oldSelf.depth : 0) && (has(self.branch) ? has(oldSelf.branch) && self.branch == oldSelf.branch : !has(oldSelf.branch))`,message="the base cannot change: create another Workspace"
	// +optional
	Git *GitSource `json:"git,omitempty"`
	// revision is the branch or tag that git.commit was resolved from. A MountBinding's template with the same revision
	// reuses the workspace.
	//
	// +optional
	Revision Revision `json:"revision,omitempty"`
	// image is the OCI image to start from. The first mount pins its digest. If the image moves, change the reference
	// to the same digest in the new repository, and the next mount pulls from there. To relocate an inherited image in
	// this way, image may be set together with snapshot or fork.
	//
	// +optional
	Image *ImageSource `json:"image,omitempty"`
	// snapshot is the MountSnapshot to start from. The snapshot may be deleted once the workspace is ready.
	//
	// +kubebuilder:validation:XValidation:rule=`self.name == oldSelf.name`,message="the base cannot change: create another Workspace"
	// +optional
	Snapshot *SnapshotSource `json:"snapshot,omitempty"`
	// fork is the checkpoint of another Workspace to start from. The checkpoint is kept until the fork is purged. The
	// size defaults to the size of the other Workspace.
	//
	// +kubebuilder:validation:XValidation:rule=`self == oldSelf`,message="the base cannot change: create another Workspace"
	// +optional
	Fork *ForkSource `json:"fork,omitempty"`
	// temporary purges the files when the workspace is deleted, and makes idleTTLSeconds default to one day.
	//
	// +optional
	Temporary bool `json:"temporary,omitzero"`
	// homeOf is set by the controller in the workspace that keeps a sandbox's $HOME, and names that sandbox's workdir. The
	// workspace has no idle TTL of its own. It is deleted after the workdir, and is purged with it.
	//
	// +optional
	HomeOf ObjectName `json:"homeOf,omitempty"`

	// size is the space for changes to the base, from 16Mi to 4Ti. Defaults to the smaller of 4Gi and the policy rule's
	// maxSize, or to the size of the workspace that a snapshot or fork was taken from. The size can be increased, even
	// while the workspace is mounted. Three times the size, plus history.budget, counts against the policy's
	// limits.stored.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') && !quantity(self).isLessThan(quantity('16Mi')) && !quantity(self).isGreaterThan(quantity('4Ti'))`,message="must be from 16Mi to 4Ti, in Mi, Gi, Ti, M, G or T without a B, such as 500Mi or 1.5Gi"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	Size *resource.Quantity `json:"size,omitempty"`
	// saveIntervalSeconds is the time between saves while the workspace is mounted and has changes. Defaults to 60, or
	// up to 300 after a slow save.
	//
	// +kubebuilder:validation:Minimum=5
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	SaveIntervalSeconds int32 `json:"saveIntervalSeconds,omitempty"`
	// idleTTLSeconds deletes the workspace after it has been unused for this long. The time counts from
	// status.lastUsedAt, or from when the Workspace became ready, whichever is later. The files are retained unless the
	// workspace is temporary. A workspace does not expire while a MountBinding or a fork needs it, or while changes are
	// unsaved; the Ready condition explains the delay. Setting this field requires permission to delete the Workspace.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	IdleTTLSeconds int32 `json:"idleTTLSeconds,omitempty"`
	// saveRequest is a counter. Increase it to request a save. The save is finished when status.saveRequest reaches
	// this number, and status.saveRequestError then reports any failure.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	SaveRequest int64 `json:"saveRequest,omitempty"`
	// saveNote becomes the note of the checkpoint that saveRequest results in. Set it together with saveRequest. The
	// workspace controller removes it when the save has ended, because other users of the namespace can read it.
	//
	// +kubebuilder:validation:XValidation:rule=`size(bytes(self)) <= 200`,message="must have at most 200 bytes"
	// +optional
	SaveNote Note `json:"saveNote,omitempty"`
	// history defines which checkpoints are kept.
	//
	// +optional
	History History `json:"history,omitzero"`
	// pins lists checkpoints that are protected from pruning. At most 16 checkpoints can be pinned, including the
	// checkpoints that forks start from, and together they must fit history.budget. status.pins shows the results.
	//
	// +kubebuilder:validation:MaxItems=16
	// +listType=map
	// +listMapKey=checkpoint
	// +optional
	Pins []Pin `json:"pins,omitempty"`
	// rewind restores the files of an earlier checkpoint, or promotes a fork. A request that is already set when the
	// Workspace is created is never carried out.
	//
	// +optional
	Rewind RewindRequest `json:"rewind,omitzero"`
	// dropHistory permanently deletes older checkpoints. A request that is already set when the Workspace is created is
	// never carried out.
	//
	// +optional
	DropHistory DropHistoryRequest `json:"dropHistory,omitzero"`
	// takeover releases a workspace whose node is lost. Set it to the value of status.writer. The next Pod then resumes
	// from the last save, without the lost node's unsaved changes. The field is not needed if the Node is deleted, is
	// tainted with node.kubernetes.io/out-of-service, or has lost its disk.
	//
	// +kubebuilder:validation:XValidation:rule=`!self.startsWith('damaged-')`,message="must name a writer: to continue without damaged files, set acceptDamage"
	// +optional
	Takeover WriterID `json:"takeover,omitempty"`
	// acceptDamage lets the next Pod resume without the damaged files. Set it to the value "damaged-NUMBER" from the
	// Damaged condition. Accepting damage deletes nothing.
	//
	// +kubebuilder:validation:Pattern=`^damaged-[0-9]+$`
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +optional
	AcceptDamage string `json:"acceptDamage,omitempty"`
	// acceptLoss acknowledges lost changes, and clears the ChangesLost condition. Add the value that the condition
	// names, which is a writer ID or status.lostRecord. Accepting a loss deletes nothing.
	//
	// +kubebuilder:validation:MaxItems=64
	// +listType=set
	// +optional
	AcceptLoss []WriterID `json:"acceptLoss,omitempty"`
	// discard deletes recovered changes. List the writer IDs from status.recovered. Changes that a listed writer stores
	// later are deleted too.
	//
	// +kubebuilder:validation:MaxItems=64
	// +listType=set
	// +optional
	Discard []WriterID `json:"discard,omitempty"`
	// fromTemplate is true if the controller created the Workspace from a MountBinding's template. Until a node opens
	// such a workspace, a later template can also reduce its size, or move it to another commit of the same revision.
	//
	// +optional
	FromTemplate bool `json:"fromTemplate,omitzero"`
	// abandon permanently prevents mounts of a workspace that no node has opened yet. Its value must be the Workspace's
	// UID. The controller sets it before replacing a Workspace that does not match a MountBinding's template.
	//
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +optional
	Abandon types.UID `json:"abandon,omitempty"`
}
