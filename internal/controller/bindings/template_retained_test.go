package bindings

import (
	"testing"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	toolscache "k8s.io/client-go/tools/cache"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

// reportRetained makes the watch report only this data of a deleted workspace "work".
func (f *fixture) reportRetained(owner v1alpha1.Access, reason v1alpha1.RetainedReason, spec v1alpha1.RetainedWorkspaceSpec) {
	f.Helper()
	store := toolscache.NewIndexer(toolscache.MetaNamespaceKeyFunc, toolscache.Indexers{})
	set := informers.ForStore(store)
	f.must(set.AddIndex(informers.DefaultIndex, retainedKeys))
	f.must(store.Add(v1alpha1.NewRetainedData(namespace, v1alpha1.RetainedDirectory{
		Kind: v1alpha1.RetainedWorkspace, Namespace: namespace, Name: "work", StoreID: "id", Owner: v1alpha1.OwnerOf(owner), Reason: reason, Workspace: &spec,
	})))
	f.grants.retained = set
}

func ofMain(digit string) *v1alpha1.WorkspaceTemplate {
	t := ofCommit(digit)
	t.Revision = "main"
	return t
}

func TestATemplateGivesAWorkspaceTheBaseOfTheRetainedDataThatItContinues(t *testing.T) {
	ada := v1alpha1.Access{User: "ada"}
	retained := v1alpha1.RetainedWorkspaceSpec{Git: ofCommit("a").Git, Revision: "main", Size: new(resource.MustParse("2Gi"))}
	for name, c := range map[string]struct {
		owner    v1alpha1.Access
		reason   v1alpha1.RetainedReason
		template *v1alpha1.WorkspaceTemplate
		commit   byte
	}{
		"the branch has moved":         {ada, v1alpha1.RetainedDeleted, ofMain("b"), 'a'},
		"the branch was not looked up": {ada, v1alpha1.RetainedDeleted, ofMain("0"), 'a'},
		"only a smaller size":          {ada, v1alpha1.RetainedObjectMissing, ofSize("1Gi"), 'a'},
		"another commit":               {ada, v1alpha1.RetainedDeleted, ofCommit("b"), 'b'},
		"another user's data":          {v1alpha1.Access{User: "bob"}, v1alpha1.RetainedDeleted, ofMain("b"), 'b'},
		"an author of the same name":   {v1alpha1.Access{Author: &v1alpha1.Author{Name: "ada"}}, v1alpha1.RetainedDeleted, ofMain("b"), 'b'},
		"an earlier namespace":         {ada, v1alpha1.RetainedOtherNamespace, ofMain("b"), 'b'},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.reportRetained(c.owner, c.reason, retained)
			_, o := f.bindTemplate("pod", c.template)
			spec := f.applyTemplates(o)[0].Spec
			keepsSize := spec.Size != nil && spec.Size.Equal(*retained.Size)
			if spec.Git.Commit[0] != c.commit || keepsSize != (c.commit == 'a') {
				t.Errorf("the Workspace has the commit %s and the size %s", spec.Git.Commit, spec.Size)
			}
		})
	}
}

func TestRetainedDataNeedsNoBaseSnapshot(t *testing.T) {
	f := newFixture(t)
	deleted := &v1alpha1.SnapshotSource{Name: "deleted"}
	f.reportRetained(v1alpha1.Access{User: "ada"}, v1alpha1.RetainedDeleted, v1alpha1.RetainedWorkspaceSpec{Snapshot: deleted})
	_, o := f.bindTemplate("pod", &v1alpha1.WorkspaceTemplate{Snapshot: deleted})
	if created := f.applyTemplates(o); len(created) != 1 {
		t.Errorf("%d Workspaces were created", len(created))
	}
}

func TestAWorkspaceThatHasAdoptedDataIsNotCorrected(t *testing.T) {
	f := newFixture(t)
	_, first := f.bindTemplate("first", ofMain("a"))
	f.applyTemplates(first)
	adopted := f.setWorkspaceStatus(v1alpha1.WorkspaceStatus{Adopted: true})
	pod, o := f.bindTemplate("second", ofCommit("b"))
	for _, correction := range []*v1alpha1.WorkspaceTemplate{ofMain("b"), ofSize("16Mi"), ofCommit("b")} {
		f.setTemplate(o, correction)
		if w := f.applyTemplates(o)[0]; w.ResourceVersion != adopted.ResourceVersion {
			t.Fatalf("the Workspace has become %+v", w.Spec)
		}
	}
	f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceConflict, "another base")
}

func TestATemplateIsComparedWithTheCommitOfTheAdoptedData(t *testing.T) {
	f := newFixture(t)
	_, first := f.bindTemplate("first", ofMain("b"))
	f.applyTemplates(first)
	f.setWorkspaceStatus(v1alpha1.WorkspaceStatus{Adopted: true, Git: ofCommit("a").Git})
	pod, o := f.bindTemplate("second", ofCommit("b"))
	f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceConflict, "@aaaa")
	f.setTemplate(o, ofCommit("a"))
	f.expectGrant(pod, "app")
}

func TestABindingShowsWhyItsWorkspaceDoesNotAdopt(t *testing.T) {
	for _, reason := range []string{v1alpha1.ReasonAdoptionNotAllowed, v1alpha1.ReasonRetainedDataConflict} {
		f := newFixture(t)
		pod, o := f.bindTemplate("pod", ofSize("1Gi"))
		w := &f.applyTemplates(o)[0]
		f.update(w, func() {
			w.Status.Conditions = []metav1.Condition{{Type: v1alpha1.ConditionReady, Reason: reason, Message: "the cause"}}
		})
		if after := f.applyTemplates(o)[0]; after.ResourceVersion != w.ResourceVersion {
			t.Errorf("the Workspace has become %+v", after.Spec)
		}
		f.expectRefused(pod, o, reason, "the cause")
	}
}

func TestAStatusFromABackupGrantsNoDirectory(t *testing.T) {
	f := newFixture(t)
	w := f.reportWorkspace()
	w.Status.ObjectUID = "of-the-deleted-object"
	pod, o := f.bindWorkspace("pod", "ada")
	f.expectRefused(pod, o, v1alpha1.ReasonWorkspaceNotReady, "not ready yet")
	w.Status.ObjectUID = w.UID
	f.expectGrant(pod, "app")
}

func TestATemplateOfAnotherPolicyCreatesNothingBesideRetainedData(t *testing.T) {
	f := newFixture(t)
	f.reportRetained(v1alpha1.Access{User: "ada", Policy: "other"}, v1alpha1.RetainedDeleted, v1alpha1.RetainedWorkspaceSpec{})
	_, o := f.bindTemplate("pod", ofSize("1Gi"))
	if created := f.applyTemplates(o); len(created) > 0 {
		t.Errorf("it has created %+v", created)
	}
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonRetainedDataConflict, "the MountPolicy other")
}

func TestATemplateOutlastsTheExpiryOfItsWorkspace(t *testing.T) {
	f := newFixture(t)
	template := ofSize("1Gi")
	_, first := f.bindTemplate("first", template)
	f.applyTemplates(first)
	template.IdleTTLSeconds = 60
	f.setTemplate(first, template)
	old := f.applyTemplates(first)[0]
	if old.Spec.IdleTTLSeconds != 60 {
		t.Fatalf("the existing Workspace has not got the TTL: %+v", old.Spec)
	}
	f.setWorkspaceStatus(v1alpha1.WorkspaceStatus{Conditions: []metav1.Condition{{
		Type: v1alpha1.ConditionReady, Status: metav1.ConditionFalse, Reason: v1alpha1.ReasonExpiring, ObservedGeneration: old.Generation,
	}}})

	_, late := f.bindTemplate("late", template)
	f.applyTemplates(late)
	f.must(f.api.Delete(f.Context(), &old))
	if created := f.applyTemplates(late); len(created) != 1 || created[0].Spec.IdleTTLSeconds != 60 {
		t.Errorf("the Workspaces are %+v", created)
	}
}
