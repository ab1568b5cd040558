package verify

import (
	"fmt"
	"net/netip"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// checkNetworkPolicy evaluates the policies' specs. CNI plugins differ in whether they filter
// before or after the Service's address is translated to an endpoint's. So both must be allowed,
// unless a ready agent shows that the allowed one is enough. Some plugins enforce nothing: if an
// agent is ready despite a policy, the result is only a warning.
func checkNetworkPolicy(f Facts) []Result {
	switch {
	case len(f.DaemonSets.Value) == 0:
		return single(Skip, "no agent was found")
	case f.NetworkPolicies.Err != nil:
		return readFailure("network policies", f.NetworkPolicies.Err)
	}
	var names []string
	for _, ds := range f.DaemonSets.Value {
		selecting := egressPolicies(f.NetworkPolicies.Value, ds)
		if ds.Spec.Template.Spec.HostNetwork || len(selecting) == 0 {
			continue
		}
		switch {
		case f.APIAddresses.Err == nil:
		case anyAgentReady(f): // the address is unknown, but a ready agent has reached it
			names = append(names, policyNames(selecting)+" (agents are ready)")
			continue
		default:
			return readFailure("the address of the API server", f.APIAddresses.Err)
		}
		var blocked []string
		for _, a := range f.APIAddresses.Value {
			if !slices.ContainsFunc(selecting, func(p networkingv1.NetworkPolicy) bool { return allowsEgress(p, a) }) {
				blocked = append(blocked, netip.AddrPortFrom(a.IP, uint16(a.Port)).String()) //nolint:gosec // the API keeps ports within 16 bits
			}
		}
		someAllowed := len(blocked) < len(f.APIAddresses.Value)
		if len(blocked) > 0 && (!someAllowed || !anyAgentReady(f)) {
			r := Result{Status: Fail, Detail: fmt.Sprintf("%s does not let the agents reach %s", policyNames(selecting), joinFirst(blocked, ", "))}
			if someAllowed || anyAgentReady(f) {
				r.Status = Warn
			}
			return []Result{r}
		}
		names = append(names, policyNames(selecting))
	}
	if len(names) == 0 {
		return single(OK, "no policy restricts the agents' egress")
	}
	return single(OK, joinFirst(names, ", "))
}

func anyAgentReady(f Facts) bool {
	return slices.ContainsFunc(f.Responses.Value, func(a AgentResponse) bool { return a.View != nil && a.View.Ready })
}

func policyNames(policies []networkingv1.NetworkPolicy) string {
	var names []string
	for _, p := range policies {
		names = append(names, p.Namespace+"/"+p.Name)
	}
	return joinFirst(names, ", ")
}

// egressPolicies returns the policies that restrict the egress of the DaemonSet's Pods.
func egressPolicies(policies []networkingv1.NetworkPolicy, ds appsv1.DaemonSet) []networkingv1.NetworkPolicy {
	var selecting []networkingv1.NetworkPolicy
	for _, p := range policies {
		egress := slices.Contains(p.Spec.PolicyTypes, networkingv1.PolicyTypeEgress) || len(p.Spec.PolicyTypes) == 0 && len(p.Spec.Egress) > 0
		selector, err := metav1.LabelSelectorAsSelector(&p.Spec.PodSelector)
		if p.Namespace == ds.Namespace && egress && err == nil && selector.Matches(labels.Set(ds.Spec.Template.Labels)) {
			selecting = append(selecting, p)
		}
	}
	return selecting
}

func allowsEgress(p networkingv1.NetworkPolicy, a Address) bool {
	return slices.ContainsFunc(p.Spec.Egress, func(r networkingv1.NetworkPolicyEgressRule) bool {
		port := len(r.Ports) == 0 || slices.ContainsFunc(r.Ports, func(p networkingv1.NetworkPolicyPort) bool { return matchesPort(p, a.Port) })
		peer := len(r.To) == 0 || slices.ContainsFunc(r.To, func(to networkingv1.NetworkPolicyPeer) bool { return matchesAddress(to, a.IP) })
		return port && peer
	})
}

// matchesPort reports whether a rule covers a TCP port. Named ports refer to Pods, so they never
// match the API server.
func matchesPort(p networkingv1.NetworkPolicyPort, port int32) bool {
	if p.Protocol != nil && *p.Protocol != corev1.ProtocolTCP {
		return false
	}
	switch {
	case p.Port == nil:
		return true
	case p.Port.Type != intstr.Int:
		return false
	case p.EndPort != nil:
		return p.Port.IntVal <= port && port <= *p.EndPort
	}
	return p.Port.IntVal == port
}

// matchesAddress reports whether a peer covers an address. Pod selectors never match the API
// server, which runs in the host network or outside the cluster.
func matchesAddress(to networkingv1.NetworkPolicyPeer, ip netip.Addr) bool {
	if to.IPBlock == nil {
		return false
	}
	within := func(cidr string) bool {
		block, err := netip.ParsePrefix(cidr)
		return err == nil && block.Masked().Contains(ip)
	}
	return within(to.IPBlock.CIDR) && !slices.ContainsFunc(to.IPBlock.Except, within)
}
