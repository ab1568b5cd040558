package verify

import (
	"cmp"
	"fmt"
	"slices"

	"k8s.io/apimachinery/pkg/util/version"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// processKinds returns the kinds on a node whose filesystem is served by a process.
func processKinds(n nodeview.Node) []grant.Kind {
	var kinds []grant.Kind
	for _, k := range grant.Kinds() {
		if k.Delivery == grant.DeliveryProcess && slices.Contains(n.Serves, k.Kind) {
			kinds = append(kinds, k.Kind)
		}
	}
	return kinds
}

func checkSupervisor(f Facts) []Result {
	return perNode(f, func(n nodeview.Node) Result {
		kinds := processKinds(n)
		switch {
		case len(kinds) == 0:
			return Result{Status: Skip, Detail: "no enabled kind needs a supervisor"}
		case n.Supervisor == nil:
			return Result{Status: Fail, Detail: fmt.Sprintf("the agent serves %s but reports no supervisor", kinds[0])}
		case !n.Supervisor.Reachable:
			return Result{Status: Fail, Detail: cmp.Or(n.Supervisor.Reason, "the agent gives no reason")}
		}
		return Result{Status: OK, Detail: "runs " + cmdline.Plural(n.Supervisor.Children, "process", "processes")}
	})
}

func checkSupervisorVersion(f Facts) []Result {
	return perNode(f, func(n nodeview.Node) Result {
		k := n.Supervisor
		if k == nil || !k.Reachable {
			return Result{Status: Skip, Detail: "no supervisor is reachable"}
		}
		both := fmt.Sprintf("supervisor %s, agent %s", cmp.Or(k.Version, "unknown"), cmp.Or(n.Version, "unknown"))
		if k.Version == n.Version {
			return Result{Status: OK, Detail: both}
		}
		supervisor, err := version.ParseSemantic(k.Version)
		agent, agentErr := version.ParseSemantic(n.Version)
		switch {
		case err != nil || agentErr != nil:
			return Result{Status: Skip, Detail: both + ": the versions cannot be compared"}
		case supervisor.LessThan(agent):
			return Result{Status: Warn, Detail: both}
		}
		return Result{Status: OK, Detail: both}
	})
}
