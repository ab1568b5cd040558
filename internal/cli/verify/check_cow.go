package verify

import (
	"fmt"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// copyOnWriteChecks cover the optional mode cow and its snapshots.
func copyOnWriteChecks() []Check {
	return []Check{
		{
			Name:     "Copy-on-write mounts",
			Impact:   "The node cannot create copy-on-write mounts (fail), or has less than 10% of its budget for them left (warn).",
			Remedy:   "Fix the problem that the agent reports: the kernel needs overlayfs, ext4 and loop devices.",
			evaluate: checkCopyOnWrite,
		},
		{
			Name:     "Snapshot controller",
			Impact:   "Snapshots are neither taken nor deleted. Existing ones can still be forked.",
			Remedy:   "Find out why the controller is not ready: run `kubectl describe` and `kubectl logs` on the Pod with the label " + agentclient.SnapshotControllerLabel + ".",
			evaluate: checkSnapshotController,
		},
	}
}

func checkCopyOnWrite(f Facts) []Result {
	return perNode(f, func(n nodeview.Node) Result {
		cow := n.CopyOnWrite
		switch {
		case cow == nil:
			return Result{Status: Skip, Detail: grant.CopyOnWriteValue + " is off"}
		case cow.Problem != "":
			return Result{Status: Fail, Detail: cow.Problem}
		}
		r := Result{Status: OK, Detail: fmt.Sprintf("%s of %s reserved", cmdline.FormatBytes(cow.Used), cmdline.FormatBytes(cow.Budget))}
		if cow.Budget-cow.Used <= cow.Budget/10 {
			r.Status, r.Hint = Warn, "Revoke copy-on-write mounts on that node, grant smaller sizes, or free space on its disk: docs/tasks/manage-capacity.md."
		}
		return r
	})
}

func checkSnapshotController(f Facts) []Result {
	return checkOptionalDeployments(f.SnapshotControllers, "snapshot controller", "there is no claim, or "+grant.CopyOnWriteValue+" or controller.enabled is off")
}
