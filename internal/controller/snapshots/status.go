package snapshots

import (
	"cmp"
	"fmt"
	"regexp"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// maxMessageLength limits the message of the Ready condition, in characters.
const maxMessageLength = 2000

// validCode matches the codes that the API server accepts as a reason. Any other would block status updates.
var validCode = regexp.MustCompile(`^[A-Z][A-Z0-9_]{0,126}[A-Z0-9]$`)

func (r *snapshotReconciler) setReady(s *v1alpha1.MountSnapshot, reason, message string) {
	c := s.ReadyCondition()
	c.Status, c.Reason, c.Message = metav1.ConditionFalse, reason, fmt.Sprintf("%.*s", maxMessageLength, message)
	c.ObservedGeneration, c.LastTransitionTime = s.Generation, metav1.NewTime(r.clock.Now())
	if reason == v1alpha1.SnapshotStored {
		c.Status = metav1.ConditionTrue
	}
	meta.SetStatusCondition(&s.Status.Conditions, c)
}

func (r *snapshotReconciler) setWaitingForAgent(s *v1alpha1.MountSnapshot, pod *corev1.Pod) {
	message := "waiting for the Pod to be scheduled"
	if node := pod.Spec.NodeName; node != "" {
		message = "waiting for the agent of the node " + node + " to start the snapshot: if this lasts, check with `node-mounts verify` that it runs and is up to date"
	}
	r.setReady(s, v1alpha1.SnapshotInProgress, message)
}

func (r *snapshotReconciler) setProgress(s *v1alpha1.MountSnapshot, report grant.SnapshotStatus) {
	s.Status.WrittenBytes, s.Status.TotalBytes = report.Written, report.Total
	message := "the agent is capturing the changes"
	if report.Total > 0 {
		message = "the agent is writing the snapshot to the shared claim"
	}
	r.setReady(s, v1alpha1.SnapshotInProgress, message)
}

func (r *snapshotReconciler) setFailed(s *v1alpha1.MountSnapshot, code grant.Code, message string) {
	if !validCode.MatchString(string(code)) {
		code = grant.CodeSnapshotFailed
	}
	s.Status.WrittenBytes, s.Status.TotalBytes = 0, 0
	r.setReady(s, string(code), message)
}

// setResult records the agent's final report.
func (r *snapshotReconciler) setResult(s *v1alpha1.MountSnapshot, report grant.SnapshotStatus) {
	if report.Code != "" {
		r.setFailed(s, report.Code, cmp.Or(report.Message, string(report.Code)))
		return
	}
	base := report.Base
	s.Status.Base = &v1alpha1.SnapshotBase{Kind: string(base.Kind), Source: base.Source, Revision: base.Revision, Summary: base.String()}
	s.Status.WrittenBytes, s.Status.TotalBytes, s.Status.Size = report.Total, report.Total, displaySize(report.Total)
	s.Status.Digest, s.Status.Paused = report.Digest, &metav1.Duration{Duration: time.Duration(report.PausedMillis) * time.Millisecond}
	r.setReady(s, v1alpha1.SnapshotStored, "the snapshot is stored on the shared claim")
}

// displaySize rounds bytes up to the largest binary unit of which they have at least ten, and at least to Ki.
func displaySize(bytes int64) *resource.Quantity {
	unit := int64(1 << 10)
	for bytes/unit >= 10<<10 {
		unit <<= 10
	}
	return resource.NewQuantity((bytes+unit-1)/unit*unit, resource.BinarySI)
}
