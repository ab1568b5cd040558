package bindings

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

// The table in python/tests/clients.yaml has the cases that need no control over the order of events.

func ofCommit(digit string) *v1alpha1.WorkspaceTemplate {
	return &v1alpha1.WorkspaceTemplate{Git: &v1alpha1.GitSource{URL: repository, Commit: strings.Repeat(digit, 40)}}
}

func ofSize(size string) *v1alpha1.WorkspaceTemplate {
	return &v1alpha1.WorkspaceTemplate{Size: new(resource.MustParse(size))}
}

// bindTemplate gives a new Pod the workspace "work" of Ada's.
func (f *fixture) bindTemplate(name string, t *v1alpha1.WorkspaceTemplate) (*corev1.Pod, *v1alpha1.MountBinding) {
	f.Helper()
	pod, o := f.bindWorkspace(name, "ada")
	f.setTemplate(o, t)
	return pod, o
}

func (f *fixture) setTemplate(o *v1alpha1.MountBinding, t *v1alpha1.WorkspaceTemplate) {
	f.Helper()
	f.update(o, func() { o.Spec.Mounts[0].Workspace.Template = t })
}

// watchWorkspaces makes the watch report the Workspaces of the API server, and returns them.
func (f *fixture) watchWorkspaces() []v1alpha1.Workspace {
	f.Helper()
	var list v1alpha1.WorkspaceList
	f.must(f.api.List(f.Context(), &list))
	f.must(f.workspaces.Replace(nil, ""))
	for _, w := range list.Items {
		f.cacheWorkspace(&w)
	}
	return list.Items
}

// applyTemplates reconciles an object's templates for as many steps as they can take, and returns the Workspaces.
func (f *fixture) applyTemplates(o *v1alpha1.MountBinding) []v1alpha1.Workspace {
	f.Helper()
	for range 4 {
		f.watchWorkspaces()
		f.reconcile(&templateReconciler{f.grants.shared}, o)
	}
	return f.watchWorkspaces()
}

// setWorkspaceStatus plays the workspace controller for the only Workspace, which it also prepares.
func (f *fixture) setWorkspaceStatus(status v1alpha1.WorkspaceStatus) *v1alpha1.Workspace {
	f.Helper()
	w := &f.watchWorkspaces()[0]
	status.StoreID = "of-" + string(w.UID)
	status.Size = new(resource.MustParse("1Gi"))
	f.update(w, func() { w.Status = status })
	f.watchWorkspaces()
	return w
}

func TestATemplateCreatesAWorkspaceOnceWithTheBindingsAccessAndNoOwner(t *testing.T) {
	f := newFixture(t)
	pod, o := f.bindTemplate("pod", ofCommit("a"))
	f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceNotReady, "to write the Workspace")
	w := f.applyTemplates(o)[0]
	if !reflect.DeepEqual(w.Spec.Access, o.Spec.Access) || len(w.OwnerReferences) > 0 {
		t.Errorf("the Workspace is %+v", w)
	}
	f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceNotReady, "not ready yet")
	if !o.Status.Workspaces[0].Created {
		t.Errorf("the status has %+v", o.Status.Workspaces)
	}

	f.delete(&w)
	f.restart(interceptor.Funcs{})
	if len(f.applyTemplates(o)) > 0 {
		t.Fatal("the deleted Workspace is back")
	}
	f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceNotFound, "has been deleted")
	f.update(o, func() { o.Spec.Mounts[0].Workspace.Template.Attempt++ })
	if len(f.applyTemplates(o)) != 1 {
		t.Error("the next attempt has created no Workspace")
	}
}

func TestAResumeMaySpellItsRepositoryDifferently(t *testing.T) {
	for ending, isSame := range map[string]bool{".git": true, "/": true, ".git/": true, "-other.git": false, "/.git/x": false} {
		f := newFixture(t)
		_, first := f.bindTemplate("first", ofMain("a"))
		f.applyTemplates(first)
		existing := f.setWorkspaceStatus(v1alpha1.WorkspaceStatus{Adopted: true})
		resume := ofMain("0")
		resume.Git.URL += ending
		pod, o := f.bindTemplate("second", resume)
		if w := f.applyTemplates(o)[0]; w.ResourceVersion != existing.ResourceVersion {
			t.Errorf("with %s, the Workspace has become %+v", ending, w.Spec.Git)
		}
		if isSame {
			f.expectGrant(pod, "app")
		} else {
			f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceConflict, "another base")
		}
	}
}

func TestACorrectionWaitsForTheStoreAndGivesWayToANodeThatCameFirst(t *testing.T) {
	f := newFixture(t)
	_, wrong := f.bindTemplate("first", ofCommit("a"))
	f.applyTemplates(wrong)
	first := f.setWorkspaceStatus(v1alpha1.WorkspaceStatus{})
	pod, o := f.bindTemplate("second", ofCommit("b"))
	if w := f.applyTemplates(o)[0]; w.UID != first.UID || !w.AbandonRequested() {
		t.Fatalf("before the workspace controller has decided, the Workspace is %+v", w)
	}
	f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceNotReady, "to be replaced")

	f.setWorkspaceStatus(v1alpha1.WorkspaceStatus{Abandoned: true})
	f.applyTemplates(o)
	second := f.setWorkspaceStatus(v1alpha1.WorkspaceStatus{})
	if w := f.applyTemplates(wrong)[0]; w.UID == first.UID || w.Spec.Git.Commit[0] != 'b' || w.Spec.Abandon != "" {
		t.Fatalf("after the correction, the Workspace is %+v", w)
	}
	f.expectGrant(pod, "app")

	f.setTemplate(o, ofCommit("c"))
	f.applyTemplates(o)
	f.setWorkspaceStatus(v1alpha1.WorkspaceStatus{Record: 1})
	if w := f.applyTemplates(o)[0]; w.UID != second.UID {
		t.Fatal("a workspace that a node has opened was replaced")
	}
	f.expectGrant(pod, "app")
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonWorkspaceConflict, "another base")
}

func TestNeitherASmallerSizeNorAStatusAloneReplacesAWorkspaceThatWasCreatedByHand(t *testing.T) {
	f := newFixture(t)
	f.must(f.api.Create(f.Context(), &v1alpha1.Workspace{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "work"}, Spec: v1alpha1.WorkspaceSpec{Access: v1alpha1.Access{User: "ada"}},
	}))
	for pod, status := range map[string]v1alpha1.WorkspaceStatus{"first": {}, "second": {Abandoned: true}} {
		before := f.setWorkspaceStatus(status)
		_, o := f.bindTemplate(pod, ofSize("16Mi"))
		if w := f.applyTemplates(o)[0]; w.UID != before.UID || w.Spec.Abandon != "" {
			t.Errorf("with the status %+v, the Workspace has become %+v", status, w)
		}
	}
}

func TestAWorkspaceThatHasTheOnlyCopyOfItsSnapshotIsNotCorrected(t *testing.T) {
	f := newFixture(t)
	w := f.reportWorkspace()
	w.Spec.Snapshot = &v1alpha1.SnapshotSource{Name: "deleted"}
	pod, o := f.bindTemplate("pod", ofCommit("a"))
	f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceConflict, "the snapshot deleted")
}

func TestATemplateNeverConfusesATemporaryWorkspaceWithALastingOne(t *testing.T) {
	for _, isTemporary := range []bool{false, true} {
		f := newFixture(t)
		existing, opposite := ofCommit("a"), ofCommit("a")
		existing.Temporary, opposite.Temporary = isTemporary, !isTemporary
		_, first := f.bindTemplate("first", existing)
		f.applyTemplates(first)
		f.setWorkspaceStatus(v1alpha1.WorkspaceStatus{Record: 1})
		pod, o := f.bindTemplate("second", opposite)
		f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceConflict, "its setting temporary")
	}
}

func TestATemplateDoesNotCorrectAForkThatHoldsAPin(t *testing.T) {
	f := newFixture(t)
	w := f.reportWorkspace()
	w.Spec.Fork = &v1alpha1.ForkSource{Workspace: "parent", Checkpoint: 3}
	pod, o := f.bindTemplate("pod", &v1alpha1.WorkspaceTemplate{Fork: &v1alpha1.ForkSource{Workspace: "parent", Checkpoint: 4}})
	f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceConflict, "the checkpoint 3 of the workspace parent")
}

func TestATemplateWaitsForItsHistoryBudget(t *testing.T) {
	f := newFixture(t)
	desired := ofSize("1Gi")
	desired.History.Budget = new(resource.MustParse("8Gi"))
	pod, o := f.bindTemplate("pod", desired)
	f.applyTemplates(o)
	f.setWorkspaceStatus(v1alpha1.WorkspaceStatus{HistoryBytes: 4 << 30})
	f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceNotReady, "history budget")
	f.setWorkspaceStatus(v1alpha1.WorkspaceStatus{HistoryBytes: 8 << 30})
	f.expectGrant(pod, "app")
}

func TestATemplateChangesNoWorkspaceOfAnotherUserOrService(t *testing.T) {
	for name, owner := range map[string]v1alpha1.Access{
		"another user":                {User: "bob"},
		"an author of the same name":  {Author: &v1alpha1.Author{Name: "ada"}},
		"a service of another policy": {User: "ada", Policy: "other"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.allow(v1alpha1.Rule{Git: &v1alpha1.GitRule{URL: repository}},
				v1alpha1.Rule{Empty: &v1alpha1.EmptySource{}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{WorkspaceNames: []string{"work"}}})
			f.must(f.api.Create(f.Context(), &v1alpha1.Workspace{
				ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "work"}, Spec: v1alpha1.WorkspaceSpec{Access: owner},
			}))
			before := f.setWorkspaceStatus(v1alpha1.WorkspaceStatus{})
			pod, o := f.bindWorkspace("pod", "ada")
			for _, change := range []*v1alpha1.WorkspaceTemplate{ofCommit("a"), ofSize("2Gi"), {SaveIntervalSeconds: 5}} {
				f.setTemplate(o, change)
				if w := f.applyTemplates(o)[0]; w.ResourceVersion != before.ResourceVersion {
					t.Fatalf("the Workspace has become %+v", w.Spec)
				}
				f.expectRefused(pod, o, denied, "the Workspace work")
			}
			f.setTemplate(o, ofSize("1Gi"))
			f.expectGrant(pod, "app")
		})
	}
}

func TestAnAppliedTemplateDoesNotShowTheBaseOfAnotherUsersWorkspace(t *testing.T) {
	f := newFixture(t)
	f.allow(v1alpha1.Rule{Git: &v1alpha1.GitRule{URL: repository}})
	pod, o := f.bindTemplate("pod", ofCommit("a"))
	own := f.applyTemplates(o)[0]
	f.must(f.api.Delete(f.Context(), &own))
	f.must(f.api.Create(f.Context(), &v1alpha1.Workspace{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "work"},
		Spec:       ofCommit("b").Spec(v1alpha1.Access{User: "bob"}),
	}))
	f.watchWorkspaces()
	f.expectRefused(pod, o, denied, "belongs to another user")
}

func TestTheTemplatesOfOneBindingStopAtTheLimitOnObjects(t *testing.T) {
	f := newFixture(t)
	f.policies.List()[0].(*v1alpha1.MountPolicy).Spec.Limits = &v1alpha1.Totals{Objects: 2}
	s := f.grants.shared
	f.must(s.workspaces.AddIndex(informers.DefaultIndex, ownerKeys))
	_, o := f.bindTemplate("pod", ofSize("1Gi"))
	f.update(o, func() {
		for _, name := range []string{"second", "third"} {
			o.Spec.Mounts = append(o.Spec.Mounts, v1alpha1.Mount{Target: name, Workspace: &v1alpha1.WorkspaceSource{Name: name, Template: ofSize("1Gi")}})
		}
	})
	if created := f.applyTemplates(o); len(created) != 1 {
		t.Errorf("%d Workspaces were created", len(created))
	}
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonLimitExceeded, "limits.objects")
}

func TestTheStatusCoversTheResumeAndTheFinalSaveOfAPodThatIsGone(t *testing.T) {
	f := newFixture(t)
	w := f.reportWorkspace()
	pod, o := f.bindWorkspace("pod", "ada")
	f.expectGrant(pod, "app")
	f.report(pod, nil, grant.Copy{ID: "writer", Target: "app", Mounted: true, Workspace: w.Ref()})
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonInProgress, "the Workspace's status")
	f.clock.Step(resumeReportTimeout) // the workspace controller is down
	f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonMounted, "")

	w.Status.Writer = "writer"
	w.Status.Conditions = []metav1.Condition{{Type: v1alpha1.ConditionSaved, Status: metav1.ConditionFalse, Reason: v1alpha1.ReasonSaveFailed}}
	f.delete(pod)
	f.update(o, func() { o.Spec.Mounts = nil })
	f.restart(interceptor.Funcs{})
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonUnmounting, "final save")
	f.expectMounts(o, "app Unmounting Unmounting")
	if !meta.IsStatusConditionFalse(o.Status.Conditions, v1alpha1.ConditionSaved) {
		t.Errorf("the conditions are %+v", o.Status.Conditions)
	}
	if keys := snapshotKeys(o); !slices.Contains(keys, w.Name) {
		t.Errorf("the Workspace's next status would not reconcile the object, which has the keys %q", keys)
	}
	w.Status.Writer = "next"
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonNoPods, "")
	if len(o.Status.Conditions) != 1 || len(o.Status.Workspaces) > 0 {
		t.Errorf("after the final save, the status is %+v", o.Status)
	}
}

func TestAFinalSaveIsNotConfirmedByAWorkspaceThatHasNotShownItsWriterYet(t *testing.T) {
	f := newFixture(t)
	w := f.reportWorkspace()
	pod, o := f.bindWorkspace("pod", "ada")
	f.expectGrant(pod, "app")
	f.report(pod, nil, grant.Copy{ID: "writer", Target: "app", Mounted: true, Workspace: w.Ref()})
	f.update(pod, func() {
		pod.Annotations[names.WorkspaceReports] = *grant.WorkspaceReports{"writer": {Workspace: w.Ref(), Record: 7}}.Encode()
	})
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonInProgress, "the Workspace's status")
	f.clock.Step(resumeReportTimeout) // the workspace controller is down
	f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonMounted, "")

	f.delete(pod)
	f.update(o, func() { o.Spec.Mounts = nil })
	f.restart(interceptor.Funcs{})
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonUnmounting, "final save")

	w.Status.Record = 9 // it returns after the release
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonNoPods, "")
}

func TestAWaitingPodIsGrantedTheHighestRecordOfAStoreThatHasGoneBack(t *testing.T) {
	f := newFixture(t)
	w := f.reportWorkspace()
	w.Status.Writer, w.Status.Record = "other", 3
	pod, _ := f.bindWorkspace("pod", "ada")
	expectMinRecord := func(want int64) {
		t.Helper()
		f.expectGrant(pod, "app")
		if got := f.grantOf(pod).Mounts[0].MinRecord; got != want {
			t.Errorf("the grant has the record %d, want %d", got, want)
		}
	}
	expectMinRecord(3)
	w.Status.Record = 8
	expectMinRecord(3)
	w.Status.Writer, w.Status.LostRecord = "", "record-8"
	expectMinRecord(8)
}
