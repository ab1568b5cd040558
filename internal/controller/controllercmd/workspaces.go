package controllercmd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/semaphore"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/utils/clock"
	"sigs.k8s.io/controller-runtime/pkg/metrics"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/checks"
	"github.com/datalayer/node-mounts/internal/controller/exports"
	"github.com/datalayer/node-mounts/internal/controller/retention"
	"github.com/datalayer/node-mounts/internal/controller/snapshots"
	"github.com/datalayer/node-mounts/internal/controller/storesource"
	"github.com/datalayer/node-mounts/internal/controller/workspaces"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// workspaceFlags are the flags that are specific to the workspace controller.
type workspaceFlags struct {
	root, storeSocket, lease, agentSelector string
	storeName, storeSameAs                  string
	storeGeneration                         int64
	stored, gitCheckoutSize                 resource.QuantityValue
	retention, checkInterval                time.Duration
	maxNodeProtection                       time.Duration
	server                                  exports.Server
}

func workspacesCommand(t timing) *cobra.Command {
	s := settings{timing: t}
	f := &workspaceFlags{
		stored:          resource.QuantityValue{Quantity: resource.MustParse("16Ti")},
		gitCheckoutSize: resource.QuantityValue{Quantity: resource.MustParse("2Gi")},
	}
	cmd := &cobra.Command{
		Use:   "workspaces",
		Short: "Keep the Workspaces and MountSnapshots in the store",
		Long: `workspaces prepares Workspaces, and reports on them. It also takes MountSnapshots of
their checkpoints. The data of deleted objects is retained for --retention,
and then purged. Several instances need --leader-elect.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			agents, err := labels.Parse(f.agentSelector)
			if err != nil {
				return cmdline.FlagError(cmd, fmt.Errorf("--agent-selector: %w", err))
			}
			if !agents.Empty() && s.releaseNamespace == "" {
				return cmdline.FlagError(cmd, errors.New("--agent-selector needs --release-namespace"))
			}
			if f.storeSocket != "" && cmd.Flags().Changed("root") {
				return cmdline.FlagError(cmd, errors.New("--store-socket and --root exclude each other"))
			}
			if f.retention < 0 {
				return cmdline.FlagError(cmd, errors.New("--retention must not be negative"))
			}
			if f.maxNodeProtection < 0 {
				return cmdline.FlagError(cmd, errors.New("--max-node-protection must not be negative"))
			}
			if f.checkInterval < time.Minute {
				return cmdline.FlagError(cmd, errors.New("--check-interval must be at least 1m"))
			}
			restConfig, log, err := s.load(cmd)
			if err != nil {
				return err
			}
			return s.runWorkspaces(cmd.Context(), restConfig, f, agents, log)
		},
	}
	s.addCommonFlags(cmd)
	cmd.Flags().StringVar(&f.root, "root", "/store", "`directory` at which "+storedir.Root+" of the shared volume is mounted")
	cmd.Flags().StringVar(&f.storeSocket, "store-socket", "", "`path` of the store proxy's socket, for a store in a bucket; it replaces --root")
	cmd.Flags().StringVar(&f.storeName, "store-name", "", "`text` that identifies the store; a workspace that was mounted from another store is left alone")
	cmd.Flags().StringVar(&f.storeSameAs, "store-same-as", "", "earlier --store-name `text` of the same store")
	cmd.Flags().Int64Var(&f.storeGeneration, "store-generation", 0, "the node agents' store.generation; a higher `number` declares that the store was replaced")
	cmd.Flags().StringVar(&f.lease, "lease", "node-mounts-workspaces", "`name` of the Lease for --leader-elect")
	cmd.Flags().Var(&f.stored, "namespace-stored", "total `size` of the snapshots and workspaces of all authors of a namespace")
	cmd.Flags().Var(&f.gitCheckoutSize, "git-checkout-size", "`size` that a workspace is charged for its Git base until that is stored")
	cmd.Flags().DurationVar(&f.retention, "retention", 7*24*time.Hour, "how long the data of a deleted Workspace or MountSnapshot is kept")
	cmd.Flags().DurationVar(&f.checkInterval, "check-interval", 7*24*time.Hour, "time between two checks of all stored data of a Workspace or MountSnapshot")
	cmd.Flags().DurationVar(&f.maxNodeProtection, "max-node-protection", 24*time.Hour, "how long unsaved workspaces may keep autoscalers from removing their node; 0: annotate no Node")
	cmd.Flags().StringVar(&f.server.Listen, "exports-listen", ":10250", "`address` that serves diffs and exports")
	cmd.Flags().StringVar(&f.server.Service, "exports-service", "", "`NAMESPACE/NAME` of the Service whose port \"exports\" leads to --exports-listen; empty: serve none")
	cmd.Flags().StringVar(&f.agentSelector, "agent-selector", "", "label `selector` of the agents' Pods in --release-namespace; empty: assume that every ready Node has a working agent")
	return cmd
}

// newStore returns the store, with limits of its own on the calls that may hang.
func (f *workspaceFlags) newStore() storesource.Source {
	if f.storeSocket != "" {
		return storesource.Bucket{Socket: f.storeSocket, TempDir: os.TempDir()}
	}
	return &storesource.Volume{Root: f.root, Timeout: storesource.CallTimeout}
}

func (s settings) runWorkspaces(ctx context.Context, restConfig *rest.Config, f *workspaceFlags, agents labels.Selector, log *slog.Logger) error {
	m, objects, err := s.newManager(restConfig, log, f.lease)
	if err != nil {
		return err
	}
	api, err := kubernetes.NewForConfig(restConfig)
	if err != nil {
		return fmt.Errorf("creating the Kubernetes client: %w", err)
	}
	c := &catalog.Catalog{
		Names: grant.NamesFor(s.prefix), Writer: m.GetClient(), Store: f.newStore(),
		StoreName: catalog.Truncate(f.storeName), StoreSameAs: catalog.Truncate(f.storeSameAs), StoreGeneration: f.storeGeneration,
		NamespaceStored: f.stored.Value(), GitCheckoutSize: f.gitCheckoutSize.Value(),
		AuditLog: log, Events: s.newRecorder(ctx, api, m.GetScheme()), Clock: clock.RealClock{},
		MergeSlots: semaphore.NewWeighted(1),
	}
	if c.Reader, err = objects.APIReader(); err != nil {
		return err
	}
	if err := c.AddInformers(objects.Add); err != nil {
		return err
	}
	orphans := &retention.Reconciler{Catalog: c, Retention: f.retention, ReleaseNamespace: s.releaseNamespace}
	err = errors.Join(
		orphans.SetupWithManager(m),
		workspaces.SetupWithManager(m, c, workspaces.Config{
			Retention: orphans, AddInformer: objects.Add, AgentNamespace: s.releaseNamespace, AgentSelector: agents, Metrics: metrics.Registry,
			MaxNodeProtection: f.maxNodeProtection,
		}),
		(&snapshots.Reconciler{Catalog: c, Retention: orphans}).SetupWithManager(m),
		(&checks.Reconciler{Catalog: c, Kind: records.KindWorkspace, Interval: f.checkInterval}).SetupWithManager(m),
		(&checks.Reconciler{Catalog: c, Kind: records.KindSnapshot, Interval: f.checkInterval}).SetupWithManager(m),
	)
	if err != nil {
		return fmt.Errorf("setting up the workspace controller: %w", err)
	}
	if f.server.Service != "" {
		f.server.Store = f.newStore()
		f.server.AuditLog = log
		if err := f.server.SetupWithManager(m, objects); err != nil {
			return fmt.Errorf("setting up the server of exports: %w", err)
		}
	}
	log.Info("starting", "namespace", s.namespace, "annotation", c.Names.SaveRequests)
	return m.Start(ctx)
}
