package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// homeParents are the directories of each claim in which usage looks for home folders by default.
func homeParents() []string {
	return []string{"home/users", "home/teams", "home/organizations", "users", "teams", "organizations"}
}

// usageOptions holds the flags of the usage command.
type usageOptions struct {
	clusterFlags
	node   string
	format outputFormat
}

// usageReport is the output of the usage command.
type usageReport struct {
	Node    string                 `json:"node"` // whose agent measured
	Folders []nodeview.FolderUsage `json:"folders"`
	Claims  []claimUsage           `json:"claims"`
}

// claimUsage is the capacity of a claim.
type claimUsage struct {
	Name   string            `json:"name"`
	Bytes  nodeview.Capacity `json:"bytes,omitzero"`
	Inodes nodeview.Capacity `json:"inodes,omitzero"`
	Error  string            `json:"error,omitempty"` // why its folders are missing from the report
}

func newUsage() *cobra.Command {
	var u usageOptions
	cmd := &cobra.Command{
		Use:   "usage [DIRECTORY...]",
		Short: "List the size of each home folder, and the free space of each claim",
		Long: `usage lists the disk usage of each home folder, largest first. By default these are the
subdirectories of home/users, home/teams, home/organizations, users, teams and
organizations on every claim. To list other subdirectories, name their parents like the
source of a grant; "." is the root of the first claim.

One agent reads the metadata of every file, so this takes as long as du and loads the
file server. It follows no symbolic links. A file with several hard links counts once,
divided among them. Progress goes to standard error, and Ctrl-C stops the scan.

A folder with unreadable parts is marked, and its size is a lower bound. If a claim
cannot be measured, the others are listed and the exit status is 1.`,
		Example: `  node-mounts usage | head -20
  node-mounts usage datasets shard-2/projects
  node-mounts usage home/users/ada          # what is large in one home folder
  node-mounts usage -o json`,
		Args: argsBetween(0, -1, ""),
		RunE: u.run,
	}
	u.addServerFlags(cmd)
	u.addAgentNamespaceFlag(cmd)
	cmd.Flags().StringVar(&u.node, "node", "", "node whose agent measures; defaults to the first that is ready")
	u.format.addFlag(cmd, formatTable, formatJSON, formatYAML)
	return cmd
}

func (u *usageOptions) run(cmd *cobra.Command, args []string) error {
	parents, err := cleanParents(args)
	if err != nil {
		return err
	}
	s, err := u.connect()
	if err != nil {
		return err
	}
	ctx, agents := cmd.Context(), s.agents
	agent, err := u.selectAgent(ctx, agents)
	if err != nil {
		return err
	}
	report := usageReport{Node: agent.Node, Folders: []nodeview.FolderUsage{}}
	var errs cmdline.ErrorList
	for _, claim := range agent.View.Facts.Claims() {
		row := claimUsage{Name: claim.DisplayName(), Bytes: claim.Bytes, Inodes: claim.Inodes}
		folders, err := measureClaim(ctx, agents, agent, claim, parents, cmd.ErrOrStderr())
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			row.Error = err.Error()
			errs = append(errs, cmdline.WithHint(fmt.Errorf("the claim %s was not measured on %s: %w", row.Name, agent.Node, err),
				"check the directories' names, or try another agent with --node; `node-mounts verify` checks the claims"))
		}
		report.Folders, report.Claims = append(report.Folders, folders...), append(report.Claims, row)
	}
	slices.SortFunc(report.Folders, func(a, b nodeview.FolderUsage) int {
		return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), strings.Compare(a.Source, b.Source))
	})
	if err := report.write(cmd.OutOrStdout(), cmd.ErrOrStderr(), u.format); err != nil || len(errs) == 0 {
		return err
	}
	return errs
}

// cleanParents returns the arguments as clean relative paths, without duplicates.
func cleanParents(args []string) ([]string, error) {
	var parents []string
	for _, arg := range args {
		if arg == "" || slices.Contains(strings.Split(arg, "/"), "..") {
			return nil, cmdline.Usage(fmt.Errorf("invalid directory %.80q", arg), `name it like the source of a grant, such as home/users, without ".."`)
		}
		parents = append(parents, path.Join(".", arg))
	}
	slices.Sort(parents)
	return slices.Compact(parents), nil
}

// selectAgent returns the agent that measures, with its view. It has at least one claim.
func (u *usageOptions) selectAgent(ctx context.Context, agents agentclient.Interface) (none agentclient.Response, err error) {
	found, err := agents.List(ctx)
	if err != nil {
		return none, u.withAgentsHint(err)
	}
	candidates := slices.DeleteFunc(found, func(a agentclient.Agent) bool { return u.node != "" && a.Node != u.node })
	if len(candidates) == 0 {
		return none, cmdline.WithHint(errors.New("no agent found"), "check --node and --agent-namespace: `node-mounts status --nodes` lists the agents")
	}
	// No agent is ready if one claim hangs, but the other claims can still be measured.
	i := max(0, slices.IndexFunc(candidates, func(a agentclient.Agent) bool { return a.Ready }))
	agent := agentclient.DescribeAll(ctx, agents, candidates[i:i+1], agentclient.DefaultTimeout)[0]
	switch {
	case errors.Is(agent.Err, agentclient.ErrForbidden):
		return none, u.withAgentsHint(agent.Err)
	case agent.Err != nil:
		return none, cmdline.WithHint(fmt.Errorf("cannot query the agent on %s: %w", agent.Node, agent.Err), "try another agent with --node")
	case len(agent.View.Facts.Claims()) == 0:
		return none, cmdline.WithHint(errors.New("the agents have no shared claim"), "the Helm value sharedClaim.name adds one")
	}
	return agent, nil
}

// measureClaim measures the subdirectories of those parents that are on the claim, or its home
// folders if there are no parents.
func measureClaim(ctx context.Context, agents *agentclient.Cluster, agent agentclient.Response, claim nodeview.Claim, parents []string, errOut io.Writer) ([]nodeview.FolderUsage, error) {
	var extra []string
	for _, c := range agent.View.Facts.ExtraClaims {
		extra = append(extra, c.Name)
	}
	query := agentclient.UsageQuery{ClaimPath: claim.Path, IgnoreMissing: len(parents) == 0}
	if len(parents) == 0 {
		query.Parents = homeParents()
	}
	for _, parent := range parents {
		if name, rel := nodeview.SplitSource(parent, extra); name == claim.Name {
			query.Parents = append(query.Parents, cmp.Or(rel, "."))
		}
	}
	switch {
	case len(query.Parents) == 0:
		return nil, nil
	case claim.Problem() != "":
		return nil, errors.New("it " + claim.Problem())
	}
	progress := newProgressBar(errOut, "claim", claim.DisplayName())
	defer progress.clear()
	var folders []nodeview.FolderUsage
	err := agents.Usage(ctx, agent.Agent, query, func(update nodeview.UsageUpdate) {
		if f := update.Folder; f != nil {
			f.Source = path.Join(claim.Name, f.Source)
			folders = append(folders, *f)
		}
		progress.showUsage(update)
	})
	if err != nil {
		return nil, err
	}
	return folders, nil
}
