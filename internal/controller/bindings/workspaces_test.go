package bindings

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/uuid"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

// reportWorkspace makes the watch report a new, prepared workspace of Ada's.
func (f *fixture) reportWorkspace() *v1alpha1.Workspace {
	f.Helper()
	w := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "work", UID: uuid.NewUUID()}}
	w.Status.StoreID = string(uuid.NewUUID())
	w.Spec.User, w.Status.Size = "ada", new(resource.MustParse("1Gi"))
	f.must(f.workspaces.Add(w))
	return w
}

func (f *fixture) bindWorkspace(name, user string) (*corev1.Pod, *v1alpha1.MountBinding) {
	f.Helper()
	pod := f.createPod(name)
	o := f.createObject(name, byName(pod), v1alpha1.Mount{Target: "app", Workspace: &v1alpha1.WorkspaceSource{Name: "work"}})
	f.update(o, func() { o.Spec.User = user })
	return pod, o
}

func (f *fixture) expectRefused(pod *corev1.Pod, o *v1alpha1.MountBinding, reason, text string) {
	f.Helper()
	f.expectGrant(pod)
	f.expectReady(o, metav1.ConditionFalse, reason, text)
}

func TestAWorkspaceIsGrantedToItsUserWhileThePolicyAllowsIt(t *testing.T) {
	f := newFixture(t)
	pod, o := f.bindWorkspace("pod", "ada")
	f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceNotFound, "does not exist")
	w := f.reportWorkspace()
	w.Status.Size = nil
	f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceNotReady, "not ready yet")
	w.Status.Conditions = []metav1.Condition{{Type: v1alpha1.ConditionReady, Reason: v1alpha1.ReasonLimitExceeded, Message: "too large"}}
	f.expectRefused(pod, o, v1alpha1.ReasonLimitExceeded, "too large")
	for range 2 { // the second is another one
		w = f.reportWorkspace()
		f.expectGrant(pod, "app")
		if m := f.grantOf(pod).Mounts[0]; m.Workspace != w.Ref() || m.Kind != grant.KindEmpty || m.Mode != grant.CopyOnWrite || m.Size != 1<<30 {
			t.Fatalf("the entry is %+v", m)
		}
	}
	for name, user := range map[string]string{"bobs": "bob", "no-ones": ""} {
		other, o := f.bindWorkspace(name, user)
		f.allow(v1alpha1.Rule{Empty: &v1alpha1.EmptySource{}})
		f.expectRefused(other, o, denied, "with the workspace work of another user")
		f.allow(v1alpha1.Rule{Empty: &v1alpha1.EmptySource{}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{WorkspaceNames: []string{"work"}}})
		f.expectGrant(other, "app")
	}
	f.allow(emptyUpTo("16Mi"))
	f.expectGrant(pod, "app")
	f.allow(emptyUpTo("0"))
	f.expectRefused(pod, o, denied, "as a writable copy")
}

func emptyUpTo(size string) v1alpha1.Rule {
	return v1alpha1.Rule{Empty: &v1alpha1.EmptySource{}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{MaxSize: new(resource.MustParse(size))}}
}

func TestTheNewWorkspaceOfASandboxWaitsForItsWholeRequest(t *testing.T) {
	for _, record := range []int64{0, 2} {
		f := newFixture(t)
		pod, _ := f.createClaimedPod("desk")
		f.reportWorkspace().Status.Record = record
		f.allow(v1alpha1.Rule{Empty: &v1alpha1.EmptySource{}})
		app := v1alpha1.Mount{Target: "app", Workspace: &v1alpha1.WorkspaceSource{Name: "work"}}
		o := f.createObject("desk", v1alpha1.PodSelector{SandboxClaim: "desk"}, app, home("ada"))
		f.update(o, func() { o.Spec.User = "ada" })
		f.reconcile(f.claims, pod)
		if wasOpened := record > 0; wasOpened {
			f.expectGrant(pod, "app")
		} else {
			f.expectRefused(pod, o, denied, "ada")
		}
		f.update(o, func() { o.Spec.Mounts = o.Spec.Mounts[:1] })
		f.expectGrant(pod, "app")
	}
}

func TestAWorkspaceDoesNotCarryItsSizeToAnotherPolicyRuleOrRepository(t *testing.T) {
	for name, lower := range map[string]func(*fixture, *v1alpha1.Workspace){
		"policy": func(f *fixture, w *v1alpha1.Workspace) {
			w.Spec.Policy = "generous"
			sharing := emptyUpTo("16Mi")
			sharing.CopyOnWrite.WorkspaceNames = []string{w.Name}
			f.allow(sharing)
		},
		"rule": func(f *fixture, _ *v1alpha1.Workspace) {
			withoutExec := emptyUpTo("1Gi")
			withoutExec.AllowExec = new(false)
			f.allow(emptyUpTo("16Mi"), withoutExec)
		},
		"repository": func(f *fixture, w *v1alpha1.Workspace) {
			w.Spec.Git = &v1alpha1.GitSource{URL: "https://example.org/small", Commit: strings.Repeat("a", 40)}
			f.allow(v1alpha1.Rule{Git: &v1alpha1.GitRule{URL: "**"}, CopyOnWrite: emptyUpTo("16Mi").CopyOnWrite})
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			w := f.reportWorkspace()
			mounted, first := f.bindWorkspace("mounted", "ada")
			f.expectGrant(mounted, "app")
			lower(f, w)
			if isSameMount := w.Spec.Git == nil; isSameMount {
				f.expectGrant(mounted, "app")
			} else {
				f.expectRefused(mounted, first, denied, "a size above 16Mi")
			}
			next, second := f.bindWorkspace("next", "ada")
			f.expectRefused(next, second, denied, "a size above 16Mi")
		})
	}
}

func TestEditingAWorkspaceNeverRevokesIt(t *testing.T) {
	f := newFixture(t)
	w := f.reportWorkspace()
	pod, _ := f.bindWorkspace("pod", "ada")
	f.expectGrant(pod, "app")
	w.Status.Size, w.Status.Takeover, w.Spec.SaveIntervalSeconds = new(resource.MustParse("2Gi")), "lost", 60
	f.restart(interceptor.Funcs{Patch: func(ctx context.Context, c client.WithWatch, o client.Object, p client.Patch, _ ...client.PatchOption) error {
		if p.Type() == types.MergePatchType {
			return apierrors.NewConflict(corev1.Resource("pods"), o.GetName(), errors.New("changed"))
		}
		return c.Patch(ctx, o, p)
	}})
	f.expectGrant(pod, "app")
	f.restart(interceptor.Funcs{})
	f.expectGrant(pod, "app")
	if m := f.grantOf(pod).Mounts[0]; m.Size != 2<<30 || m.Takeover != "lost" || m.SaveInterval != time.Minute {
		t.Errorf("the entry is %+v", m)
	}
	f.terminate(pod, 3600)
	f.clock.Step(2 * gracePeriod)
	w.Status.Size, w.Status.Takeover = new(resource.MustParse("3Gi")), ""
	f.expectGrant(pod, "app")
}

func TestAMountedWorkspaceStaysUntilItsReplacementCanBeGranted(t *testing.T) {
	f := newFixture(t)
	w := f.reportWorkspace()
	pod, o := f.bindWorkspace("pod", "ada")
	expectWorkspace := func(want *v1alpha1.Workspace) {
		t.Helper()
		f.expectGrant(pod, "app")
		if m := f.grantOf(pod).Mounts[0]; m.Workspace != want.Ref() {
			t.Fatalf("the entry is %+v, want %s", m, want.Ref())
		}
	}
	rename := func(name string) { f.update(o, func() { o.Spec.Mounts[0].Workspace.Name = name }) }
	reportMounted := func(w *v1alpha1.Workspace) {
		copies := []grant.Copy{{ID: "a", Target: "app", Workspace: w.Ref(), Mounted: true}}
		status := grant.Status{Hash: f.grantOf(pod).Hash, State: grant.StateReady, Mounted: []string{"app"}, Copies: copies}
		f.update(pod, func() { pod.Annotations[names.Ready] = status.Encode() })
	}
	expectWorkspace(w)
	reportMounted(w)

	rename("next")
	expectWorkspace(w)
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonWorkspaceNotFound, "next does not exist")
	next := w.DeepCopy()
	next.Name, next.UID, next.Spec.User = "next", uuid.NewUUID(), "bob"
	next.Status.StoreID = "next"
	f.must(f.workspaces.Add(next))
	expectWorkspace(w)
	f.expectReady(o, metav1.ConditionFalse, denied, "of another user")
	next.Spec.User = "ada"
	expectWorkspace(next)

	// A rewind withdraws the status for a moment.
	next.Spec.Rewind.Request, next.Status.PodName = 1, pod.Name
	f.update(pod, func() {
		pod.Annotations[names.Ready] = ""
		pod.Annotations[names.WorkspaceReports] = *grant.WorkspaceReports{"a": {Workspace: next.Ref()}}.Encode()
	})
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonInProgress, "to rewind the workspace")
	rename("typo")
	expectWorkspace(next)

	// The policy still applies to the workspace that stays.
	reportMounted(next)
	expectWorkspace(next)
	f.allow(emptyUpTo("0"))
	f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceNotFound, "typo does not exist")
}

func TestAPodKeepsTheRecordOfItsFirstGrant(t *testing.T) {
	f := newFixture(t)
	w := f.reportWorkspace()
	pod, _ := f.bindWorkspace("pod", "ada")
	for _, record := range []int64{7, 8} {
		w.Status.Record = record
		f.expectGrant(pod, "app")
		if m := f.grantOf(pod).Mounts[0]; m.MinRecord != 7 {
			t.Errorf("after the record %d, the entry is %+v", record, m)
		}
	}
}

func TestOnlyTheResumeThatHasLostChangesSaysSo(t *testing.T) {
	f := newFixture(t)
	w := f.reportWorkspace()
	pod, o := f.bindWorkspace("pod", "ada")
	f.expectGrant(pod, "app")
	mount := func(id string, loss grant.Loss) {
		f.report(pod, nil, grant.Copy{ID: id, Target: "app", User: o.Spec.UserID(), Workspace: w.Ref(), Mounted: true, Loss: loss})
	}
	expect := func(reason string, hasLoss bool, message string) {
		t.Helper()
		status := metav1.ConditionTrue
		if reason != v1alpha1.ReasonMounted {
			status = metav1.ConditionFalse
		}
		f.expectReady(o, status, reason, "")
		lost := cmp.Or(meta.FindStatusCondition(o.Status.Conditions, v1alpha1.ConditionChangesLost), &metav1.Condition{})
		if (o.Status.Mounts[0].ChangesLost != nil) != hasLoss || (lost.Message == "") != (message == "") || !strings.Contains(lost.Message, message) {
			t.Fatalf("the status is %+v", o.Status)
		}
	}
	mount("a", grant.Loss{Cause: grant.LossTakeover, SavedAt: time.Date(2026, 3, 1, 9, 30, 0, 0, time.UTC)})
	expect(v1alpha1.ReasonInProgress, true, "the checkpoint of 2026-03-01T09:30:00Z")

	details := []metav1.Condition{{Type: v1alpha1.ConditionChangesLost, Status: metav1.ConditionTrue, Reason: v1alpha1.ReasonChangesLost, Message: "details", LastTransitionTime: metav1.Now()}}
	w.Status.Writer, w.Status.Conditions = "a", details
	expect(v1alpha1.ReasonMounted, true, "details")
	w.Status.Conditions = nil
	expect(v1alpha1.ReasonMounted, true, "")

	w.Status.Writer, w.Status.Conditions = "b", details
	mount("b", grant.Loss{})
	expect(v1alpha1.ReasonMounted, false, "")
}

func TestATerminatingWorkspaceStaysOnlyWhereItIsMounted(t *testing.T) {
	f := newFixture(t)
	w := f.reportWorkspace()
	first, _ := f.bindWorkspace("first", "ada")
	waiting, o := f.bindWorkspace("waiting", "ada")
	f.expectGrant(first, "app")
	f.expectGrant(waiting, "app")
	f.report(waiting, map[string]grant.Code{"app": grant.CodeWorkspaceInUse})
	w.DeletionTimestamp = new(metav1.Now())
	f.expectGrant(first, "app")
	f.expectRefused(waiting, o, v1alpha1.ReasonTerminating, "is being deleted")
	f.expectGrant(waiting)
}

func TestAWorkspaceIsKeptAndRevokedBeforeTheWorkspacesAreListed(t *testing.T) {
	f := newFixture(t)
	f.reportWorkspace()
	pod, o := f.bindWorkspace("pod", "ada")
	f.expectGrant(pod, "app")
	before := f.grantOf(pod).Hash
	f.grants.workspaces = informers.Set{}
	if f.expectGrant(pod, "app"); f.grantOf(pod).Hash != before {
		t.Errorf("the entry has become %+v", f.grantOf(pod).Mounts)
	}
	f.allow(v1alpha1.Rule{Git: &v1alpha1.GitRule{URL: repository}})
	f.expectRefused(pod, o, v1alpha1.ReasonInProgress, "to list the Workspaces")
}

func TestLaterPodsGetTheDigestThatAWorkspacesImageHadFirst(t *testing.T) {
	const tag = "example.org/app:v1"
	f := newFixture(t)
	f.allow(v1alpha1.Rule{Image: &v1alpha1.ImageRule{Reference: tag}})
	w := f.reportWorkspace()
	w.Spec.Image = &v1alpha1.ImageSource{Reference: tag}
	first, _ := f.bindWorkspace("first", "ada")
	f.expectGrant(first, "app")
	w.Status.ImageDigest = "sha256:" + strings.Repeat("a", 64)
	later, _ := f.bindWorkspace("later", "ada")
	for range 2 {
		for pod, want := range map[*corev1.Pod]string{first: tag, later: tag + "@" + w.Status.ImageDigest} {
			if f.expectGrant(pod, "app"); f.grantOf(pod).Mounts[0].Source != want {
				t.Errorf("%s has %+v", pod.Name, f.grantOf(pod).Mounts)
			}
		}
		f.grants.workspaces = informers.Set{}
	}
}

func TestAWorkspaceWhoseTagHasMovedIsPinnedInItsFirstPod(t *testing.T) {
	const tag = "example.org/app:v1"
	f := newFixture(t)
	f.allow(v1alpha1.Rule{Image: &v1alpha1.ImageRule{Reference: tag}})
	w := f.reportWorkspace()
	w.Spec.Image = &v1alpha1.ImageSource{Reference: tag}
	pod, _ := f.bindWorkspace("pod", "ada")
	f.expectGrant(pod, "app")
	w.Status.ImageDigest = "sha256:" + strings.Repeat("a", 64)
	for _, failed := range []map[string]grant.Code{{"app": grant.CodeMountFailed}, nil} {
		f.report(pod, failed)
		if f.expectGrant(pod, "app"); f.grantOf(pod).Mounts[0].Source != tag+"@"+w.Status.ImageDigest {
			t.Errorf("the Pod has %+v", f.grantOf(pod).Mounts)
		}
	}
}

func TestAWorkspaceAndItsSnapshotCountAsNodeDisk(t *testing.T) {
	f := newFixture(t)
	p := f.policies.List()[0].(*v1alpha1.MountPolicy)
	p.Spec.Limits = &v1alpha1.Totals{NodeDisk: new(resource.MustParse("2Gi"))}
	w := f.reportWorkspace()
	w.Status.Snapshot.DiskBytes = 1
	pod, o := f.bindWorkspace("pod", "ada")
	f.expectRefused(pod, o, v1alpha1.ReasonLimitExceeded, "limits.nodeDisk")
	w.Status.Snapshot.DiskBytes = 0
	f.expectGrant(pod, "app")
}

func TestAWorkspaceNeedsItsSecretOnlyUntilTheBaseOfItsURLIsStored(t *testing.T) {
	f := newFixture(t)
	f.allow(v1alpha1.Rule{Git: &v1alpha1.GitRule{URL: "https://**", SecretNames: []string{"token"}}})
	w := f.reportWorkspace()
	w.Spec.Git = &v1alpha1.GitSource{URL: repository, Commit: strings.Repeat("c", 40), SecretName: "token"}
	w.Status.Base = &v1alpha1.SnapshotBase{Git: w.Spec.Git.DeepCopy()}
	pod, o := f.bindWorkspace("pod", "ada")
	f.expectCopy(pod, "token", "")
	f.expectGrant(pod, "app")
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonSecretRefused, "does not exist")

	w.Status.Base.Stored = true
	f.expectGrant(pod, "app")
	f.report(pod, nil)
	f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonMounted, "")

	w.Spec.Git.URL += "-moved"
	f.expectGrant(pod, "app")
	f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonMounted, "")
	pod, o = f.bindWorkspace("next", "ada")
	f.expectCopy(pod, "token", "")
	f.expectGrant(pod, "app")
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonSecretRefused, "does not exist")
}

func TestAPodKeepsTheRepositoryThatItHasMountedWhileThePolicyAllowsIt(t *testing.T) {
	const tag = "old.example/app:v1"
	digest := "sha256:" + strings.Repeat("a", 64)
	pinned, moved := tag+"@"+digest, "new.example/app@"+digest
	f := newFixture(t)
	expectSource := func(pod *corev1.Pod, want string) {
		t.Helper()
		if f.expectGrant(pod, "app"); f.grantOf(pod).Mounts[0].Source != want {
			t.Errorf("%s has %+v, want %s", pod.Name, f.grantOf(pod).Mounts, want)
		}
	}
	f.allow(v1alpha1.Rule{Image: &v1alpha1.ImageRule{Reference: tag}})
	w := f.reportWorkspace()
	w.Spec.Image = &v1alpha1.ImageSource{Reference: tag}
	w.Status.Base = &v1alpha1.SnapshotBase{Image: w.Spec.Image}
	w.Status.ImageDigest = digest
	running, _ := f.bindWorkspace("running", "ada")
	expectSource(running, pinned)

	w.Spec.Image = &v1alpha1.ImageSource{Reference: moved}
	expectSource(running, pinned)
	later, o := f.bindWorkspace("later", "ada")
	f.expectRefused(later, o, v1alpha1.ReasonPolicyDenied, "new.example")

	f.allow(v1alpha1.Rule{Image: &v1alpha1.ImageRule{Reference: "new.example/app"}})
	expectSource(running, moved)
	expectSource(later, moved)
}
