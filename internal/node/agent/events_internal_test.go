package agent

import (
	"slices"
	"testing"
	"time"

	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/plan"
)

type told []string

func (t *told) Event(_ plan.Pod, warning bool, reason, message string) {
	kind := "normal "
	if warning {
		kind = "warning "
	}
	*t = append(*t, kind+reason+": "+message)
}

func TestAnAnswerIsToldInWordsThatNameEveryTarget(t *testing.T) {
	var events told
	p := &pass{Agent: &Agent{Config: Config{Events: &events}}, podState: newState(journal.Pod{Mounts: []journal.Entry{
		{Target: "ada", Identity: plan.Identity{Source: "home/ada"}}, {Target: "mnist", Identity: plan.Identity{Source: "data/mnist"}},
	}})}
	for _, st := range []grant.Status{
		{State: grant.StateReady},
		{State: grant.StateReady, Mounted: []string{"ada", "mnist"}},
		{
			State: grant.StateDegraded, Mounted: []string{"ada"}, Failed: map[string]grant.Code{"b": "C2", "a": "C1"},
			Messages: map[string]string{"a": "why a", "b": "why b"},
		},
		{State: grant.StateFailed, Failed: map[string]grant.Code{"*": "C"}, Messages: map[string]string{"*": "why"}},
	} {
		p.tell(st)
	}
	want := []string{
		"normal NodeMountsReady: nothing is mounted",
		"normal NodeMountsReady: mounted: ada (home/ada), mnist (data/mnist)",
		"warning NodeMountsDegraded: a: why a (C1); b: why b (C2); mounted: ada (home/ada)",
		"warning NodeMountsFailed: the set: why (C); nothing is mounted",
	}
	if !slices.Equal(events, want) {
		t.Errorf("told %q\nwant %q", []string(events), want)
	}
}

func TestWhatIsDeadForTheReasonThatKeepsItSoIsExplainedOnce(t *testing.T) {
	const why = "the bridge has expired"
	for second, want := range map[string]string{
		why:             why,
		"no relay runs": why + "; another one could not be mounted: no relay runs",
	} {
		p := &pass{failed: outcome{}, podState: &podState{dead: map[string]string{"thesis": why}, failures: map[string]failure{"thesis": {message: second}}}}
		p.addFailures()
		if got := p.failed["thesis"].Message; got != want {
			t.Errorf("%q", got)
		}
	}
}

// As when a new agent has not reached the processes of its node yet.
func TestATransientFailureIsPendingUntilItsTimeout(t *testing.T) {
	clock := clocktesting.NewFakeClock(time.Now())
	p := &pass{Agent: &Agent{Config: Config{Clock: clock}}, podState: newState(journal.Pod{}), failed: outcome{}}
	p.failures["data"] = failure{code: grant.CodeNotReady, message: "why", since: clock.Now()}
	p.failures["other"] = failure{code: grant.CodeMountFailed, message: "why", since: clock.Now()}
	if pending, timeout := p.pendingMounts(); len(pending) != 1 || pending["data"] != "why" || timeout != mountTimeout {
		t.Errorf("pending %v for %s", pending, timeout)
	}
	clock.Step(mountTimeout)
	p.addFailures()
	if pending, _ := p.pendingMounts(); len(pending) != 0 || p.failed["data"].Code != grant.CodeMountFailed {
		t.Errorf("after the timeout: pending %v, failed %v", pending, p.failed)
	}
}
