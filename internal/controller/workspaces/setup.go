package workspaces

import (
	"context"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/util/workqueue"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/predicate"
	"sigs.k8s.io/controller-runtime/pkg/source"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/controller/retention"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// Config configures the reconciler of Workspaces.
type Config struct {
	Retention   *retention.Reconciler
	AddInformer catalog.AddInformer
	// AgentNamespace and AgentSelector find the Pods of the node agents. If the selector is empty, as where agents run
	// outside the cluster, every ready Node is assumed to run a working agent.
	AgentNamespace string
	AgentSelector  labels.Selector
	Metrics        prometheus.Registerer
	// MaxNodeProtection is how long unsaved workspaces may keep autoscalers from removing a node. With 0, no Node is written.
	MaxNodeProtection time.Duration
}

// SetupWithManager registers the reconciler of Workspaces, its poller, its workers and its metrics.
func SetupWithManager(mgr ctrl.Manager, c *catalog.Catalog, cfg Config) (err error) {
	r := &reconciler{
		Catalog: c, retention: cfg.Retention, poller: newPoller(c.Store.StorageFor(inquiry.Dir), c.Clock),
		agents: agentPods{namespace: cfg.AgentNamespace, selector: cfg.AgentSelector, reader: c.Reader},
	}
	nodes, err := cfg.AddInformer(nodeResource(c.Names))
	if err != nil {
		return err
	}
	if cfg.MaxNodeProtection > 0 {
		if err := (&protector{Catalog: c, nodes: nodes, limit: cfg.MaxNodeProtection}).setUp(mgr); err != nil {
			return err
		}
	}
	if r.bindings, err = cfg.AddInformer(bindingResource()); err != nil {
		return err
	}
	if !cfg.AgentSelector.Empty() {
		if r.agents.cached, err = cfg.AddInformer(agentResource(cfg.AgentNamespace, cfg.AgentSelector)); err != nil {
			return err
		}
	}
	if err := r.setUpHistoryWorkers(mgr); err != nil {
		return err
	}
	if err := cfg.Metrics.Register(prometheus.CollectorFunc(r.collectMetrics)); err != nil {
		return fmt.Errorf("registering the metrics of the workspaces: %w", err)
	}

	if err := cfg.Metrics.Register(prometheus.CollectorFunc(cfg.Retention.CollectMetrics)); err != nil {
		return fmt.Errorf("registering the metrics of the retained data: %w", err)
	}

	q := c.NewQueue("workspaces", records.KindWorkspace)
	r.scheduleExpiry = q.AddSoon
	c.RequestWorkspace = q.Add
	b := q.Builder(mgr, workers.Count)
	c.Watch(b, q, records.KindWorkspace)
	c.Workspaces.Watch(b, q.Handler(r.homesAndWorkdirOf), onlyDeletions())
	c.Pods.Watch(b, q.Handler(r.workspacesOfPod))
	nodes.Watch(b, q.Handler(func(node client.Object) []ctrl.Request {
		return r.workspacesOnNode(node.GetName())
	}), whenChanged(describeNode))
	r.agents.cached.Watch(b, q.Handler(func(pod client.Object) []ctrl.Request {
		return r.workspacesOnNode(pod.(*corev1.Pod).Spec.NodeName)
	}), whenChanged(describeAgent))
	for _, dependents := range []informers.Set{r.bindings, c.Snapshots} {
		dependents.Watch(b, q.Handler(r.expiredWorkspacesOf), whenChanged(joinWorkspacesOf))
	}
	r.bindings.Watch(b, q.Handler(failingWorkspacesOf))
	b.WatchesRawSource(source.Func(func(ctx context.Context, _ workqueue.TypedRateLimitingInterface[ctrl.Request]) error {
		go r.poller.run(ctx, q.Add)
		go r.cleanInquiriesPeriodically(ctx)
		return nil
	}))
	return q.Complete(b, r)
}

// whenChanged drops the updates that change none of an object's facts, such as the heartbeats of a Node.
func whenChanged[O client.Object, Facts comparable](describe func(O) Facts) predicate.Predicate {
	return predicate.Funcs{UpdateFunc: func(e event.UpdateEvent) bool {
		return describe(e.ObjectOld.(O)) != describe(e.ObjectNew.(O))
	}}
}

// workspacesOfPod returns the workspaces that a Pod is granted, or that its agent still reports on. They are all in the
// Pod's namespace, whatever its annotations show.
func (r *reconciler) workspacesOfPod(pod client.Object) (requests []ctrl.Request) {
	add := func(workspace string) {
		if ref, err := grant.ParseObjectRef(workspace); err == nil {
			requests = append(requests, workers.Request(pod.GetNamespace(), ref.Name))
		}
	}
	for _, m := range grant.Decode(pod.GetAnnotations()[r.Names.Mounts]).Mounts {
		add(m.Workspace)
	}
	for _, report := range grant.DecodeWorkspaceReports(pod.GetAnnotations()[r.Names.WorkspaceReports]) {
		add(report.Workspace)
	}
	return requests
}

// workspacesOnNode returns the workspaces whose lock a node holds, after a change of that node or its agent. The node may
// also have returned with the changes of workspaces that were taken from it, so those are polled again.
func (r *reconciler) workspacesOnNode(node string) (requests []ctrl.Request) {
	r.poller.expectRecoveries(node)
	for _, w := range r.Workspaces.FindInAll(node) {
		requests = append(requests, workers.RequestFor(w.(*catalog.Summary)))
	}
	return requests
}

// collectMetrics counts the workspaces by their conditions.
func (r *reconciler) collectMetrics(out chan<- prometheus.Metric) {
	info := telemetry.WorkspacesMetric()
	gauge := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: info.Name, Help: info.Help}, info.Labels)
	for _, w := range r.Workspaces.List() {
		for _, c := range w.(*catalog.Summary).Conditions {
			// That condition stays until its user acts, and the alert on it should not.
			isOldLoss := c.Type == v1alpha1.ConditionChangesLost && r.Clock.Since(c.Since) >= time.Hour
			if !isOldLoss {
				gauge.WithLabelValues(c.Type, c.Reason).Inc()
			}
		}
	}
	gauge.Collect(out)
}
