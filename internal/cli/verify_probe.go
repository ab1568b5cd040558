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
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/exec"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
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
}

func (p *probeOptions) validate() error {
	switch {
	case !p.enabled && (len(p.nodes) > 0 || p.image != ""):
		return cmdline.Usage(errors.New("--node and --probe-image require --probe"), "")
	case p.timeout <= 0:
		return cmdline.Usage(fmt.Errorf("--probe-timeout must be positive, got %s", p.timeout), "")
	}
	return nil
}

// run probes the nodes and prints each step as it finishes. If interrupted, it cleans up and
// returns the results so far with the context's error.
func (p *probeOptions) run(ctx context.Context, errOut io.Writer, c verify.Cluster, cfg *rest.Config, f verify.Facts) ([]verify.Result, error) {
	probe := verify.NewProbe(f)
	probe.API, probe.Exec, probe.StepTimeout = c.API, probeExecutor{agentclient.Executor{Client: c.API, Config: cfg}}, p.timeout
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
	results := probe.Run(ctx, nodes)
	return results, ctx.Err()
}

// probeExecutor runs the probe's commands.
type probeExecutor struct{ agentclient.Executor }

// maxOutput limits a command's output, of which mountinfo is the longest.
const maxOutput = 8 << 20

// Run implements verify.Executor.
func (c probeExecutor) Run(ctx context.Context, namespace, pod, container string, command ...string) (string, error) {
	out, stderr := &agentclient.LimitedBuffer{Limit: maxOutput}, &agentclient.LimitedBuffer{Limit: maxOutput}
	in := agentclient.ContainerRef{Namespace: namespace, Pod: pod, Container: container}
	err := c.Exec(ctx, in, command, agentclient.Streams{Out: out, Err: stderr})
	var exit exec.CodeExitError
	if errors.As(err, &exit) {
		return out.String(), &verify.ExitError{Status: exit.Code, Stderr: stderr.String()}
	}
	if err != nil {
		return "", fmt.Errorf("run a command in %s/%s: %w", namespace, pod, err)
	}
	return out.String(), nil
}
