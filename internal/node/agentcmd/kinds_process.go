package agentcmd

import (
	"context"
	"net"
	"path/filepath"
	"time"

	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// supervisorTimeout limits each call to the supervisor.
const supervisorTimeout = 5 * time.Second

// configureProcessMounts sets up the supervisor client and the runners, if an enabled kind needs
// them. find is the dialer to use when --supervisor selects Pods instead of naming a socket.
func (s settings) configureProcessMounts(ctx context.Context, cfg *delivery.Config, secrets agent.Secrets, find supervisorDial) error {
	if !s.buckets.enabled && !s.bridges.enabled && s.endpoint == "" {
		return nil
	}
	if filepath.IsAbs(s.supervisor) {
		find = supervisor.DialSocket(s.supervisor)
	}
	k := &supervisor.Client{Dial: find, Timeout: supervisorTimeout}
	cfg.Supervisor = k
	endpoint := &credentials.Endpoint{
		Server:   &credentials.Server{Secrets: secrets, Clock: clock.RealClock{}, Log: cfg.Log, Lifetime: s.buckets.CredentialLifetime()},
		Listener: k.Listener, Log: cfg.Log, Context: ctx,
	}
	cfg.Runners = map[grant.Kind]delivery.Runner{}
	if s.bridges.enabled {
		runner, err := s.bridgeRunner(endpoint)
		if err != nil {
			return err
		}
		cfg.Runners[grant.KindLocalBridge] = runner
	}
	if !s.buckets.enabled {
		return nil
	}
	runner, err := s.bucketRunner(ctx, endpoint)
	cfg.Runners[grant.KindCloudStorage] = runner
	return err
}

// supervisorDial connects to the supervisor.
type supervisorDial = func(context.Context) (net.Conn, error)

// scrapeTimeout limits the call to the supervisor during a metrics scrape.
const scrapeTimeout = time.Second

// exportPanics adds the supervisor's count of panics to the agent's metrics. k is nil without a supervisor.
func exportPanics(ctx context.Context, r *telemetry.Recorder, k delivery.Supervisor) {
	if k == nil {
		return
	}
	r.CountPanics(func() (uint64, error) {
		ctx, cancel := context.WithTimeout(ctx, scrapeTimeout)
		defer cancel()
		info, _, err := k.List(ctx)
		return info.Panics, err
	})
}
