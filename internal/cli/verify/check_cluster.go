package verify

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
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
