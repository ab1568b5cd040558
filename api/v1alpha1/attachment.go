package v1alpha1

// AttachmentKind is the type of a source in the Contents service.
//
// +kubebuilder:validation:Enum=files;dataset;volume;cloud-storage;datasource;data-server;mcp;environment
type AttachmentKind string

// AttachmentDelivery is how the Contents service delivers a source.
//
// +kubebuilder:validation:Enum=mount;local-bridge;materialize;client;environment
type AttachmentDelivery string

// AttachmentMode is the access mode of an attachment.
//
// +kubebuilder:validation:Enum=ro;rw
type AttachmentMode string

// Attachment describes a source of the Contents service and how it is delivered to the Pod. With
// the delivery "mount", a home folder (kind "files"), a bucket ("cloud-storage") or a
// PersistentVolumeClaim ("volume") is mounted. With "local-bridge", a folder of a user's computer is
// mounted. Other attachments are only listed in an annotation of the Pod.
//
// +kubebuilder:validation:XValidation:rule=`has(self.target) || !(self.delivery == 'local-bridge' || self.delivery == 'mount' && self.kind in ['files', 'cloud-storage', 'volume'])`,message="an attachment that is mounted needs a target",fieldPath=".target"
// +kubebuilder:validation:XValidation:rule=`!has(self.source) || self.delivery != 'mount' || !(self.kind in ['files', 'cloud-storage', 'volume']) || self.source.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))*$") && !self.source.matches(r'[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_. -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels')`,message="looks like a template, but only $(user), $(namespace) and $(metadata.labels['KEY']) are expanded: use one of those",fieldPath=".source"
type Attachment struct {
	// uid is the attachment's uid in the Contents service.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=253
	// +required
	UID string `json:"uid,omitempty"`
	// kind is the type of the source.
	//
	// +required
	Kind AttachmentKind `json:"kind,omitempty"`
	// delivery is how the source is delivered to the Pod.
	//
	// +required
	Delivery AttachmentDelivery `json:"delivery,omitempty"`
	// source is the home folder's path on the shared volume, the bucket and prefix, or a volume's CLAIM or CLAIM/path.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=1024
	// +optional
	Source string `json:"source,omitempty"`
	// target is the path beneath the mount path of the Pod's gateway volume.
	//
	// +optional
	Target Target `json:"target,omitempty"`
	// mode is "rw" (read-write, the default) or "ro" (read-only).
	//
	// +optional
	Mode AttachmentMode `json:"mode,omitempty"`
	// bridge is the uid of the bridge to a user's computer. Its token comes from the Secret "bridge-UID".
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=246
	// +optional
	Bridge string `json:"bridge,omitempty"`
	// role names a role in the chart's controller.roles, which provides temporary credentials for a bucket.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=63
	// +optional
	Role string `json:"role,omitempty"`
}
