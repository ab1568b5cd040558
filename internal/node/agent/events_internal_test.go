package agent

import (
	"slices"
	"testing"
	"time"

	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
)

type eventLog []string

func (l *eventLog) Event(_ plan.Pod, warning bool, reason, message string) {
	kind := "normal "
	if warning {
		kind = "warning "
	}
	*l = append(*l, kind+reason+": "+message)
}

func TestTheEventForAStatusNamesEveryTarget(t *testing.T) {
	var events eventLog
	r := testReconciler(Config{Events: &events}, mountedEntry("", "home/ada", "ada", mnt.Dev{}), mountedEntry("", "data/mnist", "mnist", mnt.Dev{}))
	for _, st := range []grant.Status{
		{State: grant.StateReady},
		{State: grant.StateReady, Mounted: []string{"ada", "mnist"}},
		{
			State: grant.StateDegraded, Mounted: []string{"ada"}, Failed: map[string]grant.Code{"b": "C2", "a": "C1"},
			Messages: map[string]string{"a": "why a", "b": "why b"},
		},
		{State: grant.StateFailed, Failed: map[string]grant.Code{"*": "C"}, Messages: map[string]string{"*": "why"}},
	} {
		r.emitStatusEvent(st)
	}
	want := []string{
		"normal NodeMountsReady: nothing is mounted",
		"normal NodeMountsReady: mounted: ada (home/ada), mnist (data/mnist)",
		"warning NodeMountsDegraded: a: why a (C1); b: why b (C2); mounted: ada (home/ada)",
		"warning NodeMountsFailed: the set: why (C); nothing is mounted",
	}
	if !slices.Equal(events, want) {
		t.Errorf("got %q\nwant %q", []string(events), want)
	}
}

func TestARemountThatFailsForTheSameReasonIsExplainedOnce(t *testing.T) {
	const reason = "the bridge has expired"
	for remountErr, want := range map[string]string{
		reason:          reason,
		"no relay runs": reason + "; remounting failed: no relay runs",
	} {
		r := testReconciler(Config{}, mountedEntry("", "", "thesis", mnt.Dev{}))
		m := r.state.mounts.get("thesis")
		m.markDead(reason)
		m.startJob(newTestJob())
		m.fail(failure{message: remountErr})
		r.addMountProblems(r.problems)
		if got := r.problems["thesis"].message; got != want {
			t.Errorf("%q", got)
		}
	}
}

// As when a new agent has not reached the processes of its node yet.
func TestATransientFailureIsPendingUntilItsTimeout(t *testing.T) {
	fake := clocktesting.NewFakeClock(time.Now())
	r := testReconciler(Config{Clock: fake})
	r.state.mounts.get("data").restoreFailure(failure{code: grant.CodeNotReady, message: "why", since: fake.Now()})
	r.state.mounts.get("other").restoreFailure(failure{code: grant.CodeMountFailed, message: "why", since: fake.Now()})
	if pending, timeout := r.pendingMounts(); len(pending) != 1 || pending["data"] != "why" || timeout != mountTimeout {
		t.Errorf("pending %v for %s", pending, timeout)
	}
	fake.Step(mountTimeout)
	r.addMountProblems(r.problems)
	if pending, _ := r.pendingMounts(); len(pending) != 0 || r.problems["data"].code != grant.CodeMountFailed {
		t.Errorf("after the timeout: pending %v, failed %v", pending, r.problems)
	}
}
