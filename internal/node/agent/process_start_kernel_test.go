package agent_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/test/await"
)

// gated is a supervisor that starts nothing before its gate is opened, and counts who waits
// there.
type gated struct {
	delivery.Supervisor
	mu      sync.Mutex
	gate    chan struct{} // nil: it is open
	waiting int
}

func (g *gated) shut() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.gate = make(chan struct{})
}

func (g *gated) open() {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.gate)
	g.gate = nil
}

func (g *gated) count() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.waiting
}

func (g *gated) Start(ctx context.Context, s supervisor.Start) (supervisor.Info, supervisor.Child, *os.File, error) {
	g.mu.Lock()
	gate := g.gate
	if gate != nil {
		g.waiting++
	}
	g.mu.Unlock()
	if gate != nil {
		var err error
		select {
		case <-gate:
		case <-ctx.Done():
			err = ctx.Err()
		}
		g.mu.Lock()
		g.waiting--
		g.mu.Unlock()
		if err != nil {
			return supervisor.Info{}, supervisor.Child{}, nil, fmt.Errorf("%w: %w", supervisor.ErrUnavailable, err)
		}
	}
	return g.Supervisor.Start(ctx, s)
}

// gatedNode is a node whose supervisor has a gate, with a folder "bucket".
func gatedNode(t *testing.T) (*processNode, *gated) {
	n := newProcessNode(t)
	g := &gated{Supervisor: n.supervisor.Client()}
	n.Supervisor = g
	n.Restart()
	n.folder("bucket", "a.txt")
	return n, g
}

// No reconcile waits for a process: with one worker, a Pod without such a grant is
// served while any number of others wait for theirs.
func TestPodsThatWaitForTheirProcessesBlockNoOtherPod(t *testing.T) {
	n, g := gatedNode(t)
	g.shut()
	n.MakeSharedDir("h/q", 0o755)
	var pods []*agenttest.Pod
	for i := range 12 { // more than there are workers
		p := n.RunningPod(fmt.Sprintf("bucket-%d", i))
		p.Grant(bucketGrant("bucket", "data", grant.ReadWrite))
		p.Reconcile()
		pods = append(pods, p)
	}
	q := n.RunningPod("home")
	q.Grant(home("h/q", "ada"))
	q.Reconcile()
	if st := q.Status(); st == nil || st.State != grant.StateReady {
		t.Errorf("another Pod's status is %+v", st)
	}
	await.Until(t, "all of them wait", func() bool { return g.count() == len(pods) })
	for _, p := range pods {
		for range 3 {
			p.Reconcile()
		}
		if st := p.Status(); st != nil {
			t.Errorf("there is a status already: %+v", st)
		}
		absent(t, filepath.Join(treeOf(n.Node, p), "data"))
	}
	if got := g.count(); got != len(pods) {
		t.Errorf("%d are started, expected %d", got, len(pods))
	}
	g.open()
	for _, p := range pods {
		p.AwaitStatus(isReady)
		if got, err := p.Ctr.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a.txt\n" {
			t.Errorf("%q, %v", got, err)
		}
	}
	if got := len(n.supervisor.Children()); got != len(pods) {
		t.Errorf("%d processes run", got)
	}
}

func TestTheStatusWaitsForAProcessThatStartsUntilItsTimeout(t *testing.T) {
	t.Parallel()
	n, g := gatedNode(t)
	clock := clocktesting.NewFakeClock(time.Now())
	n.Clock = clock
	n.Restart()
	g.shut()
	n.MakeSharedDir("h/p", 0o755)
	p := n.RunningPod("pod")
	p.Grant(bucketGrant("bucket", "data", grant.ReadWrite), home("h/p", "ada"))
	p.Reconcile()
	clock.Step(59 * time.Second)
	if again := p.Reconcile(); p.Status() != nil || again != time.Second {
		t.Errorf("the status is %+v, and the next reconcile after %s", p.Status(), again)
	}
	clock.Step(time.Second)
	st := p.MustReport(grant.StateDegraded, []string{"ada"}, codes("data", "MOUNT_FAILED"))
	if !strings.Contains(st.Messages["data"], "process is starting") {
		t.Errorf("the status is %+v", st)
	}
	g.open()
	p.AwaitStatus(isReady)
}

func TestACanceledProcessStartLeavesNothing(t *testing.T) {
	for name, end := range map[string]func(n *processNode, p *agenttest.Pod){
		"it is revoked": func(_ *processNode, p *agenttest.Pod) {
			p.Grant()
			p.AwaitStatus(isReady)
		},
		"another one is asked for": func(_ *processNode, p *agenttest.Pod) {
			p.Grant(bucketGrant("none", "other", grant.ReadWrite))
			p.Reconcile()
			p.Grant()
			p.AwaitStatus(isReady)
		},
		"the Pod is deleted": func(n *processNode, p *agenttest.Pod) {
			must(t, p.Ctr.Stop())
			n.API.Delete(p.UID)
			p.Reconcile()
		},
		"the agent ends": func(n *processNode, _ *agenttest.Pod) { n.StopAgent() },
	} {
		for _, begun := range []string{"not begun", "silent", "ready"} {
			t.Run(name+", "+begun, func(t *testing.T) {
				n, g := gatedNode(t)
				p := n.RunningPod("pod")
				silent := filepath.Join(n.folders.root, "bucket", silentName)
				must(t, os.WriteFile(silent, nil, 0o644))
				if begun != "silent" {
					g.shut()
				}
				p.Grant(bucketGrant("bucket", "data", grant.ReadWrite))
				p.Reconcile()
				switch begun {
				case "not begun":
					await.Until(t, "it waits", func() bool { return g.count() == 1 })
				case "silent":
					await.Until(t, "it runs", func() bool { return len(n.supervisor.Children()) == 1 })
				case "ready": // and no pass has taken it
					await.Until(t, "it waits", func() bool { return g.count() == 1 })
					must(t, os.Remove(silent))
					g.open()
					await.Until(t, "a pass is asked for", func() bool { return n.API.TakeQueued(p.UID) })
				}
				end(n, p)
				await.Until(t, "none waits, and none runs", func() bool { return g.count() == 0 && len(n.supervisor.Children()) == 0 })
				if name != "the agent ends" { // what it has goes with it
					await.Until(t, "what it had is given back", func() bool { return n.folders.ended() >= 1 })
				}
				if name == "the Pod is deleted" {
					clean(t, n.Node, p)
				} else {
					absent(t, filepath.Join(treeOf(n.Node, p), "data"))
				}
			})
		}
	}
}

func TestARemountBlocksNoOtherMount(t *testing.T) {
	n, g := gatedNode(t)
	n.MakeSharedDir("h/p", 0o755)
	p := n.RunningPod("pod")
	p.Grant(bucketGrant("bucket", "data", grant.ReadWrite))
	p.AwaitStatus(isReady)
	before := mountsAt(t, filepath.Join(treeOf(n.Node, p), "data"))
	g.shut()
	must(t, unix.Kill(n.supervisor.PID(p.UID+"/data"), unix.SIGKILL))
	p.AwaitStatus(isDead("data"))
	await.Until(t, "one is on its way", func() bool { p.Reconcile(); return g.count() == 1 })
	for range 3 {
		if again := p.Reconcile(); again != 0 {
			t.Errorf("it is requeued in %v, although the job enqueues it", again)
		}
	}
	if got := g.count(); got != 1 {
		t.Errorf("%d are on their way", got)
	}
	// The same Pod, meanwhile.
	p.Grant(bucketGrant("bucket", "data", grant.ReadWrite), home("h/p", "ada"))
	p.Reconcile()
	st := p.Status()
	if st == nil || st.Failed["data"] != grant.CodeMountDead || len(st.Mounted) != 2 {
		t.Errorf("the status is %+v", st)
	}
	if after := mountsAt(t, filepath.Join(treeOf(n.Node, p), "data")); len(after) != 1 || after[0].ID != before[0].ID {
		t.Errorf("the mounts at the target are %+v, were %+v", after, before)
	}
	g.open()
	p.AwaitStatus(isReady)
	// And once more, and it is revoked meanwhile.
	g.shut()
	must(t, unix.Kill(n.supervisor.PID(p.UID+"/data"), unix.SIGKILL))
	p.AwaitStatus(isDead("data"))
	await.Until(t, "one is on its way", func() bool { p.Reconcile(); return g.count() == 1 })
	p.Grant()
	p.AwaitStatus(isReady)
	absent(t, filepath.Join(treeOf(n.Node, p), "data"))
	await.Until(t, "none waits, and none runs", func() bool { return g.count() == 0 && len(n.supervisor.Children()) == 0 })
}
