package v1alpha1

import (
	"cmp"
	"crypto/sha256"
	"fmt"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
)

// DefaultPolicy is the MountPolicy of an object that names none.
const DefaultPolicy = "default"

// The RBAC verbs that admission checks when an object with an [Access] is written. A RoleBinding in the object's
// namespace suffices, except for VerbDelegate and for VerbUse on the DefaultPolicy, which need a ClusterRoleBinding.
const (
	// VerbUse, on a MountPolicy, lets users apply it in their own name to one Pod that they may exec into.
	VerbUse = "use"
	// VerbDelegate, on a MountPolicy, lets a service apply it in any user's name to any Pod.
	VerbDelegate = "delegate"
	// VerbManage, on a resource such as mountbindings, lets an administrator change and delete other authors' objects.
	VerbManage = "manage"
)

// SourcePattern is the syntax of a [Pattern]. A path segment has at most one variable or asterisk: two of them could
// divide one name in several ways, and so give it to two users. The CRD's validation rule repeats it.
const SourcePattern = `^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$`

// MountPolicy defines what may be mounted, and in which namespaces. RBAC defines who may use it, with the verbs
// "use" and "delegate". Mounts that it no longer allows are unmounted.
//
// +kubebuilder:object:root=true
// +kubebuilder:subresource:status
// +kubebuilder:resource:scope=Cluster,shortName=mpol
// +kubebuilder:validation:XValidation:rule=`self.metadata.name == 'default' || !has(self.spec.allow) || !self.spec.allow.exists(r, has(r.image) && r.image.reference == '**')`,message="only the policy default may allow images from any registry: name each, as in ghcr.io/acme/**",fieldPath=".spec.allow"
// +kubebuilder:printcolumn:name=Ready,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].status`
// +kubebuilder:printcolumn:name=Namespaces,type=integer,JSONPath=`.status.namespaces`
// +kubebuilder:printcolumn:name=Bindings,type=integer,JSONPath=`.status.bindings`
// +kubebuilder:printcolumn:name=Users,type=integer,JSONPath=`.status.users`
// +kubebuilder:printcolumn:name=Message,type=string,priority=1,JSONPath=`.status.conditions[?(@.type=="Ready")].message`
// +kubebuilder:printcolumn:name=Age,type=date,JSONPath=`.metadata.creationTimestamp`
type MountPolicy struct {
	metav1.TypeMeta `json:",inline"`
	// metadata is the standard object metadata.
	//
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// spec lists what is allowed. Everything else is refused.
	//
	// +required
	Spec MountPolicySpec `json:"spec"`
	// status shows whether the policy is valid, and counts what uses it.
	//
	// +optional
	Status MountPolicyStatus `json:"status,omitzero"`
}

// MountPolicyList is a list of MountPolicies.
//
// +kubebuilder:object:root=true
type MountPolicyList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []MountPolicy `json:"items"`
}

// MountPolicySpec lists what is allowed. Everything else is refused.
type MountPolicySpec struct {
	// namespaceSelector selects the namespaces in which the policy applies. An empty selector selects all served
	// namespaces.
	//
	// +required
	NamespaceSelector metav1.LabelSelector `json:"namespaceSelector"`
	// allow lists the rules. A mount is allowed if a single rule allows its source and all its options.
	//
	// +kubebuilder:validation:MaxItems=64
	// +listType=atomic
	// +optional
	Allow []Rule `json:"allow,omitempty"`
	// limits caps the resources of each user in a namespace. A request that would exceed a limit is refused; nothing is
	// unmounted or deleted. The limits apply to every object that sets an author or a user. The defaults are 100
	// objects, 160Gi of nodeDisk, 8 holders and 1Ti stored.
	//
	// +optional
	Limits *Totals `json:"limits,omitempty"`
}

// Pattern matches a path by its segments.
//
// +kubebuilder:validation:XValidation:rule=`self.matches(r"^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$")`,message="a path segment may have one of *, $(user), $(namespace) and $(metadata.labels['KEY']); ** must be the whole last segment"
// +kubebuilder:validation:XValidation:rule=`!self.matches('(^|/)[.][.]?(/|$)')`,message="write the path without . and .. segments"
// +kubebuilder:validation:MinLength=1
// +kubebuilder:validation:MaxLength=512
type Pattern = string

// NamePattern is a Pattern for one name.
//
// +kubebuilder:validation:XValidation:rule=`self.matches(r"^[^*$/{}<>]*(\*|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))?[^*$/{}<>]*$")`,message="must match one name: it has no slash, and at most one of *, $(user), $(namespace) and $(metadata.labels['KEY'])"
// +kubebuilder:validation:MinLength=1
// +kubebuilder:validation:MaxLength=512
type NamePattern = string

// Rule allows some mounts of exactly one source: home, sharedFolder, nfs, git, bucket, bridge, secret,
// persistentVolumeClaim, image or empty. A snapshot or a workspace needs a rule for its base.
//
// Paths, URLs, references and names are patterns. "*" matches any part of one path segment, and a final "/**" any
// number of segments, even none. $(user), $(namespace) and $(metadata.labels['KEY']) expand as in a MountBinding; a
// variable with an empty value matches nothing. A segment may contain at most one variable or "*".
//
// +kubebuilder:validation:ExactlyOneOf=home;sharedFolder;nfs;git;bucket;bridge;secret;persistentVolumeClaim;image;empty
// +kubebuilder:validation:XValidation:rule=`!has(self.copyOnWrite) || has(self.git) || has(self.image) || has(self.sharedFolder) || has(self.empty)`,message="requires git, image, sharedFolder or empty",fieldPath=".copyOnWrite"
// +kubebuilder:validation:XValidation:rule=`!has(self.sharedFolder) || !has(self.copyOnWrite) || !has(self.copyOnWrite.snapshotNames)`,message="requires git, image or empty: a sharedFolder has no snapshots",fieldPath=".copyOnWrite.snapshotNames"
// +kubebuilder:validation:XValidation:rule=`!has(self.sharedFolder) || !has(self.copyOnWrite) || !has(self.copyOnWrite.workspaceNames)`,message="requires git, image or empty: a sharedFolder is the base of no workspace",fieldPath=".copyOnWrite.workspaceNames"
type Rule struct {
	// home allows home folders.
	//
	// +optional
	Home *PathRule `json:"home,omitempty"`
	// sharedFolder allows existing directories on the shared volume.
	//
	// +optional
	SharedFolder *PathRule `json:"sharedFolder,omitempty"`
	// nfs allows NFS exports.
	//
	// +optional
	NFS *NFSRule `json:"nfs,omitempty"`
	// git allows Git repositories, at any commit.
	//
	// +optional
	Git *GitRule `json:"git,omitempty"`
	// bucket allows S3 buckets.
	//
	// +optional
	Bucket *BucketRule `json:"bucket,omitempty"`
	// bridge allows folders on users' computers.
	//
	// +optional
	Bridge *BridgeRule `json:"bridge,omitempty"`
	// secret allows Secrets as files.
	//
	// +optional
	Secret *SecretRule `json:"secret,omitempty"`
	// persistentVolumeClaim allows PersistentVolumeClaims of the Pod's namespace.
	//
	// +optional
	PersistentVolumeClaim *PersistentVolumeClaimRule `json:"persistentVolumeClaim,omitempty"`
	// image allows OCI images.
	//
	// +optional
	Image *ImageRule `json:"image,omitempty"`
	// empty allows scratch directories.
	//
	// +optional
	Empty *EmptySource `json:"empty,omitempty"`

	// readOnly must be false to allow writes to the source. Defaults to true. It does not limit writable copies, which
	// leave their source unchanged.
	//
	// +optional
	ReadOnly *bool `json:"readOnly,omitempty"`
	// allowExec is whether the mount may allow executing files. If false, only mounts that set allowExec to false are
	// allowed. Defaults to true.
	//
	// +optional
	AllowExec *bool `json:"allowExec,omitempty"`
	// owners lists the "uid:gid" values that a mount may set as its owner, or "*" for any. By default a mount may not
	// set an owner, and its files belong to the Pod's user.
	//
	// +kubebuilder:validation:MaxItems=16
	// +kubebuilder:validation:items:MaxLength=21
	// +kubebuilder:validation:items:Pattern=`^([*]|(0|[1-9][0-9]{0,9}):(0|[1-9][0-9]{0,9}))$`
	// +listType=atomic
	// +optional
	Owners []string `json:"owners,omitempty"`
	// copyOnWrite limits the writable copies of git, image, sharedFolder and empty. By default each copy is limited to
	// 4Gi.
	//
	// +optional
	CopyOnWrite *CopyOnWriteRule `json:"copyOnWrite,omitempty"`
}

// CopyOnWriteRule limits writable copies.
type CopyOnWriteRule struct {
	// maxSize is the largest size of a copy, from 16Mi to 4Ti, or "0" to forbid copies. Defaults to 4Gi.
	//
	// +kubebuilder:validation:XValidation:rule=`self == '0' || self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') && !quantity(self).isLessThan(quantity('16Mi')) && !quantity(self).isGreaterThan(quantity('4Ti'))`,message="must be 0, or from 16Mi to 4Ti, in Mi, Gi, Ti, M, G or T without a B, such as 500Mi or 1.5Gi"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	MaxSize *resource.Quantity `json:"maxSize,omitempty"`
	// maxHistoryBudget is the largest history.budget of a workspace. Defaults to four times maxSize. A workspace that
	// sets no budget is also limited to this value.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') && !quantity(self).isLessThan(quantity('1Mi')) && !quantity(self).isGreaterThan(quantity('64Ti'))`,message="must be from 1Mi to 64Ti, in Mi, Gi, Ti, M, G or T without a B, such as 500Mi or 1.5Gi"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	MaxHistoryBudget *resource.Quantity `json:"maxHistoryBudget,omitempty"`
	// snapshotNames lists other users' MountSnapshots that a copy may start from. A user's own snapshots need not be
	// listed.
	//
	// +kubebuilder:validation:MaxItems=16
	// +listType=atomic
	// +optional
	SnapshotNames []NamePattern `json:"snapshotNames,omitempty"`
	// workspaceNames are the Workspaces of other users that a user may mount, write to, take snapshots of and export.
	//
	// +kubebuilder:validation:MaxItems=16
	// +listType=atomic
	// +optional
	WorkspaceNames []NamePattern `json:"workspaceNames,omitempty"`
}

// PathRule matches directories on the shared volume.
type PathRule struct {
	// path is a pattern, such as "home/users/$(user)" or "teams/$(namespace)/**".
	//
	// +required
	Path Pattern `json:"path,omitempty"`
}

// NFSRule matches NFS exports.
type NFSRule struct {
	// server is a pattern, such as "nas.example.org" or "*".
	//
	// +required
	Server NamePattern `json:"server,omitempty"`
	// path is a pattern that starts with a slash, such as "/exports/**".
	//
	// +kubebuilder:validation:Pattern=`^/`
	// +required
	Path Pattern `json:"path,omitempty"`
}

// GitRule matches Git repositories.
type GitRule struct {
	// url is a pattern, such as "https://github.com/acme/*", or "**" for any.
	//
	// +required
	URL Pattern `json:"url,omitempty"`
	// secretNames are the Secrets that the mount may take credentials from. By default none.
	//
	// +kubebuilder:validation:MaxItems=16
	// +listType=atomic
	// +optional
	SecretNames []NamePattern `json:"secretNames,omitempty"`
}

// BucketRule matches S3 buckets.
type BucketRule struct {
	// name is a pattern, such as "lake" or "*".
	//
	// +required
	Name NamePattern `json:"name,omitempty"`
	// prefix is a pattern, such as "$(namespace)/**", or "**" for any. If it is omitted, the mount must not set a
	// prefix.
	//
	// +optional
	Prefix Pattern `json:"prefix,omitempty"`
	// secretNames are the Secrets that the mount may take credentials from. By default none.
	//
	// +kubebuilder:validation:MaxItems=16
	// +listType=atomic
	// +optional
	SecretNames []NamePattern `json:"secretNames,omitempty"`
	// roles are the roles that the mount may name, or "*" for any. By default none.
	//
	// +kubebuilder:validation:MaxItems=16
	// +kubebuilder:validation:items:MaxLength=63
	// +listType=atomic
	// +optional
	Roles []string `json:"roles,omitempty"`
}

// BridgeRule matches bridges.
type BridgeRule struct {
	// uid is a pattern, usually "*".
	//
	// +required
	UID NamePattern `json:"uid,omitempty"`
	// secretNames are the Secrets that the mount may take its token from, besides those that its Pod owns.
	//
	// +kubebuilder:validation:MaxItems=16
	// +listType=atomic
	// +optional
	SecretNames []NamePattern `json:"secretNames,omitempty"`
}

// SecretRule matches Secrets.
type SecretRule struct {
	// name is a pattern, such as "keys-$(user)".
	//
	// +required
	Name NamePattern `json:"name,omitempty"`
}

// PersistentVolumeClaimRule matches PersistentVolumeClaims.
type PersistentVolumeClaimRule struct {
	// claimName is a pattern, such as "data-$(user)" or "*".
	//
	// +required
	ClaimName NamePattern `json:"claimName,omitempty"`
	// subPath is a pattern, such as "**" for any. If it is omitted, the mount must not set a subPath.
	//
	// +optional
	SubPath Pattern `json:"subPath,omitempty"`
}

// ImageRule matches OCI images.
type ImageRule struct {
	// reference is a pattern, such as "ghcr.io/acme/**". Without a tag, it allows all tags and digests. Its registry
	// must be literal, because a user's own registry could vouch for the digest of any image in the node's cache.
	//
	// +kubebuilder:validation:XValidation:rule=`!self.matches('^/*[^/]*[*$].*/')`,message="must name its registry without * or a variable, as in ghcr.io/acme/**"
	// +required
	Reference Pattern `json:"reference,omitempty"`
}

// MountPolicyStatus shows whether a policy is valid, and counts what uses it.
//
// +kubebuilder:validation:MinProperties=1
type MountPolicyStatus struct {
	// conditions contains the Ready condition, which is false if a part of the policy can never match, such as an
	// invalid selector or a label that is not listed in the chart's controller.labels.
	//
	// +listType=map
	// +listMapKey=type
	// +kubebuilder:validation:MaxItems=8
	// +optional
	Conditions []metav1.Condition `json:"conditions,omitempty"`
	// namespaces is the number of served namespaces that the policy selects.
	//
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	Namespaces int32 `json:"namespaces"`
	// bindings is the number of MountBindings that name the policy.
	//
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	Bindings int32 `json:"bindings"`
	// users is the number of different users of those MountBindings.
	//
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	Users int32 `json:"users"`
}

// Access names the policy and the user under which an object is authorized.
//
// +kubebuilder:validation:XValidation:rule=`!has(self.author) || !has(self.user) || self.user == self.author.name`,message="user must be the author's name: remove it"
// +kubebuilder:validation:XValidation:rule=`has(self.author) == has(oldSelf.author) && (!has(self.author) || self.author.name == oldSelf.author.name)`,message="the author cannot be added, removed or replaced: create another object"
type Access struct {
	// policy is the name of the MountPolicy. The requester needs the RBAC verb "use" on it in this namespace, or the verb
	// "delegate" from a ClusterRoleBinding. For the policy "default", "use" must come from a ClusterRoleBinding too.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=253
	// +kubebuilder:default=default
	// +optional
	Policy string `json:"policy,omitempty"`
	// user is the user that a service acts for, and the value of $(user). Defaults to the author's name.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=255
	// +optional
	User string `json:"user,omitempty"`
	// author identifies the user who creates the object, as `kubectl auth whoami` shows them. It is required unless the
	// requester is granted the verb "delegate" on the policy. If author is set, only that user or an administrator may
	// change or delete the object.
	//
	// +optional
	Author *Author `json:"author,omitempty"`
}

// Author identifies the user who created an object. The controller rechecks the rights of this identity.
type Author struct {
	// name is the user name.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=255
	// +required
	Name string `json:"name,omitempty"`
	// groups are the user's groups. It is enough to list the groups that grant the required permissions.
	//
	// +kubebuilder:validation:MaxItems=256
	// +kubebuilder:validation:items:MaxLength=512
	// +listType=atomic
	// +optional
	Groups []string `json:"groups,omitempty"`
}

// PolicyName returns the name of the MountPolicy.
func (a Access) PolicyName() string { return cmp.Or(a.Policy, DefaultPolicy) }

// UserName returns the value of $(user), or "" if there is none.
func (a Access) UserName() string {
	if a.Author != nil {
		return a.Author.Name
	}
	return a.User
}

// UserID returns the ID that marks the user's writable copies, for [grant.Mount.User]. An author and a service that
// acts for the same name get different IDs, because nothing proves that they mean the same person.
func (a Access) UserID() string {
	digest := sha256.Sum256(fmt.Append(nil, a.Author != nil, " ", a.UserName()))
	return fmt.Sprintf("%x", digest[:16])
}

// Owns reports whether the object may discard a writable copy. A copy that was granted
// without a user, through the annotation, belongs to the objects that have neither an author nor a user.
func (a Access) Owns(c grant.Copy) bool {
	bothAnonymous := c.User == "" && a.UserName() == ""
	return c.User == a.UserID() || bothAnonymous
}
