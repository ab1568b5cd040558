package verify

import (
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

func checkEveryNodeQueried(f Facts) []Result {
	if f.Responses.Err != nil {
		return single(Fail, "the agents could not be queried: "+oneLine(f.Responses.Err))
	}
	queried := map[string]bool{}
	var all []Result
	for _, a := range f.Responses.Value {
		if a.View != nil || a.noGateway() {
			queried[a.Node] = true // an agent without a gateway has still responded
			continue
		}
		all = append(all, Result{Node: a.Node, Status: Fail, Detail: "could not be queried: " + oneLine(a.Err)})
	}
	if f.Nodes.Err != nil {
		return append(all, checkAgentCount(f, len(queried)))
	}
	excluded := 0
	for _, n := range f.Nodes.Value {
		known := queried[n.Name] || slices.ContainsFunc(f.Responses.Value, func(a AgentResponse) bool { return a.Node == n.Name })
		pods := countPodsOnNode(f, n.Name)
		switch covered := f.covers(&n); {
		case known:
		case pods > 0:
			all = append(all, Result{Node: n.Name, Status: Fail, Detail: "no agent runs there, and " + cmdline.Plural(pods, "gateway Pod waits", "gateway Pods wait") + " for one"})
		case n.Spec.Unschedulable: // no runtime will be scheduled there
		case covered:
			all = append(all, Result{Node: n.Name, Status: Fail, Detail: "no agent runs there"})
		default:
			excluded++
		}
	}
	if len(all) > 0 {
		return all
	}
	if len(queried) == 0 {
		return single(Fail, "no agent was found")
	}
	detail := cmdline.Plural(len(queried), "node", "nodes")
	if excluded > 0 {
		detail += "; " + cmdline.Plural(excluded, "other", "others") + " excluded by the DaemonSet's scheduling rules"
	}
	return single(OK, detail)
}

// checkAgentCount compares the number of responses with the DaemonSets' status. It is the fallback
// for a user who may not list nodes.
func checkAgentCount(f Facts, queried int) Result {
	desired := 0
	for _, ds := range f.DaemonSets.Value {
		desired += int(ds.Status.DesiredNumberScheduled)
	}
	r := Result{Status: OK, Detail: fmt.Sprintf("%d of %d desired agents (the nodes could not be listed)", queried, desired)}
	if queried < desired || queried == 0 {
		r.Status = Fail
	}
	return r
}

func countPodsOnNode(f Facts, node string) int {
	n := 0
	for _, p := range f.Pods.Value {
		if p.Spec.NodeName == node {
			n++
		}
	}
	return n
}

// covers reports whether an agent DaemonSet should have a Pod on the node.
func (f Facts) covers(n *corev1.Node) bool {
	return slices.ContainsFunc(f.DaemonSets.Value, func(ds appsv1.DaemonSet) bool { return agentclient.Covers(ds.Spec.Template.Spec, n) })
}
