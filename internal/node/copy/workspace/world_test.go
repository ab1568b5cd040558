package workspace_test

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/workspacetest"
	"github.com/datalayer/node-mounts/internal/node/store"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack/packtest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/records/recordstest"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/internal/store/table"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
)

const (
	workspaceRef = "ada@w1"
	saveInterval = 10 * time.Minute
	// retryDelay covers the longest backoff, and the time between two steps of a saver.
	retryDelay   = 30 * time.Second
	readInterval = time.Minute
)

func TestMain(m *testing.M) {
	packtest.StartCodecs()
	m.Run()
}

// world is the real store in a directory, a clock, and nodes with fake disks. It runs in a synctest bubble, and each of
// its methods returns when all savers are idle or hang.
type world struct {
	*testing.T
	dir   string
	clock *clocktesting.FakeClock
	log   *slog.Logger
	// front, unless it is nil, is between all agents and the directory of the workspace's namespace.
	front storage.Storage
	// generation is the store generation of the agents that start from now on.
	generation int64
}

// inWorld runs a test. It adds the transitions that occur to edges.
func inWorld(t *testing.T, edges *sync.Map, test func(*world)) {
	// Saves sync the filesystem, which takes long on a disk that other tests use.
	dir, err := os.MkdirTemp("/dev/shm", "workspace")
	if err != nil {
		dir = t.TempDir()
	}
	defer func() { _ = os.RemoveAll(dir) }()
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, dir: dir, clock: clocktesting.NewFakeClock(time.Now())}
		w.log = slog.New(logChecker{Handler: slog.DiscardHandler, t: t, edges: edges})
		w.must(w.inStore(workspaceRef).Create(t.Context(), records.KindWorkspace))
		test(w)
	})
}

// logChecker collects the transitions, and fails the test if a saver panics.
type logChecker struct {
	slog.Handler
	t     *testing.T
	edges *sync.Map
}

func (logChecker) Enabled(context.Context, slog.Level) bool { return true }

func (c logChecker) Handle(_ context.Context, r slog.Record) error {
	attrs := map[string]string{}
	for a := range r.Attrs {
		attrs[a.Key] = a.Value.String()
	}
	if attrs["event"] != "" {
		c.edges.Store(workspace.Edge(attrs["from"], attrs["event"], attrs["to"]), true)
	}
	if r.Level >= slog.LevelError {
		c.t.Error(r.Message, attrs)
	}
	return nil
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) wantCode(err error, code grant.Code, text string) {
	w.Helper()
	if refusal, ok := errors.AsType[*grant.Refusal](err); !ok || refusal.Code != code || !strings.Contains(refusal.Message, text) {
		w.Fatalf("the error is %v, want %s with %q", err, code, text)
	}
}

func (w *world) advance(d time.Duration) {
	w.clock.Step(d)
	synctest.Wait()
}

func (w *world) inStore(ref string) recordstest.Dir {
	return recordstest.Dir{Volume: filepath.Join(w.dir, "volume"), Namespace: "sandboxes", Ref: ref}
}

// storeDir returns the path of the workspace's directory in the store.
func (w *world) storeDir() string { return w.inStore(workspaceRef).Path() }

func (w *world) series() records.Series { return w.inStore(workspaceRef).Series() }

func (w *world) head() records.Record {
	w.Helper()
	head, err := w.series().Head(w.Context())
	w.must(err)
	return head
}

// hasStored reports whether the newest checkpoint has a file. With a writer's ID, it looks at its recovered changes.
func (w *world) hasStored(recovered, name string) bool {
	w.Helper()
	return w.has(checkpoints.Ref{Series: w.series(), Recovered: recovered}, name)
}

func (w *world) checkpointHas(number int64, name string) bool {
	w.Helper()
	return w.has(checkpoints.Ref{Series: w.series(), Number: number}, name)
}

func (w *world) has(ref checkpoints.Ref, name string) bool {
	w.Helper()
	opened, err := checkpoints.Open(w.Context(), ref)
	if errors.Is(err, checkpoints.ErrNoCheckpoint) || errors.Is(err, fs.ErrNotExist) {
		return false
	}
	w.must(err)
	defer opened.Close()
	var content bytes.Buffer
	err = view.ExportFile(w.Context(), &content, opened.Content, name)
	return err == nil && content.String() == name
}

// purge acts as the controller.
func (w *world) purge() { w.must(w.inStore(workspaceRef).Purge(w.Context())) }

// mustResume checks that a Pod on a new node gets exactly these files.
func (w *world) mustResume(files ...string) {
	w.Helper()
	p := w.newNode().newPod("resumed")
	p.mustMount()
	p.wantFiles(files...)
}

// node is one node. Its disk outlives its agents.
type node struct {
	dir string
	*world
	disk  *workspacetest.Disk
	agent *agent
	// saveBase is the function with which the node's next agent stores a Git base.
	saveBase func(context.Context, overlay.Record, *records.Session) (int64, error)
	// observed is the last operation that an agent has timed.
	observed atomic.Pointer[timing.Result]
}

func (n *node) observe(result timing.Result) { n.observed.Store(&result) }

// agent is one process of the agent.
type agent struct {
	packs *store.PackCache
	*workspace.Manager
	world    *world
	disk     workspace.Disk
	lifetime context.Context //nolint:containedctx // it stands for the process
	kill     context.CancelFunc
	// fault, unless it is nil, runs each step on the disk or the store.
	fault    atomic.Pointer[fault]
	enqueued atomic.Int64
}

// fault runs a step, or does something else. ctx is that of the step's caller.
type fault func(ctx context.Context, step string, run func() error) error

// storeStep is the name of each call on the store.
const storeStep = "store"

var errDead = errors.New("the agent is dead")

func (a *agent) isDead() bool { return a.lifetime.Err() != nil }

// step lets nothing happen after the agent's death, not even a cleanup.
func (a *agent) step(ctx context.Context, name string, run func() error) error {
	if a.isDead() {
		return errDead
	}
	if f := a.fault.Load(); f != nil {
		return (*f)(ctx, name, run)
	}
	return run()
}

// Series implements store.Store.
func (a *agent) Series(pod plan.Ref, _ records.Kind, id string) records.Series {
	if a.world.front != nil {
		asStep := func(_ storagetest.Op, _ string, call func() error) error { return a.step(a.lifetime, storeStep, call) }
		return records.Series{Storage: storagetest.Intercept(a.world.front, asStep), Dir: id, Cache: a.packs.Of(pod.Namespace)}
	}
	namespace := storage.Local(filepath.Join(a.world.dir, "volume", storedir.Root, pod.Namespace))
	namespace.Do = func(ctx context.Context, call func() error) error { return a.step(ctx, storeStep, call) }
	return records.Series{Storage: namespace, Dir: id, Cache: a.packs.Of(pod.Namespace)}
}

// Whole implements store.NodeStore.
func (a *agent) Whole() storage.Storage {
	asStep := func(_ storagetest.Op, _ string, call func() error) error { return a.step(a.lifetime, storeStep, call) }
	return storagetest.Intercept(storage.Local(filepath.Join(a.world.dir, "volume", storedir.Root)), asStep)
}

// Tables implements store.Store.
func (a *agent) Tables() table.Space { return table.Space{} }

// Cache implements store.NodeStore.
func (a *agent) Cache() *store.PackCache { return a.packs }

// FreeBytes implements store.Store.
func (a *agent) FreeBytes(context.Context, plan.Ref, string) (int64, error) {
	return math.MaxInt64, nil
}

func (w *world) newNode() *node {
	dir, err := os.MkdirTemp(w.dir, "node")
	w.must(err)
	n := &node{world: w, dir: dir, disk: workspacetest.NewDisk(dir)}
	n.start(nil)
	w.Cleanup(n.stop)
	return n
}

// start starts an agent. held is a Pod that its journal shows to have the mount, or nil.
func (n *node) start(held *pod) {
	a := &agent{world: n.world, packs: store.NewPackCache(n.dir+"/packs", &diskspace.Disk{Dir: n.dir})}
	a.packs.Adopt()
	a.lifetime, a.kill = context.WithCancel(context.Background())
	a.disk = n.disk.NewAgent(func(name string, run func() error) error { return a.step(a.lifetime, name, run) })
	a.Manager = workspace.NewManager(workspace.Config{Disk: a.disk, Store: stored.New(a, n.generation), SaveBase: n.saveBase, Log: n.log})
	n.agent = a
	if held != nil {
		a.Retain(held.request.Pod.UID, overlay.Retention{InUse: []string{workspaceRef}})
	}
	a.Start(a.lifetime, workspace.Host{
		Node: "node", Clock: n.clock, AuditLog: slog.New(slog.DiscardHandler), Enqueue: func(string) { a.enqueued.Add(1) },
		Observe: n.observe,
	})
	synctest.Wait()
}

func (n *node) evictPacks() {
	for n.agent.packs.EvictOldest() {
	}
}

func (n *node) stop() {
	n.agent.kill()
	n.agent.Close()
}

func (n *node) inject(f fault) (undo func()) {
	n.agent.fault.Store(&f)
	return func() { n.agent.fault.Store(nil) }
}

// before calls action before the next step with this name.
func (n *node) before(step string, action func()) {
	n.inject(func(_ context.Context, name string, run func() error) error {
		if name != step {
			return run()
		}
		n.agent.fault.Store(nil)
		action()
		return n.agent.step(context.Background(), name, run)
	})
}

// hangStore lets new calls on the store hang until they are canceled. It counts them.
func (n *node) hangStore() (calls *atomic.Int64, undo func()) {
	calls = &atomic.Int64{}
	return calls, n.inject(func(ctx context.Context, step string, run func() error) error {
		if step != storeStep {
			return run()
		}
		calls.Add(1)
		<-ctx.Done()
		return ctx.Err()
	})
}

func (n *node) failStore() (undo func()) {
	return n.inject(func(_ context.Context, step string, run func() error) error {
		if step == storeStep {
			return errors.New("the store is down")
		}
		return run()
	})
}

func (n *node) wantNoCopies() {
	n.Helper()
	if copies := n.disk.Copies(); len(copies) > 0 {
		n.Fatalf("the node has the copies %+v", copies)
	}
}

// pod is one entry of a Pod.
type pod struct {
	*node
	request workspace.Request
	copyID  string // of its last mount
}

func (n *node) newPod(name string) *pod {
	p := &pod{node: n, request: workspace.Request{Request: workspacetest.Request(name, workspaceRef)}}
	p.request.SaveInterval = saveInterval
	return p
}

// openWith returns a Pod on a new node that has mounted the workspace, and has written these files.
func (w *world) openWith(files ...string) *pod {
	w.Helper()
	p := w.newNode().newPod("first")
	p.mustMount()
	p.mustWrite(files...)
	return p
}

// takeOver mounts the workspace on a new node, although old has it.
func (w *world) takeOver(old *pod) *pod {
	w.Helper()
	p := w.newNode().newPod("successor")
	p.request.Takeover = old.copyID
	p.mustMount()
	return p
}

func (p *pod) mount() error {
	defer synctest.Wait()
	return panics.Catch(func() error {
		mount, err := p.agent.Mount(p.agent.lifetime, p.request)
		if err == nil {
			p.copyID = mount.Copy
		}
		return err
	})
}

func (p *pod) mustMount() {
	p.Helper()
	p.must(p.mount())
}

func (p *pod) retain(r overlay.Retention) {
	p.agent.Retain(p.request.Pod.UID, r)
	synctest.Wait()
}

func (p *pod) revoke() { p.retain(overlay.Retention{Desired: &plan.Plan{}}) }

// revokeWhileHeld revokes a mount that a process still uses.
func (p *pod) revokeWhileHeld() {
	p.retain(overlay.Retention{Desired: &plan.Plan{}, InUse: []string{workspaceRef}})
}

func (p *pod) write(name string) error {
	closeFile, err := p.disk.Create(p.copyID, name)
	if err != nil {
		return err
	}
	closeFile()
	if !slices.Contains(p.disk.Copies(), workspacetest.CopyState{ID: p.copyID, Unsaved: true}) {
		p.Errorf("the Pod has written %s to a copy that is not marked as unsaved", name)
	}
	return nil
}

func (p *pod) mustWrite(names ...string) {
	p.Helper()
	for _, name := range names {
		p.must(p.write(name))
	}
}

func (p *pod) save() error {
	defer synctest.Wait()
	_, err := p.agent.Save(p.agent.lifetime, p.request.Pod.UID, p.copyID, "")
	return err
}

func (p *pod) status() workspace.Status { return p.agent.Status(p.request.Pod.UID, p.copyID) }

func (p *pod) state() workspace.State { return p.agent.StateOf(p.request.Pod.UID, p.copyID) }

func (p *pod) wantState(want workspace.State) {
	p.Helper()
	if got := p.state(); got != want {
		p.Fatalf("the state is %s, want %s; the status is %+v", got, want, p.status())
	}
	if want == workspace.Released {
		p.wantNoCopies()
	}
}

func (p *pod) wantFiles(want ...string) {
	p.Helper()
	got, err := p.disk.List(p.copyID)
	if err != nil || !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		p.Fatalf("the workspace has %v, %v; want %v", got, err, want)
	}
}

// countSteps returns how many steps with this name an action makes.
func (n *node) countSteps(step string, action func()) int {
	var count atomic.Int64
	undo := n.inject(func(_ context.Context, name string, run func() error) error {
		if name == step {
			count.Add(1)
		}
		return run()
	})
	defer undo()
	action()
	return int(count.Load())
}

// afterSteps calls action after that many steps with this name.
func (n *node) afterSteps(step string, count int, action func()) {
	n.inject(func(_ context.Context, name string, run func() error) error {
		err := run()
		if name == step {
			count--
		}
		if count == 0 {
			n.agent.fault.Store(nil)
			action()
		}
		return err
	})
}
