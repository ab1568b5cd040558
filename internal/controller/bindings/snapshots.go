package bindings

import (
	"encoding/json"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
)

// snapshotRecord is an element of the annotation Names.Snapshots. It keeps the fields of a MountSnapshot that are needed to
// grant a copy of it again, because the copy outlives both the snapshot and the MountBinding. A record allows nothing:
// the policy is applied to it as to the MountSnapshot itself.
type snapshotRecord struct {
	Target   string                  `json:"target"`
	User     string                  `json:"user"` // grant.Mount.User
	Snapshot *v1alpha1.MountSnapshot `json:"snapshot"`
}

func newSnapshotRecord(m desiredMount) snapshotRecord {
	s := m.spec.snapshot
	owner := v1alpha1.Access{Policy: s.Spec.Policy, User: s.Spec.User}
	if s.Spec.Author != nil {
		owner.Author = &v1alpha1.Author{Name: s.Spec.Author.Name}
	}
	return snapshotRecord{m.Target, m.User, &v1alpha1.MountSnapshot{
		ObjectMeta: metav1.ObjectMeta{Name: s.Name},
		Spec:       v1alpha1.MountSnapshotSpec{Access: owner},
		Status: v1alpha1.MountSnapshotStatus{
			StoreID: s.Status.StoreID, Base: s.EffectiveBase(), Digest: s.Status.Digest, CopySize: s.Status.CopySize, DiskBytes: s.Status.DiskBytes,
		},
	}}
}

func (record snapshotRecord) describes(m grant.Mount) bool {
	return m.Target == record.Target && m.User == record.User && m.Snapshot == record.Snapshot.ContentRef()
}

// snapshotsOf returns the records of the snapshots that a Pod is granted, or of which it may have a copy.
func (s *shared) snapshotsOf(pod *corev1.Pod) (records []snapshotRecord) {
	if err := json.Unmarshal([]byte(pod.Annotations[s.Names.Snapshots]), &records); err != nil {
		return nil
	}
	return slices.DeleteFunc(records, func(record snapshotRecord) bool {
		if record.Snapshot == nil {
			return true
		}
		isGranted := slices.ContainsFunc(s.grantOf(pod).Mounts, record.describes)
		return !isGranted && !s.mayHaveCopy(pod, record, grant.Discards{})
	})
}

// mayHaveCopy reports whether a Pod has a copy of a snapshot that is not among discards, or its copies are unknown.
func (s *shared) mayHaveCopy(pod *corev1.Pod, record snapshotRecord, discards grant.Discards) bool {
	status, upToDate := s.agentStatus(pod)
	if !upToDate || status.State == "" {
		return true
	}
	return slices.ContainsFunc(status.Copies, func(c grant.Copy) bool {
		isOfSnapshot := c.Target == record.Target && c.User == record.User && c.SnapshotID == record.Snapshot.Status.StoreID
		return isOfSnapshot && !slices.Contains(discards, c.Discard())
	})
}

// snapshotsAfter returns the records that a Pod needs once its grant has these managed entries.
func (s *shared) snapshotsAfter(pod *corev1.Pod, desired []desiredMount, entries []grant.Mount) []snapshotRecord {
	records := s.snapshotsOf(pod)
	for _, m := range desired {
		recorded := slices.ContainsFunc(records, func(record snapshotRecord) bool {
			image := record.Snapshot.Status.Base.ImageToPull()
			hasMoved := image != nil && image.Reference != m.Source
			return record.describes(m.Mount) && !hasMoved
		})
		if m.spec.snapshot != nil && !recorded && containsMount(entries, m.Mount) {
			records = slices.DeleteFunc(records, m.spec.matches)
			records = append(records, newSnapshotRecord(m))
		}
	}
	return records
}

// matches reports whether a record is of this mount, whichever snapshot had the name then.
func (spec mountSpec) matches(record snapshotRecord) bool {
	return record.Target == spec.Target && record.User == spec.object.Spec.UserID() && record.Snapshot.Name == spec.Snapshot.Name
}

// findSnapshot returns the snapshot that a copy starts from, or a refusal. A copy that the Pod already has keeps its
// snapshot, unless another one of that name is ready and the copy has no changes to lose.
func (s *shared) findSnapshot(pod *corev1.Pod, spec mountSpec, discards grant.Discards) admission {
	named := s.snapshotNamed(pod, spec.Snapshot.Name)
	discards = slices.Concat(discards, grant.DecodeDiscards(pod.Annotations[s.Names.Discards]))
	for _, record := range s.snapshotsOf(pod) {
		if !spec.matches(record) {
			continue
		}
		// The image may have moved. The node finds the copy by its digest, so the changes are kept.
		status, _ := s.agentStatus(pod)
		isSameSnapshot := named.refusal == nil && named.snapshot.ContentRef() == record.Snapshot.ContentRef()
		needsNewLocation := spec.mustRelocate || hasFailedToMount(status, spec.Target)
		if isSameSnapshot && needsNewLocation {
			return named
		}
		if named.refusal != nil || s.mayHaveCopy(pod, record, discards) {
			return admission{snapshot: record.Snapshot}
		}
	}
	return named
}

// snapshotNamed returns a ready snapshot in a Pod's namespace, or a refusal.
func (s *shared) snapshotNamed(pod *corev1.Pod, name string) admission {
	if !s.Workspaces {
		return refusalOf(errSnapshotsDisabled())
	}
	snapshot := s.cachedSnapshot(pod.Namespace, name)
	if snapshot == nil && !s.snapshots.Synced(pod.Namespace) {
		return refusalOf(access.Problemf(v1alpha1.ReasonInProgress, "waiting for the controller to list the MountSnapshots"))
	}
	if err := access.CheckSnapshot(name, snapshot); err != nil {
		return refusalOf(err)
	}
	return admission{snapshot: snapshot}
}

// cachedSnapshot returns a MountSnapshot from the cache, or nil. It must not be modified.
func (s *shared) cachedSnapshot(namespace, name string) *v1alpha1.MountSnapshot {
	snapshot, _ := s.snapshots.Get(namespace, name).(*v1alpha1.MountSnapshot)
	return snapshot
}
