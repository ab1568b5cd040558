package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/nodeview"
)

// agentFlags is whether and where agents are asked what they see.
type agentFlags struct {
	namespace string
	disabled  bool
}

// addFlags adds the flags to a command.
func (a *agentFlags) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&a.namespace, "agent-namespace", "", agentNamespaceUsage)
}

const agentNamespaceUsage = "namespace of the agents; without it that of the release that owns the admission policies, or " + nodeview.DefaultReleaseNamespace

// validate looks at the flags alone.
func (a *agentFlags) validate() error { return checkNamespace("--agent-namespace", a.namespace) }

// withPermissionHint says, where the agents may not be listed, what would be allowed more often.
func (a *agentFlags) withPermissionHint(err error) error {
	if !apierrors.IsForbidden(err) {
		return err
	}
	return cmdline.WithHint(err, a.permissionHint())
}

// permissionHint are those that asking the agents needs.
func (a *agentFlags) permissionHint() string {
	if a.namespace == "" {
		return "to ask the agents needs list on pods and create on pods/exec in their namespace: --agent-namespace names it"
	}
	return "to ask the agents needs list on pods and create on pods/exec in namespace " + a.namespace
}

// addNoAgentsFlag adds --no-agents.
func (a *agentFlags) addNoAgentsFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&a.disabled, "no-agents", false, "do not ask the agents: what only they know is shown as -")
}

// agents are the cluster's in a namespace; "" is where agentclient.Namespaces finds them.
func (s *session) agents(namespace string) agentclient.Interface {
	return &agentclient.Cluster{Client: s.client, Config: s.config, Namespace: namespace}
}

// agentViews is what the agents see.
type agentViews struct {
	// nodes are the answers, by the node's name.
	nodes map[string]agentclient.Response
	// warnings says what could not be seen, and why: a line each.
	warnings []string
	// forbidden: the agents may not be listed.
	forbidden bool
}

// queryAgents asks the agents of the nodes.
func queryAgents(ctx context.Context, agents agentclient.Interface, nodes []string) agentViews {
	out := agentViews{nodes: map[string]agentclient.Response{}}
	found, err := agents.List(ctx)
	if err == nil && len(found.Agents) == 0 {
		err = errors.New("no agents are found (" + agentclient.Selector + "): --agent-namespace names their namespace")
	}
	if err != nil {
		out.warnings = []string{fmt.Sprintf("the agents were not asked: %v", err)}
		out.forbidden = apierrors.IsForbidden(err)
		return out
	}
	var wanted []agentclient.Agent
	for _, name := range nodes {
		agent := agentclient.Agent{Node: name, Reason: "none is found"}
		if i := slices.IndexFunc(found.Agents, func(a agentclient.Agent) bool { return a.Node == name }); i >= 0 {
			agent = found.Agents[i]
		}
		wanted = append(wanted, agent)
	}
	why := map[string][]agentclient.Response{}
	for _, a := range agentclient.DescribeAll(ctx, agents, wanted, agentclient.DefaultTimeout) {
		out.nodes[a.Node] = a
		if a.Err != nil {
			// Without what differs from one node to the next: many that fail alike are one line.
			alike := strings.ReplaceAll(a.Err.Error(), cmp.Or(a.Pod, "POD"), "POD")
			why[alike] = append(why[alike], a)
		}
	}
	for _, w := range slices.Sorted(maps.Keys(why)) {
		var names []string
		for _, a := range why[w] {
			names = append(names, a.Node)
		}
		// One of those that fail alike speaks for all, under its own name.
		out.warnings = append(out.warnings, fmt.Sprintf("not known of %s: %v", strings.Join(names, ", "), why[w][0].Err))
	}
	return out
}

// mergeInto puts what the Pod's agent sees into the summary. Nothing is added where it was
// not asked or did not answer.
func (s agentViews) mergeInto(sum *podSummary) {
	answer, asked := s.nodes[sum.Node]
	if !asked || answer.Err != nil {
		return
	}
	var seen nodeview.Pod // stays empty where nothing of it is on its node
	if i := slices.IndexFunc(answer.View.Pods, func(p nodeview.Pod) bool { return p.UID == sum.UID }); i >= 0 {
		seen = answer.View.Pods[i]
	}
	sum.Published, sum.Leaked = &seen.Published, &seen.Leaked
	for _, m := range seen.Mounts {
		if i := slices.IndexFunc(sum.Targets, func(t targetSummary) bool { return t.Target == m.Target }); i >= 0 {
			sum.Targets[i].Flags = m.Flags
			sum.Targets[i].setFetchProgress(m)
		}
	}
	for _, h := range seen.Held {
		i := slices.IndexFunc(sum.Targets, func(t targetSummary) bool { return t.Target == h.Target && t.Code == string(grant.CodeHeld) })
		switch {
		case i < 0: // the Pod is on its way out and has got no answer about it
			sum.Targets = append(sum.Targets, targetSummary{Target: h.Target, State: targetHeld, Reason: h.Reason})
			sum.Held++
		case sum.Targets[i].Reason == "":
			sum.Targets[i].Reason = h.Reason
		}
	}
	slices.SortStableFunc(sum.Targets, func(a, b targetSummary) int { return strings.Compare(a.Target, b.Target) })
}

// setFetchProgress adds how far content has come that is being made: the answer, where there is
// one already, says "not yet" and no more.
func (t *targetSummary) setFetchProgress(m nodeview.Mount) {
	if m.State != nodeview.StateFetching || m.Progress == nil || t.State != targetPending && t.Code != string(grant.CodeNotReady) {
		return
	}
	t.State = targetFetching
	t.Reason = fmt.Sprintf("%s, %s so far", cmp.Or(m.Progress.Phase, "beginning"), formatBytes(m.Progress.Bytes))
}

// formatBytes is a size for people.
func formatBytes(n int64) string {
	const ki = 1 << 10
	unit, size := "B", float64(n)
	for _, next := range []string{"KiB", "MiB", "GiB"} {
		if size < ki {
			break
		}
		unit, size = next, size/ki
	}
	return strconv.FormatFloat(math.Round(10*size)/10, 'f', -1, 64) + " " + unit
}

// nodesOf are the nodes that the Pods are on.
func nodesOf(pods []podSummary) []string {
	names := map[string]bool{}
	for _, p := range pods {
		if p.Node != "" {
			names[p.Node] = true
		}
	}
	return slices.Sorted(maps.Keys(names))
}
