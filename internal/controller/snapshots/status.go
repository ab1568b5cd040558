package snapshots

import (
	"cmp"
	"context"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

func (r *Reconciler) setReady(s *v1alpha1.MountSnapshot, reason, message string) {
	status := metav1.ConditionFalse
	if reason == v1alpha1.ReasonStored {
		status = metav1.ConditionTrue
	}
	catalog.SetCondition(s, r.Clock.Now(), metav1.Condition{Type: v1alpha1.ConditionReady, Status: status, Reason: reason, Message: message})
}

func (r *Reconciler) setFailed(s *v1alpha1.MountSnapshot, reason, message string) {
	s.Status.WrittenBytes, s.Status.TotalBytes = 0, 0
	r.setReady(s, reason, message)
}

// setContent sets what the status of a stored snapshot shows about its content, from the head alone.
func setContent(s *v1alpha1.MountSnapshot, head records.Record) {
	origin := head.Object.Origin
	base := cmp.Or(head.Base, origin.Base) // only the agent knows the digest of an image
	if head.Git.Exists() {                 // copies of the snapshot do not inherit a Secret that they do not need
		origin.Secret = ""
	}
	s.Status.Base = v1alpha1.BaseOf(base, origin.Secret)
	if s.Status.Base.Image != nil && !catalog.SameRepository(base.Source, origin.Base.Source) {
		s.Status.Base.MovedTo = origin.Base.Source
	}
	s.Status.Base.Stored = head.Git.Exists()
	s.Status.DiskBytes = head.Newest().DiskBytes
	if head.Object.Size > 0 {
		s.Status.CopySize = resource.NewQuantity(head.Object.Size, resource.BinarySI)
	}
	s.Status.Digest = head.Newest().Root.String()
	bytes := pack.TotalSize(head.AllPacks())
	s.Status.WrittenBytes, s.Status.TotalBytes = bytes, bytes
	s.Status.Size = catalog.DisplaySize(bytes)
}

// reportUndecodable emits an Event. A snapshot's Ready condition records its result, which is final, so that
// is changed only if it is known to have none.
func (r *Reconciler) reportUndecodable(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	problem := decode.Problem(s)
	r.Warn(s, v1alpha1.ReasonUndecodable, problem)
	isInProgress := len(s.Status.Conditions) > 0 && !s.Done()
	if !isInProgress {
		return nil
	}
	r.setReady(s, v1alpha1.ReasonInProgress, problem)
	return r.WritePlaceholderConditions(ctx, s)
}
