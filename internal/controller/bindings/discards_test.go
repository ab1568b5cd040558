package bindings

import (
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

func scratch() v1alpha1.Mount { return v1alpha1.Mount{Target: "app", Empty: &v1alpha1.EmptySource{}} }

// copyOf returns a copy of an object's user, at the target of scratch and snapshotCopy.
func copyOf(o *v1alpha1.MountBinding, id string, mounted bool) grant.Copy {
	return grant.Copy{ID: id, Target: "app", User: o.Spec.UserID(), Size: grant.MinSize, Mounted: mounted}
}

// expectDiscards reconciles a Pod, and checks which copies its agent is asked to discard.
func (f *fixture) expectDiscards(pod *corev1.Pod, copies ...grant.Copy) {
	f.Helper()
	f.reconcile(f.grants, pod)
	f.reload(pod)
	got := grant.DecodeDiscards(pod.Annotations[names.Discards])
	if !slices.EqualFunc(got, copies, func(d grant.Discard, c grant.Copy) bool { return d == c.Discard() }) {
		f.Fatalf("the discards are %v, want those of %v", got, copies)
	}
}

func TestAnObjectListsAndDiscardsOnlyTheCopiesOfItsUser(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	bobs := f.createObject("bob", byName(pod), scratch())
	f.expectGrant(pod, "app")
	o := f.createObject("ada", byName(pod))
	f.update(o, func() { o.Spec.User, o.Spec.Discard, o.Spec.Policy = "ada", []string{"1", "3", "4"}, "absent" })
	named, kept, foreign := copyOf(o, "1", false), copyOf(o, "2", false), copyOf(bobs, "3", false)
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonInProgress, "waiting for the agent")
	f.report(pod, nil, named, kept, foreign)
	f.expectDiscards(pod)
	f.expectReady(o, metav1.ConditionFalse, denied, "does not exist")

	f.update(o, func() { o.Spec.Policy = "" })
	f.expectDiscards(pod, named)
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonInProgress, "the discard of the copy 1")
	f.report(pod, nil, kept, foreign)
	f.expectDiscards(pod)
	f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonMounted, "")
	if listed := o.Status.UnmountedCopies; len(listed) != 1 || listed[0].ID != kept.ID || listed[0].Size.String() != "16Mi" {
		t.Errorf("the unmounted copies are %+v", listed)
	}
}

func TestAnAuthorDiscardsNothingBeforeTheirRightsAreChecked(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod))
	f.update(o, func() { o.Spec.Author, o.Spec.Discard = &v1alpha1.Author{Name: "ada"}, []string{"1"} })
	f.update(pod, func() { pod.Annotations = map[string]string{names.Mounts: "[]"} })
	f.report(pod, nil, copyOf(o, "1", false))
	f.expectDiscards(pod)
	f.grants.authors.set(o, authorReview{generation: o.Generation, recheckAt: f.clock.Now()})
	f.expectDiscards(pod, copyOf(o, "1", false))
}

func TestAResetIsReadyWithTheNewCopy(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod), scratch())
	f.expectGrant(pod, "app")
	f.report(pod, nil, copyOf(o, "1", true))
	f.update(o, func() { o.Spec.Discard = []string{"1"} })
	f.expectDiscards(pod, copyOf(o, "1", true))
	f.expectMounts(o, "app Pending InProgress 1")
	f.report(pod, nil, copyOf(o, "2", true))
	f.expectMounts(o, "app Mounted Mounted 2")
}
