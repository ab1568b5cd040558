package agent_test

import (
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// slowNode is a node with a fake clock, whose git server stalls once stalling is set.
type slowNode struct {
	*gitNode
	held     *stall
	stalling atomic.Bool
	clock    *clocktesting.FakeClock
	events   *recordedEvents
}

func newSlowNode(t *testing.T) *slowNode {
	n := &slowNode{held: newStall(), clock: clocktesting.NewFakeClock(time.Now()), events: &recordedEvents{}}
	n.stalling.Store(true)
	n.gitNode = newGitNode(t, &gitserver.HTTPS{BeforeUploadPack: func(r *http.Request) {
		if n.stalling.Load() {
			n.held.hold(r)
		}
	}})
	t.Cleanup(n.held.let)
	n.Clock, n.Events = n.clock, n.events
	n.Restart()
	return n
}

// noStatusFor lets d pass, and fails if the Pod has a status then.
func (n *slowNode) noStatusFor(p *agenttest.Pod, d time.Duration) {
	n.T.Helper()
	p.Reconcile()
	n.clock.Step(d)
	if again := p.Reconcile(); p.Status() != nil || again == 0 {
		n.T.Fatalf("while a mount is pending the status is %+v, and the next reconcile after %s", p.Status(), again)
	}
}

func anyStatus(*grant.Status) bool { return true }

func TestTheFirstStatusForAHashIsComplete(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		meanwhile func(n *slowNode, p *agenttest.Pod)
		failed    map[string]grant.Code
	}{
		"the repository is slow": {meanwhile: func(*slowNode, *agenttest.Pod) {}},
		"the agent restarts":     {meanwhile: func(n *slowNode, _ *agenttest.Pod) { n.Restart() }},
		"another mount fails": {failed: codes("none", "MOUNT_FAILED"), meanwhile: func(n *slowNode, p *agenttest.Pod) {
			p.Grant(n.repository("code"), home("h/ada", "ada"), dataset("none", "none"))
		}},
		"another mount is revoked": {meanwhile: func(n *slowNode, p *agenttest.Pod) {
			p.Grant(n.repository("code"), home("h/ada", "ada"), home("h/bob", "bob"))
			p.Reconcile()
			p.Grant(n.repository("code"), home("h/ada", "ada"))
			p.Reconcile()
			if seen := seenBy(n.T, p.Ctr); len(seen) != 1 {
				n.T.Errorf("the unmount waits for the repository: the container has %v", seen)
			}
		}},
		"a status was forged": {meanwhile: func(n *slowNode, p *agenttest.Pod) {
			pod, _ := n.API.Pod(p.UID)
			pod.Ready = new(grant.Status{Hash: grant.Decode(*pod.Grant).Hash, State: grant.StateReady}.Encode())
			n.API.Put(pod)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newSlowNode(t)
			p := n.RunningPod("pod")
			p.Grant(n.repository("code"), home("h/ada", "ada"))
			n.noStatusFor(p, time.Minute)
			c.meanwhile(n, p)
			n.noStatusFor(p, 3*time.Minute)
			if want := " is pending: code: the repository is being fetched"; !strings.Contains(n.events.String(), want) {
				t.Errorf("no event %q in\n%s", want, n.events)
			}
			n.held.let()
			p.AwaitStatus(anyStatus)
			state := grant.StateReady
			if c.failed != nil {
				state = grant.StateDegraded
			}
			p.MustHaveStatus(state, []string{"ada", "code"}, c.failed)
			if _, err := p.Ctr.ReadFile(in + "code/README.md"); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestALateContainerDoesNotMakeAPendingMountLookFailed(t *testing.T) {
	t.Parallel()
	n := newSlowNode(t)
	p := n.NewPod("pod")
	must(t, p.SetUpVolume(false))
	p.Grant(n.repository("code"), home("h/ada", "ada"))
	n.noStatusFor(p, 59*time.Second)
	n.clock.Step(time.Second)
	p.MustReport(grant.StateFailed, nil, codes(grant.WholeSet, "NOT_READY"))
	p.Start(simnode.ContainerOptions{})
	n.noStatusFor(p, 2*time.Minute)
	n.held.let()
	p.AwaitStatus(anyStatus)
	p.MustHaveStatus(grant.StateReady, []string{"ada", "code"}, nil)
}

func TestAMountThatOutlastsItsTimeoutFailsAndLaterChangesAreReported(t *testing.T) {
	t.Parallel()
	n := newSlowNode(t)
	dir := n.MakeSharedDir("data", 0o755)
	p := n.RunningPod("pod")
	p.Grant(n.repository("code"), dataset("data", "data"))
	n.noStatusFor(p, 5*time.Minute)
	n.clock.Step(time.Minute)
	p.MustReport(grant.StateDegraded, []string{"data"}, codes("code", "MOUNT_FAILED"))

	// The next agent's attempt is a retry: it does not hold back the status.
	must(t, os.Remove(dir))
	n.Restart()
	p.MustReport(grant.StateDegraded, []string{"data"}, codes("code", "MOUNT_FAILED", "data", "MOUNT_DEAD"))
	n.held.let()
	p.AwaitStatus(func(st *grant.Status) bool { return len(st.Mounted) == 2 })
}

func TestARetryKeepsTheLastFailureInTheStatus(t *testing.T) {
	t.Parallel()
	n := newSlowNode(t)
	n.stalling.Store(false)
	p := n.RunningPod("pod")
	missing := n.repository("code")
	missing.Revision = strings.Repeat("b", 40)
	p.Grant(missing, home("h/ada", "ada"))
	p.AwaitStatus(anyStatus)
	writes := n.API.StatusWrites()
	n.stalling.Store(true)
	n.clock.Step(time.Hour)
	p.MustReport(grant.StateDegraded, []string{"ada"}, codes("code", "MOUNT_FAILED"))
	if n.API.StatusWrites() != writes {
		t.Errorf("the retry changed the status to %+v", p.Status())
	}
}
