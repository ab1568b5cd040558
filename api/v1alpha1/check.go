package v1alpha1

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// CheckAnnotation requests an integrity check of the stored data of a Workspace or MountSnapshot. Set it to a new value
// of up to 64 bytes. The check is complete when status.check.request equals that value.
const CheckAnnotation = "mounts.datalayer.io/check"

// Check describes the last integrity check, which read and verified all stored data of an object. The Damaged condition
// reports any damage that the check found.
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

// CheckRequest returns the value of an object's CheckAnnotation, or "" if that is too long.
func CheckRequest(o metav1.Object) string {
	const maxLength = 64
	if value := o.GetAnnotations()[CheckAnnotation]; len(value) <= maxLength {
		return value
	}
	return ""
}

// Checked is an object whose stored data can be checked: a *Workspace or a *MountSnapshot.
//
// +kubebuilder:object:generate=false
type Checked interface {
	metav1.Object
	runtime.Object
	// StoreID returns status.storeID.
	StoreID() StoreID
	// CheckStatus returns the fields of the status that a check changes.
	CheckStatus() (*[]metav1.Condition, *Check)
}

// CheckStatus implements Checked.
func (w *Workspace) CheckStatus() (*[]metav1.Condition, *Check) {
	return &w.Status.Conditions, &w.Status.Check
}

// CheckStatus implements Checked.
func (s *MountSnapshot) CheckStatus() (*[]metav1.Condition, *Check) {
	return &s.Status.Conditions, &s.Status.Check
}

// StoreID implements Checked.
func (w *Workspace) StoreID() StoreID { return w.Status.StoreID }

// StoreID implements Checked.
func (s *MountSnapshot) StoreID() StoreID { return s.Status.StoreID }
