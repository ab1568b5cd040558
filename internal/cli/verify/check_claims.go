package verify

import (
	"cmp"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// CapacityCheck is the name of the check of the claims' free space.
const CapacityCheck = "Claims have free space"

// A claim is low below lowPercent, like in the alert. It is full below fullPercent and an absolute
// amount, because 1% of a large volume is still terabytes.
const (
	lowPercent  = 10
	fullPercent = 1
	fullBytes   = 100 << 20
	fullInodes  = 1000
)

// perClaim turns a check of one claim into a check of all. The details of an extra claim begin with its name.
func perClaim(evaluate func(f Facts, name string) []Result) func(Facts) []Result {
	return func(f Facts) []Result {
		names := []string{""}
		if len(f.DaemonSets.Value) > 0 {
			names = claimNames(f.DaemonSets.Value[0])
		}
		var all []Result
		for _, name := range names {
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

// claimOn returns a claim as an agent reports it. Its Path is "" if the agent does not have it.
func claimOn(n nodeview.Node, name string) nodeview.Claim {
	for _, c := range n.Facts.Claims() {
		if c.Name == name {
			return c
		}
	}
	return nodeview.Claim{}
}

func checkClaim(f Facts, name string) []Result {
	if len(f.DaemonSets.Value) == 0 && len(f.views()) == 0 {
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
			Status: Fail, Detail: "the agent does not have this claim, and would create its directories on the first one",
			Hint: "Wait until the agents' DaemonSet has rolled out before you grant from this claim.",
		}
	case c.Path == "": // no claim is configured
	case !c.Mounted:
		return Result{Status: Fail, Detail: fmt.Sprintf("no filesystem is mounted at %s: directories would be on the node's disk (%s)", c.Path, object)}
	case !c.Responsive:
		return Result{Status: Fail, Detail: fmt.Sprintf("%s at %s does not respond (%s)", cmp.Or(c.Filesystem, "the filesystem"), c.Path, object)}
	}
	return Result{Status: OK}
}

// checkClaimObject checks the PersistentVolumeClaim object.
func checkClaimObject(f Facts, name string) Result {
	if len(f.DaemonSets.Value) == 0 {
		return Result{Status: Skip, Detail: "the agents' DaemonSet could not be read"}
	}
	ds := f.DaemonSets.Value[0]
	volume, path := f.claimVolume(ds, name), nodeview.ClaimPath(f.claimPath(ds), name)
	read := f.Claims[f.claimObjectName(ds, name)]
	pvc := read.Value
	switch {
	case read.Err != nil:
		return readFailure("the claim", read.Err)[0]
	case path == "":
		return Result{Status: OK, Detail: "none: the kinds that need a claim are disabled"}
	case volume == nil:
		return Result{Status: Fail, Detail: fmt.Sprintf("%s/%s mounts no volume at %s", ds.Namespace, ds.Name, path)}
	case volume.HostPath != nil:
		return Result{Status: OK, Detail: "no claim: the host path " + volume.HostPath.Path}
	case volume.PersistentVolumeClaim == nil:
		return Result{Status: OK, Detail: "no claim: the volume " + volume.Name}
	case pvc == nil:
		return Result{Status: Fail, Detail: fmt.Sprintf("%s does not exist in namespace %s", volume.PersistentVolumeClaim.ClaimName, ds.Namespace)}
	case pvc.Status.Phase != corev1.ClaimBound:
		return Result{Status: Fail, Detail: fmt.Sprintf("%s is %s, not Bound", pvc.Name, cmp.Or(string(pvc.Status.Phase), "new"))}
	case pvc.DeletionTimestamp != nil:
		return Result{Status: Warn, Detail: pvc.Name + " is being deleted: it will be removed once no Pod mounts it"}
	case !slices.Contains(pvc.Spec.AccessModes, corev1.ReadWriteMany) && ds.Status.DesiredNumberScheduled > 1:
		return Result{Status: Warn, Detail: fmt.Sprintf("%s is not ReadWriteMany and %d nodes need it", pvc.Name, ds.Status.DesiredNumberScheduled)}
	}
	return Result{Status: OK, Detail: pvc.Name}
}

func mountsClaim(ds appsv1.DaemonSet, name string) bool {
	return slices.ContainsFunc(ds.Spec.Template.Spec.Volumes, func(v corev1.Volume) bool {
		return v.PersistentVolumeClaim != nil && v.PersistentVolumeClaim.ClaimName == name
	})
}

func checkClaimOutlivesAgent(f Facts, name string) []Result {
	holder, warning := findClaimHolder(f, name)
	return perNode(f, func(n nodeview.Node) Result {
		c := claimOn(n, name)
		var backing string
		switch {
		case !c.Mounted:
			return Result{Status: Skip, Detail: "no claim is mounted: see \"Shared filesystem claim\""}
		case c.Backing == nodeview.BackedByKernel:
			return Result{Status: OK, Detail: cmp.Or(c.Filesystem, "the filesystem") + ", served by the kernel"}
		case c.Backing == nodeview.BackedByProcess:
			backing = cmp.Or(c.Filesystem, "the filesystem") + " is served by a process"
		default:
			backing = cmp.Or(c.Filesystem, "the filesystem") + " may be served by a process"
		}
		switch {
		case holder == "":
			return Result{Status: Warn, Detail: backing + " and may be unmounted with the agent's Pod (sharedClaim.keepMounted prevents that)"}
		case warning != "":
			return Result{Status: Warn, Detail: backing + "; " + warning, Hint: "Check the Pods of that DaemonSet."}
		}
		return Result{Status: OK, Detail: backing + " and held by the DaemonSet " + holder}
	})
}

// findClaimHolder returns the name of an OnDelete DaemonSet that mounts the claim, or "".
// warning is set if that DaemonSet is not ready on all nodes.
func findClaimHolder(f Facts, claimName string) (name, warning string) {
	for _, ds := range f.DaemonSets.Value {
		claim := f.claimObjectName(ds, claimName)
		for _, o := range f.OtherDaemonSets.Value {
			if claim == "" || o.Namespace != ds.Namespace || o.Spec.UpdateStrategy.Type != "OnDelete" || !mountsClaim(o, claim) {
				continue
			}
			name := o.Namespace + "/" + o.Name
			if o.Status.NumberReady < ds.Status.DesiredNumberScheduled {
				return name, fmt.Sprintf("the claim holder %s is ready on %d of %s", name, o.Status.NumberReady, cmdline.Plural(int(ds.Status.DesiredNumberScheduled), "node", "nodes"))
			}
			return name, ""
		}
	}
	return "", ""
}

// checkCapacity has one result for each claim, from the node that sees the least free space.
func checkCapacity(f Facts, name string) []Result {
	var bytes, inodes []nodeview.Capacity
	for _, n := range f.views() {
		c := claimOn(n, name)
		bytes, inodes = append(bytes, c.Bytes), append(inodes, c.Inodes)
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
		return single(Skip, "no agent reports the size of a claim")
	}
	return single(Worst(parts), joinFirst(details, ", "))
}
