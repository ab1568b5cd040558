package verify

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/version"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// perNode evaluates each agent's view of its node, the document that it serves at /gateway. It
// skips nodes without a view, which checkEveryNodeQueried reports.
func perNode(f Facts, evaluate func(nodeview.Node) Result) []Result {
	if len(f.Responses.Value) == 0 {
		return single(Skip, "no agent was queried")
	}
	var all []Result
	for _, a := range f.Responses.Value {
		r := Result{Status: Skip, Detail: "no response: see \"Every node queried\""}
		switch {
		case a.View != nil:
			r = evaluate(*a.View)
		case noGateway(a):
			r.Detail = "the agent serves no gateway"
		}
		r.Node = a.Node
		all = append(all, r)
	}
	return all
}

func checkPropagation(f Facts) []Result {
	return perNode(f, func(n nodeview.Node) Result {
		kubelet, root := n.Facts.KubeletPropagation, n.Facts.RootPropagation
		var problems []string
		for _, p := range []struct {
			dir         string
			propagation nodeview.Propagation
		}{{"kubelet's directory " + n.KubeletDir, kubelet}, {"the agent's root " + n.Root, root}} {
			if p.propagation != nodeview.Shared {
				problems = append(problems, fmt.Sprintf("%s is %s", p.dir, cmp.Or(string(p.propagation), string(nodeview.Unknown))))
			}
		}
		if len(problems) > 0 {
			return Result{Status: Fail, Detail: strings.Join(problems, ", ")}
		}
		return Result{Status: OK, Detail: string(kubelet)}
	})
}

func checkKernel(f Facts) []Result {
	return perNode(f, func(n nodeview.Node) Result {
		if !n.Facts.MountSetattr {
			return Result{Status: Fail, Detail: n.Facts.Kernel + " has no mount_setattr"}
		}
		return Result{Status: OK, Detail: n.Facts.Kernel}
	})
}

func checkGatewayEnabled(f Facts) []Result {
	if !f.config().Gateway.Enabled {
		return single(Fail, gatewayDisabled)
	}
	all := perNode(f, func(n nodeview.Node) Result {
		if !n.Ready {
			return Result{Status: Fail, Detail: "not ready: " + cmp.Or(n.Reason, "the agent gives no reason")}
		}
		return Result{Status: OK, Detail: "serving /gateway"}
	})
	for i, a := range f.Responses.Value {
		if noGateway(a) {
			all[i].Status, all[i].Detail = Fail, "the agent is running but does not serve /gateway: "+oneLine(a.Err)
		}
	}
	return all
}

func checkLeakedMounts(f Facts) []Result {
	return perNode(f, func(n nodeview.Node) Result {
		r := Result{Status: OK, Detail: cmdline.Plural(n.Leaked, "mount", "mounts") + " would not unmount"}
		var pods []string
		held := 0
		for _, p := range n.Pods {
			held += len(p.Held)
			count := p.Leaked
			if n.Leaked == 0 {
				count = len(p.Held)
			}
			if count > 0 {
				pods = append(pods, fmt.Sprintf("%s: %d", podName(p), count))
			}
		}
		switch {
		case n.Leaked > 0:
			r.Status = Fail
		case held > 0: // released when the processes that hold them exit
			r.Status, r.Detail = Warn, cmdline.Plural(held, "revoked mount is", "revoked mounts are")+" still in use"
			r.Hint = "`node-mounts status POD` shows the process: stop it, or delete the Pod."
		}
		if len(pods) > 0 {
			r.Detail += " (" + joinFirst(pods, ", ") + ")"
		}
		return r
	})
}

func podName(p nodeview.Pod) string {
	if p.Name == "" {
		return p.UID
	}
	return p.Namespace + "/" + p.Name
}

// checkNodeReports has one result for each node, with all its problems.
func checkNodeReports(f Facts) []Result {
	return perNode(f, func(n nodeview.Node) Result {
		problems := nodeProblems(n)
		var details, hints []string
		for _, p := range problems {
			details = append(details, p.Detail)
			hints = append(hints, p.Hint)
		}
		return Result{Status: Worst(problems), Detail: cmp.Or(strings.Join(details, "; "), "none"), Hint: strings.Join(hints, " ")}
	})
}

// nodeProblems returns the problems that leave an agent ready.
func nodeProblems(n nodeview.Node) (all []Result) {
	add := func(status Status, detail, hint string) {
		all = append(all, Result{Status: status, Detail: detail, Hint: hint})
	}
	switch s := n.Supervisor; {
	case s == nil:
	case !s.Reachable:
		add(Fail, "the supervisor is unreachable: "+s.Reason, "Buckets and bridges need the supervisor: run `kubectl describe` and `kubectl logs` on its Pod on that node.")
	case isOlder(s.Version, n.Version):
		add(Warn, fmt.Sprintf("the supervisor (%s) is older than the agent (%s)", s.Version, n.Version),
			"Upgrades do not replace the supervisor: delete its Pod, ideally when the node is drained. Its mounts return errors for about a second, and files that are open in them stay broken.")
	}
	if n.Facts.Relabels {
		add(Fail, "the container runtime relabels volumes for SELinux, so the agent refuses all Pods", "Use nodes with SELinux off, or containerd with `enable_selinux = false`, which is its default.")
	}
	if n.Facts.RootOnBootDisk && n.CopyOnWrite != nil {
		add(Warn, "kubelet has a disk of its own, but writable copies are on the boot disk",
			"The scheduler counts only the space on kubelet's disk. Mount a directory of that disk at agent.root: docs/operations/capacity.md.")
	}
	if n.Facts.GVisorCaches {
		add(Warn, "gVisor's directory cache keeps revoked mounts open and delays uploads", `Set dcache = "0" under [runsc_config] in the configuration of runsc. New Pods use it.`)
	}
	if i := slices.IndexFunc(n.Pods, func(p nodeview.Pod) bool { return p.Tree != "" && p.Tree != "tmpfs" }); i >= 0 {
		add(Fail, fmt.Sprintf("the tree of %s is %s, not tmpfs", podName(n.Pods[i]), n.Pods[i].Tree), "Check the agent's log on that node, and replace the Pod.")
	}
	return all
}

// isOlder is false if a version is not semantic, as in a development build.
func isOlder(a, b string) bool {
	x, errA := version.ParseSemantic(a)
	y, errB := version.ParseSemantic(b)
	return errA == nil && errB == nil && x.LessThan(y)
}

func checkCopyOnWrite(f Facts) []Result {
	return perNode(f, func(n nodeview.Node) Result {
		cow := n.CopyOnWrite // nil if the mode is disabled
		switch {
		case cow == nil:
			return Result{Status: Skip, Detail: grant.CopyOnWriteValue + " is off"}
		case cow.Problem != "":
			return Result{Status: Fail, Detail: cow.Problem}
		}
		available := max(cow.Budget-cow.Used, 0)
		copies := int(available / grant.DefaultSize)
		r := Result{Status: OK, Detail: fmt.Sprintf("room for %s of the default %s; %s of %s reserved", cmdline.Plural(copies, "more copy", "more copies"),
			grant.FormatSize(grant.DefaultSize), cmdline.FormatBytes(cow.Used), cmdline.FormatBytes(cow.Budget))}
		if copies == 0 || available <= cow.Budget/10 {
			r.Status, r.Hint = Warn, "Revoke copy-on-write mounts on that node, grant smaller sizes, or free space on its disk: docs/operations/capacity.md."
		}
		return r
	})
}

func checkImageVolumes(f Facts) []Result {
	switch {
	case !f.config().Enabled(grant.KindImage):
		return single(Skip, "the kind image is off")
	case f.ImageVolumes.Err != nil:
		return readFailure("a dry run of an image volume", f.ImageVolumes.Err)
	case !f.ImageVolumes.Value:
		return single(Fail, "the kind image is on, but the API server does not accept image volumes")
	}
	return single(OK, "the API server accepts them")
}

func checkEveryNodeQueried(f Facts) []Result {
	if f.Responses.Err != nil {
		return single(Fail, "the agents could not be queried: "+oneLine(f.Responses.Err))
	}
	var all []Result
	seen := map[string]bool{"": true} // a Pod that is not scheduled has no node
	for _, a := range f.Responses.Value {
		seen[a.Node] = true
		if a.View == nil && !noGateway(a) { // an agent without a gateway has still responded
			all = append(all, Result{Node: a.Node, Status: Fail, Detail: "could not be queried: " + queryFailure(a)})
		}
	}
	for _, p := range f.Pods.Value {
		if node := p.Spec.NodeName; !seen[node] {
			seen[node] = true
			all = append(all, Result{
				Node: node, Status: Fail, Detail: "no agent runs there, and the Pod " + p.Namespace + "/" + p.Name + " needs one",
				Hint: "Check the agents' DaemonSet, and that agent.nodeSelector, agent.affinity and agent.tolerations include that node.",
			})
		}
	}
	switch {
	case len(all) > 0:
		return all
	case len(f.Responses.Value) == 0:
		return single(Fail, "no agent was found")
	}
	return single(OK, cmdline.Plural(len(f.Responses.Value), "node", "nodes"))
}

// noGateway reports whether the agent's container was reachable, but its endpoint did not respond.
func noGateway(a agentclient.Response) bool {
	exit, exited := errors.AsType[*agentclient.ExitError](a.Err)
	return exited && exit.Status == cmdline.ExitError
}

func queryFailure(a agentclient.Response) string {
	if errors.Is(a.Err, agentclient.ErrForbidden) { // without the Pod's name, so that all nodes share one row
		return agentclient.ErrForbidden.Error()
	}
	return strings.TrimPrefix(a.Reason+": "+oneLine(a.Err), ": ")
}
