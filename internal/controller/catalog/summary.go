package catalog

import (
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// Summary is what the informers keep of a Workspace or a MountSnapshot: enough to decide when to reconcile it, and what
// it is charged. Of the metadata, only the kind, the names, the UID, the version and the times are set. It is immutable.
type Summary struct {
	metav1.PartialObjectMetadata

	Owner v1alpha1.RetainedOwner
	// StoreID is the directory that the object uses. It is "" until the status names one, and for a snapshot that has failed.
	StoreID string
	// StoredBytes is what the object counts against limits.stored, or 0 if the status does not show.
	StoredBytes int64
	// ExpiresAt is the earliest end of the TTL, or the zero time for never.
	ExpiresAt  time.Time
	Conditions []Condition
	// LastCheck is the time of the last check of the stored data, or the zero time.
	LastCheck time.Time

	// SetAside are the IDs in a workspace's annotation v1alpha1.SetAsideAnnotation.
	SetAside []string

	// Writer and Node are the ID and the node of the writer that holds a workspace's lock.
	Writer, Node string
	// HomeOf is a workspace's spec.homeOf.
	HomeOf string
	// Workspace is the workspace that a snapshot in progress is being taken of.
	Workspace string

	// IsPending is true if the controller has yet to respond to the spec, a request or the deletion.
	IsPending bool
	// MayAdopt is true if the object still waits for a directory.
	MayAdopt bool
	// IsComplete is true if the directory's content is complete, and the object is not being deleted.
	IsComplete bool

	PurgeRequested, CheckRequested, HasOwnerReference bool
}

// Condition is a condition without its message.
type Condition struct {
	Type, Reason string
	Status       metav1.ConditionStatus
	Since        time.Time
}

// DeepCopyObject implements runtime.Object.
func (s *Summary) DeepCopyObject() runtime.Object {
	copied := *s
	copied.PartialObjectMetadata = *s.DeepCopy()
	copied.Conditions = slices.Clone(s.Conditions)
	copied.SetAside = slices.Clone(s.SetAside)
	return &copied
}

// Condition returns the condition of a type, or the zero value.
func (s *Summary) Condition(conditionType string) Condition {
	for _, c := range s.Conditions {
		if c.Type == conditionType {
			return c
		}
	}
	return Condition{}
}

// Summarize returns the summary of a Workspace or a MountSnapshot, which may be a placeholder.
func Summarize(o v1alpha1.Checked) *Summary {
	conditions, lastCheck := o.CheckStatus()
	checkRequest := v1alpha1.CheckRequest(o)
	s := &Summary{
		Owner: v1alpha1.OwnerOf(access.Of(o)), StoreID: StoreID(o), LastCheck: lastCheck.Time.Time,
		PurgeRequested:    v1alpha1.PurgeRequested(o),
		CheckRequested:    checkRequest != "" && checkRequest != lastCheck.Request,
		HasOwnerReference: len(o.GetOwnerReferences()) > 0,
	}
	s.Kind = string(KindOf(o))
	s.ObjectMeta = MinimalMetadata(o)
	for _, c := range *conditions {
		s.Conditions = append(s.Conditions, Condition{Type: c.Type, Reason: c.Reason, Status: c.Status, Since: c.LastTransitionTime.Time})
	}
	switch o := o.(type) {
	case *v1alpha1.Workspace:
		s.describeWorkspace(o)
	case *v1alpha1.MountSnapshot:
		s.describeSnapshot(o)
	}
	if s.DeletionTimestamp != nil {
		s.IsPending, s.MayAdopt, s.IsComplete = true, false, false
	}
	if problem := decode.Problem(o); problem != "" {
		s.Annotations = map[string]string{decode.Annotation: problem}
		s.IsPending, s.IsComplete = true, false
		s.StoredBytes = 0
	}
	return s
}

func (s *Summary) describeWorkspace(w *v1alpha1.Workspace) {
	isRequested := w.Spec.SaveRequest > w.Status.SaveRequest || w.HasRewindRequest() || w.HasDropHistoryRequest()
	s.IsPending = isRequested || w.ReadyCondition().Reason == v1alpha1.ReasonWaitingForController
	if s.HomeOf = w.Spec.HomeOf; s.HomeOf == "" {
		s.ExpiresAt = IdleExpiry(w, records.Record{})
	}
	s.Writer, s.Node = w.Status.Writer, w.Status.NodeName
	s.MayAdopt = !w.Prepared()
	s.SetAside = v1alpha1.SetAsideIDs(w)
	if w.Prepared() {
		s.IsComplete = true
		s.StoredBytes = w.StoredBytes()
	}
}

func (s *Summary) describeSnapshot(snapshot *v1alpha1.MountSnapshot) {
	s.ExpiresAt = SnapshotExpiry(snapshot)
	switch {
	case !snapshot.Done():
		s.IsPending = true
		s.MayAdopt = s.StoreID == ""
		if source := snapshot.Spec.Workspace; source != nil {
			s.Workspace = source.Name
		}
	case snapshot.Status.Digest == "": // it has failed, so its directory is purged
		s.StoreID = ""
	default:
		s.IsComplete = snapshot.ReadyCondition().Status == metav1.ConditionTrue
		s.StoredBytes = snapshot.StoredBytes()
	}
}

// MinimalMetadata returns the metadata that an informer needs, and nothing whose size the object's author chooses.
func MinimalMetadata(o metav1.Object) metav1.ObjectMeta {
	return metav1.ObjectMeta{
		Namespace: o.GetNamespace(), Name: o.GetName(), UID: o.GetUID(), ResourceVersion: o.GetResourceVersion(),
		CreationTimestamp: o.GetCreationTimestamp(), DeletionTimestamp: o.GetDeletionTimestamp(),
	}
}
