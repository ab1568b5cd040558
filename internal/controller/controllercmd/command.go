// Package controllercmd implements the node-mounts-controller command.
package controllercmd

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/go-logr/logr"
	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/kubernetes"
	clientgoscheme "k8s.io/client-go/kubernetes/scheme"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/record"
	"k8s.io/utils/clock"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/config"
	"sigs.k8s.io/controller-runtime/pkg/healthz"
	"sigs.k8s.io/controller-runtime/pkg/metrics"
	"sigs.k8s.io/controller-runtime/pkg/metrics/server"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/storeurl"
	"github.com/datalayer/node-mounts/internal/controller/bindings"
	"github.com/datalayer/node-mounts/internal/controller/holders"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/controller/sts"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// defaultGracePeriod covers a Pod's default termination grace period of 30 seconds and the garbage
// collector's lag, and keeps every revocation under a minute.
const defaultGracePeriod = 40 * time.Second

const defaultRecheckInterval = 2 * time.Minute

// settings holds the flags of both controllers. Each uses the ones that its command defines.
type settings struct {
	namespace, prefix, metrics, health, logLevel string
	labels, kinds                                []string
	roles                                        map[string]sts.Role
	releaseNamespace, storeSecret                string
	store                                        storeurl.URL
	gracePeriod, recheckInterval                 time.Duration
	leaderElect, copySecrets, events, workspaces bool
	holders                                      holders.Config
	namespaceObjects                             int
	timing
}

// timing holds the delays that have no flag. See bindings.Config, holders.Config, informers.NewCache and cacheReporter.
type timing struct {
	secretRetention, statusDelay, waitReportDelay, replaceDelay, holderWait time.Duration
	watchTimeout, reportInterval                                            time.Duration
}

func defaultTiming() timing {
	return timing{
		secretRetention: 40 * time.Second, // a bucket may upload for 30 seconds after its unmount, plus a margin
		statusDelay:     500 * time.Millisecond,
		waitReportDelay: 2 * time.Second,
		replaceDelay:    time.Second,
		holderWait:      40 * time.Second, // longer than a Pod's default grace period, and shorter than the agent's wait for a holder
		watchTimeout:    informers.DefaultWatchTimeout,
		reportInterval:  5 * time.Second,
	}
}

// Command returns the command, for generating its reference page.
func Command() *cobra.Command { return command("", defaultTiming()) }

// Main runs the command and returns its exit status.
func Main(version string, args []string, stdout, stderr io.Writer) int {
	return execute(command(version, defaultTiming()), args, stdout, stderr)
}

func execute(cmd *cobra.Command, args []string, stdout, stderr io.Writer) int {
	debug.SetGCPercent(50) // the heap is mostly long-lived cached Pods
	err := cmdline.Run(cmd, args, stdout, stderr)
	return cmdline.ExitCode(err)
}

func command(version string, t timing) *cobra.Command {
	s := settings{timing: t}
	var roles, storeURL string
	var holding holderFlags
	var withDefaultPolicy bool
	cmd := cmdline.SetupRoot(&cobra.Command{
		Use:   "node-mounts-controller",
		Short: "Grant the mounts of MountBinding objects to running Pods",
		Long: `node-mounts-controller watches MountBindings, and writes their mounts into the grant
annotations of the Pods that they select. The agents mount them. It also runs the
holder Pods that grants of the kinds persistentVolumeClaim and image need.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var err error
			s.roles, err = sts.ParseRoles(roles)
			if err != nil {
				return cmdline.FlagError(cmd, fmt.Errorf("--roles: %w", err))
			}
			s.store, err = storeurl.ParseOptional(storeURL)
			if err != nil {
				return cmdline.FlagError(cmd, fmt.Errorf("--store-url: %w", err))
			}
			if s.recheckInterval <= 0 {
				return cmdline.FlagError(cmd, errors.New("--recheck-interval must be positive, such as 2m"))
			}
			s.holders, err = holding.parse(s)
			if err != nil {
				return cmdline.FlagError(cmd, err)
			}
			rest, log, err := s.load(cmd)
			if err != nil {
				return err
			}
			if withDefaultPolicy {
				if err := createDefaultPolicy(cmd.Context(), rest, log); err != nil {
					return err
				}
			}
			return s.run(cmd.Context(), rest, log)
		},
	}, version)
	cmd.AddCommand(workspacesCommand(t))
	s.addCommonFlags(cmd)
	holding.add(cmd)
	f := cmd.Flags()
	f.StringSliceVar(&s.labels, "labels", nil, "`keys` of the Pods' labels that sources and Secret names may use; admission must guard them")
	f.StringSliceVar(&s.kinds, "kinds", defaultKinds(), "`kinds` of mounts that are enabled in the agents")
	f.BoolVar(&s.copySecrets, "copy-secrets", true, "let mounts name Secrets with the label "+v1alpha1.MountableLabel+"=true, and copy them for their Pods")
	f.BoolVar(&withDefaultPolicy, "default-policy", false, "at startup, create the MountPolicy default, which allows everything, unless it exists")
	f.BoolVar(&s.workspaces, "workspaces", false, "let mounts name Workspaces and MountSnapshots")
	f.StringVar(&storeURL, "store-url", "", "`URL` of the store's bucket, which no bucket mount may overlap")
	f.StringVar(&s.storeSecret, "store-secret", "", "`namespace/name` of the Secret with the store's credentials, which is never copied")
	f.IntVar(&s.namespaceObjects, "namespace-objects", 1000, "how many objects and Secrets of bridges all authors of a namespace may have together")
	f.StringVar(&roles, "roles", "{}", "roles that bucket mounts may use, as `JSON` in the format of the chart's controller.roles")
	f.DurationVar(&s.gracePeriod, "revocation-grace-period", defaultGracePeriod, "how long a Pod keeps revoked mounts after it or its SandboxClaim was deleted, to save its files")
	f.DurationVar(&s.recheckInterval, "recheck-interval", defaultRecheckInterval, "how often to check that the author of a MountBinding may still use its MountPolicy and exec into its Pod")
	return cmd
}

// addCommonFlags adds the flags that both controllers have.
func (s *settings) addCommonFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&s.namespace, "namespace", "datalayer-runtimes", "comma-separated `namespaces` whose Pods and objects are served; empty: all")
	f.StringVar(&s.prefix, "annotation-prefix", grant.DefaultPrefix, "`domain` of the annotations and the label")
	f.StringVar(&s.metrics, "metrics-listen", ":9404", "`address` of /metrics; 0: none")
	f.StringVar(&s.health, "health-listen", ":9405", "`address` of /healthz and /readyz; 0: none")
	f.StringVar(&s.logLevel, "log-level", "info", "debug, info, warn or error")
	f.BoolVar(&s.events, "events", true, "emit Events for refused mounts, and for the problems of workspaces")
	f.BoolVar(&s.leaderElect, "leader-elect", false, "use leader election, so that only one replica is active; each needs its own host name")
	f.StringVar(&s.releaseNamespace, "release-namespace", "", "`namespace` of the Leases: that of --leader-elect, which needs it, and those that freeze a Pod whose constant writes starve a revocation")
}

// load validates the common flags, and returns the cluster's configuration and the logger.
func (s settings) load(cmd *cobra.Command) (*rest.Config, *slog.Logger, error) {
	log, err := telemetry.NewLogger(cmd.ErrOrStderr(), s.logLevel)
	if err != nil {
		return nil, nil, cmdline.FlagError(cmd, fmt.Errorf("--log-level %q: %w", s.logLevel, err))
	}
	if s.namespace != "" && len(s.namespaces()) == 0 {
		return nil, nil, cmdline.FlagError(cmd, fmt.Errorf("--namespace %q names no namespace", s.namespace))
	}
	if s.leaderElect && s.releaseNamespace == "" {
		return nil, nil, cmdline.FlagError(cmd, errors.New("--leader-elect needs --release-namespace"))
	}
	restConfig, err := config.GetConfig()
	if err != nil {
		return nil, nil, cmdline.WithHint(err, "run it in a Pod with a service account, or set KUBECONFIG")
	}
	return restConfig, log, nil
}

// defaultKinds leaves out the kinds with holders, which need more flags and permissions.
func defaultKinds() (all []string) {
	for _, k := range grant.Kinds() {
		if k.Kind != grant.KindPlain && k.Delivery != grant.DeliveryHolder {
			all = append(all, k.Name)
		}
	}
	return all
}

// enabledKinds returns the kinds that --kinds names. A kind that this version does not know is left out.
func (s settings) enabledKinds() (all []grant.Kind) {
	for _, name := range s.kinds {
		if kind, known := grant.ParseKind(name); known {
			all = append(all, kind)
		}
	}
	return all
}

func scheme() (*runtime.Scheme, error) {
	s := runtime.NewScheme()
	if err := clientgoscheme.AddToScheme(s); err != nil {
		return nil, fmt.Errorf("registering the types of Kubernetes: %w", err)
	}
	if err := v1alpha1.AddToScheme(s); err != nil {
		return nil, fmt.Errorf("registering our types: %w", err)
	}
	return s, nil
}

// newManager returns the manager of either controller, and its cache of the served namespaces.
func (s settings) newManager(restConfig *rest.Config, log *slog.Logger, lease string) (ctrl.Manager, *informers.Cache, error) {
	ctrl.SetLogger(logr.FromSlogHandler(log.Handler()))
	known, err := scheme()
	if err != nil {
		return nil, nil, err
	}
	options := ctrl.Options{
		Scheme: known, Metrics: server.Options{BindAddress: s.metrics}, HealthProbeBindAddress: s.health,
		// The manager's own cache stays empty, so a read that misses package informers fails and starts no watch.
		Cache: cache.Options{ReaderFailOnMissingInformer: true},
	}
	if s.leaderElect {
		if err := electLeader(&options, restConfig, s.releaseNamespace, lease); err != nil {
			return nil, nil, err
		}
	}
	m, err := ctrl.NewManager(restConfig, options)
	if err != nil {
		return nil, nil, fmt.Errorf("creating the manager: %w", err)
	}
	objects := informers.NewCache(m, s.namespaces(), s.watchTimeout)
	if err := m.AddHealthzCheck("ping", healthz.Ping); err != nil {
		return nil, nil, fmt.Errorf("adding the health check: %w", err)
	}
	// Readiness does not depend on the cache. Otherwise one stale namespace could block upgrades, and every export.
	if err := m.AddReadyzCheck("ping", healthz.Ping); err != nil {
		return nil, nil, fmt.Errorf("adding the readiness check: %w", err)
	}
	if err := metrics.Registry.Register(cacheMetrics(objects)); err != nil {
		return nil, nil, fmt.Errorf("registering the metrics of the cache: %w", err)
	}
	if s.leaderElect {
		reporter := &cacheReporter{
			cache: objects, lease: client.ObjectKey{Namespace: s.releaseNamespace, Name: lease}, interval: s.reportInterval,
			reader: m.GetAPIReader(), writer: m.GetClient(), log: log,
		}
		if err := m.Add(reporter); err != nil {
			return nil, nil, fmt.Errorf("adding the reporter of the cache: %w", err)
		}
	}
	return m, objects, nil
}

// leaseName returns the name of the leader election Lease. It depends on the served namespaces, so
// that the controllers of different releases do not block each other.
func (s settings) leaseName() string {
	const name = "node-mounts-controller"
	all := s.namespaces()
	switch len(all) {
	case 0:
		return name
	case 1:
		return name + "-" + all[0]
	default:
		digest := sha256.Sum256([]byte(strings.Join(all, ",")))
		return fmt.Sprintf("%s-%s-%x", name, all[0], digest[:4])
	}
}

// namespaces returns the served namespaces, sorted; none means all.
func (s settings) namespaces() []string {
	all := strings.Fields(strings.ReplaceAll(s.namespace, ",", " "))
	slices.Sort(all)
	return slices.Compact(all)
}

func (s settings) run(ctx context.Context, restConfig *rest.Config, log *slog.Logger) error {
	names := grant.NamesFor(s.prefix)
	api, err := kubernetes.NewForConfig(restConfig)
	if err != nil {
		return fmt.Errorf("creating the Kubernetes client: %w", err)
	}
	m, objects, err := s.newManager(restConfig, log, s.leaseName())
	if err != nil {
		return err
	}
	pods, err := objects.Add(informers.Resource{
		Name: corev1.SchemeGroupVersion.WithResource("pods"), Example: &corev1.Pod{}, LabelSelector: names.Label, Transform: transform(names),
	})
	if err != nil {
		return err
	}
	mountBindings, err := objects.Add(informers.Bindings())
	if err != nil {
		return err
	}
	issuer, err := sts.New(ctx, s.roles)
	if err != nil {
		return err
	}
	cfg := bindings.Config{
		Cache: objects, Pods: pods, Bindings: mountBindings,
		Names: names, EnabledKinds: s.enabledKinds(), Labels: s.labels, Roles: slices.Collect(maps.Keys(s.roles)), ReleaseNamespace: s.releaseNamespace,
		RevocationGracePeriod: s.gracePeriod, SecretRetention: s.secretRetention, StatusDelay: s.statusDelay, RecheckInterval: s.recheckInterval,
		WaitReportDelay: s.waitReportDelay, ReplaceDelay: s.replaceDelay,
		CopySecrets: s.copySecrets, Workspaces: s.workspaces, Namespaces: s.namespaces(), NamespaceObjects: s.namespaceObjects,
		Store: s.store, StoreSecret: s.storeSecret,
		Issuer: issuer, Secrets: api.CoreV1(), AuditLog: log, Metrics: metrics.Registry, Clock: clock.RealClock{},
	}
	cfg.Events = s.newRecorder(ctx, api, m.GetScheme())
	if s.holders.Enabled() {
		if err := holders.SetupWithManager(m, s.holderConfig(cfg, api)); err != nil {
			return fmt.Errorf("setting up the controller of holders: %w", err)
		}
	}
	if err := bindings.SetupWithManager(m, cfg); err != nil {
		return fmt.Errorf("setting up the controller of MountBindings: %w", err)
	}
	log.Info("starting", "namespace", s.namespace, "annotation", names.Mounts)
	return m.Start(ctx)
}

// newRecorder returns nil if Events are off.
func (s settings) newRecorder(ctx context.Context, api kubernetes.Interface, known *runtime.Scheme) record.EventRecorder {
	if !s.events {
		return nil
	}
	broadcaster := record.NewBroadcaster(record.WithContext(ctx))
	broadcaster.StartRecordingToSink(&corev1client.EventSinkImpl{Interface: api.CoreV1().Events(metav1.NamespaceAll)})
	return broadcaster.NewRecorder(known, corev1.EventSource{Component: "node-mounts-controller"})
}

// maxAttachments limits the attachments annotation, in bytes. A tenant can write it, and parsing it
// takes forty times its size in memory. A longer one is treated as unreadable and overwritten.
const maxAttachments = 32 << 10

// transform returns the cache transform for Pods.
func transform(names grant.Names) func(any) (any, error) {
	return func(o any) (any, error) {
		if p, ok := o.(*corev1.Pod); ok {
			stripPod(p, names)
		}
		return o, nil
	}
}

// stripPod strips a Pod down to the fields that the controller reads. There may be tens of
// thousands of Pods, and tenants could fill the cache with metadata.
func stripPod(p *corev1.Pod, names grant.Names) {
	ours := []string{names.Mounts, names.Ready, names.Discards, names.Snapshots, names.Charges, names.HolderProblems, names.WorkspaceReports}
	annotations := map[string]string{} // It is a new map, because a map keeps the memory of deleted keys.
	for key, value := range p.Annotations {
		isAttachments := key == datalayer.AttachmentsAnnotation && len(value) <= maxAttachments
		if isAttachments || slices.Contains(ours, key) {
			annotations[key] = value
		}
	}
	p.Annotations = annotations
	owner := metav1.GetControllerOf(p)
	p.OwnerReferences = nil
	if owner != nil && len(owner.Name) <= validation.DNS1123SubdomainMaxLength {
		p.OwnerReferences = []metav1.OwnerReference{*owner}
	}
	p.Finalizers = nil
	p.ManagedFields = nil
	p.Spec = holders.TenantSpec(p, names)
	problem := podinfo.Problem(p.Status)
	p.Status = podinfo.StripStatus(p.Status)
	p.Status.Message = problem // for the status of MountBindings
}
