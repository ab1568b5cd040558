package verify

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/nodeview"
)

// perNode judges what each agent tells of its node. A node that tells nothing is
// skipped here: that it could not be asked is a failure of its own.
func perNode(f Facts, evaluate func(nodeview.Node) Result) []Result {
	if f.Responses.Err != nil || len(f.Responses.Value) == 0 {
		return single(Skip, "no agent was asked")
	}
	var all []Result
	for _, a := range f.Responses.Value {
		r := Result{Status: Skip, Detail: "not asked: see \"Every node asked\""}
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
			what string
			is   nodeview.Propagation
		}{{"kubelet's folder " + n.KubeletDir, kubelet}, {"the agent's root " + n.Root, root}} {
			if p.is != nodeview.Shared {
				problems = append(problems, fmt.Sprintf("%s is %s", p.what, cmp.Or(string(p.is), string(nodeview.Unknown))))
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
		if said, isOff := agentDisabled(ds); isOff {
			return single(Fail, fmt.Sprintf("the DaemonSet %s/%s says %s=%s", ds.Namespace, ds.Name, EnabledVariable, said))
		}
	}
	if f.Responses.Err != nil || len(f.Responses.Value) == 0 {
		return single(Skip, "no agent was asked")
	}
	var all []Result
	for _, a := range f.Responses.Value {
		r := Result{Node: a.Node, Status: Skip, Detail: "not asked: see \"Every node asked\""}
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
		case held > 0: // they go with the processes that have them
			r.Status, r.Detail = Warn, cmdline.Plural(held, "revoked mount is", "revoked mounts are")+" still in use"
			r.Hint = "`node-mounts status POD` says by which process: end it, or delete the Pod."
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
				problems = append(problems, fmt.Sprintf("that of %s is %s", podName(p), p.Tree))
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
			return Result{Status: Fail, Detail: n.KubeletDir + " is not where kubelet keeps its Pods"}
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
			return Result{Status: Warn, Detail: "it runs with a cache of open folders"}
		}
		return Result{Status: OK, Detail: "no container runs with a cache of open folders"}
	})
}

func checkClaimOutlivesAgent(f Facts) []Result {
	held, partly := findClaimHolder(f)
	return perNode(f, func(n nodeview.Node) Result {
		c := n.Facts.Claim
		var what string
		switch {
		case !c.Mounted:
			return Result{Status: Skip, Detail: "no claim is mounted: see \"Shared filesystem claim\""}
		case c.Backing == nodeview.BackedByKernel:
			return Result{Status: OK, Detail: cmp.Or(c.Filesystem, "kept") + ", kept by the kernel"}
		case c.Backing == nodeview.BackedByProcess:
			what = cmp.Or(c.Filesystem, "its filesystem") + " is kept by a process"
		default:
			what = "it cannot be told what keeps " + cmp.Or(c.Filesystem, "its filesystem")
		}
		switch {
		case held == "":
			return Result{Status: Warn, Detail: what + " and may end with the agent's Pod (claimHolder.enabled keeps it)"}
		case partly != "":
			return Result{Status: Warn, Detail: what + "; " + partly, Hint: "Look at the Pods of that DaemonSet."}
		}
		return Result{Status: OK, Detail: what + " and held by the DaemonSet " + held}
	})
}

// findClaimHolder is the DaemonSet that mounts the agents' claim and is not rolled, "" where
// there is none; partly says where it is not ready everywhere.
func findClaimHolder(f Facts) (name, partly string) {
	for _, ds := range f.DaemonSets.Value {
		claim := f.claimName(ds)
		for _, o := range f.OtherDaemonSets.Value {
			if claim == "" || o.Namespace != ds.Namespace || o.Spec.UpdateStrategy.Type != "OnDelete" || !mountsClaim(o, claim) {
				continue
			}
			name := o.Namespace + "/" + o.Name
			if o.Status.NumberReady < ds.Status.DesiredNumberScheduled {
				return name, fmt.Sprintf("the holder %s is ready on %d of %s", name, o.Status.NumberReady, cmdline.Plural(int(ds.Status.DesiredNumberScheduled), "node", "nodes"))
			}
			return name, ""
		}
	}
	return "", ""
}
