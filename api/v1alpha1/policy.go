package v1alpha1

import (
	"cmp"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// DefaultPolicy is the MountPolicy of an object that names none.
const DefaultPolicy = "default"

// RBAC verbs that admission checks in the namespace of a PodMounts or MountSnapshot.
const (
	// VerbUse, on a MountPolicy, lets users apply it in their own name to one Pod that they may exec into.
	VerbUse = "use"
	// VerbDelegate, on a MountPolicy, lets a service apply it in any user's name to any Pod.
	VerbDelegate = "delegate"
	// VerbManage, on podmounts or mountsnapshots, lets an administrator change and delete other authors' objects.
	VerbManage = "manage"
)

// SourcePattern is the syntax of a rule's source, secrets and snapshots. A path segment has at most one variable
// or asterisk: two of them could divide one name in several ways, and so give it to two users. The CRD's
// validation rules repeat it.
const SourcePattern = `^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$`

// MountPolicy defines what may be mounted, and in which namespaces. RBAC defines who may use it, with the verbs
// "use" and "delegate". Mounts that it no longer allows are unmounted.
//
// +kubebuilder:object:root=true
// +kubebuilder:subresource:status
// +kubebuilder:resource:scope=Cluster,shortName=mpol
// +kubebuilder:printcolumn:name=Ready,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].status`
// +kubebuilder:printcolumn:name=Namespaces,type=integer,JSONPath=`.status.namespaces`
// +kubebuilder:printcolumn:name=PodMounts,type=integer,JSONPath=`.status.podMounts`
// +kubebuilder:printcolumn:name=Users,type=integer,JSONPath=`.status.users`
// +kubebuilder:printcolumn:name=Message,type=string,priority=1,JSONPath=`.status.conditions[?(@.type=="Ready")].message`
// +kubebuilder:printcolumn:name=Age,type=date,JSONPath=`.metadata.creationTimestamp`
type MountPolicy struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	Spec   MountPolicySpec   `json:"spec"`
	Status MountPolicyStatus `json:"status,omitempty"`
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
	// Selects the namespaces in which the policy applies. An empty selector selects all served namespaces.
	NamespaceSelector metav1.LabelSelector `json:"namespaceSelector"`
	// A mount is allowed if one of these rules allows all of it.
	//
	// +kubebuilder:validation:MaxItems=64
	// +listType=atomic
	// +optional
	Allow []Rule `json:"allow,omitempty"`
}

// Pattern matches a path by its segments. "*" matches any part of one segment, and a final "/**" any number of
// segments, even none. $(user), $(namespace) and $(metadata.labels['KEY']) expand to the object's user, its
// namespace and a label of the Pod; an empty one matches nothing. A segment has at most one variable or "*".
//
// +kubebuilder:validation:MinLength=1
// +kubebuilder:validation:MaxLength=512
// +kubebuilder:validation:XValidation:rule=`self.matches(r"^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$")`,message="a path segment may have one of *, $(user), $(namespace) and $(metadata.labels['KEY']); ** must be the whole last segment"
// +kubebuilder:validation:XValidation:rule="!self.matches('(^|/)[.][.]?(/|$)')",message="write the path without . and .. segments"
type Pattern string

// Rule allows some mounts of one kind.
//
// +kubebuilder:validation:XValidation:rule="has(self.source) != (self.kind == 'empty')",message="source is required, except for the kind empty, which has none"
// +kubebuilder:validation:XValidation:rule="!has(self.roles) || self.kind == 'cloud-storage'",message="roles requires the kind cloud-storage"
// +kubebuilder:validation:XValidation:rule="!has(self.secrets) || self.kind in ['git', 'cloud-storage', 'local-bridge']",message="secrets requires the kind git, cloud-storage or local-bridge; the kind secret takes its names in source"
// +kubebuilder:validation:XValidation:rule="!has(self.maxSize) || self.kind in ['git', 'image', 'shared-folder', 'empty']",message="maxSize requires a kind with the mode cow: git, image, shared-folder or empty"
// +kubebuilder:validation:XValidation:rule="!has(self.snapshots) || self.kind in ['git', 'image', 'empty']",message="snapshots requires the kind git, image or empty"
type Rule struct {
	// The kind of the mount.
	//
	// +kubebuilder:validation:Enum=files;shared-folder;nfs;git;cloud-storage;local-bridge;secret;empty;volume;image
	Kind string `json:"kind"`
	// The allowed sources, such as "teams/$(namespace)/**", "https://github.com/acme/*" or "ghcr.io/acme/**".
	// An image without a tag allows all its tags and digests.
	//
	// +optional
	Source Pattern `json:"source,omitempty"`
	// "ro" allows the modes ro and cow, and "rw" allows all modes.
	//
	// +kubebuilder:validation:Enum=ro;rw
	// +kubebuilder:default=ro
	// +optional
	Mode string `json:"mode,omitempty"`
	// If false, the mount must set allowExec to false. Defaults to true.
	//
	// +optional
	AllowExec *bool `json:"allowExec,omitempty"`
	// The "uid:gid" that the mount may name as its owner, or "*" for any. By default it may name none, and its
	// files belong to the Pod's user.
	//
	// +kubebuilder:validation:MaxItems=16
	// +kubebuilder:validation:items:Pattern=`^([*]|(0|[1-9][0-9]{0,9}):(0|[1-9][0-9]{0,9}))$`
	// +listType=atomic
	// +optional
	Owners []string `json:"owners,omitempty"`
	// The largest size of a mount with the mode cow, from 16Mi to 4Ti, or "0" to forbid that mode. Defaults to 4Gi.
	//
	// +kubebuilder:validation:MaxLength=32
	// +kubebuilder:validation:XValidation:rule="self == '0' || self.matches('^[0-9]{1,7}[MGT]i?$') && int(self.find('[0-9]+')) >= (self.endsWith('Mi') ? 16 : self.endsWith('M') ? 17 : 1) && int(self.find('[0-9]+')) <= {'Mi': 4194304, 'Gi': 4096, 'Ti': 4, 'M': 4398046, 'G': 4398, 'T': 4}[self.find('[MGT]i?')]",message="maxSize must be 0, or a whole number with a unit, from 16Mi to 4Ti, such as 10Gi"
	// +optional
	MaxSize string `json:"maxSize,omitempty"`
	// The bucket roles that the mount may name, or "*" for any. By default it may name none.
	//
	// +kubebuilder:validation:MaxItems=16
	// +kubebuilder:validation:items:MaxLength=63
	// +listType=atomic
	// +optional
	Roles []string `json:"roles,omitempty"`
	// The Secrets that the mount may take credentials from. By default none, except that a bridge may use a Secret
	// that its Pod owns.
	//
	// +kubebuilder:validation:MaxItems=16
	// +listType=atomic
	// +optional
	Secrets []Pattern `json:"secrets,omitempty"`
	// The MountSnapshots that the mount may start from, besides those of its own user.
	//
	// +kubebuilder:validation:MaxItems=16
	// +listType=atomic
	// +optional
	Snapshots []Pattern `json:"snapshots,omitempty"`
}

// MountPolicyStatus counts the users of a policy.
type MountPolicyStatus struct {
	// The Ready condition is false if a part of the policy can never match, such as an invalid selector or a label
	// that is not listed in the chart's controller.labels.
	//
	// +listType=map
	// +listMapKey=type
	// +optional
	Conditions []metav1.Condition `json:"conditions,omitempty"`
	// The number of served namespaces that the policy selects.
	//
	// +optional
	Namespaces int32 `json:"namespaces"`
	// The number of PodMounts that name the policy.
	//
	// +optional
	PodMounts int32 `json:"podMounts"`
	// The number of different users of those objects.
	//
	// +optional
	Users int32 `json:"users"`
}

// Access states under which policy, and for whom, a PodMounts or a MountSnapshot acts.
//
// +kubebuilder:validation:XValidation:rule="!has(self.author) || !has(self.user) || self.user == self.author.name",message="user must be the author's name: remove it"
// +kubebuilder:validation:XValidation:rule="has(self.author) == has(oldSelf.author) && (!has(self.author) || self.author.name == oldSelf.author.name)",message="the author cannot be added, removed or replaced: create another object"
type Access struct {
	// The name of the MountPolicy. The requester needs the verb "use" or "delegate" on it in this namespace.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=253
	// +kubebuilder:default=default
	// +optional
	Policy string `json:"policy,omitempty"`
	// The user that a service acts for, and the value of $(user). Defaults to the author's name.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=255
	// +optional
	User string `json:"user,omitempty"`
	// The requester, as `kubectl auth whoami` shows it. It is required without the verb "delegate". Only the author
	// or an administrator may then change or delete the object.
	//
	// +optional
	Author *Author `json:"author,omitempty"`
}

// Author identifies the user who created an object. The controller rechecks the rights of this identity.
type Author struct {
	// The user name.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=255
	Name string `json:"name"`
	// The user's groups. Those that grant the rights suffice.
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
