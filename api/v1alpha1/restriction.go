package v1alpha1

import metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

// MaxRestrictedUsers is the limit of MountRestriction.Users.
const MaxRestrictedUsers = 4000

// MountRestriction lists the users who have reached a limit on objects in a namespace, so that admission can refuse
// further objects from them. It is named after that namespace, and exists only while a limit is reached there. Only the
// controller writes it. It is cluster-scoped, so that the owner of the namespace can neither change it nor keep it from
// being created.
//
// +kubebuilder:object:root=true
// +kubebuilder:resource:scope=Cluster
// +kubebuilder:printcolumn:name=All-Authors,type=string,JSONPath=`.allAuthors`
// +kubebuilder:printcolumn:name=Age,type=date,JSONPath=`.metadata.creationTimestamp`
type MountRestriction struct {
	metav1.TypeMeta `json:",inline"`
	// metadata is the standard object metadata.
	//
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// allAuthors makes admission refuse every new object with an author and every new bridge Secret. Its value
	// is the refusal message. If it is unset, only the listed users are refused.
	//
	// +optional
	AllAuthors Text `json:"allAuthors,omitempty"`
	// users lists the users who reached one of the objectLimits, or the limit on bridge Secrets.
	//
	// +kubebuilder:validation:MaxItems=4000
	// +listType=atomic
	// +optional
	Users []RestrictedUser `json:"users,omitempty"`
	// objectLimits lists the limits.objects of each policy that selects the namespace, followed by the default for
	// authors.
	//
	// +kubebuilder:validation:MaxItems=10000
	// +listType=atomic
	// +optional
	ObjectLimits []ObjectLimit `json:"objectLimits,omitempty"`
}

// RestrictedUser is a user who has reached a limit.
type RestrictedUser struct {
	// name is the user's name.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=255
	// +required
	Name string `json:"name,omitempty"`
	// author is true if the name is from spec.author, and false if it is from the spec.user that a service has set.
	//
	// +optional
	Author bool `json:"author"`
	// objects is the number of the user's MountBindings, MountSnapshots, Workspaces and MountExports.
	//
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	Objects int32 `json:"objects"`
	// bridgeSecrets is the number of Secrets that the author has created for bridges.
	//
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	BridgeSecrets int32 `json:"bridgeSecrets"`
}

// ObjectLimit is the limits.objects of a policy.
type ObjectLimit struct {
	// policy is the name of a MountPolicy, or "*" for all others.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=253
	// +required
	Policy string `json:"policy,omitempty"`
	// objects is how many objects a user may own under that policy.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +required
	Objects int32 `json:"objects,omitempty"`
}

// MountRestrictionList is a list of MountRestrictions.
//
// +kubebuilder:object:root=true
type MountRestrictionList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []MountRestriction `json:"items"`
}
