package agentcmd

import (
	"context"
	"errors"
	"path/filepath"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/datalayer/node-mounts/internal/node/csi"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// volumeOptions returns the options of the CSI driver, which runs with or without the gateway.
func volumeOptions() []Option {
	return []Option{
		{
			Flag: "endpoint", Env: "CSI_ENDPOINT", Type: "unix://PATH",
			Help: "socket of the CSI driver " + csi.Name + "; empty disables the driver; requires the supervisor (--supervisor) and a relay (--relay-host)",
			set: func(s *settings, v string) error {
				if path, ok := strings.CutPrefix(v, "unix://"); v != "" && (!ok || !filepath.IsAbs(path)) {
					return errors.New("want unix:// and an absolute path")
				}
				s.endpoint = v
				return nil
			},
		},
		{
			Flag: "gateway", Env: "DATALAYER_NODE_MOUNT_GATEWAY_ENABLED", Default: "true", Type: "true|false",
			Help: "serve the grants of Pods; false runs only the CSI driver",
			set:  func(s *settings, v string) error { return parseBool(&s.gateway, v) },
		},
	}
}

// serveVolumes starts the CSI driver if it is enabled.
func (n *node) serveVolumes(ctx context.Context, group *errgroup.Group, r *telemetry.Recorder) error {
	s, cfg := n.settings, n.config
	if s.endpoint == "" {
		return nil
	}
	bridges, err := s.bridgeRunner(nil)
	if err != nil {
		return err
	}
	driver, err := csi.New(ctx, csi.Options{
		Version: n.version, Node: s.node, Kubelet: s.kubelet, File: filepath.Join(filepath.Dir(strings.TrimPrefix(s.endpoint, "unix://")), "volumes.json"),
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
