package verify_test

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// The ten rows of the reference, in its order and with its names.
func TestTheFirstTenRowsHaveTheirNames(t *testing.T) {
	want := []string{
		"Node driver DaemonSet", "Mount propagation (rshared)", "Kernel supports mount_setattr (5.12+)",
		"Node Mount Gateway enabled on the node", "Operator and agent agree", "Shared filesystem claim",
		"Agent may patch a pod", "A runtime may NOT grant itself a mount", "Agent Secret access matches config", "No leaked mounts",
	}
	seen := map[string]bool{}
	for i, c := range verify.Checks() {
		if i < len(want) && c.Name != want[i] {
			t.Errorf("row %d is %q, want %q", i, c.Name, want[i])
		}
		if seen[c.Name] || c.Name == "" || !strings.HasSuffix(c.Impact, ".") || !strings.HasSuffix(c.Remedy, ".") {
			t.Errorf("row %d is not complete: %+v", i, c)
		}
		seen[c.Name] = true
	}
}

func TestAHealthyClusterIsOKInEveryRow(t *testing.T) {
	results := verify.Evaluate(healthy())
	seen := map[string]bool{}
	for _, r := range results {
		seen[r.Check] = true
		want := verify.OK
		if r.Check == runtimeGrants {
			want = verify.Warn // the companion needs the permission
		}
		if r.Status != want {
			t.Errorf("%+v, want %s", r, want)
		}
		if r.Status == verify.OK && r.Hint != "" {
			t.Errorf("a hint where nothing is to do: %+v", r)
		}
	}
	for _, c := range verify.Checks() {
		if !seen[c.Name] {
			t.Errorf("no result of %q", c.Name)
		}
	}
}

const (
	checkDaemonSet             = "Node driver DaemonSet"
	checkPropagation           = "Mount propagation (rshared)"
	checkKernel                = "Kernel supports mount_setattr (5.12+)"
	checkGatewayEnabled        = "Node Mount Gateway enabled on the node"
	checkOperatorAndAgentAgree = "Operator and agent agree"
	checkClaim                 = "Shared filesystem claim"
	checkAgentPodAccess        = "Agent may patch a pod"
	runtimeGrants              = "A runtime may NOT grant itself a mount"
	checkSecretAccess          = "Agent Secret access matches config"
	checkLeakedMounts          = "No leaked mounts"
	memory                     = "Gateway volume is memory-backed"
	checkVolumeMounts          = "Gateway volume reaches the containers"
	checkRuntimeClass          = "Runtime class supported"
	checkSeccomp               = "Seccomp"
	checkStartedEarly          = "No Pod started before its agent"
	checkTrees                 = "Trees are tmpfs"
	checkKubeletRoot           = "kubelet root found"
	checkSELinux               = "SELinux relabels nothing"
	checkGVisorCache           = "gVisor releases revoked mounts"
	network                    = "NetworkPolicy allows the API server"
	checkClaimOutlivesAgent    = "Claim outlives the agent"
	checkSupervisor            = "Supervisor reachable"
	checkSupervisorVersion     = "Supervisor not older than the agent"
	checkEveryNodeQueried      = "Every node queried"
	controller                 = "Controller of PodMounts"
	writers                    = "Only named writers may grant"
	relay                      = "Relay ready"
	copyOnWrite                = "Copy-on-write mounts"
	snapshotController         = "Snapshot controller"
	checkOwnNamespace          = "Release has its own namespace"
	trusted                    = "No trusted account among tenants"
	checkPodSecurity           = "Pod Security in served namespaces"
)

// testCase is one thing that differs from a healthy cluster, and what one row says.
type testCase struct {
	check  string
	change func(*verify.Facts)
	status verify.Status
	says   string // part of the detail
}

func testCases() map[string]map[string]testCase {
	return map[string]map[string]testCase{
		"cluster": clusterCases(), "node": nodeCases(), "claim": claimCases(), "access": accessCases(),
		"pod": podCases(), "network": networkCases(), "nodes": coverageCases(), "supervisor": supervisorCases(),
		"controller":   controllerCases(),
		"policies":     mountPolicyCases(),
		"relay":        relayCases(),
		"cow":          copyOnWriteCases(),
		"holders":      holderCases(),
		"extra claims": extraClaimCases(), "capacity": capacityCases(),
		"writers": writerCases(), "tenants": tenantCases(),
	}
}

func TestEveryFaultIsFoundByItsRow(t *testing.T) {
	tested := map[string]bool{}
	for _, group := range testCases() {
		for name, s := range group {
			tested[s.check] = true
			t.Run(name, func(t *testing.T) {
				f := healthy()
				s.change(&f)
				found := of(verify.Evaluate(f), s.check)
				i := slices.IndexFunc(found, func(r verify.Result) bool { return r.Status == s.status && strings.Contains(r.Detail, s.says) })
				if i < 0 {
					t.Fatalf("no %s that says %q in %+v", s.status, s.says, found)
				}
				if worst := verify.Worst(found); worst != s.status {
					t.Errorf("the row is %s, want %s: %+v", worst, s.status, found)
				}
				if bad := s.status == verify.Fail || s.status == verify.Warn; bad != (found[i].Hint != "") {
					t.Errorf("what to do about it: %+v", found[i])
				}
			})
		}
	}
	for _, c := range verify.Checks() {
		if !tested[c.Name] {
			t.Errorf("nothing makes %q fail", c.Name)
		}
	}
}

func of(results []verify.Result, check string) []verify.Result {
	var found []verify.Result
	for _, r := range results {
		if r.Check == check {
			found = append(found, r)
		}
	}
	return found
}

var errForbidden = errors.New("user is forbidden")

func clusterCases() map[string]testCase {
	return map[string]testCase{
		"no DaemonSet":                           {checkDaemonSet, func(f *verify.Facts) { f.DaemonSets.Value = nil }, verify.Fail, "no DaemonSet has the labels"},
		"the DaemonSet cannot be read":           {checkDaemonSet, func(f *verify.Facts) { f.DaemonSets = verify.Fetched[[]appsv1.DaemonSet]{Err: errForbidden} }, verify.Fail, "forbidden"},
		"an agent is not ready":                  {checkDaemonSet, func(f *verify.Facts) { f.DaemonSets.Value[0].Status.NumberReady = 1 }, verify.Fail, "1/2 ready"},
		"the DaemonSet covers nothing":           {checkDaemonSet, func(f *verify.Facts) { f.DaemonSets.Value[0].Status = appsv1.DaemonSetStatus{} }, verify.Fail, "no node"},
		"a rollout is under way":                 {checkDaemonSet, func(f *verify.Facts) { f.DaemonSets.Value[0].Status.UpdatedNumberScheduled = 1 }, verify.Warn, "1 up to date"},
		"the agent's half alone":                 {checkOperatorAndAgentAgree, func(f *verify.Facts) { f.Operators.Value[0].Spec.Template.Spec.Containers[0].Env[0].Value = "false" }, verify.Fail, "the Operator's half is off"},
		"the agent's half alone, as it begins":   {checkOperatorAndAgentAgree, agentFirst, verify.OK, "not expected"},
		"the Operator's half alone":              {checkOperatorAndAgentAgree, func(f *verify.Facts) { noViews(f); f.DaemonSets.Value = nil }, verify.Fail, "the agent's half is off: there is no DaemonSet"},
		"the Operator's half, agents serve none": {checkOperatorAndAgentAgree, noViews, verify.Fail, "no agent serves /gateway"},
		"the Operator's half, the switch is off": {checkOperatorAndAgentAgree, func(f *verify.Facts) { noViews(f); switchOff(f) }, verify.Fail, "=false"},
		"neither half":                           {checkOperatorAndAgentAgree, func(f *verify.Facts) { noViews(f); f.Operators.Value[0].Spec = appsv1.DeploymentSpec{} }, verify.OK, "neither half"},
		"another Operator, told by its Pods":     {checkOperatorAndAgentAgree, func(f *verify.Facts) { f.Operators.Value = nil }, verify.OK, "inferred from 1 Pod"},
		"nothing tells of an Operator":           {checkOperatorAndAgentAgree, func(f *verify.Facts) { f.Operators.Value, f.Pods.Value = nil, nil }, verify.Skip, "no Deployment datalayer-operator"},
		"Deployments cannot be read":             {checkOperatorAndAgentAgree, func(f *verify.Facts) { f.Operators.Err = errForbidden }, verify.Fail, "forbidden"},
		"nobody may ask, the DaemonSet tells":    {checkOperatorAndAgentAgree, func(f *verify.Facts) { unreachableAgent(f) }, verify.OK, "inferred from its DaemonSet"},
	}
}

func agentFirst(f *verify.Facts) {
	f.Settings.AgentOnly = true
	f.Operators.Value, f.Pods.Value = nil, nil
}

func switchOff(f *verify.Facts) {
	c := &f.DaemonSets.Value[0].Spec.Template.Spec.Containers[0]
	c.Env = append(c.Env, corev1.EnvVar{Name: verify.EnabledVariable, Value: "false"})
}

// noViews: the agents run and serve nothing.
func noViews(f *verify.Facts) {
	for i := range f.Responses.Value {
		f.Responses.Value[i].View, f.Responses.Value[i].Err = nil, fmt.Errorf("%w: connection refused", verify.ErrNoGateway)
	}
}

func unreachableAgent(f *verify.Facts) {
	for i := range f.Responses.Value {
		f.Responses.Value[i].View, f.Responses.Value[i].Err = nil, errForbidden
	}
}

// gatewayOn changes what the second node tells.
func gatewayOn(change func(*nodeview.Node)) func(*verify.Facts) {
	return func(f *verify.Facts) { change(f.Responses.Value[1].View) }
}

func nodeCases() map[string]testCase {
	return map[string]testCase{
		"private propagation":              {checkPropagation, gatewayOn(func(n *nodeview.Node) { n.Facts.KubeletPropagation = nodeview.Private }), verify.Fail, "/var/lib/kubelet is private"},
		"the agent's root is a slave":      {checkPropagation, gatewayOn(func(n *nodeview.Node) { n.Facts.RootPropagation = nodeview.Slave }), verify.Fail, "is slave"},
		"propagation that is not known":    {checkPropagation, gatewayOn(func(n *nodeview.Node) { n.Facts.KubeletPropagation = "" }), verify.Fail, "is unknown"},
		"propagation of a node not asked":  {checkPropagation, unreachableAgent, verify.Skip, "no response"},
		"an old kernel":                    {checkKernel, gatewayOn(func(n *nodeview.Node) { n.Facts.MountSetattr, n.Facts.Kernel = false, "5.10.0" }), verify.Fail, "5.10.0 has no mount_setattr"},
		"an agent that is not ready":       {checkGatewayEnabled, gatewayOn(func(n *nodeview.Node) { n.Ready, n.Reason = false, "no shared root" }), verify.Fail, "no shared root"},
		"an agent that serves none":        {checkGatewayEnabled, noViews, verify.Fail, "does not serve"},
		"the gateway switched off":         {checkGatewayEnabled, switchOff, verify.Fail, "=false"},
		"an agent that could not be asked": {checkGatewayEnabled, unreachableAgent, verify.Skip, "no response"},
		"a leaked mount":                   {checkLeakedMounts, gatewayOn(func(n *nodeview.Node) { n.Leaked, n.Pods[0].Leaked = 2, 2 }), verify.Fail, "2 mounts would not unmount (datalayer-runtimes/sandbox: 2)"},
		"a revoked mount that is in use": {checkLeakedMounts, gatewayOn(func(n *nodeview.Node) {
			n.Pods[0].Held = []nodeview.Held{{Target: "ada"}}
		}), verify.Warn, "1 revoked mount is still in use (datalayer-runtimes/sandbox: 1)"},
		"a leak beside a mount that is in use": {checkLeakedMounts, gatewayOn(func(n *nodeview.Node) {
			n.Leaked, n.Pods[0].Leaked, n.Pods[0].Held = 1, 1, []nodeview.Held{{Target: "ada"}}
		}), verify.Fail, "1 mount would not unmount"},
		"a leak of a Pod that is forgotten": {checkLeakedMounts, gatewayOn(func(n *nodeview.Node) { n.Leaked = 1 }), verify.Fail, "1 mount would not unmount"},
		"a tree on the disk":                {checkTrees, gatewayOn(func(n *nodeview.Node) { n.Pods[0].Tree = "ext4" }), verify.Fail, "sandbox is ext4"},
		"no trees yet":                      {checkTrees, func(f *verify.Facts) { f.Responses.Value[0].View.Pods, f.Responses.Value[1].View.Pods = nil, nil }, verify.Skip, "no Pod has a tree"},
		"another kubelet root":              {checkKubeletRoot, gatewayOn(func(n *nodeview.Node) { n.Facts.KubeletFound = false }), verify.Fail, "/var/lib/kubelet is not kubelet's root"},
		"SELinux":                           {checkSELinux, gatewayOn(func(n *nodeview.Node) { n.Facts.SELinux, n.Facts.Relabels = true, true }), verify.Fail, "on, and the container runtime relabels volumes"},
		"SELinux without labels":            {checkSELinux, gatewayOn(func(n *nodeview.Node) { n.Facts.SELinux = true }), verify.OK, "on, and no container is labelled"},
		"gVisor with its cache":             {checkGVisorCache, gatewayOn(func(n *nodeview.Node) { n.Facts.GVisorCaches = true }), verify.Warn, "directory cache"},
		"no agent at all":                   {checkKernel, func(f *verify.Facts) { f.Responses.Value = nil }, verify.Skip, "no agent was queried"},
		"a claim kept by a process":         {checkClaimOutlivesAgent, fuse, verify.Warn, "fuse.juicefs is served by a process and may be unmounted with the agent's Pod (sharedClaim.keepMounted"},
		"a claim kept by something unknown": {checkClaimOutlivesAgent, gatewayOn(func(n *nodeview.Node) { n.Facts.Claim.Backing = nodeview.BackingUnknown }), verify.Warn, "may be served by a process"},
		"a claim with a holder":             {checkClaimOutlivesAgent, func(f *verify.Facts) { fuse(f); hold(f, 2) }, verify.OK, "held by the DaemonSet"},
		"a holder on one node alone":        {checkClaimOutlivesAgent, func(f *verify.Facts) { fuse(f); hold(f, 1) }, verify.Warn, "ready on 1 of 2"},
		"a holder that is rolled": {checkClaimOutlivesAgent, func(f *verify.Facts) {
			fuse(f)
			hold(f, 2)
			f.OtherDaemonSets.Value[0].Spec.UpdateStrategy.Type = "RollingUpdate"
		}, verify.Warn, "may be unmounted"},
		"a holder of another claim":  {checkClaimOutlivesAgent, func(f *verify.Facts) { fuse(f); hold(f, 2); otherClaim(f) }, verify.Warn, "may be unmounted"},
		"nothing mounted to outlive": {checkClaimOutlivesAgent, gatewayOn(func(n *nodeview.Node) { n.Facts.Claim.Mounted = false }), verify.Skip, "no claim is mounted"},
	}
}

func fuse(f *verify.Facts) {
	c := &f.Responses.Value[1].View.Facts.Claim
	c.Filesystem, c.Backing = "fuse.juicefs", nodeview.BackedByProcess
}

func hold(f *verify.Facts, ready int32) {
	ds := appsv1.DaemonSet{ObjectMeta: metav1.ObjectMeta{Namespace: agentNamespace, Name: "holder"}}
	ds.Spec.UpdateStrategy.Type = appsv1.OnDeleteDaemonSetStrategyType
	ds.Spec.Template.Spec.Volumes = []corev1.Volume{verifytest.ClaimVolume("shared")}
	ds.Status.NumberReady = ready
	f.OtherDaemonSets.Value = append(f.OtherDaemonSets.Value, ds)
}

// claimless are agents that were told of no claim.
func claimless(f *verify.Facts) {
	for i := range f.Responses.Value {
		f.Responses.Value[i].View.Facts.Claim = nodeview.Claim{}
	}
	f.Claims = nil
}

func otherClaim(f *verify.Facts) {
	f.OtherDaemonSets.Value[0].Spec.Template.Spec.Volumes[0].PersistentVolumeClaim.ClaimName = "other"
}

func claimCases() map[string]testCase {
	return map[string]testCase{
		"the claim does not exist": {checkClaim, func(f *verify.Facts) { f.Claims = nil }, verify.Fail, "datalayer-shared-fs does not exist"},
		"there is no claim":        {checkClaim, claimless, verify.OK, "none: the kinds that need a claim are disabled"},
		"the claim is pending":     {checkClaim, func(f *verify.Facts) { firstClaim(f).Status.Phase = corev1.ClaimPending }, verify.Fail, "is Pending"},
		"the claim is for one node": {checkClaim, func(f *verify.Facts) {
			firstClaim(f).Spec.AccessModes = []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce}
		}, verify.Warn, "not ReadWriteMany"},
		"the claim is being deleted": {checkClaim, func(f *verify.Facts) { firstClaim(f).DeletionTimestamp = &metav1.Time{} }, verify.Warn, "being deleted"},
		"the claim cannot be read": {checkClaim, func(f *verify.Facts) {
			f.Claims["datalayer-shared-fs"] = verify.Fetched[*corev1.PersistentVolumeClaim]{Err: errForbidden}
		}, verify.Fail, "forbidden"},
		"nothing is at the claim's path":  {checkClaim, func(f *verify.Facts) { f.DaemonSets.Value[0].Spec.Template.Spec.Containers[0].VolumeMounts = nil }, verify.Fail, "mounts no volume at /mnt/shared-fs"},
		"the claim is not on a node":      {checkClaim, gatewayOn(func(n *nodeview.Node) { n.Facts.Claim.Mounted = false }), verify.Fail, "no filesystem is mounted at /mnt/shared-fs"},
		"the claim does not answer there": {checkClaim, gatewayOn(func(n *nodeview.Node) { n.Facts.Claim.Responsive = false }), verify.Fail, "does not respond"},
		"a host path instead of a claim": {checkClaim, func(f *verify.Facts) {
			f.DaemonSets.Value[0].Spec.Template.Spec.Volumes[0].VolumeSource = corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: "/srv"}}
		}, verify.OK, "the host path /srv"},
		"no agent that mounts a claim": {checkClaim, func(f *verify.Facts) { f.DaemonSets.Value, f.Responses.Value = nil, nil }, verify.Skip, "no agent"},
	}
}

func networkCases() map[string]testCase {
	limit := func(rules ...networkingv1.NetworkPolicyEgressRule) func(*verify.Facts) {
		return func(f *verify.Facts) {
			f.NetworkPolicies.Value = []networkingv1.NetworkPolicy{policy(rules...)}
			for i := range f.Responses.Value {
				f.Responses.Value[i].View.Ready = false
			}
		}
	}
	port := func(n int) networkingv1.NetworkPolicyEgressRule {
		p := intstr.FromInt(n)
		return networkingv1.NetworkPolicyEgressRule{Ports: []networkingv1.NetworkPolicyPort{{Port: &p}}}
	}
	to := func(cidr string, except ...string) networkingv1.NetworkPolicyEgressRule {
		return networkingv1.NetworkPolicyEgressRule{To: []networkingv1.NetworkPolicyPeer{{IPBlock: &networkingv1.IPBlock{CIDR: cidr, Except: except}}}}
	}
	end := int32(7000)
	ranged := port(440)
	ranged.Ports[0].EndPort = &end
	udp := corev1.ProtocolUDP
	dns := port(443)
	dns.Ports[0].Protocol = &udp
	named := networkingv1.NetworkPolicyEgressRule{Ports: []networkingv1.NetworkPolicyPort{{Port: &intstr.IntOrString{Type: intstr.String, StrVal: "https"}}}}
	pods := networkingv1.NetworkPolicyEgressRule{To: []networkingv1.NetworkPolicyPeer{{PodSelector: &metav1.LabelSelector{}}}}
	return map[string]testCase{
		"no egress at all":                   {network, limit(), verify.Fail, "does not let the agents reach 10.96.0.1:443, 192.0.2.1:6443"},
		"both ports":                         {network, limit(port(443), port(6443)), verify.OK, "watch"},
		"a range of ports":                   {network, limit(ranged), verify.OK, "watch"},
		"the service's port alone":           {network, limit(port(443)), verify.Warn, "reach 192.0.2.1:6443"},
		"the ports of another protocol":      {network, limit(dns), verify.Fail, "10.96.0.1:443"},
		"a port by name":                     {network, limit(named), verify.Fail, "10.96.0.1:443"},
		"Pods alone":                         {network, limit(pods), verify.Fail, "10.96.0.1:443"},
		"an address block that has them":     {network, limit(to("0.0.0.0/0")), verify.OK, "watch"},
		"an address block with an exception": {network, limit(to("0.0.0.0/0", "10.0.0.0/8")), verify.Warn, "reach 10.96.0.1:443"},
		"an address block without them":      {network, limit(to("10.0.0.0/16")), verify.Fail, "10.96.0.1:443"},
		"a policy of other Pods": {network, func(f *verify.Facts) {
			limit()(f)
			f.NetworkPolicies.Value[0].Spec.PodSelector.MatchLabels = map[string]string{"app": "other"}
		}, verify.OK, "no policy"},
		"a policy of another namespace": {network, func(f *verify.Facts) { limit()(f); f.NetworkPolicies.Value[0].Namespace = "other" }, verify.OK, "no policy"},
		"a policy for ingress alone": {network, func(f *verify.Facts) {
			limit()(f)
			f.NetworkPolicies.Value[0].Spec.PolicyTypes = []networkingv1.PolicyType{"Ingress"}
		}, verify.OK, "no policy"},
		"the host's network":                            {network, func(f *verify.Facts) { limit()(f); f.DaemonSets.Value[0].Spec.Template.Spec.HostNetwork = true }, verify.OK, "no policy"},
		"the service's port, and agents that are ready": {network, func(f *verify.Facts) { f.NetworkPolicies.Value = []networkingv1.NetworkPolicy{policy(port(443))} }, verify.OK, "watch"},
		"no egress, and agents that are ready":          {network, func(f *verify.Facts) { f.NetworkPolicies.Value = []networkingv1.NetworkPolicy{policy()} }, verify.Warn, "does not let"},
		"policies that cannot be read":                  {network, func(f *verify.Facts) { f.NetworkPolicies.Err = errForbidden }, verify.Fail, "forbidden"},
		"an API server that cannot be found":            {network, func(f *verify.Facts) { limit()(f); f.APIAddresses.Err = errForbidden }, verify.Fail, "forbidden"},
		"agents that are ready, and a policy": {network, func(f *verify.Facts) {
			f.NetworkPolicies.Value, f.APIAddresses.Err = []networkingv1.NetworkPolicy{policy()}, errForbidden
		}, verify.OK, "(agents are ready)"},
		"policies, and no agent they may limit": {network, func(f *verify.Facts) { limit()(f); f.DaemonSets.Value = nil }, verify.Skip, "no agent"},
	}
}

func policy(rules ...networkingv1.NetworkPolicyEgressRule) networkingv1.NetworkPolicy {
	return networkingv1.NetworkPolicy{
		ObjectMeta: metav1.ObjectMeta{Namespace: agentNamespace, Name: "watch"},
		Spec: networkingv1.NetworkPolicySpec{
			PodSelector: metav1.LabelSelector{MatchLabels: verifytest.AgentLabels()},
			PolicyTypes: []networkingv1.PolicyType{networkingv1.PolicyTypeEgress}, Egress: rules,
		},
	}
}

func addresses() []verify.Address {
	return []verify.Address{{IP: netip.MustParseAddr("10.96.0.1"), Port: 443}, {IP: netip.MustParseAddr("192.0.2.1"), Port: 6443}}
}
