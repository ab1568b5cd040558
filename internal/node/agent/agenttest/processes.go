package agenttest

import (
	"context"

	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/procs"
)

// enrolled is a procs.Finder that first moves every process, including those forked by tenants,
// into its Pod's cgroup.
type enrolled struct {
	*procs.Finder
	node *simnode.Node
}

// List implements agent.Processes.
func (e enrolled) List(podUID string) ([]procs.Process, error) {
	if err := e.node.Enroll(); err != nil {
		return nil, err
	}
	return e.Finder.List(podUID)
}

// HasProcesses implements agent.Processes.
func (e enrolled) HasProcesses(podUID string) (bool, error) {
	if err := e.node.Enroll(); err != nil {
		return false, err
	}
	return e.Finder.HasProcesses(podUID)
}

// WaitPodExit implements agent.Processes.
func (e enrolled) WaitPodExit(ctx context.Context, podUID string) error {
	if err := e.node.Enroll(); err != nil {
		return err
	}
	return e.Finder.WaitPodExit(ctx, podUID)
}
