package bindings

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/uuid"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

const repository = "https://example.org/app"

func snapshotCopy() v1alpha1.Mount {
	return v1alpha1.Mount{Target: "app", Snapshot: &v1alpha1.SnapshotSource{Name: "warm"}}
}

// reportSnapshot makes the watch report a new snapshot of Ada's, with the name that snapshotCopy uses.
func (f *fixture) reportSnapshot(reason string) *v1alpha1.MountSnapshot {
	f.Helper()
	s := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "warm", UID: uuid.NewUUID()}}
	s.Status.StoreID = string(uuid.NewUUID())
	s.Spec.User = "ada"
	s.Status.Conditions = []metav1.Condition{{Type: v1alpha1.ConditionReady, Status: metav1.ConditionFalse, Reason: reason}}
	s.Status.Base = &v1alpha1.SnapshotBase{Git: &v1alpha1.GitSource{URL: repository, Commit: strings.Repeat("c", 40)}}
	if reason == v1alpha1.ReasonStored {
		s.Status.Conditions[0].Status = metav1.ConditionTrue
		s.Status.Digest, s.Status.CopySize = "sha256:"+strings.Repeat("a", 64), new(resource.MustParse("1Gi"))
	}
	f.must(f.snapshots.Add(s))
	return s
}

func TestACopyIsGrantedOnTheBaseOfAStoredSnapshot(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod), snapshotCopy())
	refused := func(reason, text string) {
		t.Helper()
		f.expectGrant(pod)
		f.expectReady(o, metav1.ConditionFalse, reason, text)
	}
	f.grants.snapshots = informers.Set{}
	refused(v1alpha1.ReasonInProgress, "to list the MountSnapshots")
	f.restart(interceptor.Funcs{})
	refused(v1alpha1.ReasonSnapshotNotFound, "does not exist")
	f.reportSnapshot(v1alpha1.ReasonInProgress)
	refused(v1alpha1.ReasonSnapshotNotReady, "not ready yet")
	f.reportSnapshot(v1alpha1.ReasonNoSpace)
	refused(v1alpha1.ReasonSnapshotRefused, "has failed")
	f.reportSnapshot(v1alpha1.ReasonStored).DeletionTimestamp = new(metav1.Now())
	refused(v1alpha1.ReasonSnapshotNotFound, "does not exist")
	s := f.reportSnapshot(v1alpha1.ReasonStored)
	f.grants.Workspaces = false
	refused(v1alpha1.ReasonKindDisabled, "not enabled")
	f.grants.Workspaces = true
	f.allow(v1alpha1.Rule{Git: &v1alpha1.GitRule{URL: repository}})
	refused(denied, "with the snapshot warm")
	f.update(o, func() { o.Spec.User = "ada" })
	f.expectGrant(pod, "app")
	if m := f.grantOf(pod).Mounts[0]; m.Snapshot != "warm@"+s.Status.StoreID+"@"+s.Status.Digest || m.Source != repository || m.Size != 1<<30 || m.User != o.Spec.UserID() {
		t.Errorf("the entry is %+v", m)
	}
}

// copied is a Pod with Ada's copy of her snapshot, which was then deleted. The policy names no snapshot.
type copied struct {
	*fixture
	pod    *corev1.Pod
	object *v1alpha1.MountBinding
	entry  grant.Mount
	kept   grant.Copy
}

func newCopied(t *testing.T) *copied {
	f := &copied{fixture: newFixture(t)}
	f.allowBase()
	s := f.reportSnapshot(v1alpha1.ReasonStored)
	f.pod = f.createPod("pod")
	f.createCopy()
	f.expectGrant(f.pod, "app")
	f.entry, f.kept = f.grantOf(f.pod).Mounts[0], copyOf(f.object, "1", false)
	f.kept.SnapshotID = s.Status.StoreID
	f.must(f.snapshots.Delete(s))
	f.restart(interceptor.Funcs{})
	return f
}

func (f *copied) allowBase() { f.allow(v1alpha1.Rule{Git: &v1alpha1.GitRule{URL: repository}}) }

func (f *copied) createCopy() {
	f.object = f.createObject("o", byName(f.pod), snapshotCopy())
	f.update(f.object, func() { f.object.Spec.User = "ada" })
}

// expectUnmounted checks that the copy is revoked, and reports the copies that the Pod then has.
func (f *copied) expectUnmounted(copies ...grant.Copy) {
	f.Helper()
	for range 2 { // the second time without the agent's status
		f.expectGrant(f.pod)
	}
	f.report(f.pod, nil, copies...)
	f.expectGrant(f.pod)
}

func TestACopyOutlivesItsSnapshotWhen(t *testing.T) {
	for name, event := range map[string]func(*copied){
		"nothing else happens":      func(*copied) {},
		"snapshots are turned off":  func(f *copied) { f.grants.Workspaces = false },
		"the snapshot is recreated": func(f *copied) { f.reportSnapshot(v1alpha1.ReasonStored) },
		"its object is deleted and created again": func(f *copied) {
			f.delete(f.object)
			f.expectUnmounted(f.kept)
			f.createCopy()
		},
		"its target has a typo for a while": func(f *copied) {
			f.update(f.object, func() { f.object.Spec.Mounts[0].Target = "apq" })
			f.expectUnmounted(f.kept)
			f.update(f.object, func() { f.object.Spec.Mounts[0].Target = "app" })
		},
		"its base is denied for a while": func(f *copied) {
			f.allow()
			f.blockGrants()
			f.expectUnmounted(f.kept)
			f.expectReady(f.object, metav1.ConditionFalse, denied, repository)
			f.allowBase()
			f.restart(interceptor.Funcs{})
		},
		"another user has its object for a while": func(f *copied) {
			f.update(f.object, func() { f.object.Spec.User = "eve" })
			f.expectUnmounted(f.kept)
			f.expectReady(f.object, metav1.ConditionFalse, v1alpha1.ReasonSnapshotNotFound, "")
			f.update(f.object, func() { f.object.Spec.User = "ada" })
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newCopied(t)
			event(f)
			if f.expectGrant(f.pod, "app"); f.grantOf(f.pod).Mounts[0] != f.entry {
				t.Errorf("the grant is %+v, want %+v", f.grantOf(f.pod), f.entry)
			}
		})
	}
}

func TestASnapshotIsForgottenWithItsCopy(t *testing.T) {
	f := newCopied(t)
	f.delete(f.object)
	f.expectUnmounted(copyOf(f.object, "2", false)) // another copy at the same target
	if records := f.pod.Annotations[names.Snapshots]; records != "" {
		t.Errorf("the Pod still has %s", records)
	}
	s := f.reportSnapshot(v1alpha1.ReasonStored)
	f.createCopy()
	if f.expectGrant(f.pod, "app"); f.grantOf(f.pod).Mounts[0].Snapshot != s.ContentRef() {
		t.Errorf("the grant is %+v", f.grantOf(f.pod))
	}
}

func TestACopyWithoutChangesToKeepMovesToARetakenSnapshot(t *testing.T) {
	for name, event := range map[string]func(*copied){
		"its object discards the copy": func(f *copied) {
			f.update(f.object, func() { f.object.Spec.Discard = []string{f.kept.ID} })
		},
		"another object discards the copy": func(f *copied) {
			o := f.createObject("reset", byName(f.pod))
			f.update(o, func() { o.Spec.User, o.Spec.Discard = "ada", []string{f.kept.ID} })
		},
		"an Operator discards the copy": func(f *copied) {
			f.update(f.pod, func() { f.pod.Annotations[names.Discards] = encodeList(grant.Discards{f.kept.Discard()}) })
		},
		"it has no copy": func(f *copied) { f.report(f.pod, map[string]grant.Code{"app": grant.CodeSnapshotRefused}) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newCopied(t)
			expect := func(ref string) {
				t.Helper()
				if f.expectGrant(f.pod, "app"); f.grantOf(f.pod).Mounts[0].Snapshot != ref {
					t.Fatalf("the grant is %+v, want the snapshot %s", f.grantOf(f.pod), ref)
				}
			}
			f.report(f.pod, nil, f.kept)
			retaken := f.reportSnapshot(v1alpha1.ReasonStored)
			expect(f.entry.Snapshot)
			event(f)
			for range 2 { // the second time without the agent's status
				expect(retaken.ContentRef())
			}
		})
	}
}

func TestAnAuthorsSnapshotDoesNotBelongToAServicesUserOfThatName(t *testing.T) {
	f := &copied{fixture: newFixture(t)}
	f.allowBase()
	s := f.reportSnapshot(v1alpha1.ReasonStored)
	s.Spec.Access = v1alpha1.Access{Author: &v1alpha1.Author{Name: "ada"}}
	f.pod = f.createPod("pod")
	f.createCopy()
	f.expectGrant(f.pod)
	f.expectReady(f.object, metav1.ConditionFalse, denied, "with the snapshot warm")
	if record := newSnapshotRecord(desiredMount{spec: mountSpec{admission: admission{snapshot: s}}}); record.Snapshot.Spec.UserID() != s.Spec.UserID() {
		t.Errorf("the record has the owner %+v", record.Snapshot.Spec.Access)
	}
}
