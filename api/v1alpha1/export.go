package v1alpha1

import metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

// MountExport authorizes one read of a MountSnapshot or a Workspace, such as a file, a diff or an export. For each
// read, a client chooses a random token, creates a MountExport whose name is the token's SHA-256, and sends the token
// to the workspace controller. The object is deleted when the token is used, or after five minutes.
//
// +kubebuilder:object:root=true
// +kubebuilder:subresource:status
type MountExport struct {
	metav1.TypeMeta `json:",inline"`
	// metadata is the standard object metadata.
	//
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// spec names what to read, and for whom.
	//
	// +kubebuilder:validation:XValidation:rule=`self == oldSelf`,message="an export cannot change: create another one"
	// +required
	Spec MountExportSpec `json:"spec,omitzero"`
	// status names the Service to which the client sends its token.
	//
	// +optional
	Status MountExportStatus `json:"status,omitzero"`
}

// MountExportList is a list of MountExports.
//
// +kubebuilder:object:root=true
type MountExportList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []MountExport `json:"items"`
}

// MountExportSpec names what to read. The policy must allow a copy of the snapshot, or a mount of the workspace.
//
// +kubebuilder:validation:ExactlyOneOf=snapshotName;workspaceName
// +kubebuilder:validation:MinProperties=1
type MountExportSpec struct {
	Access `json:",inline"`

	// snapshotName is a MountSnapshot in this namespace.
	//
	// +optional
	SnapshotName ObjectName `json:"snapshotName,omitempty"`
	// workspaceName is a Workspace in this namespace, any of whose checkpoints may be read.
	//
	// +optional
	WorkspaceName ObjectName `json:"workspaceName,omitempty"`
}

// MountExportStatus names the Service to which the client sends its token.
//
// +kubebuilder:validation:MinProperties=1
type MountExportStatus struct {
	// service is "NAMESPACE/NAME" of the workspace controller's Service.
	//
	// +optional
	Service Text `json:"service,omitempty"`
}
