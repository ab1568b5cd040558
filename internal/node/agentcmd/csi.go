package agentcmd

import (
	"context"
	"path/filepath"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/datalayer/node-mounts/internal/node/csi"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// serveVolumes starts the CSI driver if it is enabled.
func (n *node) serveVolumes(ctx context.Context, group *errgroup.Group, r *telemetry.Recorder) error {
	s := n.settings
	cfg := n.config
	if s.Driver.GatewayOnly {
		return nil
	}
	bridges, err := s.bridgeRunner(n.owners) // without Credentials, because kubelet passes the token
	if err != nil {
		return err
	}
	socketDir := filepath.Dir(strings.TrimPrefix(s.endpoint, "unix://"))
	driver, err := csi.New(csi.Options{
		Version: n.version, Node: s.node, Kubelet: s.Agent.KubeletDir, File: filepath.Join(socketDir, "volumes.json"),
		Table: cfg.Table, Supervisor: n.supervisor, Bridges: bridges, Owner: cfg.Policy.Owner, Log: cfg.Log,
	})
	if err != nil {
		return err
	}
	n.volumes = driver
	r.CountBridges(driver.Count)
	group.Go(func() error { return ignoreCanceled(ctx, driver.Serve(ctx, s.endpoint)) })
	return nil
}
