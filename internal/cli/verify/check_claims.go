package verify

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// A shared volume is low below lowPercent, like in the alert. It is full below fullPercent and an absolute
// amount, because 1% of a large volume is still terabytes.
const (
	lowPercent  = 10
	fullPercent = 1
	fullBytes   = 100 << 20
	fullInodes  = 1000
)

// perClaim turns a check of one shared volume into a check of all. The first has the name "", and the others
// have their keys in sharedVolume.extra, with which their details begin.
func perClaim(evaluate func(f Facts, name string) []Result) func(Facts) []Result {
	return func(f Facts) []Result {
		var all []Result
		for _, name := range append([]string{""}, slices.Sorted(maps.Keys(f.config().SharedVolume.Extra))...) {
			for _, r := range evaluate(f, name) {
				if name != "" {
					r.Detail = name + ": " + r.Detail
				}
				all = append(all, r)
			}
		}
		return all
	}
}

// claimOn returns a shared volume as an agent reports it. Its Path is "" if the agent does not have it.
func claimOn(n nodeview.Node, name string) nodeview.SharedVolume {
	for _, c := range n.Facts.SharedVolumes() {
		if c.Name == name {
			return c
		}
	}
	return nodeview.SharedVolume{}
}

func checkClaim(f Facts, name string) []Result {
	if len(f.Configs.Value) == 0 {
		return single(Skip, "no agent was found that mounts one")
	}
	cluster := checkClaimObject(f, name)
	var nodes []Result
	for _, r := range perNode(f, func(n nodeview.Node) Result { return checkClaimOnNode(n, name, cluster.Detail) }) {
		if r.Status == Fail {
			nodes = append(nodes, r)
		}
	}
	if cluster.Status == OK && len(nodes) > 0 {
		return nodes
	}
	return append([]Result{cluster}, nodes...)
}

// checkClaimOnNode checks the claim's mount on a node, which can be missing even if the claim is
// bound.
func checkClaimOnNode(n nodeview.Node, name, object string) Result {
	c := claimOn(n, name)
	switch {
	case c.Path == "" && name != "":
		return Result{
			Status: Fail, Detail: "the agent does not have this shared volume, and would create its directories on the first one",
			Hint: "Wait until the agents' DaemonSet has rolled out before you grant from this shared volume.",
		}
	case c.Path == "": // no shared volume is configured
	case !c.Mounted:
		return Result{Status: Fail, Detail: fmt.Sprintf("no filesystem is mounted at %s: directories would be on the node's disk (%s)", c.Path, object)}
	case !c.Responsive:
		return Result{Status: Fail, Detail: fmt.Sprintf("%s at %s does not respond (%s)", cmp.Or(c.Filesystem, "the filesystem"), c.Path, object)}
	}
	return Result{Status: OK}
}

// claimObjectName returns the name of a shared volume's PersistentVolumeClaim, or "".
func (f Facts) claimObjectName(name string) string {
	return cmp.Or(f.config().SharedVolume.Extra[name], f.config().SharedVolume.ClaimName)
}

// checkClaimObject checks the PersistentVolumeClaim object.
func checkClaimObject(f Facts, name string) Result {
	ds := f.DaemonSets.Value[0]
	object := f.claimObjectName(name)
	i := slices.IndexFunc(f.Claims.Value, func(c corev1.PersistentVolumeClaim) bool { return c.Name == object })
	switch {
	case object == "":
		return Result{Status: OK, Detail: "none: the kinds that need a shared volume are disabled"}
	case f.Claims.Err != nil:
		return readFailure("the claim", f.Claims.Err)[0]
	case i < 0:
		return Result{Status: Fail, Detail: fmt.Sprintf("%s does not exist in namespace %s", object, ds.Namespace)}
	}
	pvc := f.Claims.Value[i]
	switch {
	case pvc.Status.Phase != corev1.ClaimBound:
		// If the provisioner never responds, the only Event is a Normal one.
		event := cmp.Or(f.lastEvent(pvc.UID, corev1.EventTypeWarning), f.lastEvent(pvc.UID, corev1.EventTypeNormal))
		return Result{Status: Fail, Detail: withEvent(fmt.Sprintf("%s is %s, not Bound", object, pvc.Status.Phase), event)}
	case pvc.DeletionTimestamp != nil:
		return Result{Status: Warn, Detail: object + " is being deleted: it will be removed once no Pod mounts it"}
	case !slices.Contains(pvc.Spec.AccessModes, corev1.ReadWriteMany) && ds.Status.DesiredNumberScheduled > 1:
		return Result{Status: Warn, Detail: fmt.Sprintf("%s is not ReadWriteMany and %d nodes need it", object, ds.Status.DesiredNumberScheduled)}
	}
	return Result{Status: OK, Detail: object}
}

// keptMountedBy returns the name of the chart's other DaemonSet that mounts a claim, or "". checkComponents
// reports whether it is ready.
func (f Facts) keptMountedBy(name string) string {
	for _, ds := range f.OtherDaemonSets.Value {
		for _, v := range ds.Spec.Template.Spec.Volumes {
			if v.PersistentVolumeClaim != nil && v.PersistentVolumeClaim.ClaimName == f.claimObjectName(name) {
				return ds.Namespace + "/" + ds.Name
			}
		}
	}
	return ""
}

func checkClaimOutlivesAgent(f Facts, name string) []Result {
	daemonSet := f.keptMountedBy(name)
	return perNode(f, func(n nodeview.Node) Result {
		c := claimOn(n, name)
		var backing string
		switch {
		case !c.Mounted:
			return Result{Status: Skip, Detail: "no shared volume is mounted: see \"Shared filesystem claim\""}
		case c.Backing == nodeview.BackedByKernel:
			return Result{Status: OK, Detail: cmp.Or(c.Filesystem, "the filesystem") + ", served by the kernel"}
		case c.Backing == nodeview.BackedByProcess:
			backing = cmp.Or(c.Filesystem, "the filesystem") + " is served by a process"
		default:
			backing = cmp.Or(c.Filesystem, "the filesystem") + " may be served by a process"
		}
		if daemonSet == "" {
			return Result{Status: Warn, Detail: backing + " and may be unmounted with the agent's Pod (sharedVolume.keepMounted prevents that)"}
		}
		return Result{Status: OK, Detail: backing + " and held by the DaemonSet " + daemonSet}
	})
}

// checkClaimIDMap warns only if a Pod has a user namespace, because the usual shared volume is NFS and serves all others.
func checkClaimIDMap(f Facts, name string) []Result {
	needed := slices.ContainsFunc(f.Pods.Value, func(p corev1.Pod) bool { return !ptr.Deref(p.Spec.HostUsers, true) })
	return perNode(f, func(n nodeview.Node) Result {
		c := claimOn(n, name)
		filesystem := cmp.Or(c.Filesystem, "the filesystem")
		switch {
		case !c.Responsive:
			return Result{Status: Skip, Detail: "no shared volume responds: see \"Shared filesystem claim\""}
		case c.IDMappable:
			return Result{Status: OK, Detail: filesystem + " can be idmapped"}
		case needed:
			return Result{Status: Warn, Detail: filesystem + " cannot be idmapped, so the Pods with hostUsers: false get no directory of it"}
		}
		return Result{Status: OK, Detail: filesystem + " cannot be idmapped, but no Pod has hostUsers: false"}
	})
}

// checkCapacity has one result for each shared volume, from the node that sees the least free space.
func checkCapacity(f Facts, name string) []Result {
	var bytes, inodes []nodeview.Capacity
	for _, n := range f.views() {
		c := claimOn(n, name)
		bytes = append(bytes, c.Bytes)
		inodes = append(inodes, c.Inodes)
	}
	var parts []Result
	var details []string
	for _, resource := range []struct {
		reports []nodeview.Capacity
		full    uint64
		format  func(uint64) string
	}{
		{bytes, fullBytes, cmdline.FormatBytes[uint64]},
		{inodes, fullInodes, func(n uint64) string { return fmt.Sprint(n, " inodes") }},
	} {
		known := slices.DeleteFunc(resource.reports, func(c nodeview.Capacity) bool { return c.Total == 0 })
		if len(known) == 0 {
			continue
		}
		c := slices.MinFunc(known, func(a, b nodeview.Capacity) int { return cmp.Compare(a.Free, b.Free) })
		switch {
		case c.PercentFree() < fullPercent && c.Free < resource.full:
			parts = append(parts, Result{Status: Fail})
		case c.PercentFree() < lowPercent:
			parts = append(parts, Result{Status: Warn})
		}
		details = append(details, fmt.Sprintf("%s free (%d%%)", resource.format(c.Free), int(c.PercentFree())))
	}
	if len(details) == 0 {
		return single(Skip, "no agent reports the size of a shared volume")
	}
	return single(Worst(parts), joinFirst(details, ", "))
}
