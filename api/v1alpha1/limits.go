package v1alpha1

import "k8s.io/apimachinery/pkg/api/resource"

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
	// nodeDisk is twice the size of each writable copy, mounted or not, and the size of the snapshot and of the parent's
	// checkpoint beneath it. The second half is for the temporary files of saves.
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
	// stored is the size of the snapshots, and three times that of each workspace, with its history's budget, its base
	// and its recovered changes. Retained data counts until it is purged.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d{1,15}(\.\d{1,3})?([kMGT]|[KMGT]i)?$') && quantity(self).isLessThan(quantity('1Ei'))`,message="must be a size, such as 0, 500Mi or 1.5Ti"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	Stored *resource.Quantity `json:"stored,omitempty"`
}
