package agent_test

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/test/await"
)

// stopHook is a supervisor that does something before it stops a process, once.
type stopHook struct {
	delivery.Supervisor
	mu     sync.Mutex
	before func()
}

func (a *stopHook) set(before func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.before = before
}

func (a *stopHook) Stop(ctx context.Context, id string, grace time.Duration) error {
	a.mu.Lock()
	before := a.before
	a.before = nil
	a.mu.Unlock()
	if before != nil {
		before()
	}
	return a.Supervisor.Stop(ctx, id, grace)
}

// connections is a mount table that counts the connections it was asked for by their
// numbers.
type connections struct {
	mnt.Table
	opened, aborted, closed atomic.Int64
}

type counted struct {
	mnt.FUSEConnection
	of *connections
}

func (c *connections) OpenFUSEConnection(dev mnt.Dev) (mnt.FUSEConnection, error) {
	c.opened.Add(1)
	conn, err := c.Table.OpenFUSEConnection(dev)
	if err != nil {
		c.closed.Add(1)
		return nil, err
	}
	return counted{conn, c}, nil
}

func (c counted) Abort() error {
	c.of.aborted.Add(1)
	return c.FUSEConnection.Abort()
}

func (c counted) Close() {
	c.of.closed.Add(1)
	c.FUSEConnection.Close()
}

// When the supervisor has been asked, the number of a filesystem that was unmounted may be
// another Pod's. What is aborted then is what was opened while it was its own.
func TestARevocationNeverAbortsAConnectionByDeviceNumber(t *testing.T) {
	hold := func(p *agenttest.Pod) (drop func()) {
		h, err := p.Ctr.Hold(in + "data/a.txt")
		must(t, err)
		return func() { must(t, p.Ctr.Drop(h)) }
	}
	for name, prepare := range map[string]func(n *processNode, p *agenttest.Pod) (gone func()){
		"it hangs": func(n *processNode, p *agenttest.Pod) func() {
			pause(t, n.supervisor.PID(p.UID+"/data"))
			await.Until(t, "a sweep has found it", func() bool {
				must(t, n.Agent.Resync(t.Context()))
				p.Reconcile()
				st := p.Status()
				return st != nil && isDead("data")(st)
			})
			return func() {}
		},
		"it is in use": func(_ *processNode, p *agenttest.Pod) func() { return hold(p) },
		"it is in use, and was taken over": func(n *processNode, p *agenttest.Pod) func() {
			drop := hold(p)
			n.Restart()
			p.Reconcile()
			return drop
		},
		"it is in use, and was restored": func(n *processNode, p *agenttest.Pod) func() {
			must(t, unix.Kill(n.supervisor.PID(p.UID+"/data"), unix.SIGKILL))
			p.AwaitStatus(agenttest.Remounted("data", 1))
			return hold(p)
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newProcessNode(t)
			n.StorageTimeout = time.Second
			supervisor := &stopHook{Supervisor: n.supervisor.Client()}
			table := &connections{Table: n.AgentTable}
			n.Supervisor, n.AgentTable = supervisor, table
			n.Restart()
			n.folder("bucket", "a.txt")
			p, _ := n.running("bucket", grant.ReadWrite)
			gone := prepare(n, p)
			left := int64(0)
			if strings.Contains(name, "taken over") {
				left = 1 // the agent before ended with it
			}
			var opened, aborted int64
			supervisor.set(func() {
				gone()
				opened, aborted = table.opened.Load(), table.aborted.Load()
			})
			p.Grant()
			p.AwaitStatus(isReady)
			if got := table.aborted.Load(); opened == 0 || got == aborted {
				t.Errorf("%d of %d connections were aborted: the test shows nothing", got, opened)
			}
			if got := table.opened.Load(); got != opened {
				t.Errorf("%d connections were looked for by a number that may be another's", got-opened)
			}
			if got := table.closed.Load() + left; got != opened {
				t.Errorf("%d of %d connections were closed", got, opened)
			}
		})
	}
}
