package controllercmd

import (
	"context"
	"errors"
	"log/slog"

	"github.com/go-logr/logr"
	"github.com/spf13/cobra"
	"k8s.io/client-go/rest"
	"k8s.io/utils/clock"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/cache"
	"sigs.k8s.io/controller-runtime/pkg/healthz"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/controller/snapshots"
)

func snapshotsCommand() *cobra.Command {
	var s settings
	var root, lease string
	cmd := &cobra.Command{
		Use:   "snapshots",
		Short: "Take and delete the snapshots of MountSnapshot objects",
		Long: `snapshots watches MountSnapshots, asks the agents to take them, and deletes their files
from the shared claim. Several instances need --leader-elect.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			restConfig, log, err := s.load(cmd)
			if err != nil {
				return err
			}
			return s.runSnapshots(cmd.Context(), restConfig, root, lease, log)
		},
	}
	s.addCommonFlags(cmd)
	cmd.Flags().StringVar(&root, "root", "/snapshots", "`directory` at which "+snapshotdir.Root+" of the shared claim is mounted")
	cmd.Flags().StringVar(&lease, "lease", "node-mounts-snapshots", "`name` of the Lease for --leader-elect")
	return cmd
}

func (s settings) runSnapshots(ctx context.Context, restConfig *rest.Config, root, lease string, log *slog.Logger) error {
	ctrl.SetLogger(logr.FromSlogHandler(log.Handler()))
	known, err := scheme()
	if err != nil {
		return err
	}
	o := s.managerOptions(lease, known)
	o.Cache.DefaultTransform = cache.TransformStripManagedFields()
	if served := s.namespaces(); len(served) > 0 {
		o.Cache.DefaultNamespaces = map[string]cache.Config{}
		for _, name := range served {
			o.Cache.DefaultNamespaces[name] = cache.Config{}
		}
	}
	m, err := ctrl.NewManager(restConfig, o)
	if err != nil {
		return err
	}
	cfg := snapshots.Config{Names: grant.NamesFor(s.prefix), Namespaces: s.namespaces(), Root: root, AuditLog: log, Clock: clock.RealClock{}}
	if err := errors.Join(snapshots.SetupWithManager(m, cfg), m.AddHealthzCheck("ping", healthz.Ping), m.AddReadyzCheck("ping", healthz.Ping)); err != nil {
		return err
	}
	log.Info("starting", "namespace", s.namespace, "annotation", cfg.Names.SnapshotRequests)
	return m.Start(ctx)
}
