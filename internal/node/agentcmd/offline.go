package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"
	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// openOffline opens the state that a stopped agent left on this node. Its errors carry hints.
func (s settings) openOffline(ctx context.Context, cmd *cobra.Command, log *slog.Logger) (*agent.Offline, error) {
	s.Agent.Root = filepath.Clean(s.Agent.Root)
	s.Agent.KubeletDir = filepath.Clean(s.Agent.KubeletDir)
	if err := s.Validate(); err != nil {
		return nil, usageError(err, "check --root, --kubelet-dir and --volume-name")
	}
	if id := os.Geteuid(); id != 0 {
		return nil, withHint(fmt.Errorf("running as uid %d: only root can unmount", id), "run it as root, on the Pod's node")
	}
	boot, err := BootID(procDir)
	if err != nil {
		return nil, withHint(err, "mount /proc")
	}
	table, budget := &mnt.Kernel{}, &deadline.Budget{}
	mounters := delivery.NewMounters(delivery.Config{ // only to release: nothing is mounted
		Table: table, Budget: budget, StorageTimeout: agent.DefaultStorageTimeout, Holders: s.holderSettings(), Log: log,
	})
	o, err := agent.OpenOffline(ctx, agent.Config{
		Policy: plan.Policy{VolumeName: s.Pods.VolumeName}, Root: s.Agent.Root, Kubelet: s.Agent.KubeletDir, BootID: boot,
		Mounters: mounters, Table: table, Processes: procs.New(procDir), Budget: budget,
		Metrics: telemetry.NewRecorder("", ""), Clock: clock.RealClock{}, Log: log, AuditLog: slog.New(slog.NewJSONHandler(cmd.ErrOrStderr(), nil)),
	})
	switch {
	case errors.Is(err, journal.ErrLocked):
		return nil, withHint(fmt.Errorf("the agent of this node is running: %w", err),
			"the agent releases deleted Pods itself; if it does not, stop it first")
	case errors.Is(err, agent.ErrNoAgent):
		return nil, withHint(err, "run it on the Pod's node, and check --root (%s)", s.Agent.Root)
	case errors.Is(err, agent.ErrNotShared):
		return nil, withHint(err, "run it in the node's own mount namespace: nsenter --target 1 --mount -- node-mounts-agent recover ...")
	case err != nil:
		return nil, withHint(err, "check --root (%s) and --kubelet-dir (%s)", s.Agent.Root, s.Agent.KubeletDir)
	}
	return o, nil
}
