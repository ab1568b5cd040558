package agentcmd

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// capacityInterval is how often the capacity metrics are updated.
const capacityInterval = 30 * time.Second

func parseClaimNames(to *[]string, v string) error {
	if err := parseLabels(to, v); err != nil {
		return err
	}
	if slices.Contains(*to, nodeview.DefaultClaim) {
		return fmt.Errorf("the name %s is reserved for the first claim", nodeview.DefaultClaim)
	}
	return nil
}

// extraClaimsDir returns the directory with the extra claims' mount points, or "" if there are none.
func (s settings) extraClaimsDir() string {
	if len(s.extraClaims) == 0 {
		return ""
	}
	return nodeview.ExtraClaimsDir(s.sharedRoot)
}

// exportCapacity updates the capacity metrics until ctx is canceled. A scrape only reads the last
// result, so it never waits for storage.
func (n *node) exportCapacity(ctx context.Context, r *telemetry.Recorder) {
	for {
		r.SetClaims(n.gateway.Claims(ctx))
		select {
		case <-ctx.Done():
			return
		case <-time.After(capacityInterval):
		}
	}
}
