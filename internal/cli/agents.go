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
	responses := agentclient.DescribeAll(ctx, agents, selected, agentclient.DefaultTimeout)
	for _, response := range responses {
		out.nodes[response.Node] = response
	}
	out.warnings = failureWarnings(responses)
	return out
}

// failureWarnings returns one warning for each group of agents that failed in the same way.
func failureWarnings(responses []agentclient.Response) []string {
	groups := map[string][]agentclient.Response{}
	for _, response := range responses {
		if response.Err == nil {
			continue
		}
		failure := response.Err.Error()
		if response.Pod != "" { // each agent's error has the name of its own Pod
			failure = strings.ReplaceAll(failure, response.Pod, "POD")
		}
		groups[failure] = append(groups[failure], response)
	}
	var warnings []string
	for _, failure := range slices.Sorted(maps.Keys(groups)) {
		group := groups[failure]
		var nodes []string
		for _, response := range group {
			nodes = append(nodes, response.Node)
		}
		warnings = append(warnings, fmt.Sprintf("cannot query the agent on %s: %v", strings.Join(nodes, ", "), group[0].Err))
	}
	return warnings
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
	isFetching := m.State == nodeview.StateFetching && m.Progress != nil
	isWaiting := t.State == targetPending || t.Code == string(grant.CodeNotReady)
	if !isFetching || !isWaiting {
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
