package agentclient

import (
	"context"
	"fmt"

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
	return stream(ctx, c, a, argv, func(line nodeview.UsageUpdate) bool {
		update(line)
		return line.Finished
	})
}
