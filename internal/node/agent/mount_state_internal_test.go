package agent

import (
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
)

func newTestJob() *job { return &job{cancel: func() {}, exited: make(chan struct{})} }

// transitions returns every transition of mountState by name.
func transitions() map[string]func(*mountState) {
	now := time.Unix(1, 0)
	return map[string]func(*mountState){
		"startJob":       func(m *mountState) { m.startJob(newTestJob()) },
		"cancelJob":      (*mountState).cancelJob,
		"abort":          (*mountState).abort,
		"fail":           func(m *mountState) { m.fail(failure{message: "failed"}) },
		"restoreFailure": func(m *mountState) { m.restoreFailure(failure{message: "failed"}) },
		"clearFailure":   (*mountState).clearFailure,
		"beginAttach":    func(m *mountState) { m.beginAttach(1, holder.Ref{}, now) },
		"attached":       func(m *mountState) { m.attached(mnt.Record{}, holder.Ref{}, now) },
		"beginSwap":      func(m *mountState) { m.beginSwap(holder.Ref{}) },
		"recovered":      func(m *mountState) { m.recovered(holder.Ref{}) },
		"markDead":       func(m *mountState) { m.markDead("dead") },
		"markHealthy":    (*mountState).markHealthy,
		"beginUnmount":   (*mountState).beginUnmount,
		"unmountFailed":  (*mountState).unmountFailed,
		"unmounted":      (*mountState).unmounted,
		"lost":           (*mountState).lost,
		"adoptMounted":   func(m *mountState) { m.adopt(mountedEntry("", "", m.target, mnt.Dev{}), 1) },
		"adoptRevoking":  func(m *mountState) { m.adopt(journal.Entry{Target: m.target, State: journal.Revoking}, 1) },
	}
}

// after returns a new mountState after the transitions, which are separated by spaces.
func after(steps string) *mountState {
	m := &mountState{target: "data"}
	for step := range strings.FieldsSeq(steps) {
		transitions()[step](m)
	}
	return m
}

const toMounted = "startJob beginAttach attached "

func TestEachPhaseAllowsExactlyItsTransitions(t *testing.T) {
	type next = map[string]mountPhase
	for phase, c := range map[mountPhase]struct {
		path    string
		allowed next
	}{
		phaseUnmounted: {"", next{
			"startJob": phaseMounting, "restoreFailure": phaseFailed, "cancelJob": phaseUnmounted, "clearFailure": phaseUnmounted,
			"adoptMounted": phaseMounted, "adoptRevoking": phaseUnmounting,
		}},
		phaseMounting: {"startJob", next{
			"beginAttach": phaseAttaching, "fail": phaseFailed, "abort": phaseUnmounted, "cancelJob": phaseUnmounted,
			"restoreFailure": phaseMounting, "clearFailure": phaseMounting, "adoptMounted": phaseMounted, "adoptRevoking": phaseUnmounting,
		}},
		phaseFailed: {"startJob fail", next{
			"startJob": phaseMounting, "clearFailure": phaseUnmounted, "cancelJob": phaseFailed,
			"adoptMounted": phaseMounted, "adoptRevoking": phaseUnmounting,
		}},
		phaseAttaching: {"startJob beginAttach", next{
			"attached": phaseMounted, "fail": phaseUnmounting, "abort": phaseUnmounted, "beginUnmount": phaseUnmounting, "lost": phaseUnmounted,
			"cancelJob": phaseAttaching, "clearFailure": phaseAttaching, "adoptMounted": phaseAttaching, "adoptRevoking": phaseUnmounting,
		}},
		phaseMounted: {toMounted, next{
			"markDead": phaseDead, "markHealthy": phaseMounted, "beginUnmount": phaseUnmounting, "lost": phaseUnmounted,
			"cancelJob": phaseMounted, "clearFailure": phaseMounted, "adoptMounted": phaseMounted, "adoptRevoking": phaseUnmounting,
		}},
		phaseDead: {toMounted + "markDead", next{
			"startJob": phaseRemounting, "markDead": phaseDead, "markHealthy": phaseMounted, "beginUnmount": phaseUnmounting, "lost": phaseUnmounted,
			"cancelJob": phaseDead, "clearFailure": phaseDead, "adoptMounted": phaseDead, "adoptRevoking": phaseUnmounting,
		}},
		phaseRemounting: {toMounted + "markDead startJob", next{
			"beginSwap": phaseRemounting, "recovered": phaseMounted, "attached": phaseMounted, "fail": phaseDead, "abort": phaseDead, "cancelJob": phaseDead,
			"markDead": phaseRemounting, "markHealthy": phaseMounted, "beginUnmount": phaseUnmounting, "lost": phaseUnmounted,
			"clearFailure": phaseRemounting, "adoptMounted": phaseRemounting, "adoptRevoking": phaseUnmounting,
		}},
		phaseUnmounting: {toMounted + "beginUnmount", next{
			"unmounted": phaseUnmounted, "unmountFailed": phaseStuck, "beginUnmount": phaseUnmounting, "lost": phaseUnmounted,
			"cancelJob": phaseUnmounting, "clearFailure": phaseUnmounting, "adoptMounted": phaseUnmounting, "adoptRevoking": phaseUnmounting,
		}},
		phaseStuck: {toMounted + "beginUnmount unmountFailed", next{
			"unmounted": phaseUnmounted, "unmountFailed": phaseStuck, "beginUnmount": phaseStuck, "lost": phaseUnmounted,
			"cancelJob": phaseStuck, "clearFailure": phaseStuck, "adoptMounted": phaseStuck, "adoptRevoking": phaseStuck,
		}},
	} {
		for name, transition := range transitions() {
			t.Run(phase.String()+"/"+name, func(t *testing.T) {
				m := after(c.path)
				if m.phase != phase {
					t.Fatalf("%q leads to %s", c.path, m.phase)
				}
				want, allowed := c.allowed[name]
				defer func() {
					if p := recover(); (p == nil) != allowed {
						t.Errorf("allowed: %t, panic: %v", allowed, p)
					}
					if !allowed {
						want = phase
					}
					if m.phase != want {
						t.Errorf("phase %s, want %s", m.phase, want)
					}
					checkInvariants(t, m)
				}()
				transition(m)
			})
		}
	}
}

func checkInvariants(t *testing.T, m *mountState) {
	t.Helper()
	for invariant, holds := range map[string]bool{
		"a job in Mounting and Remounting only":  (m.job != nil) == (m.phase == phaseMounting || m.phase == phaseRemounting),
		"a reason if and only if dead":           (m.deadReason != "") == m.isDead(),
		"an entry if and only if in the journal": (m.entry.Target == m.target) == m.inJournal() && (m.order != 0) == m.inJournal(),
		"the entry's state follows the phase":    m.entry.State == m.phase.journalState(),
		"a record while attached":                !m.isAttached() || m.entry.Record != nil,
		"a failure in Failed":                    m.phase != phaseFailed || m.failure != nil,
		"no failure in Unmounted":                m.phase != phaseUnmounted || m.failure == nil,
	} {
		if !holds {
			t.Errorf("violated in %s: %s", m.phase, invariant)
		}
	}
}

func TestAFailureIsKeptUntilTheMountWorks(t *testing.T) {
	for _, c := range []struct {
		steps string
		phase mountPhase
		kept  bool
	}{
		{"startJob fail startJob", phaseMounting, true},
		{"startJob fail startJob cancelJob", phaseFailed, true},
		{"startJob fail startJob beginAttach abort", phaseFailed, true},
		{"startJob beginAttach fail unmounted", phaseFailed, true},
		{"startJob fail " + toMounted, phaseMounted, false},
		{toMounted + "markDead startJob fail", phaseDead, true},
		{toMounted + "markDead startJob fail startJob attached", phaseMounted, false},
		{toMounted + "markDead startJob fail markHealthy", phaseMounted, false},
	} {
		if m := after(c.steps); m.phase != c.phase || (m.failure != nil) != c.kept {
			t.Errorf("%s: phase %s, failure %v", c.steps, m.phase, m.failure)
		}
	}
}

func TestAnObsoleteJobIsCanceledAndRememberedUntilItExits(t *testing.T) {
	for _, c := range []struct{ before, transition string }{
		{"", "cancelJob"},
		{"", "adoptRevoking"},
		{toMounted + "markDead", "markHealthy"},
		{toMounted + "markDead", "beginUnmount"},
		{toMounted + "markDead", "lost"},
	} {
		m, j, canceled := after(c.before), newTestJob(), false
		j.cancel = func() { canceled = true }
		m.startJob(j)
		transitions()[c.transition](m)
		if !canceled || m.canceledJob != j.exited || m.isEmpty() {
			t.Errorf("%s: canceled %t, state %+v", c.transition, canceled, m)
		}
		if close(j.exited); m.isEmpty() != (m.phase == phaseUnmounted) {
			t.Errorf("%s: after the job's exit, isEmpty is %t in %s", c.transition, m.isEmpty(), m.phase)
		}
	}
}

func TestAReplacedMountMustBeVerifiedAgain(t *testing.T) {
	m := after(toMounted)
	m.markSeen("c1")
	m.markDead("dead")
	m.startJob(newTestJob())
	now := time.Unix(2, 0)
	if m.attached(mnt.Record{}, holder.Ref{}, now); m.seenBy["c1"] || !m.remountedAt.Equal(now) || !m.entry.MountedAt.Equal(now) {
		t.Errorf("%+v", m)
	}
}
