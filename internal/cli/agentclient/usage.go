package agentclient

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// UsageQuery selects the directories whose subdirectories are measured.
type UsageQuery struct {
	// ClaimPath is the claim's mount point in the agent. Parents are relative to it.
	ClaimPath string
	Parents   []string
	// IgnoreMissing skips the parents that do not exist.
	IgnoreMissing bool
}

// Usage runs a scan in the agent's container, and calls update for each line of its output.
// Canceling ctx closes the scan's standard input, which stops it.
func (c *Cluster) Usage(ctx context.Context, a Agent, q UsageQuery, update func(nodeview.UsageUpdate)) error {
	argv := append([]string{"node-mounts-agent", "usage", "--claim=" + q.ClaimPath, fmt.Sprint("--ignore-missing=", q.IgnoreMissing), "--"}, q.Parents...)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stdin, keepOpen := io.Pipe()
	defer func() { _ = keepOpen.Close() }()
	lines, stdout := io.Pipe()
	defer func() { _ = lines.Close() }()
	go func() {
		err := c.stream(ctx, a.Namespace, a.Pod, Container, argv, stdin, stdout)
		if err != nil {
			err = agentError(err)
		}
		stdout.CloseWithError(err)
	}()
	// Read until the command has exited, because the next scan on this node may need its lock.
	finished := false
	for decoder := json.NewDecoder(lines); ; {
		var next nodeview.UsageUpdate
		switch err := decoder.Decode(&next); {
		case errors.Is(err, io.EOF) && finished:
			return nil
		case errors.Is(err, io.EOF):
			return errors.New("the agent's output ended before the scan was finished")
		case err != nil:
			return err
		}
		update(next)
		finished = next.Finished
	}
}
