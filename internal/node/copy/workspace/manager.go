package workspace

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
	"github.com/datalayer/node-mounts/internal/turn"
)

// Config configures a Manager.
type Config struct {
	Disk  Disk
	Store *stored.Store
	// SaveBase stores the Git base of a copy, and returns the number of the newest record, or 0 if that is unknown.
	SaveBase func(ctx context.Context, rec overlay.Record, session *records.Session) (record int64, _ error)
	Log      *slog.Logger
	// MaxPause is the limit on a freeze. The Manager only names it in errors.
	MaxPause time.Duration
}

// Host is what a Manager needs of the running agent.
type Host struct {
	Node     string
	Clock    Clock
	AuditLog *slog.Logger
	// Enqueue requests a reconcile of a Pod, after the Status of one of its workspaces has changed or its copy is gone.
	// It must not block.
	Enqueue func(podUID string)
	// Observe gets each operation that has succeeded.
	Observe func(timing.Result)
}

// Manager holds the workspaces that have a copy on this node. It is safe for concurrent use.
//
// Lock order: a workspace's turn, the lock of its Copy, its Pod's turn, mu.
type Manager struct {
	cfg Config
	// lifetime and host are set by Start.
	lifetime context.Context //nolint:containedctx // it ends the savers
	host     Host
	savers   sync.WaitGroup
	// turns contains a queue for each workspace and one for each Pod; see waitForOtherSaves and waitForPod.
	turns turn.Queues

	// mu guards the fields below, and those of each workspace that say so. It is never held during I/O, so a hung
	// store blocks neither Retain nor Status.
	mu     sync.Mutex
	byName map[string]*workspace // by overlay.Record.Name
	counts nodeview.Workspaces
}

// NewManager adopts the workspaces that an earlier agent left on the disk.
func NewManager(cfg Config) *Manager {
	m := &Manager{cfg: cfg, byName: map[string]*workspace{}, host: Host{Enqueue: func(string) {}}}
	for _, c := range cfg.Disk.Workspaces() {
		found := readFacts(c).event()
		w := m.newWorkspace(c, c.Record())
		w.granted = found == foundGranted || found == foundRewinding
		m.byName[w.name] = w
		w.move(found)
	}
	return m
}

// Start saves and releases workspaces until lifetime is canceled. It must follow a Retain for each Pod, or a copy that
// a process still holds would be finalized. It must precede any Mount.
func (m *Manager) Start(lifetime context.Context, host Host) {
	m.lifetime, m.host = lifetime, host
	for _, w := range m.all() {
		if w.currentState().hasContent() {
			w.reportUnsaved() // until its first save has looked
		}
		// The first step is due at once: the Pod may have ended, which the agent does not learn without the API server.
		w.startSaver(time.Time{})
	}
	checks := m.listCacheChecks()
	m.savers.Go(func() { m.runCacheChecks(lifetime, checks) })
}

// Close waits for the savers, and leaves every copy mounted. The lifetime of Start must have been canceled.
func (m *Manager) Close() { m.savers.Wait() }

func (m *Manager) all() []*workspace {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Collect(maps.Values(m.byName))
}

// find returns the workspace whose copy has this ID, or nil.
func (m *Manager) find(podUID, copyID string) *workspace {
	for _, w := range m.all() {
		if w.pod.UID == podUID && w.id == copyID {
			return w
		}
	}
	return nil
}

// Retain records whether a Pod still wants and uses its workspaces. It waits for no save, and ignores r.Discards.
func (m *Manager) Retain(podUID string, r overlay.Retention) {
	for _, w := range m.all() {
		if w.pod.UID == podUID {
			w.retain(r)
		}
	}
}

// observe logs the operation of ctx, which has succeeded, and adds it to the metrics.
func (m *Manager) observe(ctx context.Context, pod plan.Ref, workspace string) {
	result := timing.End(ctx)
	m.cfg.Log.Info("timing a workspace", "pod", pod, "workspace", workspace, "", result) // an empty key inlines the group
	m.host.Observe(result)
}

// count adds the result of an operation to one of m.counts. A canceled operation is not counted.
func (m *Manager) count(results *nodeview.Results, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err == nil {
		results.Successes++
	} else if !errors.Is(err, context.Canceled) {
		results.Failures++
	}
}

// Metrics returns the metrics of the node's workspaces.
func (m *Manager) Metrics() nodeview.Workspaces {
	m.mu.Lock()
	defer m.mu.Unlock()
	metrics := m.counts
	for _, w := range m.byName {
		if !w.granted {
			metrics.FinalSaves++
		}
		if since := w.status.UnsavedSince; !since.IsZero() {
			metrics.UnsavedSeconds = max(metrics.UnsavedSeconds, m.host.Clock.Now().Sub(since).Seconds())
		}
	}
	return metrics
}
