package agent_test

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/test/await"
)

// recordEvents restarts the agent with a recorder for its Events.
func (n *processNode) recordEvents() *recordedEvents {
	events := &recordedEvents{}
	n.Events = events
	n.Restart()
	return events
}

// mustReportNoDataLoss revokes what p has, and waits until its process has ended and been
// asked how.
func (n *processNode) mustReportNoDataLoss(p *agenttest.Pod, events *recordedEvents, end func()) {
	t := n.T
	t.Helper()
	ended := n.folders.ended()
	p.Grant()
	p.AwaitStatus(isReady)
	end()
	await.Until(t, "the process has ended", func() bool { return n.folders.ended() > ended })
	// Once a later loss is reported, any earlier one has been too.
	n.folder("after", "a.txt", unstorableName)
	p.Grant(bucketGrant("after", "after", grant.ReadWrite))
	p.AwaitStatus(isReady)
	p.Grant()
	p.AwaitStatus(isReady)
	await.Until(t, "the later loss is reported", func() bool { return strings.Contains(events.String(), agent.ReasonContentLost+" after ") })
	if strings.Contains(events.String(), agent.ReasonContentLost+" data ") {
		t.Errorf("the events are:\n%s", events)
	}
}

// Nothing can be lost of a read-only bucket.
func TestNothingIsLostOfAReadOnlyMount(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	events := n.recordEvents()
	p, _ := n.running("bucket", grant.ReadOnly)
	stopped := n.supervisor.PID(p.UID + "/data")
	pause(t, stopped)
	n.mustReportNoDataLoss(p, events, func() { must(t, unix.Kill(stopped, unix.SIGKILL)) })
}

// slowExitStatus is a supervisor that has the agent sweep between the end of a process and the
// question how it ended.
type slowExitStatus struct {
	delivery.Supervisor
	sweep atomic.Value // of func()
	lists atomic.Int64
}

func (w *slowExitStatus) List(ctx context.Context) (supervisor.Info, []supervisor.Child, error) {
	defer w.lists.Add(1)
	return w.Supervisor.List(ctx)
}

func (w *slowExitStatus) Child(ctx context.Context, id string) (supervisor.Child, error) {
	if sweep, ok := w.sweep.Load().(func()); ok {
		sweep()
	}
	return w.Supervisor.Child(ctx, id)
}

func TestAResyncJustAfterAProcessExitsKeepsItsExitStatus(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	w := &slowExitStatus{Supervisor: n.Supervisor}
	n.Supervisor = w
	events := n.recordEvents()
	p, _ := n.running("bucket", grant.ReadWrite)
	w.sweep.Store(sync.OnceFunc(func() {
		// What it does about processes it does beside, and it may be at it still after one.
		for range 5 {
			before := w.lists.Load()
			must(t, n.Agent.Resync(t.Context()))
			await.Until(t, "the supervisor was asked what runs", func() bool { return w.lists.Load() > before })
		}
	}))
	n.mustReportNoDataLoss(p, events, func() {})
}
