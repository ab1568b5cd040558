package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/csi"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/kube"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/source/localbridge"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

const procDir = "/proc"

// stopTimeout is how long HTTP requests in flight may take at shutdown.
const stopTimeout = 5 * time.Second

// startTimeout is how long the agent may take to discover existing mounts before the liveness probe
// fails. Discovery reads one mount table and probes each mount with a timeout.
const startTimeout = 2 * time.Minute

// node is the running agent and the state behind its HTTP endpoints.
type node struct {
	settings   settings
	version    string
	config     agent.Config
	supervisor delivery.Supervisor // nil if no enabled kind needs one
	owners     localbridge.Owners
	controller *kube.Controller
	disk       *diskspace.Disk
	processes  *procs.Finder
	gateway    *agent.Agent // nil if the gateway is disabled
	volumes    *csi.Driver  // nil if the CSI driver is disabled
	startTime  time.Time
	started    atomic.Bool // existing mounts have been discovered
	viewMu     sync.Mutex  // serializes calls to view; guards no data
}

// run assembles the agent and runs it until signaled is canceled, which is not an error. It then saves
// the workspaces, and leaves all mounts in place for the next agent to adopt.
func run(signaled context.Context, version string, s settings, log *slog.Logger, hooks ...ConfigHook) error {
	kube.RouteLogs(log)
	recorder := telemetry.NewRecorder(version, telemetry.KernelRelease())
	ctx, stop := context.WithCancel(context.WithoutCancel(signaled))
	defer stop()
	group, ctx := errgroup.WithContext(ctx)
	n, err := assemble(ctx, version, s, recorder, log, hooks)
	if err != nil {
		return err
	}
	context.AfterFunc(signaled, func() {
		n.saveBeforeStop(ctx)
		stop()
	})
	if err := n.serveVolumes(ctx, group, recorder); err != nil {
		return err
	}
	if s.Gateway.Enabled {
		return n.runGateway(ctx, group, recorder)
	}
	log.Info("starting without the gateway", "version", version, "node", s.node, "csi_driver", !s.Driver.GatewayOnly, "endpoint", s.endpoint)
	if err := n.listen(ctx, group, recorder); err != nil {
		return err
	}
	<-ctx.Done() // The group is empty if there is neither a CSI driver nor a health port.
	return group.Wait()
}

// saveBeforeStop saves the workspaces within the grace period, because the agent cannot distinguish a rollout from the
// end of its node. The agent works as usual meanwhile, so a Pod that ends still gets its final save.
func (n *node) saveBeforeStop(ctx context.Context) {
	if !n.started.Load() || ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Duration(n.settings.Agent.GraceSeconds)*time.Second)
	defer cancel()
	n.gateway.SaveWorkspaces(ctx)
}

// assemble inspects the node and creates the agent's dependencies. It mounts and watches nothing yet.
func assemble(ctx context.Context, version string, s settings, recorder *telemetry.Recorder, log *slog.Logger, hooks []ConfigHook) (*node, error) {
	client, err := s.connect(version)
	if err != nil {
		return nil, err
	}
	controller, err := kube.New(kube.Config{
		Client: client, Node: s.node, Namespaces: s.ServedNamespaces(),
		Names: grant.NamesFor(s.Pods.AnnotationPrefix), Volume: s.Pods.VolumeName, Log: log,
	})
	if err != nil {
		return nil, err
	}
	boot, pol, err := s.inspectNode()
	if err != nil {
		return nil, err
	}
	cfg := agent.Config{
		Policy: pol, Root: s.Agent.Root, Kubelet: s.Agent.KubeletDir, BootID: boot,
		SharedVolume: s.sharedVolumePath(), ExtraVolumes: slices.Sorted(maps.Keys(s.SharedVolume.Extra)),
		Table: &mnt.Kernel{}, Processes: procs.New(procDir), API: controller, Budget: &deadline.Budget{},
		Metrics: recorder, Clock: clock.RealClock{}, Log: log, HostMounts: hostMounts(procDir),
		Secrets: &secret.Reader{Source: kube.Secrets{Client: client}, StoreSecret: s.Store.Secret},
	}
	disk := &diskspace.Disk{Dir: s.Agent.Root, Threshold: s.evictionThreshold()}
	owners := kube.Sandboxes{Client: client}.Owners
	dial := kube.NewSupervisor(client, s.Supervisor, s.node, s.Agent.KubeletDir).Dial
	// Run all three steps, so that the administrator learns of all invalid settings at once.
	sources, mountersErr := s.mounterConfig(cfg, controller, disk)
	processErr := s.configureProcessMounts(ctx, &sources, cfg.Secrets, owners, dial)
	eventsErr := s.configureEvents(ctx, &cfg, version)
	if err := errors.Join(mountersErr, processErr, eventsErr); err != nil {
		return nil, err
	}
	for _, hook := range hooks {
		if err := hook(&cfg); err != nil {
			return nil, err
		}
	}
	sources.Table, sources.Budget, sources.Secrets = cfg.Table, cfg.Budget, cfg.Secrets // after the hooks, which may wrap them
	cfg.Mounters = delivery.NewMounters(sources)
	return &node{
		settings: s, version: version, config: cfg, supervisor: sources.Supervisor, owners: owners,
		controller: controller, disk: disk, processes: procs.New(procDir), startTime: time.Now(),
	}, nil
}

// runGateway serves the grants of the node's Pods, and waits for group.
func (n *node) runGateway(ctx context.Context, group *errgroup.Group, recorder *telemetry.Recorder) error {
	s := n.settings
	cfg := n.config
	gateway, err := agent.New(ctx, cfg)
	if err != nil {
		return explainJournalError(err)
	}
	defer gateway.Close()
	n.gateway = gateway
	recorder.CountBridges(cfg.Mounters.Bridges)
	recorder.ExportCopyOnWrite(n.cowUsage)
	if err := n.listen(ctx, group, recorder); err != nil {
		return err
	}
	cfg.Log.Info("starting", "version", n.version, "node", s.node, "namespaces", s.ServedNamespaces(), "kernel", telemetry.KernelRelease(),
		"annotation", grant.NamesFor(s.Pods.AnnotationPrefix).Mounts, "shared_root", cfg.SharedVolume, "extra_volumes", cfg.ExtraVolumes,
		"store_url", s.Store.URL, "root", s.Agent.Root, "kubelet_dir", s.Agent.KubeletDir)
	group.Go(func() error {
		n.disk.Run(ctx)
		return nil
	})
	group.Go(func() error { return n.serve(ctx, group, recorder) })
	err = group.Wait()
	cfg.Log.Info("stopped: all mounts are left in place")
	return err
}

// inspectNode returns the node's boot ID and the policy for it. It fails if the node has mounts that s would strand.
func (s settings) inspectNode() (bootID string, pol plan.Policy, err error) {
	bootID, bootErr := BootID(procDir)
	pol, polErr := s.policy()
	if err := errors.Join(bootErr, polErr); err != nil {
		return "", pol, withHint(err, "mount /proc in the agent's container")
	}
	return bootID, pol, adoptLayout(layoutOf(s.Config), s.layoutFile, procDir+"/1/root", bootID)
}

// mounterConfig returns the mounters' settings, except for those of configureProcessMounts.
func (s settings) mounterConfig(cfg agent.Config, pods delivery.Pods, disk *diskspace.Disk) (delivery.Config, error) {
	nfs, err := s.nfsConfig()
	return delivery.Config{
		Log: cfg.Log, StorageTimeout: agent.DefaultStorageTimeout, SharedVolume: cfg.SharedVolume,
		StoreSocket: s.storeSocketPath(), StoreGeneration: s.Store.Generation,
		ExtraVolumes: cfg.ExtraVolumes, NFS: nfs, Checkouts: s.checkoutOpener(cfg.BootID, disk, cfg.Log), CloneTimeout: s.cloneTimeout(),
		Overlay: s.overlaySettings(cfg.BootID, disk), Holders: s.holderSettings(), Pods: pods,
	}, err
}

// explainJournalError adds a hint to an error from opening the agent's state.
func explainJournalError(err error) error {
	if errors.Is(err, journal.ErrLocked) {
		return withHint(fmt.Errorf("another agent, or the recover command, is running on this node: %w", err),
			"stop the other process; a second release needs another agent.root")
	}
	return withHint(fmt.Errorf("open the agent's state directory: %w", err), "check agent.root: it must be a host path that root can write to")
}

// connect creates the Kubernetes client.
func (s settings) connect(version string) (kube.Client, error) {
	client, err := kube.Connect(s.kubeconfig, "node-mounts-agent/"+version)
	switch {
	case errors.Is(err, kube.ErrNoCluster):
		return nil, withHint(err, "run it in a Pod with a service account, or set --kubeconfig")
	case err != nil:
		return nil, withHint(err, "check --kubeconfig, or the service account of the agent's Pod")
	}
	return client, nil
}

// configureEvents sets up the event recorder if events are enabled.
func (s settings) configureEvents(ctx context.Context, cfg *agent.Config, version string) error {
	if !s.Events {
		return nil
	}
	// Use a separate client, so that events do not consume the rate limit of status writes.
	own, err := kube.Connect(s.kubeconfig, "node-mounts-agent/"+version)
	if err != nil {
		return err
	}
	cfg.Events = kube.NewEvents(ctx, own, s.node)
	return nil
}

// serve discovers existing mounts, then reconciles and resyncs until ctx is canceled.
func (n *node) serve(ctx context.Context, group *errgroup.Group, r *telemetry.Recorder) error {
	uids, err := n.gateway.Start(ctx)
	if err != nil {
		return fmt.Errorf("discover existing mounts: %w", err)
	}
	n.started.Store(true)
	for _, uid := range uids {
		n.controller.Enqueue(uid) // reconciled after the first list, like all Pods
	}
	group.Go(func() error {
		n.exportCapacity(ctx, r)
		return nil
	})
	if n.settings.hasWorkspaces() {
		group.Go(func() error {
			n.gateway.ReplyToInquiries(ctx, os.Getenv("POD_UID"))
			return nil
		})
	}
	group.Go(func() error { return ignoreCanceled(ctx, n.gateway.Run(ctx)) })
	return ignoreCanceled(ctx, n.controller.Run(ctx, n.gateway))
}

// exportCapacity updates the capacity metrics until ctx is canceled. A scrape only reads the last
// result, so it never waits for storage.
func (n *node) exportCapacity(ctx context.Context, r *telemetry.Recorder) {
	for {
		volumes := n.gateway.SharedVolumes(ctx)
		r.SetSharedVolumes(volumes)
		select {
		case <-ctx.Done():
			return
		case <-time.After(30 * time.Second):
		}
	}
}

// ignoreCanceled returns nil if ctx is done, and err otherwise.
func ignoreCanceled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// listen starts the HTTP endpoints, unless they are disabled. They stop when ctx is canceled.
func (n *node) listen(ctx context.Context, group *errgroup.Group, r *telemetry.Recorder) error {
	if n.settings.Agent.HealthPort == 0 {
		return nil
	}
	exportPanics(ctx, r, n.supervisor)
	addr := net.JoinHostPort("", strconv.Itoa(n.settings.Agent.HealthPort))
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return withHint(fmt.Errorf("serve health and metrics: %w", err), "the port is in use: set another agent.healthPort")
	}
	deps := telemetry.Deps{Alive: n.alive, Ready: n.ready, Volumes: n.volumes.View, Registry: r.Gatherer()}
	if n.gateway != nil {
		deps.Gateway = func() any { return n.view(ctx) }
	}
	server := telemetry.NewServer(addr, telemetry.Handler(deps))
	server.ErrorLog = slog.NewLogLogger(n.config.Log.Handler(), slog.LevelDebug)
	group.Go(func() error {
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			return fmt.Errorf("serve health and metrics: %w", err)
		}
		return nil
	})
	group.Go(func() error {
		<-ctx.Done()
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		defer cancel()
		if err := server.Shutdown(last); err != nil {
			return server.Close() // abort the remaining requests
		}
		return nil
	})
	return nil
}

// alive implements the liveness probe. It fails only if a restart would help: when a loop has
// stalled, or startup exceeds startTimeout.
func (n *node) alive() error {
	if n.gateway == nil {
		return nil
	}
	if n.started.Load() {
		return n.gateway.Alive()
	}
	if took := time.Since(n.startTime); took > startTimeout {
		return fmt.Errorf("starting for %s", took.Round(time.Second))
	}
	return nil
}

// ready implements the readiness probe.
func (n *node) ready() error {
	switch {
	case n.gateway == nil:
		return nil
	case !n.started.Load():
		return errors.New("starting: existing mounts have not been discovered yet")
	case n.gateway.Fault() != "":
		return errors.New(n.gateway.Fault())
	case !n.controller.Synced():
		return errors.New("the pods of this node have not been listed yet: check the agent's network, service account and RBAC")
	}
	return n.controller.StatusWriteError()
}
