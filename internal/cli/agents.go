package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

func (c *clusterFlags) addAgentNamespaceFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&c.agentNamespace, "agent-namespace", "",
		"namespace of the agents; defaults to that of the release that owns the admission policies, or "+nodeview.DefaultReleaseNamespace)
	checkNamespace(cmd, "agent-namespace")
}

// withAgentsHint adds agentsHint to an error that is about a missing permission.
func (c *clusterFlags) withAgentsHint(err error) error {
	if !apierrors.IsForbidden(err) && !errors.Is(err, agentclient.ErrForbidden) {
		return err
	}
	return cmdline.WithHint(err, c.agentsHint())
}

// agentsHint names the RBAC permissions needed to query the agents.
func (c *clusterFlags) agentsHint() string {
	if c.agentNamespace == "" {
		return "querying the agents requires list on pods and create on pods/exec in their namespace, which --agent-namespace names"
	}
	return "querying the agents requires list on pods and create on pods/exec in namespace " + c.agentNamespace
}

// agentViews holds the result of querying the agents.
type agentViews struct {
	// nodes maps a node's name to its agent's response.
	nodes map[string]agentclient.Response
	// warnings has one line for each reason why a view is missing.
	warnings []string
	// forbidden is set if the user may not list the agents.
	forbidden bool
}

// queryAgents fetches the view of the agent on each of the given nodes.
func queryAgents(ctx context.Context, agents agentclient.Interface, nodes []string) agentViews {
	out := agentViews{nodes: map[string]agentclient.Response{}}
	found, err := agents.List(ctx)
	if err == nil && len(found) == 0 {
		err = errors.New("no agents found (" + agentclient.Selector + "): set their namespace with --agent-namespace")
	}
	if err != nil {
		out.warnings = []string{fmt.Sprintf("cannot query the agents: %v", err)}
		out.forbidden = apierrors.IsForbidden(err)
		return out
	}
	var selected []agentclient.Agent
	for _, name := range nodes {
		agent := agentclient.Agent{Node: name, Reason: "no agent found"}
		if i := slices.IndexFunc(found, func(a agentclient.Agent) bool { return a.Node == name }); i >= 0 {
			agent = found[i]
		}
		selected = append(selected, agent)
	}
	failures := map[string][]agentclient.Response{}
	for _, a := range agentclient.DescribeAll(ctx, agents, selected, agentclient.DefaultTimeout) {
		out.nodes[a.Node] = a
		if a.Err != nil {
			// Mask the Pod name, so that nodes with the same failure share one warning.
			key := strings.ReplaceAll(a.Err.Error(), cmp.Or(a.Pod, "POD"), "POD")
			failures[key] = append(failures[key], a)
		}
	}
	for _, w := range slices.Sorted(maps.Keys(failures)) {
		var names []string
		for _, a := range failures[w] {
			names = append(names, a.Node)
		}
		// Show the first node's error for the whole group.
		out.warnings = append(out.warnings, fmt.Sprintf("cannot query the agent on %s: %v", strings.Join(names, ", "), failures[w][0].Err))
	}
	return out
}

// mergeInto adds the agent's view of the Pod to sum. It does nothing if that agent was not queried
// or did not respond.
func (s agentViews) mergeInto(sum *podSummary) {
	response, queried := s.nodes[sum.Node]
	if !queried || response.Err != nil {
		return
	}
	var view nodeview.Pod // stays empty if the agent has no state for the Pod
	if i := slices.IndexFunc(response.View.Pods, func(p nodeview.Pod) bool { return p.UID == sum.UID }); i >= 0 {
		view = response.View.Pods[i]
	}
	sum.Published, sum.Leaked = &view.Published, &view.Leaked
	for _, m := range view.Mounts {
		if i := slices.IndexFunc(sum.Targets, func(t targetSummary) bool { return t.Target == m.Target }); i >= 0 {
			sum.Targets[i].Flags, sum.Targets[i].Holder, sum.Targets[i].Digest = m.Flags, m.Holder, m.Digest
			sum.Targets[i].setFetchProgress(m)
		}
	}
	for _, h := range view.Held {
		i := slices.IndexFunc(sum.Targets, func(t targetSummary) bool { return t.Target == h.Target && t.Code == string(grant.CodeHeld) })
		switch {
		case i < 0: // a terminating Pod's status does not list it
			sum.Targets = append(sum.Targets, targetSummary{Target: h.Target, State: targetHeld, Reason: h.Reason})
			sum.Held++
		case sum.Targets[i].Reason == "":
			sum.Targets[i].Reason = h.Reason
		}
	}
	slices.SortStableFunc(sum.Targets, func(a, b targetSummary) int { return strings.Compare(a.Target, b.Target) })
}

// setFetchProgress shows the progress of a running fetch. The status only reports NOT_READY.
func (t *targetSummary) setFetchProgress(m nodeview.Mount) {
	if m.State != nodeview.StateFetching || m.Progress == nil || t.State != targetPending && t.Code != string(grant.CodeNotReady) {
		return
	}
	t.State = targetFetching
	t.Reason = fmt.Sprintf("%s, %s so far", cmp.Or(m.Progress.Phase, "starting"), cmdline.FormatBytes(m.Progress.Bytes))
}

// nodesOf returns the sorted names of the Pods' nodes.
func nodesOf(pods []podSummary) []string {
	names := map[string]bool{}
	for _, p := range pods {
		if p.Node != "" {
			names[p.Node] = true
		}
	}
	return slices.Sorted(maps.Keys(names))
}
