package verify

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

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

const gatewayDisabled = "the Helm value nodeMountGateway.enabled is false"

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
	case f.DaemonSets.Err != nil || f.Configs.Err != nil:
		return gatewayUnknown, "the agents' DaemonSet could not be read"
	case len(f.DaemonSets.Value) == 0:
		return gatewayOff, "there is no DaemonSet of agents"
	case !f.config().Gateway.Enabled:
		return gatewayOff, gatewayDisabled
	}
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
		if operatorEnabled(d.Spec.Template.Spec) {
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

// operatorEnabled reports whether any container of the Operator's Pod has EnabledVariable set to true. A
// valueFrom is not resolved, and counts as false.
func operatorEnabled(pod corev1.PodSpec) bool {
	for _, c := range slices.Concat(pod.InitContainers, pod.Containers) {
		for _, e := range c.Env {
			if enabled, _ := strconv.ParseBool(strings.ToLower(strings.TrimSpace(e.Value))); enabled && e.Name == EnabledVariable {
				return true
			}
		}
	}
	return false
}
