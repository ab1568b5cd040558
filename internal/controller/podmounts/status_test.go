package podmounts

import (
	"fmt"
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
func (f *fixture) expectReady(o *v1alpha1.PodMounts, status metav1.ConditionStatus, reason, text string) metav1.Condition {
	f.Helper()
	f.reconcile(f.statuses, o)
	f.reload(o)
	c := meta.FindStatusCondition(o.Status.Conditions, conditionReady)
	if c == nil || c.Status != status || c.Reason != reason || !strings.Contains(c.Message, text) {
		f.Fatalf("the condition is %+v, want %s, %s and %q", c, status, reason, text)
	}
	return *c
}

func TestTheStatusFollowsTheAgentAndIsWrittenOnlyWhenItChanges(t *testing.T) {
	f := newFixture(t)
	o := f.createObject("o", v1alpha1.PodSelector{Name: "pod"}, home("home"))
	f.expectReady(o, metav1.ConditionFalse, reasonNoPods, "")
	pod := f.createPod("pod")
	f.expectReady(o, metav1.ConditionFalse, reasonWaiting, "home: not mounted yet")
	f.expectGrant(pod, "home")
	f.expectReady(o, metav1.ConditionFalse, reasonWaiting, "waiting for the agent")
	f.report(pod, map[string]grant.Code{"home": grant.CodeMountDead})
	f.expectReady(o, metav1.ConditionFalse, string(grant.CodeMountDead), "pod: home: ")

	f.clock.Step(time.Minute)
	f.report(pod, nil)
	if c := f.expectReady(o, metav1.ConditionTrue, reasonMounted, "1 of 1"); !c.LastTransitionTime.Time.Equal(f.clock.Now()) {
		t.Errorf("the last transition was at %s", c.LastTransitionTime)
	}
	version := o.ResourceVersion
	f.clock.Step(time.Minute)
	if f.expectReady(o, metav1.ConditionTrue, reasonMounted, ""); o.ResourceVersion != version {
		t.Error("an unchanged status was written")
	}
}

func TestTheStatusListsFailedThenWaitingPodsUpToALimit(t *testing.T) {
	f := newFixture(t)
	o := f.createObject("o", v1alpha1.PodSelector{Selector: metav1.SetAsLabelSelector(map[string]string{"team": "a"})}, home("home"))
	for i := range maxStatusPods {
		pod := f.createPod(fmt.Sprint("a-ready-", i))
		f.expectGrant(pod, "home")
		f.report(pod, nil)
	}
	f.createPod("b-waiting")
	failed := f.createPod("c-failed")
	f.expectGrant(failed, "home")
	f.report(failed, map[string]grant.Code{"home": grant.CodeMountFailed})
	f.expectReady(o, metav1.ConditionFalse, string(grant.CodeMountFailed), "c-failed: ")
	if s := o.Status; s.Summary != "20/22" || len(s.Pods) != maxStatusPods || s.Pods[1].Name != "b-waiting" {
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
	f.expectReady(o, metav1.ConditionTrue, string(grant.CodeBridgeNotPrepared), "pod starts without thesis")
}

func TestAnObjectIsNotReadyUntilARemovedMountIsReleased(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod), home("kept"), home("removed"))
	f.expectGrant(pod, "kept", "removed")
	f.report(pod, nil)
	f.expectReady(o, metav1.ConditionTrue, reasonMounted, "")

	f.update(o, func() { o.Spec.Mounts = o.Spec.Mounts[:1] })
	f.expectReady(o, metav1.ConditionFalse, reasonWaiting, "removed: waiting for the unmount")
	f.expectGrant(pod, "kept")
	f.expectReady(o, metav1.ConditionFalse, reasonWaiting, "removed: waiting for the unmount")
	f.restart(interceptor.Funcs{})
	f.report(pod, map[string]grant.Code{"removed": grant.CodeHeld})
	f.expectReady(o, metav1.ConditionFalse, string(grant.CodeHeld), "removed: ")
	f.report(pod, nil)
	f.expectReady(o, metav1.ConditionTrue, reasonMounted, "")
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
	f.expectReady(o, metav1.ConditionFalse, reasonWaiting, "home: not mounted yet")
	f.expectGrant(pod, "home")
	report(early)
	f.expectReady(o, metav1.ConditionFalse, string(grant.CodeVolumeNotEmpty), "pod: home: ")

	report(grant.Status{State: grant.StateDegraded, Mounted: []string{"home"}, Failed: map[string]grant.Code{"home": grant.CodeNotWritable}})
	f.expectReady(o, metav1.ConditionFalse, string(grant.CodeNotWritable), "pod: home: ")
}
