package agentcmd

import (
	"context"
	"log/slog"
	"net"
	"path/filepath"
	"time"

	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/node/keeper"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// keeperTimeout is how long the keeper may take for one answer.
const keeperTimeout = 5 * time.Second

// processes sets up the keeper and what it runs, where a kind needs it. find connects
// to the keeper of this node where its Pods are known and not its socket.
func (s settings) processes(ctx context.Context, cfg *agent.Config, find keeperDial, log *slog.Logger) error {
	if !s.buckets.on && !s.bridges.on && s.endpoint == "" {
		return nil
	}
	if filepath.IsAbs(s.keeper) {
		find = keeper.DialSocket(s.keeper)
	}
	k := &keeper.Client{Dial: find, Timeout: keeperTimeout}
	cfg.Keeper = k
	given := &credentials.Endpoint{
		Server:   &credentials.Server{Secrets: cfg.Secrets, Clock: clock.RealClock{}, Log: log, Lifetime: s.buckets.Lifetime()},
		Listener: k.Listener, Log: log, Life: ctx,
	}
	cfg.Runners = map[grant.Kind]delivery.Runner{}
	if s.bridges.on {
		runner, err := s.bridgeRunner(given)
		if err != nil {
			return err
		}
		cfg.Runners[grant.KindLocalBridge] = runner
	}
	if !s.buckets.on {
		return nil
	}
	runner, err := s.bucketRunner(ctx, given)
	cfg.Runners[grant.KindCloudStorage] = runner
	return err
}

// keeperDial connects to the keeper.
type keeperDial = func(context.Context) (net.Conn, error)

// scrapeTimeout is how long a scrape of the metrics waits for the keeper.
const scrapeTimeout = time.Second

// exportPanics adds the keeper's count of panics to the agent's metrics. k is nil without a keeper.
func exportPanics(ctx context.Context, r *telemetry.Recorder, k delivery.Keeper) {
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
