// Package holders creates and deletes holder Pods (package holder), which provide the volumes and images that any Pod's
// grant names. It runs two reconcilers:
//
//   - holderReconciler handles one holder.Key. It keeps one holder while a tenant names the key, and finds out
//     why there is none that runs.
//   - problemReconciler writes those reasons into a tenant's annotation. It is separate so that the annotation,
//     which covers several keys, has a single writer.
//
// A tenant is a Pod whose grant needs a holder.
//
// A holder is always deleted with a grace period of weeks. It keeps running while the agent pins it, so this package
// can never remove a volume that is still mounted.
//
// The state in memory affects only timing: after a restart, an idle holder lingers again and the backoff starts again.
package holders

import (
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/util/workqueue"
	"k8s.io/utils/clock"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/predicate"
	"sigs.k8s.io/controller-runtime/pkg/source"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

const workers = 16

// Config configures the reconcilers.
type Config struct {
	// Cache creates the other informers.
	Cache *informers.Cache
	// Pods has the Pods with the gateway label, with their grant and problems annotations and at least the spec that
	// TenantSpec returns. Bindings has the MountBindings.
	Pods, Bindings informers.Set

	// Names are the keys of the annotations and of the gateway label.
	Names grant.Names
	// Namespaces are the served namespaces; none means all.
	Namespaces []string
	// EnabledKinds are the kinds that the agents can mount.
	EnabledKinds []grant.Kind
	// MaxMountsPerPod is the size above which the agents refuse a grant as a whole.
	MaxMountsPerPod int

	// Image, PriorityClass, Resources, Labels and Annotations are those of every holder.
	Image, PriorityClass string
	Resources            corev1.ResourceRequirements
	Labels, Annotations  map[string]string

	// Owner names the Role in each of Namespaces, or else the ClusterRole, that owns the holders. The garbage
	// collector deletes them when it is deleted, as by an uninstall.
	Owner string

	// AllowAttach names the CSI drivers whose volumes are accepted although they must be attached.
	AllowAttach []string
	// AllowCachedImages lets a holder use an image that its node has, without asking the registry.
	AllowCachedImages bool
	// SharedVolumeClaims are the claims of ReleaseNamespace that hold the files of all users.
	SharedVolumeClaims []string
	ReleaseNamespace   string

	// Linger is how long a running holder is kept after its last grant is gone.
	Linger time.Duration
	// MaxIdlePerNode is how many holders may linger on a node.
	MaxIdlePerNode uint16
	// GracePeriod is the least time for which a holder that is evicted keeps its volume for existing mounts.
	GracePeriod time.Duration
	// WaitTimeout is how long a tenant waits for something that normally ends by itself, such as provisioning,
	// before that is reported as a problem.
	WaitTimeout time.Duration

	API     kubernetes.Interface // uncached
	Metrics prometheus.Registerer
	Clock   clock.PassiveClock
}

// Enabled reports whether one of the enabled kinds has holders.
func (c Config) Enabled() bool { return slices.ContainsFunc(c.EnabledKinds, hasHolders) }

func hasHolders(kind grant.Kind) bool {
	info, _ := kind.Info()
	return info.Delivery == grant.DeliveryHolder
}

// shared holds the caches and the in-memory state that both reconcilers use.
type shared struct {
	Config

	pods                      client.Reader // has Config.Pods and Config.Bindings
	policies                  client.Reader // uncached
	holders, claims, warnings informers.Set // claims is empty unless the kind volume is enabled

	states    states
	creations creations
	// outdated receives the tenants whose annotation differs from their key's state.
	outdated chan event.GenericEvent
}

// SetupWithManager registers the reconcilers.
func SetupWithManager(mgr ctrl.Manager, cfg Config) error {
	apiReader, err := cfg.Cache.APIReader()
	if err != nil {
		return err
	}
	s := &shared{
		Config: cfg, pods: informers.NewClient(mgr.GetClient(), cfg.Pods, cfg.Bindings), policies: apiReader,
		outdated: make(chan event.GenericEvent),
	}
	s.creations.byID = map[string]creation{}
	metric := telemetry.HoldersMetric()
	gauge := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: metric.Name, Help: metric.Help}, metric.Labels)
	if err := cfg.Metrics.Register(gauge); err != nil {
		return fmt.Errorf("registering the metric of holders: %w", err)
	}
	if err := cfg.Pods.AddIndex(tenantIndex, s.indexTenant); err != nil {
		return err
	}
	if err := s.addInformers(); err != nil {
		return err
	}

	keys := ctrl.NewControllerManagedBy(mgr).Named("holders").WithOptions(options())
	cfg.Pods.Watch(keys, handler.EnqueueRequestsFromMapFunc(s.mapTenant), predicate.Funcs{UpdateFunc: s.tenantChanged})
	s.holders.Watch(keys, handler.EnqueueRequestsFromMapFunc(s.mapHolder))
	s.claims.Watch(keys, handler.EnqueueRequestsFromMapFunc(s.mapClaim))
	s.warnings.Watch(keys, handler.EnqueueRequestsFromMapFunc(s.mapWarning))

	problems := ctrl.NewControllerManagedBy(mgr).Named("holder-problems").WithOptions(options()).
		WatchesRawSource(source.Channel(s.outdated, &handler.EnqueueRequestForObject{}))
	cfg.Pods.Watch(problems, &handler.EnqueueRequestForObject{})

	if err := keys.Complete(informers.OnceSynced(&holderReconciler{shared: s, gauge: gauge}, cfg.Pods, cfg.Bindings, s.holders)); err != nil {
		return fmt.Errorf("registering the reconciler of holders: %w", err)
	}
	if err := problems.Complete(informers.OnceSynced(&problemReconciler{s}, cfg.Pods)); err != nil {
		return fmt.Errorf("registering the reconciler of holder problems: %w", err)
	}
	return nil
}

// options caps the retry backoff, so that work resumes soon after an outage of the API server.
func options() controller.Options {
	return controller.Options{
		MaxConcurrentReconciles: workers,
		RateLimiter:             workqueue.NewTypedItemExponentialFailureRateLimiter[ctrl.Request](5*time.Millisecond, pollInterval),
	}
}
