package agentclient

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

const (
	// maxStdout limits an agent's response. It allows for 20,000 mounts with long sources.
	maxStdout = 64 << 20
	// maxStderr limits how much error output is kept.
	maxStderr = 4 << 10
)

// ErrForbidden means that the user lacks create on pods/exec in the agents' namespace.
var ErrForbidden = errors.New("you may not run commands in the agents' Pods (create on pods/exec)")

// describeCommand returns the command to run in the agent's container. It uses the agent's binary,
// the only one that every image has.
func describeCommand() []string { return []string{"node-mounts-agent", "gateway"} }

// Describe implements Interface.
func (c *Cluster) Describe(ctx context.Context, a Agent) (nodeview.Node, error) {
	out := &LimitedBuffer{Limit: maxStdout}
	stderr := &LimitedBuffer{Limit: maxStderr, Drop: true}
	in := Executor{Client: c.Client, Config: c.Config}
	err := in.Exec(ctx, ContainerRef{a.Namespace, a.Pod, Container}, describeCommand(), Streams{Out: out, Err: stderr})
	if err != nil {
		return nodeview.Node{}, execError(err, stderr.String())
	}
	var view nodeview.Node
	if err := json.Unmarshal(out.Bytes(), &view); err != nil {
		return nodeview.Node{}, fmt.Errorf("decode the agent's response: %w", err)
	}
	return view, nil
}

// execError adds the first line of the command's stderr, without its hint, to err.
func execError(err error, stderr string) error {
	// A rejected connection upgrade is not a typed API error.
	if strings.Contains(err.Error(), " is forbidden: ") {
		return fmt.Errorf("%w: %w", ErrForbidden, err)
	}
	line, _, _ := strings.Cut(strings.TrimPrefix(strings.TrimSpace(stderr), "error: "), "\n")
	if line == "" {
		return fmt.Errorf("run a command in the agent's container: %w", err)
	}
	return fmt.Errorf("query the agent in its container: %s (%w)", line, err)
}
