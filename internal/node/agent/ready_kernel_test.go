package agent_test

import (
	"testing"
	"time"

	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/test/await"
)

// observed checks the samples of one of the agent's histograms.
func observed(t *testing.T, n *agenttest.Node, name string, count uint64, sum time.Duration) {
	t.Helper()
	if c, s := n.Observed(name); c != count || s != sum.Seconds() {
		t.Errorf("%s has %d values of %gs in all, want %d of %gs", name, c, s, count, sum.Seconds())
	}
}

func TestTheTimeToReadyCountsFromTheRequest(t *testing.T) {
	t.Parallel()
	n, s, clock := withStorage(t)
	p := n.NewPod("pod")
	must(t, p.SetUpVolume(false))
	set := []grant.Mount{dataset("remote/u1", "u1"), home("h/u2", "u2")}
	p.Grant(set...)
	p.Reconcile()
	// The Pod's other versions do not ask again.
	clock.Step(2 * time.Second)
	n.API.Update(p.UID, func(*plan.Pod) {})
	p.Reconcile()
	clock.Step(time.Second)
	p.Start(simnode.ContainerOptions{})
	p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	observed(t, n, "ready_seconds", 1, 3*time.Second)

	// An hour later a writer writes the same set again.
	clock.Step(time.Hour)
	p.Grant(set...)
	p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	observed(t, n, "ready_seconds", 2, 3*time.Second)

	// Another hour later its storage dies, and comes back: that is no new request.
	s.hang()
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateDegraded, []string{"u1", "u2"}, codes("u1", "MOUNT_DEAD"))
	clock.Step(time.Hour)
	s.resume()
	await.Until(t, "the storage is back", func() bool { return n.Budget.Abandoned() == 0 })
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	observed(t, n, "ready_seconds", 2, 3*time.Second)

	// A new agent does not know when a request that has a status began.
	s.hang()
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateDegraded, []string{"u1", "u2"}, codes("u1", "MOUNT_DEAD"))
	s.resume()
	await.Until(t, "the storage is back", func() bool { return n.Budget.Abandoned() == 0 })
	n.Restart()
	p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	observed(t, n, "ready_seconds", 0, 0)
	clock.Step(time.Hour)
	p.Grant(set[1])
	p.MustReport(grant.StateReady, []string{"u2"}, nil)
	observed(t, n, "ready_seconds", 1, 0)
}

func TestAStatusThatTheWatchHasNotDeliveredStartsNoNewRequest(t *testing.T) {
	t.Parallel()
	n, _, clock := withStorage(t)
	p := n.NewPod("pod")
	must(t, p.SetUpVolume(false))
	p.Grant(home("h/u2", "u2"))
	asked, _ := n.API.Pod(p.UID)
	p.Reconcile()
	clock.Step(time.Minute)
	p.MustReport(grant.StateFailed, []string{}, codes(grant.WholeSet, "NOT_READY"))
	reported, _ := n.API.Pod(p.UID)
	clock.Step(time.Minute)
	n.API.SetCached(asked)
	p.Reconcile()
	n.API.Put(reported)
	p.Start(simnode.ContainerOptions{})
	p.MustReport(grant.StateReady, []string{"u2"}, nil)
	observed(t, n, "ready_seconds", 1, 2*time.Minute)
}

func TestARewrittenSetGetsTheFullTimeout(t *testing.T) {
	t.Parallel()
	n, _, clock := withStorage(t)
	p := n.RunningPod("pod")
	p.Grant(home("h/u2", "u2"))
	p.MustReport(grant.StateReady, []string{"u2"}, nil)
	must(t, p.Ctr.Stop())
	clock.Step(time.Hour)
	p.Annotate(nil)
	p.Reconcile()
	p.Grant(home("h/u2", "u2"))
	p.Reconcile()
	if st := p.Status(); st != nil {
		t.Errorf("there is a status at once: %+v", st)
	}
	clock.Step(time.Minute)
	p.Reconcile()
	p.MustHaveStatus(grant.StateFailed, []string{}, codes(grant.WholeSet, "NOT_READY"))
	clock.Step(time.Hour)
	p.Grant(home("h/u2", "u2"))
	p.Reconcile()
	if st := p.Status(); st != nil {
		t.Errorf("written again, there is a status at once: %+v", st)
	}
}

// slowBind takes a while by the agent's clock.
type slowBind struct {
	mnt.Table
	clock *clocktesting.FakeClock
}

func (b slowBind) Clone(source *beneath.Dir, flags mnt.Flags) (mnt.Detached, error) {
	b.clock.Step(4 * time.Second)
	return b.Table.Clone(source, flags)
}

func TestTheDurationOfAGrantIsThatOfItsMountCall(t *testing.T) {
	t.Parallel()
	n, _, clock := withStorage(t)
	n.AgentTable = slowBind{n.Table, clock}
	n.Restart()
	p := n.RunningPod("pod")
	clock.Step(time.Hour)
	p.Grant(home("h/u2", "u2"))
	p.MustReport(grant.StateReady, []string{"u2"}, nil)
	observed(t, n, "grant_duration_seconds", 1, 4*time.Second)
	observed(t, n, "ready_seconds", 1, 4*time.Second)
}
