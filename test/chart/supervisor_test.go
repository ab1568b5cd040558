package chart

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	apilabels "k8s.io/apimachinery/pkg/labels"

	"github.com/datalayer/node-mounts/internal/linux/netaddr"
	"github.com/datalayer/node-mounts/internal/node/kube"
)

const buckets = "{kinds.bucket.enabled: true, credentials: true}"

func supervisors(t testing.TB, r rendered) *appsv1.DaemonSet {
	t.Helper()
	return named[*appsv1.DaemonSet](t, r.objects, fullname+"-supervisor")
}

func withBuckets(t testing.TB, more ...string) rendered {
	t.Helper()
	return must(t, append([]string{least, buckets}, more...)...)
}

func TestThereIsASupervisorOnlyWhereAKindNeedsIt(t *testing.T) {
	t.Parallel()
	if text := must(t, least, "{kinds.git.enabled: true, kinds.nfs.enabled: true, credentials: true}").text; strings.Contains(text, "node-mounts-supervisor") {
		t.Error("there is one that nothing needs")
	}
	r := withBuckets(t)
	supervisors(t, r)
	if !strings.Contains(r.notes, "delete pod --field-selector spec.nodeName=NODE -l app.kubernetes.io/component=supervisor,") {
		t.Errorf("the notes do not explain how to replace it: %s", r.notes)
	}
}

func TestTheSupervisorsPodMayDoNoMoreThanItMust(t *testing.T) {
	t.Parallel()
	set := supervisors(t, withBuckets(t))
	spec := set.Spec.Template.Spec
	c := spec.Containers[0]
	if set.Spec.UpdateStrategy.Type != appsv1.OnDeleteDaemonSetStrategyType {
		t.Errorf("it is replaced by %+v", set.Spec.UpdateStrategy)
	}
	if spec.HostPID || spec.HostNetwork || spec.HostIPC || spec.ServiceAccountName != "" || *spec.AutomountServiceAccountToken || len(spec.Containers) != 1 {
		t.Errorf("of the node or the API it has more than nothing: %+v", spec)
	}
	for _, v := range spec.Volumes {
		if v.EmptyDir == nil {
			t.Errorf("the volume %s may have a path of the node or a token: %+v", v.Name, v.VolumeSource)
		}
	}
	sc := c.SecurityContext
	if sc.Privileged != nil || *sc.AllowPrivilegeEscalation || !*sc.ReadOnlyRootFilesystem || *sc.RunAsUser != 0 ||
		!slices.Equal(sc.Capabilities.Drop, []corev1.Capability{"ALL"}) || !slices.Equal(sc.Capabilities.Add, []corev1.Capability{"SETUID", "SETGID", "KILL"}) ||
		spec.SecurityContext.SeccompProfile.Type != corev1.SeccompProfileTypeRuntimeDefault {
		t.Errorf("security context %+v of %+v", sc, spec.SecurityContext)
	}
	if _, limited := c.Resources.Limits[corev1.ResourceMemory]; limited || c.LivenessProbe != nil {
		t.Errorf("one child, or one slow probe, can end all mounts: %+v, %+v", c.Resources.Limits, c.LivenessProbe)
	}
	if spec.PriorityClassName != "system-node-critical" || len(spec.Tolerations) == 0 {
		t.Errorf("it is not where the agent is: %s, %v", spec.PriorityClassName, spec.Tolerations)
	}
	if check := c.ReadinessProbe.Exec.Command; check[0] != c.Command[0] || check[1] != "--check" || check[2] != c.Args[0] {
		t.Errorf("it is ready by %v and runs with %v", check, c.Args)
	}
}

// The agent reaches the socket through kubelet's folder, by these names.
func TestTheSupervisorsSocketIsWhereTheAgentExpectsIt(t *testing.T) {
	t.Parallel()
	set := supervisors(t, withBuckets(t))
	spec := set.Spec.Template.Spec
	for _, v := range spec.Volumes {
		if v.EmptyDir == nil || v.EmptyDir.Medium != "" {
			t.Errorf("the volume %s is %+v", v.Name, v.VolumeSource)
		}
	}
	mounts := map[string]string{}
	for _, m := range spec.Containers[0].VolumeMounts {
		mounts[m.Name] = m.MountPath
	}
	args := spec.Containers[0].Args
	if !slices.Contains(args, "--socket="+mounts[kube.SupervisorVolume]+"/"+kube.SupervisorSocket) || !slices.Contains(args, "--cache-root="+mounts["cache"]) {
		t.Errorf("it runs with %v, and has %v", args, mounts)
	}
	// What the agent asks the API for finds the supervisor's Pods and no others.
	r := withBuckets(t, "sharedVolume.keepMounted: true")
	_, text, _ := strings.Cut(configIn(t, r).Supervisor, "/")
	selector, err := apilabels.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	for _, ds := range all[*appsv1.DaemonSet](r.objects) {
		if got, want := selector.Matches(apilabels.Set(ds.Spec.Template.Labels)), ds.Name == fullname+"-supervisor"; got != want {
			t.Errorf("%s finds %s: %v", text, ds.Name, got)
		}
	}
}

func TestTheSupervisorsChildrenGetTheConfiguredGracePeriod(t *testing.T) {
	t.Parallel()
	for seconds, more := range map[int64]string{25: "{}", 600: "supervisor: {graceSeconds: 600}"} {
		spec := supervisors(t, withBuckets(t, more)).Spec.Template.Spec
		if !slices.Contains(spec.Containers[0].Args, fmt.Sprintf("--grace=%ds", seconds)) || !slices.Contains(spec.Containers[0].Args, "--shutdown-delay=30s") ||
			*spec.TerminationGracePeriodSeconds < 30+seconds+5 {
			t.Errorf("it is given %d s and has %v", *spec.TerminationGracePeriodSeconds, spec.Containers[0].Args)
		}
	}
}

func TestTheSupervisorHasNoStorageLimitForWhichKubeletWouldEvictIt(t *testing.T) {
	t.Parallel()
	for _, v := range supervisors(t, withBuckets(t)).Spec.Template.Spec.Volumes {
		if v.EmptyDir.SizeLimit != nil {
			t.Errorf("the volume %s is limited to %v", v.Name, v.EmptyDir.SizeLimit)
		}
	}
}

// Policies add up, so none but its own may choose the supervisor's Pods.
func TestTheSupervisorReachesDNSAndBucketsAndHasNoIngress(t *testing.T) {
	t.Parallel()
	r := withBuckets(t, "networkPolicy: {nodeCidrs: [10.1.0.0/16, \"fd01::/64\"]}", "apiServer: {cidr: 10.96.0.1/32}")
	pod := apilabels.Set(supervisors(t, r).Spec.Template.Labels)
	chosen := 0
	for _, p := range all[*networkingv1.NetworkPolicy](r.objects) {
		selector, err := metav1.LabelSelectorAsSelector(&p.Spec.PodSelector)
		if err != nil {
			t.Fatal(err)
		}
		if selector.Matches(apilabels.Set(agents(t, r).Spec.Template.Labels)) == selector.Matches(pod) {
			t.Errorf("%s chooses both of agent and supervisor, or none", p.Name)
		}
		if !selector.Matches(pod) {
			continue
		}
		chosen++
		if len(p.Spec.Ingress) != 0 || len(p.Spec.PolicyTypes) != 2 || len(p.Spec.Egress) != 3 {
			t.Fatalf("%+v", p.Spec)
		}
		if to := p.Spec.Egress[2]; len(to.Ports) != 1 || to.Ports[0].Port.IntValue() != 443 || len(to.To) != 2 {
			t.Errorf("buckets are reached by %+v", to)
		}
		for address, want := range map[string]bool{
			"192.0.2.1": true, "10.2.0.1": true, "2001:db8::1": true, "fd02::1": true,
			"169.254.169.254": false, "10.1.2.3": false, "10.96.0.1": false, "fe80::1": false, "fd01::5": false, "fd00:ec2::254": false,
			"100.100.100.200": false, "168.63.129.16": false, "192.0.0.192": false, "fd20:ce::254": false,
		} {
			if got := reaches(t, p.Spec.Egress[2].To, netip.MustParseAddr(address)); got != want {
				t.Errorf("%s is reached: %v", address, got)
			}
			// What no Secret may name for being a metadata service is not reached by a name either.
			if k := netaddr.Classify(netip.MustParseAddr(address)); (k == netaddr.Metadata || k == netaddr.LinkLocal) && want {
				t.Errorf("%s is %s", address, k)
			}
		}
	}
	if chosen != 1 {
		t.Errorf("%d policies choose the supervisor", chosen)
	}
	stores := withBuckets(t, "kinds.bucket: {ports: [9000, 443], egressTo: [{namespaceSelector: {matchLabels: {app: minio}}}]}")
	to := named[*networkingv1.NetworkPolicy](t, stores.objects, fullname+"-supervisor").Spec.Egress[2]
	if len(to.Ports) != 2 || len(to.To) != 1 || to.To[0].NamespaceSelector.MatchLabels["app"] != "minio" {
		t.Errorf("of the stores that are named it reaches %+v", to)
	}
	if got := len(all[*networkingv1.NetworkPolicy](withBuckets(t, "networkPolicy: {enabled: false}").objects)); got != 0 {
		t.Errorf("%d policies, and none was wanted", got)
	}
}

func reaches(t *testing.T, peers []networkingv1.NetworkPolicyPeer, a netip.Addr) bool {
	t.Helper()
	return slices.ContainsFunc(peers, func(p networkingv1.NetworkPolicyPeer) bool {
		in := func(cidr string) bool { return netip.MustParsePrefix(cidr).Contains(a) }
		return in(p.IPBlock.CIDR) && !slices.ContainsFunc(p.IPBlock.Except, in)
	})
}
