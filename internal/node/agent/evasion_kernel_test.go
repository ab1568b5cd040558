package agent_test

import (
	"runtime"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
)

// A cgroup is inherited: no fork leads out of it, and no namespace.
func TestAForkedChildHoldsAGrantAfterItsParentHasExited(t *testing.T) {
	t.Parallel()
	for _, what := range []string{forkOnce, forkApart} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			n, p := granted(t)
			mustHold(t, n, p, forking(t, n, p, what))
		})
	}
}

// The kernel knew that it was in use and no process could be seen to use it: no look
// can take that back while the Pod's processes run.
func TestABusyMountWithoutAVisibleHolderIsHeldUntilThePodsProcessesExit(t *testing.T) {
	t.Parallel()
	for _, what := range []string{parkInSocket, parkInRing} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			n, p := granted(t)
			tenant := misbehaving(t, n, p, what)
			p.Grant(home("h/u2", "u2"))
			mustNotHang(t, p)
			p.MustHaveStatus(grant.StateDegraded, []string{"u2"}, codes("u1", "HELD"))
			tenant.letGo()
			for range 2 {
				st := p.MustReport(grant.StateDegraded, []string{"u2"}, codes("u1", "HELD"))
				if !strings.Contains(st.Messages["u1"], "the kernel reported it busy") {
					t.Errorf("the message is %q", st.Messages["u1"])
				}
				n.Restart()
			}
			must(t, p.Ctr.Stop())
			p.MustReport(grant.StateReady, []string{"u2"}, nil)
		})
	}
}

// The kernel calls a mount with another beneath it busy, even if it is unused.
func TestARevokedGrantWithAFilesystemBeneathItsSourceIsNotHeld(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	mountFS(t, n.SharedVolume+"/h/deep/fs")
	p.Grant(home("h/u2", "u2"), home("h/deep", "deep"))
	p.MustReport(grant.StateReady, []string{"deep", "u2"}, nil)
	p.Grant(home("h/u2", "u2"))
	p.MustReport(grant.StateReady, []string{"u2"}, nil)
	if n.Metric("leaked_total")+n.Metric("held") != 0 {
		t.Errorf("leaked %v", n.Metric("leaked_total"))
	}
}

// Not parallel: it measures what the whole process allocates.
func TestAPodWithThousandsOfMountsIsCheapAndGetsACorrectStatusOnceTheyAreGone(t *testing.T) {
	n, p := granted(t)
	other := n.RunningPod("other")
	other.Grant(home("h/u1", "u1"))
	other.MustReport(grant.StateReady, []string{"u1"}, nil)
	tenant := misbehaving(t, n, p, stack)

	const most = 64 << 20 // bytes
	for _, revoke := range []bool{true, false} {
		if revoke {
			p.Grant(home("h/u2", "u2"))
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		mustNotHang(t, p)
		runtime.ReadMemStats(&after)
		p.MustHaveStatus(grant.StateDegraded, []string{"u2"}, codes("u1", "HELD"))
		if got := after.TotalAlloc - before.TotalAlloc; got > most {
			t.Errorf("a pass allocated %d MiB", got>>20)
		}
	}
	// On a busy machine, a search can time out before it reaches the limit on the table's size.
	p.AwaitStatus(func(st *grant.Status) bool { return strings.Contains(st.Messages["u1"], "too large to inspect") })
	other.Grant()
	mustNotHang(t, other)
	other.MustHaveStatus(grant.StateReady, nil, nil)

	tenant.letGo()
	p.MustReport(grant.StateReady, []string{"u2"}, nil)
	if n.Metric("held") != 0 || n.Metric("revoked_total") != 2 {
		t.Errorf("held %v, revoked %v", n.Metric("held"), n.Metric("revoked_total"))
	}
}
