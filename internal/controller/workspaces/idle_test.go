package workspaces

import (
	"cmp"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

const idleTTL = 24 * time.Hour

func testIdleWorkspaces(t *testing.T, api client.WithWatch) {
	for name, test := range map[string]func(*workspaces){
		"the last use is in the store":                      lastUseIsStored,
		"it is deleted into retention, and comes back":      idleOneExpires,
		"one that an object needs is kept":                  dependentsKeep,
		"a binding that comes at the last moment keeps it":  bindingRacesWithExpiry,
		"a node that opens it at the last moment keeps it":  nodeRacesWithExpiry,
		"a TTL that is removed at the last moment keeps it": editRacesWithExpiry,
	} {
		t.Run(name, func(t *testing.T) { test(newWorkspaces(t, api)) })
	}
}

func withTTL(s *v1alpha1.WorkspaceSpec) { s.IdleTTLSeconds = int32(idleTTL / time.Second) }

// idle returns a workspace with a checkpoint and a TTL that no Pod is granted.
func (f *workspaces) idle(changes ...func(*v1alpha1.WorkspaceSpec)) *v1alpha1.Workspace {
	f.Helper()
	w := f.filled("16Mi", append(changes, withTTL)...)
	f.revoke()
	f.sync(w)
	return w
}

// passTTL also covers the real time that the test has taken.
func (f *workspaces) passTTL() { f.clock.Step(idleTTL + time.Hour) }

func (f *workspaces) expectKept(w *v1alpha1.Workspace, reason, text string) {
	f.Helper()
	f.expectCondition(w, ready, reason, text)
	if !f.reload(w) || w.DeletionTimestamp != nil || f.head(w).IsDeleted() {
		f.Fatalf("the workspace is deleted: %+v", w)
	}
}

func (f *workspaces) expectExpired(w *v1alpha1.Workspace) {
	f.Helper()
	if f.sync(w) {
		f.Fatalf("the workspace is not deleted: %+v", w.Status)
	}
}

// announceExpiry stops before the reconcile that deletes the workspace.
func (f *workspaces) announceExpiry(w *v1alpha1.Workspace) {
	f.Helper()
	f.passTTL()
	_, err := f.workspaceReconciler().Reconcile(f.Context(), workers.RequestFor(w))
	f.must(err)
	if !f.reload(w) || !w.IsExpiring() {
		f.Fatalf("the status is %+v", w.Status)
	}
}

func (f *workspaces) bind(w *v1alpha1.Workspace) *v1alpha1.MountBinding {
	f.Helper()
	o := &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: f.namespace, GenerateName: "binding-"}}
	o.Spec.Pods.SandboxClaim = "suspended"
	o.Spec.Mounts = []v1alpha1.Mount{{Target: "work", Workspace: &v1alpha1.WorkspaceSource{Name: w.Name}}}
	f.must(f.api.Create(f.Context(), o))
	return o
}

// beforeNextCommit calls interfere once, just before the controller writes a record.
func (f *workspaces) beforeNextCommit(interfere func()) {
	f.hook = func(op storagetest.Op, _ string, perform func() error) error {
		if op == storagetest.Create {
			f.hook = performAll
			interfere()
		}
		return perform()
	}
}

func lastUseIsStored(f *workspaces) {
	w := f.createWorkspace("16Mi")
	if f.sync(w); w.Status.LastUsedAt != nil {
		f.Errorf("a new workspace was used at %v", w.Status.LastUsedAt)
	}
	// The mount saves nothing, and ends before the controller has seen it.
	f.open(w, "a")
	lastWeek := time.Now().Add(-retentionTime).Truncate(time.Second)
	f.changeHead(w, func(head *records.Record) { head.UsedAt = lastWeek })
	beforeRelease := time.Now().Truncate(time.Second)
	f.release(w, "a")
	if f.sync(w); w.Status.LastUsedAt == nil || w.Status.LastUsedAt.Time.Before(beforeRelease) || f.result.RequeueAfter != 0 {
		f.Fatalf("the last use is %v, and the result %+v", w.Status.LastUsedAt, f.result)
	}

	f.open(w, "b")
	f.save(f.store.SeriesOf(w), "file", 1)
	f.release(w, "b")
	f.changeHead(w, func(head *records.Record) { head.UsedAt, head.Checkpoints[0].SavedAt = lastWeek, lastWeek })
	f.retain(w)
	successor := f.recreate(w)
	if f.expectAdopted(successor, w); !successor.Status.LastUsedAt.Time.Equal(lastWeek) {
		f.Errorf("after an adoption, the last use is %v, want %v", successor.Status.LastUsedAt, lastWeek)
	}
}

func idleOneExpires(f *workspaces) {
	w := f.idle()
	f.clock.Step(idleTTL / 2)
	f.expectKept(w, available, "its idle TTL ends at")
	if wait := f.expiresIn; wait < idleTTL/2 || wait > idleTTL/2+time.Hour {
		f.Errorf("the next reconcile is in %s", wait)
	}
	f.passTTL()
	f.expectExpired(w)
	f.expectEvents(v1alpha1.EventExpired)
	if !strings.Contains(f.audit.String(), "action=expire-workspace") || f.head(w).DeletedAt.IsZero() {
		f.Errorf("the head is %+v, and the audit log:\n%s", f.head(w), &f.audit)
	}

	successor := f.recreate(w)
	f.expectAdopted(successor, w)
	f.expectKept(successor, available, "its idle TTL ends at")
	f.expectFiles(f.snapshotOf(successor, ""), "file")
	f.passTTL()
	f.expectExpired(successor)
}

func dependentsKeep(f *workspaces) {
	w := f.idle()
	f.passTTL()
	binding := f.bind(w)
	f.expectKept(w, available, "the MountBinding "+binding.Name+" needs it")
	if delay := cmp.Or(f.result.RequeueAfter, f.expiresIn); delay != 0 {
		f.Errorf("it is reconciled again in %s, without an event", delay)
	}
	snapshot := f.snapshotOf(w, "")
	binding.Labels = map[string]string{v1alpha1.AsleepLabel: "true"} // a sleeping sandbox is no dependent
	f.must(f.api.Update(f.Context(), binding))
	f.expectKept(w, available, "the MountSnapshot "+snapshot.Name+" needs it")
	f.expectFiles(snapshot, "file")

	f.grant(v1alpha1.Mount{Target: "work"}.Resume(w))
	f.expectKept(w, available, "the Pod "+f.pod.Name+" needs it")
	f.pod.Status.Phase = corev1.PodSucceeded
	f.must(f.api.Status().Update(f.Context(), f.pod))
	f.expectExpired(w)
}

func bindingRacesWithExpiry(f *workspaces) {
	w := f.idle()
	f.announceExpiry(w)
	f.bind(w) // which no informer has seen
	f.expectKept(w, available, "needs it")
}

func nodeRacesWithExpiry(f *workspaces) {
	w := f.idle()
	f.announceExpiry(w)
	f.beforeNextCommit(func() {
		f.changeHead(w, func(head *records.Record) {
			head.Open(records.Writer{ID: "late", Node: f.node.Name, Pod: f.pod.Name}, "")
		})
	})
	f.expectKept(w, mounted, f.pod.Name)
	f.expectEvents()
}

func editRacesWithExpiry(f *workspaces) {
	w := f.idle()
	f.announceExpiry(w)
	f.beforeNextCommit(func() { f.edit(w.DeepCopy(), func(s *v1alpha1.WorkspaceSpec) { s.IdleTTLSeconds = 0 }) })
	f.expectKept(w, available, "")
}
