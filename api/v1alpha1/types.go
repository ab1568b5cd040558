// Package v1alpha1 defines the resources PodMounts, which mounts directories into running Pods, MountSnapshot,
// which stores the changes in a copy-on-write mount, and MountPolicy, which limits both.
//
// Register the types with [AddToScheme], and create objects with a controller-runtime client. The
// controller writes each object's mounts into the grant annotations of the selected Pods, and
// reports the result in the Ready condition.
//
// +kubebuilder:object:generate=true
// +groupName=mounts.datalayer.io
package v1alpha1

import (
	"crypto/sha256"
	"fmt"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
)

// GroupVersion is the API group and version of this package.
var GroupVersion = schema.GroupVersion{Group: "mounts.datalayer.io", Version: "v1alpha1"}

// OriginPrefix starts the "uid" of every grant entry that comes from a PodMounts. See
// [PodMounts.Origin].
const OriginPrefix = "podmounts/"

// MountableLabel, with the value "true", lets every PodMounts of a Secret's namespace name that Secret. The
// controller then copies it for the selected Pods.
const MountableLabel = "mounts.datalayer.io/mountable"

// TemplatePattern matches sources that look like a template but would be mounted literally, and so give
// every user the same directory: {user}, {{ .User }}, ${USER}, $USER, $(user, %s, %(user)s, %USER%, <user>,
// [user] and :user. The CRD's validation rules repeat it.
const TemplatePattern = `[{}<>]|[$][^/(]|[$][(][^)]*$|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|[[][A-Za-z_. -]+[]](/|$))|(^|[^(]|[^$][(])metadata[.]labels`

// maxOriginName limits the object's name in an origin, so that the origin fits into the 128 bytes
// of a grant's uid.
const maxOriginName = 72

// Origin returns the "uid" of the object's grant entries, which appears in the audit log:
// "podmounts/UID/NAME", with the name truncated to 72 bytes. For a sandboxClaim, "@" and a digest
// of the claim's name follow.
func (o *PodMounts) Origin() string {
	origin := fmt.Sprintf("%s%s/%.*s", OriginPrefix, o.UID, maxOriginName, o.Name)
	if claim := o.Spec.Pods.SandboxClaim; claim != "" {
		digest := sha256.Sum256([]byte(claim))
		origin += fmt.Sprintf("@%x", digest[:4])
	}
	return origin
}

// OriginUID returns the object UID in an origin, or "" if origin does not come from a PodMounts.
func OriginUID(origin string) types.UID {
	rest, ok := strings.CutPrefix(origin, OriginPrefix)
	if !ok {
		return ""
	}
	uid, _, _ := strings.Cut(rest, "/")
	return types.UID(uid)
}

// OriginName returns the object's name in an origin, where it may be truncated.
func OriginName(origin string) string {
	name, _, _ := strings.Cut(origin[strings.LastIndex(origin, "/")+1:], "@")
	return name
}

// AddToScheme registers the types of this package with a scheme.
func AddToScheme(s *runtime.Scheme) error {
	s.AddKnownTypes(GroupVersion, &PodMounts{}, &PodMountsList{}, &MountSnapshot{}, &MountSnapshotList{}, &MountPolicy{}, &MountPolicyList{})
	metav1.AddToGroupVersion(s, GroupVersion)
	return nil
}

// PodMounts mounts directories into running Pods. The mounts are removed when the object is
// deleted.
//
// +kubebuilder:object:root=true
// +kubebuilder:subresource:status
// +kubebuilder:resource:path=podmounts,singular=podmounts,shortName=pm
// +kubebuilder:printcolumn:name=Ready,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].status`
// +kubebuilder:printcolumn:name=Pods,type=string,JSONPath=`.status.summary`
// +kubebuilder:printcolumn:name=Policy,type=string,JSONPath=`.spec.policy`
// +kubebuilder:printcolumn:name=Author,type=string,priority=1,JSONPath=`.spec.author.name`
// +kubebuilder:printcolumn:name=Message,type=string,priority=1,JSONPath=`.status.conditions[?(@.type=="Ready")].message`
// +kubebuilder:printcolumn:name=Age,type=date,JSONPath=`.metadata.creationTimestamp`
type PodMounts struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	Spec   PodMountsSpec   `json:"spec"`
	Status PodMountsStatus `json:"status,omitempty"`
}

// PodMountsList is a list of PodMounts.
//
// +kubebuilder:object:root=true
type PodMountsList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []PodMounts `json:"items"`
}

// PodMountsSpec defines what to mount, and into which Pods.
//
// +kubebuilder:validation:XValidation:rule="has(self.mounts) || has(self.attachments)",message="at least one of mounts and attachments is required"
// +kubebuilder:validation:XValidation:rule="!has(self.author) || has(self.pods.uid)",message="an object with an author needs pods.name and pods.uid, which `kubectl get pod NAME -o jsonpath={.metadata.uid}` prints"
type PodMountsSpec struct {
	Access `json:",inline"`

	// Selects the Pods, in this namespace, that receive the mounts.
	Pods PodSelector `json:"pods"`
	// The directories to mount. Targets must be unique.
	//
	// +kubebuilder:validation:MinItems=1
	// +kubebuilder:validation:MaxItems=32
	// +listType=map
	// +listMapKey=target
	// +optional
	Mounts []Mount `json:"mounts,omitempty"`
	// Sources that users attached in the Contents service. A Pod counts as ready without an
	// attachment that cannot be mounted.
	//
	// +kubebuilder:validation:MinItems=1
	// +kubebuilder:validation:MaxItems=32
	// +listType=map
	// +listMapKey=uid
	// +optional
	Attachments []Attachment `json:"attachments,omitempty"`
}

// PodSelector selects Pods. Exactly one field must be set.
//
// +kubebuilder:validation:XValidation:rule="(has(self.name) ? 1 : 0) + (has(self.selector) ? 1 : 0) + (has(self.sandboxClaim) ? 1 : 0) == 1",message="exactly one of name, selector and sandboxClaim is required"
// +kubebuilder:validation:XValidation:rule="!has(self.uid) || has(self.name)",message="uid requires name"
type PodSelector struct {
	// Selects the Pod with this name, even if it is created later.
	//
	// +kubebuilder:validation:MaxLength=253
	// +kubebuilder:validation:MinLength=1
	// +optional
	Name string `json:"name,omitempty"`
	// Selects the Pod of that name only if it has this UID, and so no later one.
	//
	// +kubebuilder:validation:MaxLength=64
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:Type=string
	// +optional
	UID types.UID `json:"uid,omitempty"`
	// Selects all Pods with these labels.
	//
	// +kubebuilder:validation:XValidation:rule="has(self.matchLabels) && size(self.matchLabels) > 0 || has(self.matchExpressions) && size(self.matchExpressions) > 0",message="the selector must not be empty: it would select every Pod"
	// +optional
	Selector *metav1.LabelSelector `json:"selector,omitempty"`
	// Selects the Pod of this SandboxClaim (kubernetes-sigs/agent-sandbox), including its new Pod
	// after a suspend and resume.
	//
	// +kubebuilder:validation:MaxLength=253
	// +kubebuilder:validation:MinLength=1
	// +optional
	SandboxClaim string `json:"sandboxClaim,omitempty"`
}

// Matches reports whether Name or Selector selects the Pod. It returns false for a SandboxClaim,
// which takes API requests to resolve.
func (p PodSelector) Matches(pod metav1.Object) bool {
	if p.Selector == nil {
		return p.Name != "" && p.Name == pod.GetName() && (p.UID == "" || p.UID == pod.GetUID())
	}
	selector, err := metav1.LabelSelectorAsSelector(p.Selector)
	return err == nil && selector.Matches(labels.Set(pod.GetLabels()))
}

// Mount is one directory to mount.
//
// +kubebuilder:validation:XValidation:rule="!has(self.role) || self.kind == 'cloud-storage' && !has(self.secret)",message="role requires the kind cloud-storage, and cannot be combined with secret"
// +kubebuilder:validation:XValidation:rule="!has(self.source) || !self.source.matches('[{}<>]|[$][^/(]|[$][(][^)]*$|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|[[][A-Za-z_. -]+[]](/|$))|(^|[^(]|[^$][(])metadata[.]labels')",message="the source looks like a template, but only $(user), $(namespace) and $(metadata.labels['KEY']) are expanded: use one of those",fieldPath=".source"
// +kubebuilder:validation:XValidation:rule="!has(self.secret) || !self.secret.matches('[{}<>]|[$][^/(]|[$][(][^)]*$|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|[[][A-Za-z_. -]+[]](/|$))|(^|[^(]|[^$][(])metadata[.]labels')",message="the secret looks like a template, but only $(user), $(namespace) and $(metadata.labels['KEY']) are expanded: use one of those",fieldPath=".secret"
// +kubebuilder:validation:XValidation:rule="self.kind != 'secret' || !has(self.secret)",message="the kind secret takes the Secret's name in source: remove secret"
// +kubebuilder:validation:XValidation:rule="!has(self.owner) || self.kind in ['files', 'cloud-storage', 'local-bridge'] || (self.kind == 'empty' || has(self.mode) && self.mode == 'cow')",message="owner requires the kind files, cloud-storage or local-bridge, or the mode cow"
// +kubebuilder:validation:XValidation:rule="!(self.kind in ['volume', 'image']) || !has(self.secret)",message="the kinds volume and image take no secret: an image is pulled with the Pod's imagePullSecrets"
// +kubebuilder:validation:XValidation:rule="self.kind != 'image' || !has(self.mode) || self.mode != 'rw'",message="an image cannot be written: use the mode ro or cow"
// +kubebuilder:validation:XValidation:rule="self.kind == 'empty' || has(self.source)",message="source is required, except for the kind empty"
// +kubebuilder:validation:XValidation:rule="self.kind != 'empty' || !has(self.source) && !has(self.revision) && !has(self.secret)",message="the kind empty has no source, revision or secret: remove them"
// +kubebuilder:validation:XValidation:rule="self.kind != 'empty' || !has(self.mode) || self.mode == 'cow'",message="the kind empty requires the mode cow, which is its default"
// +kubebuilder:validation:XValidation:rule="!has(self.mode) || self.mode != 'cow' || self.kind in ['git', 'image', 'shared-folder', 'empty']",message="the mode cow needs a source that does not change while it is mounted: use the kind git, image, shared-folder or empty"
// +kubebuilder:validation:XValidation:rule="self.kind != 'git' || !has(self.mode) || self.mode != 'cow' || has(self.revision) && size(self.revision) == 40",message="revision must be a commit ID of 40 hexadecimal digits, not a branch or a tag"
// +kubebuilder:validation:XValidation:rule="!has(self.size) && !has(self.snapshot) || (self.kind == 'empty' || has(self.mode) && self.mode == 'cow')",message="size and snapshot require the mode cow"
// +kubebuilder:validation:XValidation:rule="!has(self.snapshot) || self.kind != 'shared-folder'",message="the kind shared-folder has no snapshots, because nothing identifies its content: use the kind git, image or empty"
// +kubebuilder:validation:XValidation:rule="!(oldSelf.kind == 'empty' || has(oldSelf.mode) && oldSelf.mode == 'cow') || (self.kind == 'empty' || has(self.mode) && self.mode == 'cow') && self.kind == oldSelf.kind && (self.kind == 'image' || (has(self.source) ? has(oldSelf.source) && self.source == oldSelf.source : !has(oldSelf.source))) && (has(self.revision) ? has(oldSelf.revision) && self.revision == oldSelf.revision : !has(oldSelf.revision)) && (has(self.snapshot) ? has(oldSelf.snapshot) && self.snapshot == oldSelf.snapshot : !has(oldSelf.snapshot)) && (has(self.owner) ? has(oldSelf.owner) && self.owner == oldSelf.owner : !has(oldSelf.owner))",message="kind, source, revision, snapshot, owner and mode of a cow mount cannot be edited: remove the mount and add it again, which discards its changes"
// +kubebuilder:validation:XValidation:rule="!has(self.branch) && !has(self.depth) || self.kind == 'git' && has(self.mode) && self.mode == 'cow' && !has(self.snapshot)",message="branch and depth require the kind git and the mode cow, and a fork takes them from its snapshot"
// +kubebuilder:validation:XValidation:rule="!has(oldSelf.mode) || oldSelf.mode != 'cow' || (has(self.depth) ? self.depth : 0) == (has(oldSelf.depth) ? oldSelf.depth : 0)",message="depth of a cow mount cannot be edited: run git fetch --deepen or --unshallow in the copy"
type Mount struct {
	// The type of the source: "files" (a home folder, created on first use), "shared-folder" (a
	// dataset), "nfs", "git", "cloud-storage", "local-bridge", "secret" (the keys of a Secret, as files),
	// "empty" (a scratch directory of limited size), "volume" (a PersistentVolumeClaim of this namespace) or
	// "image" (the files of an OCI image).
	//
	// +kubebuilder:validation:Enum=files;shared-folder;nfs;git;cloud-storage;local-bridge;secret;empty;volume;image
	// +kubebuilder:default=files
	// +optional
	Kind string `json:"kind,omitempty"`
	// The source, in the format of its kind: "home/users/ada", "nas:/export",
	// "https://github.com/…", "CLAIM/path", "ghcr.io/org/tools:1.2", or the name of a Secret as in the field secret.
	// $(metadata.labels['KEY']) expands to a label of the Pod, $(user) to the object's percent-encoded user, and
	// $(namespace) to its namespace. Every kind but "empty" requires it.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=4096
	// +optional
	Source string `json:"source,omitempty"`
	// The path beneath the mount path of the Pod's gateway volume, such as /mnt/datalayer or /home:
	// one to three segments, as in models/nlp/bert.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=383
	Target string `json:"target"`
	// "rw" (read-write), "ro" (read-only) or "cow" (copy-on-write: each Pod gets a private, writable view
	// of a git, image, shared-folder or empty source, whose changes are discarded when the mount is removed).
	// Defaults to "ro" for shared-folder, git, image and secret, to "cow" for empty, and to "rw" for other kinds.
	//
	// +kubebuilder:validation:Enum=ro;rw;cow
	// +optional
	Mode string `json:"mode,omitempty"`
	// Whether files in the mount may be executed. Defaults to true.
	//
	// +optional
	AllowExec *bool `json:"allowExec,omitempty"`
	// The commit to mount, for the kind "git": 40 hexadecimal digits.
	//
	// +kubebuilder:validation:MaxLength=128
	// +optional
	Revision string `json:"revision,omitempty"`
	// The branch that a "cow" mount of the kind "git" starts on. It points to revision, and so does its upstream
	// origin/BRANCH. Without it, HEAD is detached.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=250
	// +optional
	Branch string `json:"branch,omitempty"`
	// Limits the history of a "cow" mount of the kind "git" to this many commits, as in git clone. Defaults to
	// the whole history of revision.
	//
	// +kubebuilder:validation:Minimum=1
	// +optional
	Depth int32 `json:"depth,omitempty"`
	// The name of a Secret with credentials. It must have the label
	// mounts.datalayer.io/mountable=true, or be owned by the Pod. Labels are expanded as in source.
	// If it is unset for a "local-bridge", the token comes from the Secret "bridge-SOURCE".
	//
	// +kubebuilder:validation:MaxLength=1024
	// +optional
	Secret string `json:"secret,omitempty"`
	// The "uid:gid" of a new home folder, or of the files of a bucket, a bridge or a "cow" mount. Defaults
	// to the Pod's runAsUser and runAsGroup, else its fsGroup, else the chart's pods.owner. An
	// existing home folder keeps its owner.
	//
	// +kubebuilder:validation:MaxLength=21
	// +kubebuilder:validation:Pattern=`^[0-9]{1,10}:[0-9]{1,10}$`
	// +optional
	Owner string `json:"owner,omitempty"`
	// The size of the filesystem that holds the changes of a mount with the mode "cow", from 16Mi to 4Ti.
	// It is reserved on the node's disk. Defaults to 4Gi.
	//
	// +kubebuilder:validation:MaxLength=32
	// +kubebuilder:validation:XValidation:rule="self.matches('^[0-9]{1,7}[MGT]i?$') && int(self.find('[0-9]+')) >= (self.endsWith('Mi') ? 16 : self.endsWith('M') ? 17 : 1) && int(self.find('[0-9]+')) <= {'Mi': 4194304, 'Gi': 4096, 'Ti': 4, 'M': 4398046, 'G': 4398, 'T': 4}[self.find('[MGT]i?')]",message="size must be a whole number with a unit, from 16Mi to 4Ti, such as 500Mi or 10Gi"
	// +optional
	Size string `json:"size,omitempty"`
	// The name of a MountSnapshot in this namespace that a mount with the mode "cow" starts from. The mount
	// must have the snapshot's base. It is mounted once the snapshot is ready, and is not affected when that is
	// deleted or replaced.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=253
	// +optional
	Snapshot string `json:"snapshot,omitempty"`
	// The role used to access a bucket, by its name in the chart's controller.roles. Cannot be
	// combined with secret.
	//
	// +kubebuilder:validation:MaxLength=63
	// +kubebuilder:validation:MinLength=1
	// +optional
	Role string `json:"role,omitempty"`
	// If true, mount only in Pods that also get another home folder (kind "files"). Use it to add a
	// user's own home folder to the sandboxes that mount a team's.
	//
	// +optional
	OnlyWithHome bool `json:"onlyWithHome,omitempty"`
}

// Attachment describes a source of the Contents service and how it is delivered to the Pod. With
// the delivery "mount", a home folder (kind "files"), a bucket ("cloud-storage") or a
// PersistentVolumeClaim ("volume") is mounted. With "local-bridge", a folder of a user's computer is
// mounted. Other attachments are only listed in an annotation of the Pod.
//
// +kubebuilder:validation:XValidation:rule="has(self.target) || !(self.delivery == 'local-bridge' || self.delivery == 'mount' && self.kind in ['files', 'cloud-storage', 'volume'])",message="an attachment that is mounted needs a target"
// +kubebuilder:validation:XValidation:rule="!has(self.source) || self.delivery != 'mount' || !(self.kind in ['files', 'cloud-storage', 'volume']) || !self.source.matches('[{}<>]|[$][^/(]|[$][(][^)]*$|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|[[][A-Za-z_. -]+[]](/|$))|(^|[^(]|[^$][(])metadata[.]labels')",message="the source looks like a template, but only $(user), $(namespace) and $(metadata.labels['KEY']) are expanded: use one of those",fieldPath=".source"
type Attachment struct {
	// The attachment's uid in the Contents service.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=253
	UID string `json:"uid"`
	// The type of the source.
	//
	// +kubebuilder:validation:Enum=files;dataset;volume;cloud-storage;datasource;data-server;mcp;environment
	Kind string `json:"kind"`
	// How the source is delivered to the Pod.
	//
	// +kubebuilder:validation:Enum=mount;local-bridge;materialize;client;environment
	Delivery string `json:"delivery"`
	// The home folder's path on the shared claim, the bucket and prefix, or a volume's CLAIM or CLAIM/path.
	//
	// +kubebuilder:validation:MaxLength=4096
	// +optional
	Source string `json:"source,omitempty"`
	// The path in the Pod, as in mounts.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=383
	// +optional
	Target string `json:"target,omitempty"`
	// "rw" (read-write, the default) or "ro" (read-only).
	//
	// +kubebuilder:validation:Enum=ro;rw
	// +optional
	Mode string `json:"mode,omitempty"`
	// The uid of the bridge to a user's computer. Its token comes from the Secret "bridge-UID".
	//
	// +kubebuilder:validation:MaxLength=246
	// +optional
	Bridge string `json:"bridge,omitempty"`
	// The role used to access a bucket, as in mounts.
	//
	// +kubebuilder:validation:MaxLength=63
	// +optional
	Role string `json:"role,omitempty"`
}

// PodMountsStatus is the observed state of the mounts.
type PodMountsStatus struct {
	// The Ready condition is true if all Pods have all mounts, and no Pod still has a removed one.
	// After a failure, its reason is the first failure's code.
	//
	// +listType=map
	// +listMapKey=type
	// +optional
	Conditions []metav1.Condition `json:"conditions,omitempty"`
	// The number of ready Pods and of all Pods, such as "2/3".
	//
	// +optional
	Summary string `json:"summary,omitempty"`
	// The status of up to 20 Pods. Pods that are not ready come first.
	//
	// +listType=map
	// +listMapKey=name
	// +optional
	Pods []PodStatus `json:"pods,omitempty"`
}

// PodStatus is the state of the mounts in one Pod.
type PodStatus struct {
	// The Pod's name.
	Name string `json:"name"`
	// Whether the Pod has all mounts.
	Ready bool `json:"ready"`
	// Which mounts are missing, and why.
	//
	// +optional
	Message string `json:"message,omitempty"`
	// The targets of this object in the Pod, including removed ones until their unmount is confirmed.
	//
	// +listType=atomic
	// +optional
	Targets []string `json:"targets,omitempty"`
}
