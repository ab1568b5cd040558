package verify

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// perNode evaluates each agent's view of its node, the document that it serves at /gateway. It
// skips nodes without a view, which checkEveryNodeQueried reports.
func perNode(f Facts, evaluate func(nodeview.Node) Result) []Result {
	if f.Responses.Err != nil || len(f.Responses.Value) == 0 {
		return single(Skip, "no agent was queried")
	}
	var all []Result
	for _, a := range f.Responses.Value {
		r := Result{Status: Skip, Detail: "no response: see \"Every node queried\""}
		switch {
		case a.View != nil:
			r = evaluate(*a.View)
		case a.noGateway():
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
	for _, ds := range f.DaemonSets.Value {
		if value, isOff := agentDisabled(ds); isOff {
			return single(Fail, fmt.Sprintf("the DaemonSet %s/%s sets %s=%s", ds.Namespace, ds.Name, EnabledVariable, value))
		}
	}
	if f.Responses.Err != nil || len(f.Responses.Value) == 0 {
		return single(Skip, "no agent was queried")
	}
	var all []Result
	for _, a := range f.Responses.Value {
		r := Result{Node: a.Node, Status: Skip, Detail: "no response: see \"Every node queried\""}
		switch {
		case a.noGateway():
			r.Status, r.Detail = Fail, oneLine(a.Err)
		case a.View == nil:
		case !a.View.Ready:
			r.Status, r.Detail = Fail, "not ready: "+cmp.Or(a.View.Reason, "the agent gives no reason")
		default:
			r.Status, r.Detail = OK, "serving /gateway"
		}
		all = append(all, r)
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

func checkTrees(f Facts) []Result {
	return perNode(f, func(n nodeview.Node) Result {
		var problems []string
		tmpfsTrees := 0
		for _, p := range n.Pods {
			switch p.Tree {
			case "":
			case "tmpfs":
				tmpfsTrees++
			default:
				problems = append(problems, fmt.Sprintf("the tree of %s is %s", podName(p), p.Tree))
			}
		}
		switch {
		case len(problems) > 0:
			return Result{Status: Fail, Detail: joinFirst(problems, ", ")}
		case tmpfsTrees == 0:
			return Result{Status: Skip, Detail: "no Pod has a tree"}
		}
		return Result{Status: OK, Detail: "tmpfs"}
	})
}

func podName(p nodeview.Pod) string {
	if p.Name == "" {
		return p.UID
	}
	return p.Namespace + "/" + p.Name
}

func checkKubeletRoot(f Facts) []Result {
	return perNode(f, func(n nodeview.Node) Result {
		if !n.Facts.KubeletFound {
			return Result{Status: Fail, Detail: n.KubeletDir + " is not kubelet's root directory"}
		}
		return Result{Status: OK, Detail: n.KubeletDir}
	})
}

func checkSELinux(f Facts) []Result {
	return perNode(f, func(n nodeview.Node) Result {
		switch {
		case n.Facts.Relabels:
			return Result{Status: Fail, Detail: "on, and the container runtime relabels volumes"}
		case n.Facts.SELinux:
			return Result{Status: OK, Detail: "on, and no container is labelled"}
		}
		return Result{Status: OK, Detail: "off"}
	})
}

func checkGVisorCache(f Facts) []Result {
	return perNode(f, func(n nodeview.Node) Result {
		if n.Facts.GVisorCaches {
			return Result{Status: Warn, Detail: "gVisor runs with its directory cache (dcache) enabled"}
		}
		return Result{Status: OK, Detail: "no container runs with gVisor's directory cache"}
	})
}
