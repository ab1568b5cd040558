package bindings

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// expectReady reconciles an object's status, and checks and returns its Ready condition.
func (f *fixture) expectReady(o *v1alpha1.MountBinding, status metav1.ConditionStatus, reason, text string) metav1.Condition {
	f.Helper()
	f.reconcile(f.statuses, o)
	f.reload(o)
	c := meta.FindStatusCondition(o.Status.Conditions, v1alpha1.ConditionReady)
	if c == nil || c.Status != status || c.Reason != reason || !strings.Contains(c.Message, text) {
		f.Fatalf("the condition is %+v, want %s, %s and %q", c, status, reason, text)
	}
	return *c
}

// expectMounts checks status.mounts, as "TARGET STATE REASON" and the ID of a copy.
func (f *fixture) expectMounts(o *v1alpha1.MountBinding, want ...string) {
	f.Helper()
	f.reconcile(f.statuses, o)
	f.reload(o)
	var got []string
	for _, m := range o.Status.Mounts {
		got = append(got, strings.TrimSpace(fmt.Sprintln(m.Target, m.State, m.Reason, m.CopyID)))
	}
	if !slices.Equal(got, want) {
		f.Fatalf("the mounts are %q, want %q", got, want)
	}
}

func TestEachMountHasItsStateInThePodThatIsFurthestFromReady(t *testing.T) {
	f := newFixture(t)
	first := f.createPod("first")
	own := home("a")
	own.Target, own.Home.OnlyWithOtherHome = "own", true
	o := f.createObject("o", v1alpha1.PodSelector{Selector: metav1.SetAsLabelSelector(map[string]string{"team": "a"})}, home("a"), scratch(), own, home("removed"))
	f.expectGrant(first, "a", "app", "removed")
	f.expectMounts(o, "a Pending InProgress", "app Pending InProgress", "own Skipped NoOtherHome", "removed Pending InProgress")
	f.report(first, nil, copyOf(o, "1", true))
	f.update(o, func() { o.Spec.Mounts[3] = homeAt("$(user)", "refused") })
	f.expectMounts(o, "a Mounted Mounted", "app Mounted Mounted 1", "own Skipped NoOtherHome", "refused Failed InvalidSource", "removed Unmounting Unmounting")

	second := f.createPod("second")
	f.expectGrant(second, "a", "app")
	f.report(second, map[string]grant.Code{"a": grant.CodeMountDead}, copyOf(o, "2", true), copyOf(o, "3", false))
	f.expectMounts(o, "a Failed MountDead", "app Mounted Mounted", "own Skipped NoOtherHome", "refused Failed InvalidSource", "removed Unmounting Unmounting")
	if o.Status.UnmountedCopies != nil {
		t.Errorf("an object with two Pods lists %v", o.Status.UnmountedCopies)
	}
}

func TestOnlyAWaitThatLastsIsWrittenButNoResultIsKeptOrWithheld(t *testing.T) {
	f := newFixture(t)
	f.statuses.WaitReportDelay = time.Second
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod), home("home"))
	f.expectGrant(pod, "home")
	delay := f.reconcile(f.statuses, o)
	if f.reload(o); delay != time.Second || o.Status.Summary != "" {
		t.Fatalf("the status is %+v, and requeued after %s", o.Status, delay)
	}
	f.clock.Step(delay)
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonInProgress, "waiting for the agent")
	f.report(pod, map[string]grant.Code{"home": grant.CodeMountFailed})
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonMountFailed, "")
	f.report(pod, nil)
	f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonMounted, "")
	f.delete(pod)
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonNoPods, "")
}

func TestTheStatusFollowsTheAgentAndIsWrittenOnlyWhenItChanges(t *testing.T) {
	f := newFixture(t)
	o := f.createObject("o", v1alpha1.PodSelector{Name: "pod"}, home("home"))
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonNoPods, "")
	pod := f.createPod("pod")
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonInProgress, "home: not mounted yet")
	f.expectGrant(pod, "home")
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonInProgress, "waiting for the agent")
	f.report(pod, map[string]grant.Code{"home": grant.CodeMountDead})
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonMountDead, "pod: home: ")

	f.clock.Step(time.Minute)
	f.report(pod, nil)
	if c := f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonMounted, "1 of 1"); !c.LastTransitionTime.Time.Equal(f.clock.Now()) {
		t.Errorf("the last transition was at %s", c.LastTransitionTime)
	}
	version := o.ResourceVersion
	f.clock.Step(time.Minute)
	if f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonMounted, ""); o.ResourceVersion != version {
		t.Error("an unchanged status was written")
	}
}

func TestTheStatusListsFailedThenWaitingPodsUpToALimit(t *testing.T) {
	f := newFixture(t)
	o := f.createObject("o", v1alpha1.PodSelector{Selector: metav1.SetAsLabelSelector(map[string]string{"team": "a"})}, home("home"))
	for i := range v1alpha1.MaxStatusPods {
		pod := f.createPod(fmt.Sprint("a-ready-", i))
		f.expectGrant(pod, "home")
		f.report(pod, nil)
	}
	f.createPod("b-waiting")
	failed := f.createPod("c-failed")
	f.expectGrant(failed, "home")
	f.report(failed, map[string]grant.Code{"home": grant.CodeMountFailed})
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonMountFailed, "c-failed: ")
	if s := o.Status; s.Summary != "20/22" || len(s.Pods) != v1alpha1.MaxStatusPods || s.Pods[1].Name != "b-waiting" {
		t.Errorf("the status is %+v", s)
	}
}

func TestAnObjectIsReadyWithoutAnAttachmentThatCannotBeMounted(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod))
	f.update(o, func() {
		o.Spec.Attachments = []v1alpha1.Attachment{{UID: "a", Kind: "files", Delivery: "local-bridge", Target: "thesis"}}
	})
	f.expectGrant(pod)
	f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonBridgeNotPrepared, "pod starts without thesis")
}

func TestAnObjectIsNotReadyUntilARemovedMountIsReleased(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod), home("kept"), home("removed"))
	f.expectGrant(pod, "kept", "removed")
	f.report(pod, nil)
	f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonMounted, "")

	f.update(o, func() { o.Spec.Mounts = o.Spec.Mounts[:1] })
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonUnmounting, "removed: waiting for the unmount")
	f.expectGrant(pod, "kept")
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonUnmounting, "removed: waiting for the unmount")
	f.restart(interceptor.Funcs{})
	f.report(pod, map[string]grant.Code{"removed": grant.CodeHeld})
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonHeld, "removed: ")
	f.report(pod, nil)
	f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonMounted, "")
}

func TestEventsAreBatchedLongerForMorePods(t *testing.T) {
	f := newFixture(t)
	o := f.createObject("o", v1alpha1.PodSelector{Selector: metav1.SetAsLabelSelector(map[string]string{"team": "a"})}, home("home"))
	want := map[int]time.Duration{1: 0, 3: 2 * statusDelayPerPod, 20: statusDelay}
	for pods := 1; pods <= 20; pods++ {
		f.createPod(fmt.Sprint("pod-", pods))
		if delay, ok := want[pods]; ok {
			f.reconcile(f.statuses, o)
			if got := f.statuses.delay(requestFor(o)); got != delay {
				t.Errorf("with %d Pods the delay is %s, want %s", pods, got, delay)
			}
		}
	}
}

func TestAPodThatStartedBeforeItsAgentIsGrantedAndReported(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	report := func(status grant.Status) {
		status.Hash = f.grantOf(pod).Hash
		f.update(pod, func() { metav1.SetMetaDataAnnotation(&pod.ObjectMeta, names.Ready, status.Encode()) })
	}
	early := grant.Status{State: grant.StateFailed, Failed: map[string]grant.Code{grant.WholeSet: grant.CodeVolumeNotEmpty}}
	report(early)
	if f.expectGrant(pod); pod.Annotations[names.Ready] == "" {
		t.Error("the status of a Pod without a grant was removed")
	}
	o := f.createObject("o", byName(pod), home("home"))
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonInProgress, "home: not mounted yet")
	f.expectGrant(pod, "home")
	report(early)
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonVolumeNotEmpty, "pod: home: ")

	report(grant.Status{State: grant.StateDegraded, Mounted: []string{"home"}, Failed: map[string]grant.Code{"home": grant.CodeNotWritable}})
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonNotWritable, "pod: home: ")
}
