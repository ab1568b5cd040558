package podmounts

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/uuid"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/fake"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

const commit = "3f786850e387550fdab836ed7e6dc881de23001b"

func fork() v1alpha1.Mount {
	return v1alpha1.Mount{Kind: "git", Source: "https://example.org/app", Revision: commit, Target: "app", Mode: "cow", Size: "1Gi", Snapshot: "warm"}
}

// reportSnapshot makes the watch report a new snapshot with the name that fork uses.
func (f *fixture) reportSnapshot(reason, revision string) *v1alpha1.MountSnapshot {
	f.Helper()
	s := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "warm", UID: uuid.NewUUID()}}
	s.Status.Conditions = []metav1.Condition{{Type: conditionReady, Status: metav1.ConditionFalse, Reason: reason}}
	if reason == v1alpha1.SnapshotStored {
		s.Status.Conditions[0].Status = metav1.ConditionTrue
		s.Status.Digest = "sha256:" + strings.Repeat("a", 64)
		s.Status.Base = &v1alpha1.SnapshotBase{Kind: "git", Source: "https://example.org/mirror", Revision: revision, Summary: "mirror"}
	}
	f.must(f.snapshots.Add(s))
	return s
}

func TestAForkIsGrantedOnlyFromAStoredSnapshotOfItsBase(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod), fork())
	refused := func(text string) {
		t.Helper()
		f.expectGrant(pod)
		f.expectReady(o, metav1.ConditionFalse, string(grant.CodeSnapshotRefused), text)
	}
	refused("does not exist")
	f.reportSnapshot(v1alpha1.SnapshotInProgress, "")
	refused("not ready yet")
	f.reportSnapshot(string(grant.CodeNoSpace), "")
	refused("has failed")
	f.reportSnapshot(v1alpha1.SnapshotStored, strings.Repeat("0", 40))
	refused("has the base mirror")
	f.reportSnapshot(v1alpha1.SnapshotStored, commit).DeletionTimestamp = new(metav1.Now())
	refused("does not exist")
	s := f.reportSnapshot(v1alpha1.SnapshotStored, commit)
	f.grants.Snapshots = false
	refused("not enabled")
	f.grants.Snapshots = true
	f.expectGrant(pod, "app")
	if m := f.grantOf(pod).Mounts[0]; m.Snapshot != s.Ref()+"@"+s.Status.Digest || m.Size != 1<<30 || m.Mode != grant.CopyOnWrite {
		t.Errorf("the entry is %+v", m)
	}
}

// forked is a Pod with a fork of a private repository, which a user has reset.
type forked struct {
	*fixture
	pod           *corev1.Pod
	object, older *v1alpha1.PodMounts
	keys          *corev1.Secret
	entry         grant.Mount // the entry that expectEntry wants
}

func newForked(t *testing.T) *forked {
	f := &forked{fixture: newFixture(t)}
	f.pod, f.keys = f.createPod("pod"), f.createMountable("keys", "one")
	f.older = f.createObject("older", v1alpha1.PodSelector{Name: "other"}, home("app"), home("app/sub"))
	f.clock.Step(time.Minute)
	f.reportSnapshot(v1alpha1.SnapshotStored, commit)
	m := fork()
	m.Secret = "keys"
	f.object = f.createObject("o", byName(f.pod), m)
	f.expectCopy(f.pod, "keys", "one")
	f.expectGrant(f.pod, "app")
	f.entry = f.grantOf(f.pod).Mounts[0].Reset(f.clock.Now())
	text, err := grant.Encode([]grant.Mount{f.entry})
	f.must(err)
	f.update(f.pod, func() { f.pod.Annotations[names.Mounts] = text })
	return f
}

func (f *forked) edit(change func(*v1alpha1.Mount)) {
	f.Helper()
	f.update(f.object, func() { change(&f.object.Spec.Mounts[0]) })
}

// expectEntry reconciles the grant twice, because the first result is an input of the second.
func (f *forked) expectEntry() {
	f.Helper()
	for range 2 {
		f.reconcile(f.grants, f.pod)
		if got := f.grantOf(f.pod).Mounts; len(got) != 1 || got[0] != f.entry {
			f.Fatalf("the grant is %+v, want %+v", got, f.entry)
		}
	}
}

func TestACopyOnWriteEntryIsKeptWhen(t *testing.T) {
	for name, event := range map[string]func(*forked){
		"the controller restarts and has seen nothing": func(f *forked) {
			f.must(f.snapshots.Replace(nil, ""))
			f.restart(interceptor.Funcs{})
		},
		"its snapshot is recreated": func(f *forked) { f.reportSnapshot(v1alpha1.SnapshotStored, commit) },
		"its size is edited": func(f *forked) {
			f.edit(func(m *v1alpha1.Mount) { m.Size = "2Gi" })
			f.entry.Size = 2 << 30
		},
		"an edit cannot be written": func(f *forked) {
			f.edit(func(m *v1alpha1.Mount) { m.Size = "2Gi" })
			f.restart(interceptor.Funcs{Patch: func(ctx context.Context, c client.WithWatch, o client.Object, p client.Patch, options ...client.PatchOption) error {
				if p.Type() == client.Merge.Type() {
					return apierrors.NewConflict(corev1.Resource("pods"), o.GetName(), errors.New("changed"))
				}
				return c.Patch(ctx, o, p, options...)
			}})
			f.expectCopy(f.pod, "keys", "one")
		},
		"it is edited while the Pod terminates": func(f *forked) {
			f.terminate(f.pod, 3600)
			f.clock.Step(2 * gracePeriod)
			f.edit(func(m *v1alpha1.Mount) { m.Size = "2Gi" })
		},
		"an edit cannot be resolved": func(f *forked) {
			f.edit(func(m *v1alpha1.Mount) { m.Secret = "$(metadata.labels['team'])" })
			f.expectReady(f.object, metav1.ConditionFalse, string(grant.CodeSecretRefused), "keeps the mount as it was")
		},
		"it needs a home folder that is gone": func(f *forked) { f.edit(func(m *v1alpha1.Mount) { m.OnlyWithHome = true }) },
		"an older object wants its target": func(f *forked) {
			f.update(f.older, func() { f.older.Spec.Pods = byName(f.pod) })
			f.expectReady(f.older, metav1.ConditionFalse, string(grant.CodeInvalidGrant), `belongs to the PodMounts "o"`)
		},
		"it names another Secret": func(f *forked) {
			f.createMountable("new", "two")
			f.edit(func(m *v1alpha1.Mount) { m.Secret = "new" })
			f.expectEntry()
			f.expectCopy(f.pod, "new", "two")
			f.entry.Secret = copyName(f.pod, "new")
		},
		"its Secret is deleted": func(f *forked) {
			f.deleteMountable(f.keys)
			f.expectCopy(f.pod, "keys", "")
		},
		"its Secret is deleted and the copy cannot be": func(f *forked) {
			duplicate := newSecret(f.entry.Secret, "")
			f.update(duplicate, func() { duplicate.Finalizers = []string{"example.org/never"} })
			f.deleteMountable(f.keys)
			f.expectCopy(f.pod, "keys", "one")
			f.entry.Secret = ""
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newForked(t)
			event(f)
			f.expectEntry()
		})
	}
}

func TestACopyOnWriteEntrySurvivesAnUpgradeInWhich(t *testing.T) {
	for name, upgrade := range map[string]func(*forked){
		"copy-on-write is turned off": func(f *forked) {
			f.must(f.snapshots.Replace(nil, ""))
			f.restart(interceptor.Funcs{})
			f.grants.Snapshots = false
		},
		"its kind is turned off": func(f *forked) {
			f.restart(interceptor.Funcs{})
			f.grants.EnabledKinds, f.entry.Secret = nil, "keys"
		},
		"credentials are turned off": func(f *forked) {
			f.restart(interceptor.Funcs{})
			f.grants.CopySecrets, f.entry.Secret = false, "keys"
		},
		"the controller loses its Role for Secrets": func(f *forked) {
			f.restart(interceptor.Funcs{Get: func(ctx context.Context, c client.WithWatch, key client.ObjectKey, o client.Object, _ ...client.GetOption) error {
				if _, isSecret := o.(*corev1.Secret); isSecret {
					return apierrors.NewForbidden(corev1.Resource("secrets"), key.Name, errors.New("no Role"))
				}
				return c.Get(ctx, key, o)
			}})
			f.reconcile(f.copies, f.pod)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newForked(t)
			upgrade(f)
			f.expectEntry()
		})
	}
}

func TestACopyOnWriteEntryIsRevokedWhen(t *testing.T) {
	for name, event := range map[string]func(*forked){
		"its object is deleted":   func(f *forked) { f.delete(f.object) },
		"its mount is removed":    func(f *forked) { f.update(f.object, func() { f.object.Spec.Mounts = nil }) },
		"the Pod is not selected": func(f *forked) { f.update(f.object, func() { f.object.Spec.Pods.Name = "other" }) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newForked(t)
			event(f)
			f.expectGrant(f.pod)
		})
	}
}

func TestACacheThatLacksAnObjectDiscardsNoChanges(t *testing.T) {
	f := newForked(t)
	f.grants.apiReader = fake.NewClientBuilder().WithScheme(f.api.Scheme()).WithObjects(f.object.DeepCopy()).Build()
	f.delete(f.object)
	if _, err := f.grants.Reconcile(t.Context(), requestFor(f.pod)); err == nil || len(f.grantOf(f.pod).Mounts) != 1 {
		t.Errorf("the grant is %+v: %v", f.grantOf(f.pod), err)
	}
}
