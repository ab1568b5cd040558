package chart

import (
	"slices"
	"strings"
	"testing"

	"helm.sh/helm/v4/pkg/action"
	"helm.sh/helm/v4/pkg/chart/common"
	releasev1 "helm.sh/helm/v4/pkg/release/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/util/validation"
)

// withEveryNetworkPolicy enables the components that have a policy with addresses.
const withEveryNetworkPolicy = "{profile: sandboxes, store.url: 's3://acme', kinds.bucket.enabled: true}"

func TestTheVersionThatFluxGivesTheChartIsAValidLabel(t *testing.T) {
	t.Parallel()
	for _, suffix := range []string{"+1a2b3c4d5e6f", "-" + strings.Repeat("a", 44) + "+1a2b"} {
		chart := the(t)
		chart.Metadata.Version += suffix
		install := action.NewInstall(action.NewConfiguration())
		install.DryRunStrategy, install.ReleaseName, install.Namespace = action.DryRunClient, "nm", namespace
		install.KubeVersion = &common.KubeVersion{Version: "v1.37.0", Major: "1", Minor: "37"}
		made, err := install.Run(chart, merge(t, least))
		ok(t, err)
		label := agents(t, decodeRelease(t, made.(*releasev1.Release))).Labels["helm.sh/chart"]
		if problems := validation.IsValidLabelValue(label); label == "" || len(problems) > 0 {
			t.Errorf("the label is %q: %v", label, problems)
		}
	}
}

func TestNetworkPoliciesCanDoWithoutIPv6(t *testing.T) {
	t.Parallel()
	for value, want := range map[string]int{"null": 3, "false": 0} {
		if got := strings.Count(must(t, withEveryNetworkPolicy, "networkPolicy.ipv6: "+value).text, "::/0"); got != want {
			t.Errorf("with %s, there are %d blocks of IPv6 addresses, want %d", value, got, want)
		}
	}
}

func TestEachRuleForDNSHasABlockForTheNodesCache(t *testing.T) {
	t.Parallel()
	found := 0
	for _, policy := range all[*networkingv1.NetworkPolicy](must(t, withEveryNetworkPolicy).objects) {
		var peers []string
		for _, rule := range policy.Spec.Egress {
			switch {
			case rule.Ports[0].Port.IntValue() != 53:
			case len(rule.To) == 0:
				peers = append(peers, "any")
			default:
				peers = append(peers, rule.To[0].IPBlock.CIDR)
			}
		}
		if slices.Equal(peers, []string{"any", "169.254.20.10/32"}) {
			found++
		} else if len(peers) > 0 {
			t.Errorf("%s allows DNS to %v", policy.Name, peers)
		}
	}
	if found != 2 {
		t.Errorf("%d policies allow DNS, want the agent's and the supervisor's", found)
	}
}

func TestTheStoreProxyDoesNotProbeForGooglesMetadataServer(t *testing.T) {
	t.Parallel()
	for values, want := range map[string][]string{
		`url: "gs://acme"`: {"169.254.169.254"},
		`url: "gs://acme", extraEnv: [{name: GCE_METADATA_HOST, value: own}]`: {"own"},
		`url: "gs://acme", secretName: keys`:                                  nil,
		`url: "s3://acme"`:                                                    nil,
	} {
		for _, p := range storePods(t, must(t, inABucket, "store: {"+values+"}")) {
			containers := slices.Concat(p.Spec.InitContainers, p.Spec.Containers)
			proxy := containers[slices.IndexFunc(containers, func(c corev1.Container) bool { return c.Name == "store-proxy" })]
			var hosts []string
			for _, variable := range proxy.Env {
				if variable.Name == "GCE_METADATA_HOST" {
					hosts = append(hosts, variable.Value)
				}
			}
			if !slices.Equal(hosts, want) {
				t.Errorf("%s: the hosts are %v, want %v", values, hosts, want)
			}
		}
	}
}

func TestNoControllerKeepsClusterAutoscalerFromRemovingItsNode(t *testing.T) {
	t.Parallel()
	for _, d := range all[*appsv1.Deployment](must(t, withEveryNetworkPolicy).objects) {
		pod := d.Spec.Template
		hasLocalStorage := slices.ContainsFunc(pod.Spec.Volumes, func(v corev1.Volume) bool { return v.EmptyDir != nil })
		if isSafe := pod.Annotations["cluster-autoscaler.kubernetes.io/safe-to-evict"] == "true"; isSafe != hasLocalStorage {
			t.Errorf("%s has local storage: %t, and is safe to evict: %t", d.Name, hasLocalStorage, isSafe)
		}
	}
}
