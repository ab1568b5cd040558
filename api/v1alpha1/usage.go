package v1alpha1

import (
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	// BridgeLabel marks the Secret of a bridge that the author in AuthorAnnotation has created. The controller
	// deletes it once none of that author's bindings names it.
	BridgeLabel = "mounts.datalayer.io/bridge"
	// AuthorAnnotation has the name of the user who created such a Secret. Admission verifies it.
	AuthorAnnotation = "mounts.datalayer.io/author"
	// MaxBridgeSecrets is how many such Secrets an author may have in a namespace. The chart repeats it.
	MaxBridgeSecrets = 32
)

// Totals are amounts for one user in one namespace, under all policies together.
type Totals struct {
	// objects is the number of MountBindings, MountSnapshots, Workspaces and MountExports.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	Objects int32 `json:"objects,omitempty"`
	// nodeDisk is twice the size of each writable copy, mounted or not, and the size of the snapshot of each fork. The
	// second half is for the temporary files of saves and snapshots.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d{1,15}(\.\d{1,3})?([kMGT]|[KMGT]i)?$') && quantity(self).isLessThan(quantity('1Ei'))`,message="must be a size, such as 0, 500Mi or 1.5Ti"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	NodeDisk *resource.Quantity `json:"nodeDisk,omitempty"`
	// holders is the number of holder Pods that were started for the user's volumes and images, and have not exited.
	//
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	Holders *int32 `json:"holders,omitempty"`
	// stored is the size of the snapshots, and three times that of each workspace, with its base and its recovered
	// changes. Retained data counts until it is purged.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d{1,15}(\.\d{1,3})?([kMGT]|[KMGT]i)?$') && quantity(self).isLessThan(quantity('1Ei'))`,message="must be a size, such as 0, 500Mi or 1.5Ti"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	Stored *resource.Quantity `json:"stored,omitempty"`
}

// MountUsage shows how much one user has in a namespace, to compare with the limits of a MountPolicy. It exists only
// for users to whom a limit applies, and only the controller writes it. Its name is a digest of the user's name.
//
// +kubebuilder:object:root=true
// +kubebuilder:printcolumn:name=User,type=string,JSONPath=`.user`
// +kubebuilder:printcolumn:name=Author,type=boolean,JSONPath=`.author`
// +kubebuilder:printcolumn:name=Objects,type=integer,JSONPath=`.used.objects`
// +kubebuilder:printcolumn:name=Node-Disk,type=string,JSONPath=`.used.nodeDisk`
// +kubebuilder:printcolumn:name=Holders,type=integer,JSONPath=`.used.holders`
// +kubebuilder:printcolumn:name=Stored,type=string,JSONPath=`.used.stored`
type MountUsage struct {
	metav1.TypeMeta `json:",inline"`
	// metadata is the standard object metadata.
	//
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// user is the user's name.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=255
	// +required
	User string `json:"user,omitempty"`
	// author is true if the name is from spec.author, and false if it is from the spec.user that a service has set.
	//
	// +optional
	Author bool `json:"author"`
	// used is what counts against the limits.
	//
	// +optional
	Used Totals `json:"used"`
	// bridgeSecrets is the number of Secrets that the author has created for bridges.
	//
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	BridgeSecrets int32 `json:"bridgeSecrets"`
}

// MountUsageList is a list of MountUsages.
//
// +kubebuilder:object:root=true
type MountUsageList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []MountUsage `json:"items"`
}
