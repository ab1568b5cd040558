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

// forkRecord is an element of the annotation Names.Forks. It keeps the fields of a MountSnapshot that are needed to
// grant a fork again, because the fork's copy outlives both the snapshot and the MountBinding. A record allows nothing:
// the policy is applied to it as to the MountSnapshot itself.
type forkRecord struct {
	Target   string                  `json:"target"`
	User     string                  `json:"user"` // grant.Mount.User
	Snapshot *v1alpha1.MountSnapshot `json:"snapshot"`
}

func newForkRecord(m desiredMount) forkRecord {
	s := m.spec.snapshot
	owner := v1alpha1.Access{Policy: s.Spec.Policy, User: s.Spec.User}
	if s.Spec.Author != nil {
		owner.Author = &v1alpha1.Author{Name: s.Spec.Author.Name}
	}
	return forkRecord{m.Target, m.User, &v1alpha1.MountSnapshot{
		ObjectMeta: metav1.ObjectMeta{Name: s.Name},
		Spec:       v1alpha1.MountSnapshotSpec{Access: owner},
		Status: v1alpha1.MountSnapshotStatus{
			StoreID: s.Status.StoreID, Base: s.Status.Base, Digest: s.Status.Digest, CopySize: s.Status.CopySize, DiskBytes: s.Status.DiskBytes,
		},
	}}
}

func (f forkRecord) describes(m grant.Mount) bool {
	return m.Target == f.Target && m.User == f.User && m.Snapshot == f.Snapshot.ContentRef()
}

// forksOf returns the records of the forks that a Pod is granted, or of which it may have a copy.
func (s *shared) forksOf(pod *corev1.Pod) (records []forkRecord) {
	if err := json.Unmarshal([]byte(pod.Annotations[s.Names.Forks]), &records); err != nil {
		return nil
	}
	return slices.DeleteFunc(records, func(f forkRecord) bool {
		if f.Snapshot == nil {
			return true
		}
		isGranted := slices.ContainsFunc(s.grantOf(pod).Mounts, f.describes)
		return !isGranted && !s.mayHaveCopy(pod, f, grant.Discards{})
	})
}

// mayHaveCopy reports whether a Pod has a copy of a fork that is not among discards, or its copies are unknown.
func (s *shared) mayHaveCopy(pod *corev1.Pod, f forkRecord, discards grant.Discards) bool {
	status, upToDate := s.agentStatus(pod)
	if !upToDate || status.State == "" {
		return true
	}
	return slices.ContainsFunc(status.Copies, func(c grant.Copy) bool {
		isOfFork := c.Target == f.Target && c.User == f.User && c.SnapshotID == f.Snapshot.Status.StoreID
		return isOfFork && !slices.Contains(discards, c.Discard())
	})
}

// forksAfter returns the records that a Pod needs once its grant has these managed entries.
func (s *shared) forksAfter(pod *corev1.Pod, desired []desiredMount, entries []grant.Mount) []forkRecord {
	records := s.forksOf(pod)
	for _, m := range desired {
		recorded := slices.ContainsFunc(records, func(f forkRecord) bool { return f.describes(m.Mount) })
		if m.spec.snapshot != nil && !recorded && containsMount(entries, m.Mount) {
			records = slices.DeleteFunc(records, m.spec.matches)
			records = append(records, newForkRecord(m))
		}
	}
	return records
}

// matches reports whether a record is of this fork, whichever snapshot had the name then.
func (spec mountSpec) matches(f forkRecord) bool {
	return f.Target == spec.Target && f.User == spec.object.Spec.UserID() && f.Snapshot.Name == spec.Snapshot.Name
}

// findSnapshot returns the snapshot that a fork starts from, or a refusal. A fork that the Pod already has keeps its
// snapshot, unless another one of that name is ready and the fork has no changes to lose.
func (s *shared) findSnapshot(pod *corev1.Pod, spec mountSpec, discards grant.Discards) admission {
	named := s.snapshotNamed(pod, spec.Snapshot.Name)
	discards = slices.Concat(discards, grant.DecodeDiscards(pod.Annotations[s.Names.Discards]))
	for _, f := range s.forksOf(pod) {
		if !spec.matches(f) {
			continue
		}
		if named.refusal != nil || s.mayHaveCopy(pod, f, discards) {
			return admission{snapshot: f.Snapshot}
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
	if err := access.CheckBase(name, snapshot); err != nil {
		return refusalOf(err)
	}
	return admission{snapshot: snapshot}
}

// cachedSnapshot returns a MountSnapshot from the cache, or nil. It must not be modified.
func (s *shared) cachedSnapshot(namespace, name string) *v1alpha1.MountSnapshot {
	snapshot, _ := s.snapshots.Get(namespace, name).(*v1alpha1.MountSnapshot)
	return snapshot
}
