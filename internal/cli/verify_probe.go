package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/progress"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// defaultProbeTimeout applies to each step, and allows for an image pull.
const defaultProbeTimeout = 2 * time.Minute

// probeOptions holds --probe and its related flags.
type probeOptions struct {
	enabled bool
	nodes   []string
	image   string
	timeout time.Duration
}

func (p *probeOptions) addFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.BoolVar(&p.enabled, "probe", false, "test each node: create a Pod, grant it a directory, use it, and clean up")
	f.StringSliceVar(&p.nodes, "node", nil, "probe only these nodes")
	f.StringVar(&p.image, "probe-image", "", "image of the probe's Pod, with sh, cat and ls; defaults to the agent's image")
	f.DurationVar(&p.timeout, "probe-timeout", defaultProbeTimeout, "how long one step of the probe may take")
	checkDuration(cmd, "probe-timeout", time.Millisecond, forever)
}

// run probes the nodes and prints each step as it finishes. If interrupted, it cleans up and
// returns the results so far with the context's error.
func (p *probeOptions) run(ctx context.Context, errOut io.Writer, c *agentclient.Cluster, f verify.Facts) ([]verify.Result, error) {
	probe := verify.NewProbe(f)
	probe.API, probe.Exec, probe.StepTimeout = c.Client, c, p.timeout
	if p.image != "" {
		probe.Image, probe.PullPolicy = p.image, ""
	}
	nodes := verify.ProbeNodes(f)
	if len(p.nodes) > 0 {
		nodes = slices.Compact(slices.Sorted(slices.Values(p.nodes)))
	}
	switch {
	case len(nodes) == 0:
		return nil, cmdline.WithHint(errors.New("there is no node to probe: no agent was found"), "select one with --node")
	case probe.Image == "":
		return nil, cmdline.WithHint(errors.New("there is no image for the probe's Pod: no agent was found"), "select one with --probe-image")
	}
	for _, node := range nodes {
		if err := verify.CanProbe(f, node); err != nil {
			return nil, err
		}
	}
	probe.OnResult = func(r verify.Result) {
		fmt.Fprintln(errOut, cmdline.Sanitize(fmt.Sprintf("%s: %s: %s (%s)", r.Node, r.Check, r.Status, r.Detail)))
	}
	fmt.Fprintf(errOut, "Probing %s in namespace %s.\n", strings.Join(nodes, ", "), probe.Namespace)
	progress.From(ctx).Show("probing " + cmdline.Plural(len(nodes), "node", "nodes"))
	results := probe.Run(ctx, nodes)
	return results, ctx.Err()
}
