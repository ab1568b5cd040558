package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// diffOptions holds the flags of the diff command.
type diffOptions struct {
	cluster clusterFlags
	agents  agentFlags
	format  outputFormat
	all     bool
}

// diffReport is the output of the diff command as JSON or YAML.
type diffReport struct {
	Changes []pathChange `json:"changes"`
	// Hidden is the number of paths beneath .git/ that Changes omits.
	Hidden int `json:"hidden"`
}

type pathChange struct {
	Type nodeview.ChangeType `json:"type"`
	Path string              `json:"path"`
	// RawPath is set if the path is not UTF-8, which a JSON string cannot represent.
	RawPath []byte `json:"path_base64,omitempty"`
}

func newDiff() *cobra.Command {
	var d diffOptions
	cmd := &cobra.Command{
		Use:   "diff POD TARGET",
		Short: "List the changed paths in a copy-on-write mount",
		Long: `diff lists the paths that were added (A), modified (M) or deleted (D) in a mount with the
mode cow, compared with its base and snapshot. A directory ends with a slash, and the
content of a deleted one is not listed. Names with special characters are quoted.

It queries the agent on the Pod's node, which requires create on pods/exec in the agents'
namespace. The exit status is 0 whether or not there are changes.`,
		Example: `  node-mounts diff sandbox app
  node-mounts diff sandbox app --all -o json`,
		Args: argsBetween(2, 2, "a POD and a TARGET"),
		RunE: func(cmd *cobra.Command, args []string) error { return d.run(cmd, args[0], args[1]) },
	}
	cmd.Flags().BoolVar(&d.all, "all", false, "also list the paths beneath .git/ of a repository")
	d.cluster.addFlags(cmd)
	d.agents.addFlags(cmd)
	d.format.addFlag(cmd, formatText, formatJSON, formatYAML)
	cmd.ValidArgsFunction = d.cluster.completeCopyOnWriteTarget()
	return cmd
}

func (d *diffOptions) run(cmd *cobra.Command, arg, target string) error {
	if err := d.agents.validate(); err != nil {
		return err
	}
	s, pod, err := d.cluster.connectToPod(arg)
	if err != nil {
		return err
	}
	ctx, out := cmd.Context(), cmd.OutOrStdout()
	p, err := s.getPod(ctx, pod)
	if err != nil {
		return err
	}
	m, err := client.CopyOnWriteMount(p.Annotations[s.names.Mounts], target)
	if err != nil {
		return s.withTargetHint(pod, err)
	}
	agents := &agentclient.Cluster{Client: s.client, Config: s.config, Namespace: d.agents.namespace}
	agent, err := d.findAgent(ctx, agents, p.Spec.NodeName)
	if err != nil {
		return err
	}
	report := diffReport{Changes: []pathChange{}}
	err = agents.Diff(ctx, agent, string(p.UID), target, func(c nodeview.Change) {
		rest, inGit := bytes.CutPrefix(c.Path, []byte(".git/"))
		switch {
		case inGit && len(rest) > 0 && m.Kind == grant.KindGit && !d.all:
			report.Hidden++
		case d.format.structured():
			report.add(c)
		default:
			fmt.Fprintf(out, "%s\t%s\n", cmdline.Sanitize(string(c.Type)), quotePath(string(c.Path)))
		}
	})
	switch {
	case errors.Is(err, agentclient.ErrForbidden):
		return cmdline.WithHint(err, d.agents.permissionHint())
	case err != nil:
		return cmdline.WithHint(fmt.Errorf("list the changes in %s: %w", target, err), "`node-mounts status "+s.podArgs(pod)+"` shows whether it is mounted")
	}
	return report.finish(out, cmd.ErrOrStderr(), d.format)
}

func (d *diffOptions) findAgent(ctx context.Context, agents agentclient.Interface, node string) (agentclient.Agent, error) {
	if node == "" {
		return agentclient.Agent{}, errors.New("the Pod is not scheduled yet, so nothing is mounted")
	}
	found, err := agents.List(ctx)
	if err != nil {
		return agentclient.Agent{}, d.agents.withPermissionHint(err)
	}
	i := slices.IndexFunc(found, func(a agentclient.Agent) bool { return a.Node == node })
	if i < 0 {
		return agentclient.Agent{}, cmdline.WithHint(fmt.Errorf("no agent found on the node %s", node),
			"check --agent-namespace: `node-mounts status --nodes` lists the agents")
	}
	return found[i], nil
}

func (r *diffReport) add(c nodeview.Change) {
	change := pathChange{Type: c.Type, Path: string(c.Path)}
	if !utf8.Valid(c.Path) {
		change.RawPath = c.Path
	}
	r.Changes = append(r.Changes, change)
}

// finish writes the document, or the note that follows the lines of text.
func (r *diffReport) finish(out, errOut io.Writer, format outputFormat) error {
	if format.structured() {
		return writeDocument(out, format, r)
	}
	if r.Hidden > 0 {
		fmt.Fprintf(errOut, "%s beneath .git/ not shown; --all lists everything\n", cmdline.Plural(r.Hidden, "changed path", "changed paths"))
	}
	return nil
}

// quotePath quotes a path that has a quote, a backslash or anything unprintable. The tenant chooses
// it, and must not be able to forge lines or control the terminal.
func quotePath(path string) string {
	if quoted := strconv.Quote(path); quoted != `"`+path+`"` {
		return quoted
	}
	return path
}
