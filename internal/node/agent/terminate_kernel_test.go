package agent_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
)

// terminate has the API delete the Pod, with a grace period that ends in half a
// minute.
func terminate(n *agenttest.Node, p *agenttest.Pod) {
	n.API.Update(p.UID, func(p *plan.Pod) { p.Terminating, p.GracePeriod = true, 30*time.Second })
}

func TestATerminatingPodSavesIntoItsHomeAndIsReleasedWhenItsLastProcessExits(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	pause, err := p.StartContainer(simnode.ContainerOptions{Sandbox: true})
	must(t, err)
	writes := n.API.StatusWrites()
	terminate(n, p)
	for range 3 {
		if again := p.Reconcile(); again <= 30*time.Second || again > time.Minute {
			t.Errorf("a pass again after %s", again)
		}
	}
	must(t, p.Ctr.AsUser(userID, groupID).WriteFile(in+"u1/saved", []byte("late"), 0o644))
	n.API.TakeQueued(p.UID)
	must(t, p.Ctr.Stop())
	p.Reconcile()
	if seen := mountsAt(t, filepath.Join(treeOf(n, p), "u1")); len(seen) != 1 {
		t.Errorf("with a process left, the tree has %+v", seen)
	}
	// No event of the API is needed: the end of the last process asks for a pass.
	enqueued := n.API.Enqueued()
	if n.API.TakeQueued(p.UID) {
		t.Error("a pass was asked for while a process is left")
	}
	must(t, pause.Stop())
	select {
	case <-enqueued:
	case <-time.After(testTimeout):
		t.Fatal("the exit of the last process did not enqueue the Pod")
	}
	if !n.API.TakeQueued(p.UID) {
		t.Error("the pass that was asked for is another Pod's")
	}
	p.Reconcile()
	clean(t, n, p)
	if b, err := os.ReadFile(filepath.Join(n.SharedVolume, "h/u1/saved")); err != nil || string(b) != "late" {
		t.Errorf("saved: %q, %v", b, err)
	}
	// Nothing more is ever done for it, and nothing was written to it.
	p.Reconcile()
	if n.API.StatusWrites() != writes {
		t.Error("a terminating Pod got a status")
	}
}

func TestAPodThatDoesNotExitIsReleasedHalfAMinuteAfterItsGracePeriod(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	clock := clocktesting.NewFakeClock(time.Now())
	n.Clock = clock
	n.Restart()
	h, err := p.Ctr.Hold(in + "u1/f")
	must(t, err)
	terminate(n, p)
	p.Reconcile()
	clock.Step(59 * time.Second)
	if again := p.Reconcile(); again != time.Second {
		t.Errorf("a pass again after %s", again)
	}
	must(t, p.Ctr.HeldWrite(h, []byte("x")))
	must(t, p.Ctr.WriteFile(in+"u2/f", nil, 0o644))
	clock.Step(time.Second)
	p.Reconcile()
	if seen := seenBy(t, p.Ctr); len(seen) != 0 || len(n.RemainingMounts()) != 0 {
		t.Errorf("the sandbox sees %v, left: %v", seen, n.RemainingMounts())
	}
	if n.Metric("held") != 1 || n.Metric("released_total") != 1 {
		t.Errorf("held %v, released %v", n.Metric("held"), n.Metric("released_total"))
	}
	// kubelet is not kept from its volume by what the process still has.
	tearDown(t, p)
	must(t, p.Ctr.Stop())
	n.API.Delete(p.UID)
	p.Reconcile()
	if n.Metric("held") != 0 || n.Metric("released_total") != 1 {
		t.Errorf("held %v, released %v", n.Metric("held"), n.Metric("released_total"))
	}
	clean(t, n, p)
}

func TestATerminatingPodGetsNoNewMountsButLosesRevokedOnes(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	terminate(n, p)
	p.Grant(home("h/u2", "u2"), home("h/u3", "u3"))
	p.Reconcile()
	if names, err := p.Ctr.ReadDir(in); err != nil || len(names) != 1 || names[0] != "u2" {
		t.Errorf("the sandbox lists %v, %v", names, err)
	}
	absent(t, filepath.Join(n.SharedVolume, "h/u3"))
	if st := p.Status(); st == nil || len(st.Mounted) != 1 || len(st.Failed) != 1 || st.Failed["u3"] == "" {
		t.Errorf("the status is %+v", st)
	}
	// Removing the annotation revokes everything.
	p.Annotate(nil)
	p.Reconcile()
	if names, err := p.Ctr.ReadDir(in); err != nil || len(names) != 0 {
		t.Errorf("the sandbox lists %v, %v", names, err)
	}
	if st := p.Status(); st != nil {
		t.Errorf("the status is %+v", st)
	}
	must(t, p.Ctr.Stop())
	p.Reconcile()
	clean(t, n, p)
}

func TestATerminatingPodThatWasNeverServedIsLeftAlone(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	p := n.RunningPod("pod")
	p.Grant(home("h/u1", "u1"))
	terminate(n, p)
	p.Reconcile()
	must(t, p.Ctr.Stop())
	p.Reconcile()
	absent(t, filepath.Join(n.SharedVolume, "h"))
	clean(t, n, p)
	if n.API.StatusWrites() != 0 {
		t.Error("it got a status")
	}
}

func TestARestartedAgentKeepsTheMountsOfATerminatingPod(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	terminate(n, p)
	n.Restart()
	p.Reconcile()
	must(t, p.Ctr.WriteFile(in+"u1/f", nil, 0o644))
	// It waits again, although it never saw the processes start.
	enqueued := n.API.Enqueued()
	must(t, p.Ctr.Stop())
	select {
	case <-enqueued:
	case <-time.After(testTimeout):
		t.Fatal("the exit of the last process did not enqueue the Pod")
	}
	p.Reconcile()
	clean(t, n, p)
}

func TestAFinishedPodIsReleasedAndItsStatusRemoved(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	must(t, p.Ctr.Stop())
	n.API.Update(p.UID, func(p *plan.Pod) { p.Finished = true })
	p.Reconcile()
	if st := p.Status(); st != nil {
		t.Errorf("the status is %+v", st)
	}
	clean(t, n, p)
	writes := n.API.StatusWrites()
	p.Reconcile()
	if n.API.StatusWrites() != writes {
		t.Error("it was patched for nothing")
	}
	if n.Metric("mounts") != 0 || n.Metric("pods") != 0 {
		t.Errorf("%v mounts in %v Pods", n.Metric("mounts"), n.Metric("pods"))
	}
}

// A Job's Pod may have finished and still be there when it is deleted.
func TestAFinishedPodReportsItsHeldMounts(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	_, err := p.Ctr.Hold(in + "u1/f")
	must(t, err)
	n.API.Update(p.UID, func(p *plan.Pod) { p.Finished = true })
	mustNotHang(t, p)
	p.MustHaveStatus(grant.StateDegraded, nil, codes("u1", "HELD"))
	must(t, p.Ctr.Stop())
	p.Reconcile()
	if st := p.Status(); st != nil {
		t.Errorf("the status is %+v", st)
	}
	clean(t, n, p)
}

// An agent that is made to serve another namespace does not watch the Pod any more. Its
// mounts keep kubelet from the volume, so it cannot go before the agent lets it.
func TestAPodMissingFromTheWatchIsReleasedWhenTheAPIServerReportsItTerminating(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(api *plan.Pod){
		"deleted":  func(api *plan.Pod) { api.Terminating = true },
		"finished": func(api *plan.Pod) { api.Finished = true },
	} {
		t.Run(name, func(t *testing.T) {
			n, p := granted(t)
			n.API.HideFromCache(p.UID, true)
			n.Restart()
			if p.Reconcile(); len(n.RemainingMounts()) == 0 {
				t.Fatal("it was released while the API server had it here")
			}
			must(t, p.Ctr.Stop())
			n.API.Update(p.UID, end)
			p.Reconcile()
			if left := n.RemainingMounts(); len(left) > 0 {
				t.Errorf("these are left: %v", left)
			}
			n.API.Delete(p.UID)
			p.Reconcile()
			clean(t, n, p)
		})
	}
}
