package chart

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
)

func TestSandboxesReachOnlyPublicAddressesAndWhatTheirPoolAdds(t *testing.T) {
	t.Parallel()
	const public, index = "151.101.0.223", "10.9.0.1"
	const toIndex = "egress: [{to: [{ipBlock: {cidr: " + index + "/32}}]}]"
	addresses := []string{
		public, index, "10.0.0.1", "172.31.0.1", "192.168.0.1", "100.64.0.1", "100.127.0.1", "198.19.0.1", "240.0.0.1", // Pods
		"169.254.169.254", "168.63.129.16", "203.0.113.7", "2600:1f14::1", // metadata services, a node, and a Pod of EKS
	}
	for policy, want := range map[string][]string{
		"{}": {public},
		"{networkPolicy: {internet: true, " + toIndex + "}}":  {public, index},
		"{networkPolicy: {internet: false, " + toIndex + "}}": {index},
		"{networkPolicy: {internet: false}}":                  nil,
	} {
		r := must(t, aService, "networkPolicy.nodeCidrs: [203.0.113.0/24]", inPool(policy))
		rules := customObject[sandboxTemplate](t, r, "SandboxTemplate", "assistants").Spec.NetworkPolicy
		got := slices.DeleteFunc(slices.Clone(addresses), func(address string) bool {
			return !slices.ContainsFunc(rules.Egress, func(rule networkingv1.NetworkPolicyEgressRule) bool {
				return len(rule.To) == 0 || reaches(t, rule.To, netip.MustParseAddr(address))
			})
		})
		if !slices.Equal(got, want) || len(rules.Ingress) != 1 {
			t.Errorf("with %s, sandboxes reach %q, want %q; the ingress is %+v", policy, got, want, rules.Ingress)
		}
	}
}

func TestAPoolsDNSChangesOnlyOnRequest(t *testing.T) {
	t.Parallel()
	const public = "None 8.8.8.8 1.1.1.1"
	for values, want := range map[string]string{
		"{}": public,
		"{networkPolicy: {internet: true, ingress: [{}]}}":               public,
		"{podTemplate: {spec: {dnsConfig: {options: [{name: edns0}]}}}}": public,
		"{podTemplate: {spec: {dnsConfig: {nameservers: [9.9.9.9]}}}}":   "None 9.9.9.9",
		"{podTemplate: {spec: {dnsPolicy: Default}}}":                    "Default",
		"{networkPolicy: {internet: false, clusterDNS: true}}":           "",
	} {
		spec := podOfPool(t, inPool(values)).Spec
		got := []string{string(spec.DNSPolicy)}
		if spec.DNSPolicy == corev1.DNSNone || spec.DNSConfig != nil {
			got = append(got, spec.DNSConfig.Nameservers...)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("with %s, the DNS is %q, want %q", values, got, want)
		}
	}
	r := must(t, aService, inPool("{networkPolicy: {internet: false, clusterDNS: true}}"))
	egress := customObject[sandboxTemplate](t, r, "SandboxTemplate", "assistants").Spec.NetworkPolicy.Egress
	if len(egress) == 0 || slices.ContainsFunc(egress, func(rule networkingv1.NetworkPolicyEgressRule) bool { return rule.Ports[0].Port.IntValue() != 53 }) {
		t.Errorf("with only the cluster's DNS, the egress is %+v", egress)
	}
}
