package verify

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/nodeview"
)

func checkDaemonSet(f Facts) []Result {
	switch {
	case f.DaemonSets.Err != nil:
		return readFailure("the agents' DaemonSet", f.DaemonSets.Err)
	case len(f.DaemonSets.Value) == 0:
		return single(Fail, "no DaemonSet has the labels "+agentclient.Selector+" in namespace "+strings.Join(f.SearchedNamespaces, ", ")+" (--agent-namespace selects another)")
	}
	var all []Result
	for _, ds := range f.DaemonSets.Value {
		s := ds.Status
		r := Result{Status: OK, Detail: fmt.Sprintf("%d/%d ready", s.NumberReady, s.DesiredNumberScheduled)}
		switch {
		case s.ObservedGeneration < ds.Generation:
			r.Status, r.Detail = Warn, "the DaemonSet controller has not observed the last change yet"
		case s.DesiredNumberScheduled == 0:
			r.Status, r.Detail = Fail, "it covers no node"
		case s.NumberReady < s.DesiredNumberScheduled:
			r.Status = Fail
		case s.UpdatedNumberScheduled < s.DesiredNumberScheduled:
			r.Status = Warn
			r.Detail += fmt.Sprintf(", %d up to date", s.UpdatedNumberScheduled)
			r.Hint = "A rollout is in progress or stuck: run `kubectl rollout status` on the DaemonSet."
		}
		if len(f.DaemonSets.Value) > 1 || r.Status != OK {
			r.Detail = ds.Namespace + "/" + ds.Name + ": " + r.Detail
		}
		all = append(all, r)
	}
	return all
}

func inNamespace(ns string) string {
	if ns == "" {
		return " in any namespace"
	}
	return " in namespace " + ns
}

// gatewayState is whether the gateway is enabled in one of its two halves: the agent or the
// Operator.
type gatewayState int

const (
	gatewayUnknown gatewayState = iota
	gatewayOff
	gatewayOn
)

func checkOperatorAndAgentAgree(f Facts) []Result {
	agent, agentReason := agentState(f)
	op, opReason, err := operatorState(f)
	if err != nil {
		return readFailure("the Operator's state", err)
	}
	reason := strings.Trim(agentReason+"; "+opReason, "; ")
	switch {
	case agent == gatewayUnknown:
		return single(Skip, reason)
	case agent == gatewayOn && op == gatewayOn:
		return single(OK, strings.TrimSuffix(cmp.Or(opReason, "both halves on")+", "+agentReason, ", "))
	case agent == gatewayOn && f.Settings.AgentOnly:
		return single(OK, "the agent's half is on; the Operator's is not expected to be yet")
	case op == gatewayUnknown:
		return single(Skip, opReason)
	case agent == gatewayOff && op == gatewayOff:
		return single(OK, "neither half is on: "+reason)
	case agent == gatewayOn:
		return single(Fail, "the Operator's half is off: "+opReason)
	}
	return single(Fail, "the agent's half is off: "+agentReason)
}

func agentState(f Facts) (gatewayState, string) {
	switch {
	case len(f.views()) > 0:
		return gatewayOn, ""
	case f.DaemonSets.Err != nil:
		return gatewayUnknown, "the agents' DaemonSet could not be read"
	case len(f.DaemonSets.Value) == 0:
		return gatewayOff, "there is no DaemonSet of agents"
	}
	for _, ds := range f.DaemonSets.Value {
		if value, isOff := agentDisabled(ds); isOff {
			return gatewayOff, fmt.Sprintf("%s/%s sets %s=%s", ds.Namespace, ds.Name, EnabledVariable, value)
		}
	}
	if len(f.Responses.Value) > 0 && !slices.ContainsFunc(f.Responses.Value, func(a AgentResponse) bool { return !a.noGateway() }) {
		return gatewayOff, "no agent serves /gateway"
	}
	// No agent responded, but the DaemonSet has no other purpose than the gateway.
	return gatewayOn, "the agent's state is inferred from its DaemonSet"
}

// operatorState reads the state from the Operator's Deployment. Without one, it infers the state
// from Pods with the gateway's label, which another program may have created. The reason is empty
// in the normal case.
func operatorState(f Facts) (h gatewayState, reason string, err error) {
	if f.Operators.Err != nil {
		return gatewayUnknown, "", f.Operators.Err
	}
	for _, d := range f.Operators.Value {
		if OperatorEnabled(d.Spec.Template.Spec) {
			return gatewayOn, "", nil
		}
	}
	if n := len(f.Operators.Value); n > 0 {
		d := f.Operators.Value[0]
		return gatewayOff, fmt.Sprintf("no container of the Deployment %s/%s has %s=true", d.Namespace, d.Name, EnabledVariable), nil
	}
	if f.Pods.Err != nil {
		return gatewayUnknown, "", f.Pods.Err
	}
	labelled := 0
	for _, p := range f.Pods.Value {
		if hasGatewayLabel(p, f.Settings.Names.Label) {
			labelled++
		}
	}
	if labelled > 0 {
		return gatewayOn, "both halves on, inferred from " + cmdline.Plural(labelled, "Pod", "Pods") + " with the gateway's label", nil
	}
	return gatewayUnknown, fmt.Sprintf("cannot determine whether the Operator's half is on: there is no Deployment %s%s and no Pod with the label %s",
		f.Settings.Operator, inNamespace(f.Settings.OperatorNamespace), f.Settings.Names.Label), nil
}

func checkClaim(f Facts) []Result {
	if len(f.DaemonSets.Value) == 0 && len(f.views()) == 0 {
		return single(Skip, "no agent was found that mounts one")
	}
	cluster := checkClaimObject(f)
	var nodes []Result
	for _, r := range perNode(f, func(n nodeview.Node) Result { return checkClaimOnNode(n, cluster.Detail) }) {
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
func checkClaimOnNode(n nodeview.Node, name string) Result {
	c := n.Facts.Claim
	switch {
	case c.Path == "": // no claim is configured
	case !c.Mounted:
		return Result{Status: Fail, Detail: fmt.Sprintf("no filesystem is mounted at %s: directories would be on the node's disk (%s)", c.Path, name)}
	case !c.Responsive:
		return Result{Status: Fail, Detail: fmt.Sprintf("%s at %s does not respond (%s)", cmp.Or(c.Filesystem, "the filesystem"), c.Path, name)}
	}
	return Result{Status: OK}
}

// checkClaimObject checks the PersistentVolumeClaim object.
func checkClaimObject(f Facts) Result {
	if f.Claim.Err != nil {
		return readFailure("the claim", f.Claim.Err)[0]
	}
	if len(f.DaemonSets.Value) == 0 {
		return Result{Status: Skip, Detail: "the agents' DaemonSet could not be read"}
	}
	ds := f.DaemonSets.Value[0]
	volume, path := f.claimVolume(ds), f.claimPath(ds)
	pvc := f.Claim.Value
	switch {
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
