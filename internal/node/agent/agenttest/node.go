package agenttest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// NodeName is the name of the node in every test.
const NodeName = "node-a"

// Node is a simulated node with an agent that uses the real kernel.
type Node struct {
	*simnode.Node
	T     testing.TB
	API   *API
	Table *mnt.Kernel
	Agent *agent.Agent
	// StatusTimeout is how long a Pod waits for a status. The default is a minute.
	StatusTimeout time.Duration
	// Changes to these fields take effect at the next Restart.
	Clock          clock.Clock
	BootID         string
	Policy         plan.Policy
	StorageTimeout time.Duration
	// Processes and AgentTable are what the agent uses. They default to /proc and Table.
	Processes  agent.Processes
	AgentTable mnt.Table
	NFS        delivery.NFS
	// HostMounts returns the node's mount table, if it differs from the agent's.
	HostMounts func() ([]mnt.Mount, error)
	Secrets    secret.Getter
	Checkouts  func(ctx context.Context) (delivery.Checkouts, error)
	// Overlay lacks the BootID, which Restart sets. The mode cow also needs Policy to enable the kind empty.
	Overlay    overlay.Settings
	Supervisor delivery.Supervisor
	Runners    map[grant.Kind]delivery.Runner
	Events     agent.Events
	AuditLog   *slog.Logger
	// OnLog, unless it is nil, gets each line of the agent's log.
	OnLog func(line string)
	// AllowCachedImages is the setting kinds.image.allowCached.
	AllowCachedImages bool
	// StoreSocket is that of a store proxy, or "" for the store on the shared volume.
	StoreSocket string
	// Mounters replace the standard mounters of their deliveries.
	Mounters delivery.ByDelivery
	// Metrics and Budget belong to the running agent.
	Metrics *telemetry.Recorder
	Budget  *deadline.Budget

	salt string // suffix of every UID, because parallel tests share /proc
	stop context.CancelFunc
}

// NewNode creates a node and starts an agent on it. Both are removed when the test ends, and a
// remaining mount fails the test.
func NewNode(t testing.TB) *Node {
	t.Helper()
	return NewNodeWith(t, simnode.Options{})
}

// NewNodeWith creates a node with the given options, and starts an agent on it. Both are removed when the test ends.
func NewNodeWith(t testing.TB, o simnode.Options) *Node {
	t.Helper()
	sim, err := simnode.New(o)
	if err != nil {
		t.Fatal(err)
	}
	n := &Node{
		Node: sim, T: t, API: NewAPI(), Table: &mnt.Kernel{}, Clock: clock.RealClock{}, StatusTimeout: time.Minute,
		BootID: "boot-1", Policy: simnode.DefaultPolicy(NodeName), StorageTimeout: 5 * time.Second,
		Processes: enrolled{procs.New("/proc"), sim}, salt: fmt.Sprintf("-%08x", rand.Uint32()),
	}
	n.AgentTable, n.Overlay = n.Table, overlay.Settings{Root: filepath.Join(sim.Root, "cow"), Disk: &diskspace.Disk{Dir: sim.Root}}
	t.Cleanup(func() {
		n.StopAgent()
		if err := sim.Close(); err != nil {
			t.Errorf("closing the node: %v", err)
		}
	})
	if err := sim.ResizeDisk(1<<30, 1<<20); err != nil { // it is in memory
		t.Fatal(err)
	}
	n.Restart()
	return n
}

// StopAgent stops the agent and leaves every mount in place, as a crash would.
func (n *Node) StopAgent() {
	if n.stop != nil {
		n.stop()
		n.Agent.Close()
		n.stop = nil
	}
}

// Restart replaces the agent, as a rollout does. Only the journal and the mount table survive.
func (n *Node) Restart() {
	n.T.Helper()
	n.StopAgent()
	ctx, cancel := context.WithCancel(context.Background())
	n.Metrics, n.Budget = telemetry.NewRecorder("test", "test"), &deadline.Budget{}
	log := slog.New(slog.NewTextHandler(logWriter{n.T, n.OnLog}, &slog.HandlerOptions{Level: slog.LevelDebug}))
	n.Overlay.BootID = n.BootID
	mounters := delivery.NewMounters(delivery.Config{
		Table: n.AgentTable, Budget: n.Budget, Log: log, StorageTimeout: n.StorageTimeout,
		StoreSocket:  n.StoreSocket,
		SharedVolume: n.SharedVolume, NFS: n.NFS, Secrets: n.Secrets, Overlay: n.Overlay, Holders: n.HolderSettings(), Pods: n.API,
		Checkouts: n.Checkouts, CloneTimeout: 5 * time.Minute, Supervisor: n.Supervisor, Runners: n.Runners,
	})
	maps.Copy(mounters.ByDelivery, n.Mounters)
	a, err := agent.New(ctx, agent.Config{
		Policy: n.Policy, Root: n.Root, Kubelet: n.Kubelet, SharedVolume: n.SharedVolume, BootID: n.BootID, StorageTimeout: n.StorageTimeout,
		Mounters: mounters, Table: n.AgentTable, HostMounts: n.HostMounts, Processes: n.Processes, Budget: n.Budget,
		API: n.API, Secrets: n.Secrets, Events: n.Events, Metrics: n.Metrics, Clock: n.Clock, Log: log, AuditLog: n.AuditLog,
	})
	if err != nil {
		cancel()
		n.T.Fatal(err)
	}
	n.Agent, n.stop = a, cancel
	n.Metrics.CountBridges(mounters.Bridges)
	n.Metrics.ExportCopyOnWrite(func() *nodeview.CopyOnWrite { return new(mounters.CopyOnWrite()) })
	uids, err := n.Agent.Start(ctx)
	if err != nil {
		n.T.Fatal(err)
	}
	for _, uid := range uids {
		n.API.Enqueue(uid)
	}
}

type logWriter struct {
	t     testing.TB
	onLog func(string)
}

func (w logWriter) Write(p []byte) (int, error) {
	line := strings.TrimSpace(string(p))
	w.t.Log(line)
	if w.onLog != nil {
		w.onLog(line)
	}
	return len(p), nil
}

// Reconcile reconciles the Pod once, and fails the test on an error.
func (n *Node) Reconcile(uid string) time.Duration {
	n.T.Helper()
	after, err := n.Agent.Reconcile(n.T.Context(), uid)
	if err != nil {
		n.T.Fatalf("reconciling %s: %v", uid, err)
	}
	return after
}

// Pod is a Pod that exists both in the API and on the simulated node.
type Pod struct {
	*simnode.Pod
	N   *Node
	Ctr *simnode.Container
}

// NewPod adds a pooled Pod to the API, but not yet to the node. Its UID is unique and starts with
// name.
func (n *Node) NewPod(name string) *Pod {
	uid := name + n.salt
	n.API.Put(plan.Pod{
		UID: uid, Namespace: "sandboxes", Name: name, Node: NodeName, HostUsers: true,
		Volume:       &plan.Volume{Memory: true},
		VolumeMounts: []plan.VolumeMount{{Container: "runtime", Path: simnode.DefaultMountPath, HostToContainer: true}},
	})
	return &Pod{Pod: n.Node.NewPod(uid), N: n}
}

// RunningPod returns a pooled Pod with a running container.
func (n *Node) RunningPod(name string) *Pod {
	n.T.Helper()
	p := n.NewPod(name)
	if err := p.SetUpVolume(false); err != nil {
		n.T.Fatal(err)
	}
	p.Start(simnode.ContainerOptions{})
	return p
}

// RunningPodInUserNamespace returns a pooled Pod with hostUsers: false and a running container. The Pod's IDs start at
// firstID on the node.
func (n *Node) RunningPodInUserNamespace(name string, firstID int) *Pod {
	n.T.Helper()
	p := n.NewPod(name)
	n.API.Update(p.UID, func(api *plan.Pod) { api.HostUsers, api.VolumeMounts[0].ReadOnly = false, true })
	mapping := fmt.Appendf(nil, `{"uidMappings":%[1]s,"gidMappings":%[1]s}`, fmt.Sprintf(`[{"hostId":%d,"containerId":0,"length":65536}]`, firstID))
	if err := errors.Join(p.SetUpVolume(false), os.WriteFile(p.MappingPath(), mapping, 0o600)); err != nil {
		n.T.Fatal(err)
	}
	p.Start(simnode.ContainerOptions{FirstID: firstID})
	return p
}

// MappingPath returns the file in which kubelet records the Pod's user namespace.
func (p *Pod) MappingPath() string { return filepath.Join(p.N.Kubelet, "pods", p.UID, "userns") }

// Start starts or restarts the Pod's container and updates the API.
func (p *Pod) Start(o simnode.ContainerOptions) *simnode.Container {
	p.N.T.Helper()
	c, err := p.StartContainer(o)
	if err != nil {
		p.N.T.Fatal(err)
	}
	p.Ctr = c
	p.N.API.Update(p.UID, func(api *plan.Pod) { api.VolumeMounts[0].ContainerID = c.ID() })
	return c
}

// Grant writes the Pod's grant annotation and removes the old status, as a writer does.
func (p *Pod) Grant(mounts ...grant.Mount) {
	p.N.T.Helper()
	text, err := grant.Encode(mounts)
	if err != nil {
		p.N.T.Fatal(err)
	}
	p.Annotate(&text)
}

// Annotate sets the grant annotation to any text, or removes it.
func (p *Pod) Annotate(text *string) {
	p.N.API.Update(p.UID, func(api *plan.Pod) { api.Grant, api.Ready = text, nil })
}

// Status returns the Pod's status, or nil.
func (p *Pod) Status() *grant.Status { return p.N.API.Status(p.N.T, p.UID) }

// Reconcile reconciles the Pod once.
func (p *Pod) Reconcile() time.Duration { p.N.T.Helper(); return p.N.Reconcile(p.UID) }

// AwaitEnqueuedStatus reconciles the Pod only when it is enqueued, until its status matches. This
// shows that the agent detected the change, rather than finding it by polling.
func (p *Pod) AwaitEnqueuedStatus(matches func(st *grant.Status) bool) *grant.Status {
	n := p.N
	n.T.Helper()
	for expired := time.After(n.StatusTimeout); ; {
		enqueued := n.API.Enqueued()
		if n.API.TakeQueued(p.UID) {
			p.Reconcile()
			if st := p.Status(); st != nil && matches(st) {
				return st
			}
			continue
		}
		select {
		case <-enqueued:
		case <-expired:
			n.T.Fatalf("the Pod was not enqueued; its status is still %+v", p.Status())
		}
	}
}

// AwaitStatus reconciles the Pod whenever it is enqueued or its requeue delay expires, until its
// status matches.
func (p *Pod) AwaitStatus(matches func(st *grant.Status) bool) *grant.Status {
	n := p.N
	n.T.Helper()
	expired := time.After(n.StatusTimeout)
	for {
		enqueued := n.API.Enqueued()
		after := p.Reconcile()
		if st := p.Status(); st != nil && matches(st) {
			return st
		}
		if n.API.TakeQueued(p.UID) {
			continue
		}
		if after == 0 {
			after = n.StatusTimeout
		}
		timer := time.NewTimer(after)
		select {
		case <-enqueued:
		case <-timer.C:
		case <-expired:
			n.T.Fatalf("the status is %+v", p.Status())
		}
		timer.Stop()
	}
}

// Remounted matches a ready status that reports n remounts of target.
func Remounted(target string, n int) func(*grant.Status) bool {
	return func(st *grant.Status) bool {
		return st.State == grant.StateReady && strings.Contains(st.Messages[target], fmt.Sprintf("remounts: %d; last failure: ", n))
	}
}

// StartNamed starts another container of the Pod and updates the API.
func (p *Pod) StartNamed(name string, o simnode.ContainerOptions) *simnode.Container {
	p.N.T.Helper()
	c, err := p.StartContainer(o)
	if err != nil {
		p.N.T.Fatal(err)
	}
	at := o.MountPath
	if at == "" {
		at = simnode.DefaultMountPath
	}
	p.N.API.Update(p.UID, func(api *plan.Pod) {
		api.VolumeMounts = append(api.VolumeMounts, plan.VolumeMount{Container: name, ContainerID: c.ID(), Path: at, HostToContainer: true})
	})
	return c
}

// MustReport reconciles the Pod once and then calls MustHaveStatus.
func (p *Pod) MustReport(state grant.State, mounted []string, failed map[string]grant.Code) *grant.Status {
	p.N.T.Helper()
	p.Reconcile()
	return p.MustHaveStatus(state, mounted, failed)
}

// MustHaveStatus checks the state, the mounted targets and the failure codes of the Pod's status.
func (p *Pod) MustHaveStatus(state grant.State, mounted []string, failed map[string]grant.Code) *grant.Status {
	t := p.N.T
	t.Helper()
	st := p.Status()
	if st == nil {
		t.Fatal("there is no status")
	} else if st.State != state || !slices.Equal(st.Mounted, mounted) || !maps.Equal(st.Failed, failed) {
		t.Fatalf("status %s %v %v %v, want %s %v %v", st.State, st.Mounted, st.Failed, st.Messages, state, mounted, failed)
	}
	return st
}

// MakeSharedDir creates a directory with files on the shared volume and returns its path.
func (n *Node) MakeSharedDir(rel string, mode os.FileMode, files ...string) string {
	n.T.Helper()
	dir := filepath.Join(n.SharedVolume, rel)
	err := os.MkdirAll(dir, 0o755)
	for _, f := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, f), []byte(f+"\n"), 0o644))
	}
	if err := errors.Join(err, os.Chmod(dir, mode)); err != nil {
		n.T.Fatal(err)
	}
	return dir
}

// RemainingMounts returns the mount points below the agent's root directory.
func (n *Node) RemainingMounts() []string {
	n.T.Helper()
	mounts, err := n.Table.List()
	if err != nil {
		n.T.Fatal(err)
	}
	var left []string
	for _, m := range mounts {
		if mnt.Within(n.Root, m.Point) && m.Point != n.Root {
			left = append(left, m.Point)
		}
	}
	return left
}

// Metric returns the sum of all series of a counter or gauge of the running agent. name omits the
// common prefix.
func (n *Node) Metric(name string) float64 {
	n.T.Helper()
	series := n.series(name)
	if series == nil {
		n.T.Fatalf("there is no metric %s", name)
	}
	sum := 0.0
	for _, m := range series {
		sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
	}
	return sum
}

// Observed returns the sample count and sum over all series of a histogram of the running agent.
// name omits the common prefix.
func (n *Node) Observed(name string) (count uint64, sum float64) {
	n.T.Helper()
	for _, m := range n.series(name) {
		count += m.GetHistogram().GetSampleCount()
		sum += m.GetHistogram().GetSampleSum()
	}
	return count, sum
}

func (n *Node) series(name string) []*dto.Metric {
	n.T.Helper()
	families, err := n.Metrics.Gatherer().Gather()
	if err != nil {
		n.T.Fatal(err)
	}
	for _, f := range families {
		if strings.TrimPrefix(f.GetName(), "datalayer_mount_gateway_") == name {
			return f.GetMetric()
		}
	}
	return nil
}
