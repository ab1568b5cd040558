package v1alpha1

import "k8s.io/apimachinery/pkg/api/resource"

const (
	// BridgeLabel marks the Secret of a bridge that the author in AuthorAnnotation has created. The controller
	// deletes it once none of that author's bindings names it.
	BridgeLabel = "mounts.datalayer.io/bridge"
	// AuthorAnnotation names the user who created a bridge's Secret. Admission verifies the name.
	AuthorAnnotation = "mounts.datalayer.io/author"
	// MaxBridgeSecrets is how many bridge Secrets one author may own in a namespace. The chart repeats this number.
	MaxBridgeSecrets = 32
)

// Totals measures the resources of one user in one namespace, summed over all policies.
type Totals struct {
	// objects is the number of MountBindings, MountSnapshots, Workspaces and MountExports.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	Objects int32 `json:"objects,omitempty"`
	// nodeDisk is the disk space on nodes. Each writable copy, mounted or not, counts twice its size, to leave room for
	// the temporary files of saves. The snapshot and the parent checkpoint that a copy starts from count as well.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d{1,15}(\.\d{1,3})?([kMGT]|[KMGT]i)?$') && quantity(self).isLessThan(quantity('1Ei'))`,message="must be a size in Mi, Gi, Ti, M, G or T without a B, such as 0, 500Mi or 1.5Ti"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	NodeDisk *resource.Quantity `json:"nodeDisk,omitempty"`
	// holders is the number of holder Pods that have not exited. A holder Pod makes one of the user's
	// PersistentVolumeClaims or images available on a node.
	//
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	Holders *int32 `json:"holders,omitempty"`
	// stored is the space in the store. Each snapshot counts its size. Each workspace counts three times its size, plus
	// its history budget, its base and its recovered changes. Retained data counts until it is purged.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d{1,15}(\.\d{1,3})?([kMGT]|[KMGT]i)?$') && quantity(self).isLessThan(quantity('1Ei'))`,message="must be a size in Mi, Gi, Ti, M, G or T without a B, such as 0, 500Mi or 1.5Ti"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	Stored *resource.Quantity `json:"stored,omitempty"`
}
