package v1alpha1

import metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

// CheckAnnotation on a Workspace or a MountSnapshot asks for a check of its stored data, whenever it gets a new value.
// The check has ended once status.check.request has the first 64 characters of that value.
const CheckAnnotation = "mounts.datalayer.io/check"

// Check describes the last time that all stored data of an object was read and verified. What that has found is in the
// condition Damaged.
type Check struct {
	// time is when the check ended.
	//
	// +required
	Time metav1.Time `json:"time,omitzero"`
	// request is the value that the annotation mounts.datalayer.io/check had when the check began.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +optional
	Request string `json:"request,omitempty"`
}
