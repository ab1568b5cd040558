package v1alpha1

import (
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

const (
	// PurgeAnnotation requests the permanent deletion of stored data. Its value must be the UID of the annotated
	// object. On a Workspace or a MountSnapshot, the purge happens when the object is deleted. On a RetainedData, it
	// happens immediately. An object that is restored from a backup gets a new UID, and so never repeats the request.
	PurgeAnnotation = "mounts.datalayer.io/purge"
	// PurgeFinalizer keeps a Workspace or a MountSnapshot with PurgeAnnotation until its data is purged. Without it, a
	// workspace controller that is down during the deletion would miss the request, and retain the data. Every temporary
	// Workspace gets it too.
	PurgeFinalizer = "mounts.datalayer.io/purge"
	// StoreIDAnnotation repeats status.storeID, for objects that are restored from a backup without their status. A
	// restored MountSnapshot uses it to adopt the same content. A restored Workspace does not start empty, and
	// prefers that directory to any other of its name. The workspace controller sets the annotation.
	StoreIDAnnotation = "mounts.datalayer.io/store-id"
	// SetAsideAnnotation on a Workspace lists store IDs, separated by commas. They name the other directories of its name
	// and owner that were decided against. See [RetainedDirectory.SetAside].
	SetAsideAnnotation = "mounts.datalayer.io/set-aside"
	// AdoptIntoAnnotation is an administrator's permission to adopt data of an earlier namespace or of another cluster.
	// It takes effect only on a RetainedData in the release's namespace. Its value is the current UID of the namespace
	// named in data.namespace.
	AdoptIntoAnnotation = "mounts.datalayer.io/adopt-into"
	// StoppedClusterAnnotation is an administrator's statement that another cluster will never use this store again. Its
	// value is data.cluster. Without it, AdoptIntoAnnotation has no effect on that cluster's data.
	StoppedClusterAnnotation = "mounts.datalayer.io/stopped-cluster"

	// NamespaceLabel holds the data.namespace of a RetainedData.
	NamespaceLabel = "mounts.datalayer.io/namespace"
	// NamespaceUIDLabel holds the data.namespaceUID of a RetainedData.
	NamespaceUIDLabel = "mounts.datalayer.io/namespace-uid"
	// veleroExcludeLabel keeps an object out of Velero's backups.
	veleroExcludeLabel = "velero.io/exclude-from-backup"

	// EventAdopted is the reason of the Event on a Workspace or a MountSnapshot that has adopted retained data.
	EventAdopted = "Adopted"
	// EventExpired is the reason of the Event on a Workspace that its idle TTL has deleted.
	EventExpired = "Expired"
)

// PurgeRequested reports whether an object's PurgeAnnotation equals the object's UID.
func PurgeRequested(o metav1.Object) bool {
	return o.GetUID() != "" && o.GetAnnotations()[PurgeAnnotation] == string(o.GetUID())
}

// SetAsideIDs returns the IDs in an object's SetAsideAnnotation.
func SetAsideIDs(o metav1.Object) []string {
	const maxLength = 2048 // the workspace controller caches the IDs
	list := o.GetAnnotations()[SetAsideAnnotation]
	list = strings.Clone(list[:min(len(list), maxLength)])
	return strings.Fields(strings.ReplaceAll(list, ",", " "))
}

// RetainedData represents the stored files of a Workspace or a MountSnapshot that no longer exists. The workspace
// controller derives this object from the store, so deleting the object purges nothing. To purge the files, set the
// annotation mounts.datalayer.io/purge to the object's UID. Data of an earlier namespace or of another cluster appears
// only in the release's namespace.
//
// +kubebuilder:object:root=true
// +kubebuilder:resource:path=retaineddata,singular=retaineddata,shortName=retained
// +kubebuilder:selectablefield:JSONPath=`.data.name`
// +kubebuilder:selectablefield:JSONPath=`.data.owner.user`
// +kubebuilder:printcolumn:name=Kind,type=string,JSONPath=`.data.kind`
// +kubebuilder:printcolumn:name=Of-Namespace,type=string,JSONPath=`.data.namespace`
// +kubebuilder:printcolumn:name=Object,type=string,JSONPath=`.data.name`
// +kubebuilder:printcolumn:name=User,type=string,JSONPath=`.data.owner.user`
// +kubebuilder:printcolumn:name=Reason,type=string,JSONPath=`.data.reason`
// +kubebuilder:printcolumn:name=Purge-At,type=string,JSONPath=`.data.purgeAt`
// +kubebuilder:printcolumn:name=Bytes,type=integer,JSONPath=`.data.bytes`
// +kubebuilder:printcolumn:name=Base,type=string,priority=1,JSONPath=`.data.base`
// +kubebuilder:printcolumn:name=Policy,type=string,priority=1,JSONPath=`.data.owner.policy`
// +kubebuilder:printcolumn:name=Namespace-UID,type=string,priority=1,JSONPath=`.data.namespaceUID`
type RetainedData struct {
	metav1.TypeMeta `json:",inline"`
	// metadata is the standard object metadata.
	//
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// data describes the stored files and the object that owned them.
	//
	// +required
	Data RetainedDirectory `json:"data,omitzero"`
}

// NewRetainedData returns the object that represents a store directory. namespace is either the data's own namespace or
// the release's namespace.
func NewRetainedData(namespace string, data RetainedDirectory) *RetainedData {
	labels := map[string]string{
		NamespaceLabel:    data.Namespace,
		NamespaceUIDLabel: string(data.NamespaceUID),
		// Only the controller may create the object, so its restore would fail.
		veleroExcludeLabel: "true",
	}
	return &RetainedData{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: data.Namespace + "." + data.StoreID, Labels: labels},
		Data:       data,
	}
}

// AdoptInto returns the UID of the namespace that an administrator allows to adopt the data, or "".
func (r *RetainedData) AdoptInto() types.UID { return types.UID(r.Annotations[AdoptIntoAnnotation]) }

// IsInOwnNamespace reports whether r is in the namespace that owns the data, so that objects there can adopt the data.
func (r *RetainedData) IsInOwnNamespace() bool {
	return r.Namespace == r.Data.Namespace && r.Data.IsAdoptable()
}

// RetainedDataList is a list of RetainedData.
//
// +kubebuilder:object:root=true
type RetainedDataList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []RetainedData `json:"items"`
}

// RetainedKind is the kind of the object that retained data belonged to.
//
// +kubebuilder:validation:Enum=Workspace;MountSnapshot
type RetainedKind string

// The kinds of objects that own data in the store.
const (
	RetainedWorkspace RetainedKind = "Workspace"
	RetainedSnapshot  RetainedKind = "MountSnapshot"
)

// RetainedReason explains why no object owns the data.
//
// +kubebuilder:validation:Enum=Deleted;ObjectMissing;NamespaceGone;OtherNamespace;OtherCluster;Unreadable
type RetainedReason string

// The reasons for which data is retained. [RetainedDirectory.Reason] explains them.
const (
	RetainedDeleted        RetainedReason = "Deleted"
	RetainedObjectMissing  RetainedReason = "ObjectMissing"
	RetainedNamespaceGone  RetainedReason = "NamespaceGone"
	RetainedOtherNamespace RetainedReason = "OtherNamespace"
	RetainedOtherCluster   RetainedReason = "OtherCluster"
	RetainedUnreadable     RetainedReason = "Unreadable"
)

// RetainedDirectory describes a directory of the store that no object owns.
type RetainedDirectory struct {
	// kind is the kind of the object that owned the data.
	//
	// +required
	Kind RetainedKind `json:"kind,omitempty"`
	// namespace is the namespace of the object that owned the data.
	//
	// +required
	Namespace Text `json:"namespace,omitempty"`
	// namespaceUID is the UID of the namespace that owned the data.
	//
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=63
	// +optional
	NamespaceUID types.UID `json:"namespaceUID,omitempty"`
	// cluster is set if the reason is OtherCluster. It is the UID of that cluster's namespace kube-system.
	//
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=63
	// +optional
	Cluster types.UID `json:"cluster,omitempty"`
	// name is the name of the object that owned the data.
	//
	// +required
	Name Text `json:"name,omitempty"`
	// storeID is the status.storeID of the object that owned the data.
	//
	// +required
	StoreID StoreID `json:"storeID,omitempty"`
	// owner is who may adopt and purge the data.
	//
	// +required
	Owner RetainedOwner `json:"owner,omitzero"`
	// base describes the source that the workspace or snapshot started from.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=4096
	// +optional
	Base string `json:"base,omitempty"`
	// workspace describes the base and the size that a Workspace needs to adopt the data. It is unset for a snapshot,
	// and for a deleted temporary workspace that is retained only for its forks.
	//
	// +optional
	Workspace *RetainedWorkspaceSpec `json:"workspace,omitempty"`
	// forks lists the forks that depend on the data. The data is not purged while they exist.
	//
	// +kubebuilder:validation:MaxItems=256
	// +listType=atomic
	// +optional
	Forks []Text `json:"forks,omitempty"`
	// bytes is the size that counts against the owner's limits.stored.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	Bytes int64 `json:"bytes,omitempty"`
	// reason explains why the data is retained. Deleted means that its object was deleted. ObjectMissing means that the
	// object is gone, but no retention period runs, as when the controller saw no deletion. The other reasons appear
	// only in the release's namespace: NamespaceGone, OtherNamespace (the namespace was recreated), OtherCluster, and
	// Unreadable (the newest metadata in the store is damaged). With Unreadable, the other fields may be outdated or
	// "unknown".
	//
	// +required
	Reason RetainedReason `json:"reason,omitempty"`
	// setAside is true if another directory was chosen for the workspace. No Workspace adopts this one unless it is
	// chosen in turn, and it stays until it is purged on request.
	//
	// +optional
	SetAside bool `json:"setAside,omitzero"`
	// deletedAt is the start of the retention period, normally the time of the deletion. The period restarts when a new
	// object is about to adopt the data.
	//
	// +optional
	DeletedAt *metav1.Time `json:"deletedAt,omitempty"`
	// purgeAt is when the data will be purged. If it is unset, the data stays until it is purged on request.
	//
	// +optional
	PurgeAt *metav1.Time `json:"purgeAt,omitempty"`
}

// IsAdoptable reports whether objects in the namespace that is currently named d.Namespace may adopt the data.
func (d RetainedDirectory) IsAdoptable() bool {
	return d.Reason == RetainedDeleted || d.Reason == RetainedObjectMissing
}

// IsOfDeletedNamespace reports whether the data's namespace in this cluster was deleted, and perhaps created again.
func (d RetainedDirectory) IsOfDeletedNamespace() bool {
	return d.Reason == RetainedNamespaceGone || d.Reason == RetainedOtherNamespace
}

// Duplicates reports whether d is another directory for the name and the owner of a workspace, and is not set aside.
func (d RetainedDirectory) Duplicates(w *Workspace) bool {
	isNamesake := d.Workspace != nil && d.Namespace == w.Namespace && d.Name == w.Name && d.Owner.Is(w.Spec.Access)
	return isNamesake && d.StoreID != w.Status.StoreID && !d.SetAside
}

// StoreID names a directory of the store.
//
// +kubebuilder:validation:Pattern=`^[a-z0-9-]+$`
// +kubebuilder:validation:MinLength=1
// +kubebuilder:validation:MaxLength=64
type StoreID = string

// RetainedOwner identifies who owns retained data: the object's author, or the user that a service acted for. If the
// service named no user, the policy identifies the owner.
type RetainedOwner struct {
	// user is the user's name. It is unset if a service created the object without naming a user.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=255
	// +optional
	User string `json:"user,omitempty"`
	// author is true if the name is from spec.author, and false if it is from the spec.user that a service has set.
	//
	// +optional
	Author bool `json:"author"`
	// policy is the MountPolicy of the object that owned the data.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=253
	// +required
	Policy string `json:"policy,omitempty"`
}

// OwnerOf returns the owner of the data of an object with this access.
func OwnerOf(a Access) RetainedOwner {
	return RetainedOwner{User: a.UserName(), Author: a.Author != nil, Policy: a.PolicyName()}
}

// Access returns the access of the owner's objects, without the author's groups.
func (o RetainedOwner) Access() Access {
	if o.Author {
		return Access{Policy: o.Policy, Author: &Author{Name: o.User}}
	}
	return Access{Policy: o.Policy, User: o.User}
}

// Is reports whether an object with this access belongs to o. The policy is compared only if o names no user.
func (o RetainedOwner) Is(a Access) bool {
	other := OwnerOf(a)
	if o.User == "" {
		return o == other
	}
	return o.User == other.User && o.Author == other.Author
}

// RetainedWorkspaceSpec holds the fields of a deleted Workspace's spec that describe its content.
type RetainedWorkspaceSpec struct {
	// git is the Git commit that the Workspace started from.
	//
	// +optional
	Git *GitSource `json:"git,omitempty"`
	// revision is the branch or tag that git.commit was resolved from.
	//
	// +optional
	Revision Revision `json:"revision,omitempty"`
	// image is the OCI image that the Workspace started from.
	//
	// +optional
	Image *ImageSource `json:"image,omitempty"`
	// imageDigest is the Workspace's status.imageDigest.
	//
	// +optional
	ImageDigest Text `json:"imageDigest,omitempty"`
	// snapshot is the MountSnapshot that the Workspace started from. The MountSnapshot need not exist any more.
	//
	// +optional
	Snapshot *SnapshotSource `json:"snapshot,omitempty"`
	// fork is the checkpoint that the Workspace was forked from.
	//
	// +optional
	Fork *ForkSource `json:"fork,omitempty"`
	// temporary is true for a temporary workspace whose object was lost, and not deleted.
	//
	// +optional
	Temporary bool `json:"temporary,omitzero"`
	// size is the Workspace's status.size.
	//
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +kubebuilder:validation:Pattern=`^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$`
	// +optional
	Size *resource.Quantity `json:"size,omitempty"`
	// history defines which checkpoints the Workspace kept.
	//
	// +optional
	History History `json:"history,omitzero"`
}

// Spec returns a Workspace spec with the given access, and with the base, size and history of the retained data.
func (r *RetainedWorkspaceSpec) Spec(access Access) WorkspaceSpec {
	spec := WorkspaceSpec{
		Access: access, Git: r.Git, Revision: r.Revision, Image: r.Image, Snapshot: r.Snapshot, Fork: r.Fork,
		Temporary: r.Temporary, Size: r.Size, History: r.History,
	}
	return *spec.DeepCopy()
}
