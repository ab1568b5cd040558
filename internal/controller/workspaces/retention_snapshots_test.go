package workspaces

import (
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/retention"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// storedSnapshot returns a snapshot of a new workspace.
func (f *workspaces) storedSnapshot(change func(*v1alpha1.MountSnapshot)) *v1alpha1.MountSnapshot {
	f.Helper()
	s := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: f.namespace, GenerateName: "snapshot-"}}
	s.Spec = v1alpha1.MountSnapshotSpec{Access: f.user, Workspace: &v1alpha1.WorkspaceRef{Name: f.filled("16Mi").Name}}
	change(s)
	f.must(f.api.Create(f.Context(), s))
	f.expect(s, v1alpha1.ReasonStored, "")
	return s
}

// restoreSnapshot creates a snapshot as a backup tool does.
func (f *workspaces) restoreSnapshot(old *v1alpha1.MountSnapshot, change func(*v1alpha1.MountSnapshot)) *v1alpha1.MountSnapshot {
	f.Helper()
	old = old.DeepCopy()
	s := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: f.namespace, Name: old.Name, Annotations: old.Annotations}, Spec: old.Spec}
	change(s)
	f.must(f.api.Create(f.Context(), s))
	return s
}

func snapshotAdopts(f *workspaces) {
	const notFound = v1alpha1.ReasonRetainedDataNotFound
	unchanged := func(*v1alpha1.MountSnapshot) {}
	old := f.storedSnapshot(unchanged)
	f.expect(f.restoreSnapshot(old, func(s *v1alpha1.MountSnapshot) { s.Name += "-copy" }), notFound, "")
	f.retain(old)
	for _, change := range []func(*v1alpha1.MountSnapshot){
		func(s *v1alpha1.MountSnapshot) { s.Spec.User = "another" },
		func(s *v1alpha1.MountSnapshot) {
			s.Annotations[v1alpha1.StoreIDAnnotation] += "/../" + old.Status.StoreID
		},
	} {
		s := f.restoreSnapshot(old, change)
		f.expect(s, notFound, "")
		f.retain(s)
	}
	fresh := f.restoreSnapshot(old, func(s *v1alpha1.MountSnapshot) { s.Annotations = nil })
	f.stall(fresh)
	f.retain(fresh)
	unfinished := f.restoreSnapshot(fresh, unchanged)
	f.expect(unfinished, notFound, "")
	f.retain(unfinished)

	s := f.restoreSnapshot(old, unchanged)
	s.Status = old.Status // some tools restore that too
	f.must(f.api.Status().Update(f.Context(), s))
	f.expect(s, v1alpha1.ReasonStored, "earlier")
	got, want := v1alpha1.Mount{Snapshot: &v1alpha1.SnapshotSource{}}.FromSnapshot(s), v1alpha1.Mount{Snapshot: &v1alpha1.SnapshotSource{}}.FromSnapshot(old)
	if got != want || got.Kind != grant.KindEmpty || f.head(s).IsDeleted() {
		f.Errorf("its copy is %+v, want %+v; the head is %+v", got, want, f.head(s))
	}
}

func snapshotReclaims(f *workspaces) {
	unchanged := func(*v1alpha1.MountSnapshot) {}
	goBack := func(s *v1alpha1.MountSnapshot, change func(*records.Record)) {
		_, err := f.store.SeriesOf(s).Update(f.Context(), func(r *records.Record) error {
			change(r)
			return nil
		})
		f.must(err)
	}
	old := f.storedSnapshot(unchanged)
	for _, change := range []func(*records.Record){
		func(r *records.Record) { r.DeletedAt, r.Object.ExpiresAt = f.clock.Now(), f.clock.Now() },
		func(r *records.Record) { r.Object.UID = "earlier" },
	} {
		goBack(old, change)
		f.expect(old, v1alpha1.ReasonStored, "")
		head := f.head(old)
		if head.IsDeleted() || head.Object.UID != string(old.UID) || !head.Object.ExpiresAt.IsZero() {
			f.Errorf("the head is %+v", head)
		}
		if result, err := f.settle(old); err != nil || !result.IsZero() || f.head(old).Number != head.Number {
			f.Errorf("the snapshot is not idle: %+v, %v", result, err)
		}
	}

	// The store is from before an administrator allowed the adoption in this namespace.
	f.retain(old)
	s := f.restoreSnapshot(old, unchanged)
	f.expect(s, v1alpha1.ReasonStored, "earlier")
	goBack(s, func(r *records.Record) { r.Object.UID, r.Object.NamespaceUID = "earlier", "earlier" })
	f.expect(s, v1alpha1.ReasonAdoptionNotAllowed, "earlier namespace")
}

func shortLivedSnapshots(f *workspaces) {
	// The TTL at the deletion counts, and not the one that the snapshot was taken with.
	edited := f.storedSnapshot(func(s *v1alpha1.MountSnapshot) { s.Spec.TTLSeconds = 3600 })
	edited.Spec.TTLSeconds = 7200
	f.retain(edited)
	if got := f.head(edited).Object.ExpiresAt; !got.Equal(catalog.SnapshotExpiry(edited)) {
		f.Errorf("a snapshot with a new TTL is retained until %v, want %v", got, catalog.SnapshotExpiry(edited))
	}

	for lifetime, change := range map[time.Duration]func(*v1alpha1.MountSnapshot){
		24 * time.Hour: func(s *v1alpha1.MountSnapshot) { s.Spec.TTLSeconds = 24 * 3600 },
		retention.DependentRetention: func(s *v1alpha1.MountSnapshot) {
			s.OwnerReferences = []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: f.pod.Name, UID: f.pod.UID}}
		},
	} {
		f.clock.SetTime(time.Now())
		s := f.storedSnapshot(change)
		f.clock.SetTime(s.CreationTimestamp.Time)
		if f.retain(s); !f.hasDir(s) {
			f.Errorf("a snapshot that is retained for %v is purged at once", lifetime)
		}
		f.clock.Step(lifetime)
		if f.must(f.sweep()); f.hasDir(s) {
			f.Errorf("a snapshot is retained for longer than %v", lifetime)
		}
	}
}

// Admission lets only the delegates of the data's policy purge it, and an adoption would give it to another.
func otherPoliciesDoNotAdopt(f *workspaces) {
	f.limit("1Ti")
	other := v1alpha1.Access{User: f.user.User}
	old := f.filled("16Mi")
	snapshot := f.snapshotOf(old, "")
	f.expectFiles(snapshot, "file")
	f.retain(old)
	f.retain(snapshot)

	w := f.recreate(old, func(s *v1alpha1.WorkspaceSpec) { s.Access = other })
	f.expectCondition(w, ready, v1alpha1.ReasonRetainedDataConflict, "the MountPolicy "+f.user.Policy)
	metav1.SetMetaDataAnnotation(&w.ObjectMeta, v1alpha1.PurgeAnnotation, string(w.UID))
	f.must(f.api.Update(f.Context(), w))
	f.retain(w)
	f.expectAdopted(f.recreate(old), old)

	restored := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: f.namespace, Name: snapshot.Name, Annotations: snapshot.Annotations}, Spec: snapshot.Spec}
	restored.Spec.Access = other
	f.must(f.api.Create(f.Context(), restored))
	f.expect(restored, v1alpha1.ReasonRetainedDataConflict, "the MountPolicy "+f.user.Policy)

	// An author purges their data under any policy.
	author := &v1alpha1.Author{Name: f.user.User, Groups: []string{"system:masters"}}
	old = f.filled("16Mi", func(s *v1alpha1.WorkspaceSpec) { s.Access = v1alpha1.Access{Policy: f.user.Policy, Author: author} })
	f.retain(old)
	f.expectAdopted(f.recreate(old, func(s *v1alpha1.WorkspaceSpec) { s.Policy = "" }), old)
}
