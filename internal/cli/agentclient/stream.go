package agentclient

import (
	"context"
	"encoding/json"
	"errors"
	"io"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// Diff calls change for each changed path in a copy-on-write mount of a Pod on the agent's node. If
// it returns an error, the paths so far are incomplete.
func (c *Cluster) Diff(ctx context.Context, a Agent, podUID, target string, change func(nodeview.Change)) error {
	return stream(ctx, c, a, []string{"node-mounts-agent", "diff", podUID, target}, func(line nodeview.Change) bool {
		if !line.Finished {
			change(line)
		}
		return line.Finished
	})
}

// stream runs a scan in the agent's container, and passes each line of JSON to handle, which
// reports whether it is the scan's last. Canceling ctx closes the scan's standard input.
func stream[T any](ctx context.Context, c *Cluster, a Agent, argv []string, handle func(T) (finished bool)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stdin, keepOpen := io.Pipe()
	defer func() { _ = keepOpen.Close() }()
	lines, stdout := io.Pipe()
	defer func() { _ = lines.Close() }()
	go func() {
		stderr := &LimitedBuffer{Limit: maxStderr, Drop: true}
		in := Executor{Client: c.Client, Config: c.Config}
		err := in.Exec(ctx, ContainerRef{a.Namespace, a.Pod, Container}, argv, Streams{In: stdin, Out: stdout, Err: stderr})
		if err != nil && ctx.Err() == nil { // after a cancellation, stderr may still be written to
			err = execError(err, stderr.String())
		}
		stdout.CloseWithError(err)
	}()
	// Read until the command has exited, because the next scan on this node may need its lock.
	finished := false
	for decoder := json.NewDecoder(lines); ; {
		var next T
		switch err := decoder.Decode(&next); {
		case errors.Is(err, io.EOF) && finished:
			return nil
		case errors.Is(err, io.EOF):
			return errors.New("the agent's output ended before the scan was finished")
		case err != nil:
			return err
		}
		finished = handle(next)
	}
}
