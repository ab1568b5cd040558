// Package v1alpha1 has PodMounts: folders in Pods that are already running, as a Kubernetes object.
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

// GroupVersion is that of the objects here.
var GroupVersion = schema.GroupVersion{Group: "mounts.datalayer.io", Version: "v1alpha1"}

// OriginPrefix is the prefix of the "uid" of every grant that an object makes. See [PodMounts.Origin].
const OriginPrefix = "podmounts/"

// TemplatePattern matches sources that look like a template but would be mounted literally, and so give
// every user the same directory: {user}, {{ .User }}, ${USER}, $USER, $(user, %s, %(user)s, %USER%, <user>,
// [user] and :user. The CRD's validation rules repeat it.
const TemplatePattern = `[{}<>]|[$][^/(]|[$][(][^)]*$|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|[[][A-Za-z_. -]+[]](/|$))|(^|[^(]|[^$][(])metadata[.]labels`

// maxOriginName is what the 128 bytes of a grant's uid leave for the object's name.
const maxOriginName = 72

// Origin is the "uid" of the object's grants, which the audit trail shows: "podmounts/UID/NAME", with the
// name cut to 72 bytes. For a sandboxClaim, "@" and a digest of the claim's name follow.
func (o *PodMounts) Origin() string {
	origin := fmt.Sprintf("%s%s/%.*s", OriginPrefix, o.UID, maxOriginName, o.Name)
	if claim := o.Spec.Pods.SandboxClaim; claim != "" {
		digest := sha256.Sum256([]byte(claim))
		origin += fmt.Sprintf("@%x", digest[:4])
	}
	return origin
}

// OriginUID returns the UID of the object that a grant's "uid" names, or "" if it names none.
func OriginUID(origin string) types.UID {
	rest, ok := strings.CutPrefix(origin, OriginPrefix)
	if !ok {
		return ""
	}
	uid, _, _ := strings.Cut(rest, "/")
	return types.UID(uid)
}

// AddToScheme makes clients know the objects.
func AddToScheme(s *runtime.Scheme) error {
	s.AddKnownTypes(GroupVersion, &PodMounts{}, &PodMountsList{})
	metav1.AddToGroupVersion(s, GroupVersion)
	return nil
}

// PodMounts mounts folders into Pods that are already running. They are there for as long as the
// object is.
//
// +kubebuilder:object:root=true
// +kubebuilder:subresource:status
// +kubebuilder:resource:path=podmounts,singular=podmounts,shortName=pm
// +kubebuilder:printcolumn:name=Ready,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].status`
// +kubebuilder:printcolumn:name=Pods,type=string,JSONPath=`.status.summary`
// +kubebuilder:printcolumn:name=Message,type=string,priority=1,JSONPath=`.status.conditions[?(@.type=="Ready")].message`
// +kubebuilder:printcolumn:name=Age,type=date,JSONPath=`.metadata.creationTimestamp`
type PodMounts struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	Spec   PodMountsSpec   `json:"spec"`
	Status PodMountsStatus `json:"status,omitempty"`
}

// PodMountsList is a list of them.
//
// +kubebuilder:object:root=true
type PodMountsList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []PodMounts `json:"items"`
}

// PodMountsSpec says what is mounted into which Pods.
//
// +kubebuilder:validation:XValidation:rule="has(self.mounts) || has(self.attachments)",message="say what to mount: in mounts, or in attachments"
type PodMountsSpec struct {
	// Which Pods of this namespace get the folders.
	Pods PodSelector `json:"pods"`
	// The folders. Each has a target of its own.
	//
	// +kubebuilder:validation:MinItems=1
	// +kubebuilder:validation:MaxItems=32
	// +listType=map
	// +listMapKey=target
	// +optional
	Mounts []Mount `json:"mounts,omitempty"`
	// What people have attached in the Contents service. A Pod starts without an attachment that cannot be had.
	//
	// +kubebuilder:validation:MinItems=1
	// +kubebuilder:validation:MaxItems=32
	// +listType=map
	// +listMapKey=uid
	// +optional
	Attachments []Attachment `json:"attachments,omitempty"`
}

// PodSelector says which Pods are meant: by one of its fields.
//
// +kubebuilder:validation:XValidation:rule="(has(self.name) ? 1 : 0) + (has(self.selector) ? 1 : 0) + (has(self.sandboxClaim) ? 1 : 0) == 1",message="say which Pods: by name, selector or sandboxClaim, and by one of them alone"
type PodSelector struct {
	// The Pod with this name, also one that is made later.
	//
	// +kubebuilder:validation:MaxLength=253
	// +kubebuilder:validation:MinLength=1
	// +optional
	Name string `json:"name,omitempty"`
	// All Pods with these labels.
	//
	// +kubebuilder:validation:XValidation:rule="has(self.matchLabels) && size(self.matchLabels) > 0 || has(self.matchExpressions) && size(self.matchExpressions) > 0",message="say which labels: an empty selector means every Pod"
	// +optional
	Selector *metav1.LabelSelector `json:"selector,omitempty"`
	// The Pod that this SandboxClaim of kubernetes-sigs/agent-sandbox has, also after it was suspended and resumed.
	//
	// +kubebuilder:validation:MaxLength=253
	// +kubebuilder:validation:MinLength=1
	// +optional
	SandboxClaim string `json:"sandboxClaim,omitempty"`
}

// Matches says whether a Pod is meant by its name or its labels. Which Pod a claim has is not known here.
func (p PodSelector) Matches(pod metav1.Object) bool {
	if p.Selector == nil {
		return p.Name != "" && p.Name == pod.GetName()
	}
	selector, err := metav1.LabelSelectorAsSelector(p.Selector)
	return err == nil && selector.Matches(labels.Set(pod.GetLabels()))
}

// Mount is one folder.
//
// +kubebuilder:validation:XValidation:rule="!has(self.role) || self.kind == 'cloud-storage' && !has(self.secret)",message="a role is for a mount of kind cloud-storage that names no secret"
// +kubebuilder:validation:XValidation:rule="!self.source.matches('[{}<>]|[$][^/(]|[$][(][^)]*$|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|[[][A-Za-z_. -]+[]](/|$))|(^|[^(]|[^$][(])metadata[.]labels')",message="the source looks like a template, but only $(metadata.labels['KEY']) is expanded: write a label in that form",fieldPath=".source"
type Mount struct {
	// What the source is: "files" (a home folder, made when it is first mounted), "shared-folder" (a dataset), "nfs", "git", "cloud-storage" or "local-bridge".
	//
	// +kubebuilder:validation:Enum=files;shared-folder;nfs;git;cloud-storage;local-bridge
	// +kubebuilder:default=files
	// +optional
	Kind string `json:"kind,omitempty"`
	// What to mount, in the form of its kind: "home/users/ada", "nas:/export", "https://github.com/…". $(metadata.labels['KEY']) stands for a label of the Pod.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=4096
	Source string `json:"source"`
	// The folder in the Pod, beneath /mnt/datalayer: a name, or up to three as in models/nlp/bert.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=383
	Target string `json:"target"`
	// "rw" to read and write, "ro" to read alone. Without a mode a shared-folder is read alone, and everything else can be written to.
	//
	// +kubebuilder:validation:Enum=ro;rw
	// +optional
	Mode string `json:"mode,omitempty"`
	// False lets no program run from the folder. Without it programs may.
	//
	// +optional
	AllowExec *bool `json:"allowExec,omitempty"`
	// The commit of a Git repository: 40 hexadecimal digits.
	//
	// +optional
	Revision string `json:"revision,omitempty"`
	// The Secret with the credentials. The Pod must own it. A "local-bridge" without one takes its token from the Secret "bridge-" and the source.
	//
	// +optional
	Secret string `json:"secret,omitempty"`
	// The role that a bucket is read with, by its name in the chart's controller.roles. It takes no Secret.
	//
	// +kubebuilder:validation:MaxLength=63
	// +kubebuilder:validation:MinLength=1
	// +optional
	Role string `json:"role,omitempty"`
	// Mount it only where the Pod gets another home folder too, of kind "files". So a sandbox with a team's folder has its owner's own, and one without folders has none.
	//
	// +optional
	OnlyWithHome bool `json:"onlyWithHome,omitempty"`
}

// Attachment is a source of the Contents service, and how it reaches the Pod. A home folder (kind "files") and a bucket ("cloud-storage") are mounted if the delivery is "mount", and a folder of somebody's computer if it is "local-bridge". Everything else is told on the Pod, and not mounted.
//
// +kubebuilder:validation:XValidation:rule="has(self.target) || !(self.delivery == 'local-bridge' || self.delivery == 'mount' && self.kind in ['files', 'cloud-storage'])",message="an attachment that is mounted needs a target"
// +kubebuilder:validation:XValidation:rule="!has(self.source) || self.delivery != 'mount' || !(self.kind in ['files', 'cloud-storage']) || !self.source.matches('[{}<>]|[$][^/(]|[$][(][^)]*$|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|[[][A-Za-z_. -]+[]](/|$))|(^|[^(]|[^$][(])metadata[.]labels')",message="the source looks like a template, but only $(metadata.labels['KEY']) is expanded: write a label in that form",fieldPath=".source"
type Attachment struct {
	// The attachment's uid in the Contents service.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=253
	UID string `json:"uid"`
	// What the source is.
	//
	// +kubebuilder:validation:Enum=files;dataset;volume;cloud-storage;datasource;data-server;mcp;environment
	Kind string `json:"kind"`
	// How it reaches the Pod.
	//
	// +kubebuilder:validation:Enum=mount;local-bridge;materialize;client;environment
	Delivery string `json:"delivery"`
	// The home folder's path on the shared volume, or the bucket with a prefix.
	//
	// +kubebuilder:validation:MaxLength=4096
	// +optional
	Source string `json:"source,omitempty"`
	// The folder in the Pod, as in mounts.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=383
	// +optional
	Target string `json:"target,omitempty"`
	// "rw" to read and write, which is the default, or "ro" to read alone.
	//
	// +kubebuilder:validation:Enum=ro;rw
	// +optional
	Mode string `json:"mode,omitempty"`
	// The uid of the bridge to somebody's computer. Its token is in the Secret "bridge-" and this uid.
	//
	// +kubebuilder:validation:MaxLength=246
	// +optional
	Bridge string `json:"bridge,omitempty"`
	// The role that a bucket is read with, as in mounts.
	//
	// +kubebuilder:validation:MaxLength=63
	// +optional
	Role string `json:"role,omitempty"`
}

// PodMountsStatus says what has come of it.
type PodMountsStatus struct {
	// Ready says whether all Pods have all folders, and none still has a removed one. Its reason is the code of the first failure.
	//
	// +listType=map
	// +listMapKey=type
	// +optional
	Conditions []metav1.Condition `json:"conditions,omitempty"`
	// How many Pods have all folders, and how many there are: "2/3".
	//
	// +optional
	Summary string `json:"summary,omitempty"`
	// Some of the Pods: those without a folder first, 20 at most.
	//
	// +listType=map
	// +listMapKey=name
	// +optional
	Pods []PodStatus `json:"pods,omitempty"`
}

// PodStatus is what one Pod has.
type PodStatus struct {
	// The Pod's name.
	Name string `json:"name"`
	// Whether it has all folders.
	Ready bool `json:"ready"`
	// What is missing, and what to do.
	//
	// +optional
	Message string `json:"message,omitempty"`
	// The targets of this object in the Pod, including removed ones until their unmount is confirmed.
	//
	// +listType=atomic
	// +optional
	Targets []string `json:"targets,omitempty"`
}
