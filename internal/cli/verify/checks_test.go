package verify_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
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
	components                 = "Components ready"
	caches                     = "Controllers see every change"
	checkEveryNodeQueried      = "Every node queried"
	nodeReports                = "Nodes report no problem"
	podReports                 = "Pods report no problem"
	checkClaimOutlivesAgent    = "Shared volume outlives the agent"
	claimIDMap                 = "Shared volume serves user namespaces"
	copyOnWrite                = "Copy-on-write mounts"
	imageVolumes               = "Image volumes supported"
	writers                    = "Only named writers may grant"
	checkOwnNamespace          = "Release has its own namespace"
	trusted                    = "No trusted account among tenants"
	checkPodSecurity           = "Pod Security in served namespaces"
	predates                   = "No grant predates admission"
	checkSeccomp               = "Seccomp"
)

// testCase is one thing that differs from a healthy cluster, and the result of one check.
type testCase struct {
	check  string
	change func(*verify.Facts)
	status verify.Status
	detail string // a substring
}

func testCases() map[string]map[string]testCase {
	return map[string]map[string]testCase{
		"cluster": clusterCases(), "workloads": workloadCases(), "node": nodeCases(), "reports": reportCases(), "access": accessCases(), "pod": podCases(),
		"claim": claimCases(), "extra claims": extraClaimCases(), "capacity": capacityCases(),
		"policies": mountPolicyCases(), "writers": writerCases(), "tenants": tenantCases(), "age": ageCases(), "caches": cacheCases(), "store": storeCases(),
		"retained": retainedCases(), "agent-sandbox": agentSandboxCases(),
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
				i := slices.IndexFunc(found, func(r verify.Result) bool { return r.Status == s.status && strings.Contains(r.Detail, s.detail) })
				if i < 0 {
					t.Fatalf("no %s with %q in %+v", s.status, s.detail, found)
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
		"no DaemonSet":                 {checkDaemonSet, noAgents, verify.Fail, "no DaemonSet has the labels"},
		"the DaemonSet cannot be read": {checkDaemonSet, all(noAgents, func(f *verify.Facts) { f.DaemonSets.Err = errForbidden }), verify.Fail, "forbidden"},
		"an agent is not ready":        {checkDaemonSet, func(f *verify.Facts) { f.DaemonSets.Value[0].Status.NumberReady = 1 }, verify.Fail, "1/2 ready"},
		"the DaemonSet covers nothing": {checkDaemonSet, func(f *verify.Facts) { f.DaemonSets.Value[0].Status = appsv1.DaemonSetStatus{} }, verify.Fail, "0/0 ready"},
		"a rollout is under way":       {checkDaemonSet, func(f *verify.Facts) { f.DaemonSets.Value[0].Status.UpdatedNumberScheduled = 1 }, verify.Warn, "rolling out"},
		"no configuration": {checkDaemonSet, func(f *verify.Facts) {
			f.Configs.Value, f.Configs.Err = agentclient.Configs(make([]appsv1.DaemonSet, 1))
		}, verify.Fail, "no valid annotation"},
		"the Operator spells true as 1":            {checkOperatorAndAgentAgree, func(f *verify.Facts) { f.Operators.Value[0].Spec.Template.Spec.Containers[0].Env[0].Value = " 1" }, verify.OK, "both halves on"},
		"there are no image volumes":               {imageVolumes, func(f *verify.Facts) { f.ImageVolumes.Value = false }, verify.Fail, "does not accept image volumes"},
		"the dry run is forbidden":                 {imageVolumes, func(f *verify.Facts) { f.ImageVolumes.Err = errForbidden }, verify.Fail, "forbidden"},
		"the kind image is off":                    {imageVolumes, func(f *verify.Facts) { config(f).Kinds.Image.Enabled = false }, verify.Skip, "is off"},
		"the agent's half alone":                   {checkOperatorAndAgentAgree, func(f *verify.Facts) { f.Operators.Value[0].Spec.Template.Spec.Containers[0].Env[0].Value = "false" }, verify.Fail, "the Operator's half is off"},
		"the agent's half alone, as it begins":     {checkOperatorAndAgentAgree, agentFirst, verify.OK, "not expected"},
		"the Operator's half alone":                {checkOperatorAndAgentAgree, noAgents, verify.Fail, "the agent's half is off: there is no DaemonSet"},
		"the Operator's half, the switch is off":   {checkOperatorAndAgentAgree, func(f *verify.Facts) { noViews(f); switchOff(f) }, verify.Fail, "nodeMountGateway.enabled is false"},
		"neither half":                             {checkOperatorAndAgentAgree, func(f *verify.Facts) { noViews(f); switchOff(f); f.Operators.Value[0].Spec = appsv1.DeploymentSpec{} }, verify.OK, "neither half"},
		"another Operator, inferred from its Pods": {checkOperatorAndAgentAgree, func(f *verify.Facts) { f.Operators.Value = nil }, verify.OK, "inferred from 1 Pod"},
		"no sign of an Operator":                   {checkOperatorAndAgentAgree, func(f *verify.Facts) { f.Operators.Value, f.Pods.Value = nil, nil }, verify.Skip, "no Deployment datalayer-operator"},
		"Deployments cannot be read":               {checkOperatorAndAgentAgree, func(f *verify.Facts) { f.Operators.Err = errForbidden }, verify.Fail, "forbidden"},
		"agents that cannot be queried":            {checkOperatorAndAgentAgree, func(f *verify.Facts) { unreachableAgent(f) }, verify.OK, "inferred from its DaemonSet"},
	}
}

func agentFirst(f *verify.Facts) {
	f.Settings.AgentOnly = true
	f.Operators.Value, f.Pods.Value = nil, nil
}

// noViews: the agents run and serve nothing.
func noViews(f *verify.Facts) {
	for i := range f.Responses.Value {
		f.Responses.Value[i].View, f.Responses.Value[i].Err = nil, &agentclient.ExitError{Status: 1, Stderr: "connection refused"}
	}
}

func unreachableAgent(f *verify.Facts) {
	for i := range f.Responses.Value {
		f.Responses.Value[i].View, f.Responses.Value[i].Err = nil, errForbidden
	}
}

// gatewayOn changes the second node's view.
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
		"the gateway switched off":         {checkGatewayEnabled, switchOff, verify.Fail, "nodeMountGateway.enabled is false"},
		"an agent that could not be asked": {checkGatewayEnabled, unreachableAgent, verify.Skip, "no response"},
		"a leaked mount":                   {checkLeakedMounts, gatewayOn(func(n *nodeview.Node) { n.Leaked, n.Pods[0].Leaked = 2, 2 }), verify.Fail, "2 mounts would not unmount (datalayer-runtimes/sandbox: 2)"},
		"a revoked mount that is in use": {checkLeakedMounts, gatewayOn(func(n *nodeview.Node) {
			n.Pods[0].Held = []nodeview.Held{{Target: "ada"}}
		}), verify.Warn, "1 revoked mount is still in use (datalayer-runtimes/sandbox: 1)"},
		"a leak beside a mount that is in use": {checkLeakedMounts, gatewayOn(func(n *nodeview.Node) {
			n.Leaked, n.Pods[0].Leaked, n.Pods[0].Held = 1, 1, []nodeview.Held{{Target: "ada"}}
		}), verify.Fail, "1 mount would not unmount"},
		"a leak of a Pod that is forgotten": {checkLeakedMounts, gatewayOn(func(n *nodeview.Node) { n.Leaked = 1 }), verify.Fail, "1 mount would not unmount"},
		"no agent at all":                   {checkKernel, func(f *verify.Facts) { f.Responses.Value = nil }, verify.Skip, "no agent was queried"},
		"a claim kept by a process":         {checkClaimOutlivesAgent, fuse, verify.Warn, "fuse.juicefs is served by a process and may be unmounted with the agent's Pod (sharedVolume.keepMounted"},
		"a claim kept by something unknown": {checkClaimOutlivesAgent, gatewayOn(func(n *nodeview.Node) { n.Facts.SharedVolume.Backing = nodeview.BackingUnknown }), verify.Warn, "may be served by a process"},
		"a claim that is kept mounted":      {checkClaimOutlivesAgent, all(fuse, keepMounted), verify.OK, "held by the DaemonSet"},
		"nothing mounted to outlive":        {checkClaimOutlivesAgent, gatewayOn(func(n *nodeview.Node) { n.Facts.SharedVolume.Mounted = false }), verify.Skip, "no shared volume is mounted"},
	}
}

func fuse(f *verify.Facts) {
	c := &f.Responses.Value[1].View.Facts.SharedVolume
	c.Filesystem, c.Backing = "fuse.juicefs", nodeview.BackedByProcess
}

func switchOff(f *verify.Facts) { config(f).Gateway.Enabled = false }

func noAgents(f *verify.Facts) {
	f.DaemonSets.Value, f.Configs.Value, f.Responses.Value = nil, nil, nil
}

func keepMounted(f *verify.Facts) {
	ds := appsv1.DaemonSet{ObjectMeta: metav1.ObjectMeta{Namespace: agentNamespace, Name: "keep-mounted"}}
	ds.Spec.Template.Spec.Volumes = []corev1.Volume{verifytest.ClaimVolume("shared")}
	f.OtherDaemonSets.Value = append(f.OtherDaemonSets.Value, ds)
}

func claimless(f *verify.Facts) {
	for i := range f.Responses.Value {
		f.Responses.Value[i].View.Facts.SharedVolume = nodeview.SharedVolume{}
	}
	config(f).SharedVolume.ClaimName = ""
}

func claimCases() map[string]testCase {
	pending := func(f *verify.Facts) { firstClaim(f).Status.Phase = corev1.ClaimPending }
	return map[string]testCase{
		"the claim does not exist": {checkClaim, func(f *verify.Facts) { f.Claims.Value = nil }, verify.Fail, "datalayer-shared-fs does not exist"},
		"there is no claim":        {checkClaim, claimless, verify.OK, "none: the kinds that need a shared volume are disabled"},
		"the claim is pending":     {checkClaim, pending, verify.Fail, "is Pending"},
		"the claim is for one node": {checkClaim, func(f *verify.Facts) {
			firstClaim(f).Spec.AccessModes = []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce}
		}, verify.Warn, "not ReadWriteMany"},
		"the claim is being deleted": {checkClaim, func(f *verify.Facts) { firstClaim(f).DeletionTimestamp = &metav1.Time{} }, verify.Warn, "being deleted"},
		"the claim cannot be read":   {checkClaim, func(f *verify.Facts) { f.Claims.Err = errForbidden }, verify.Fail, "forbidden"},
		"no provisioner responds":    {checkClaim, all(pending, event("claim", "Normal", "ExternalProvisioning", "Waiting")), verify.Fail, "not Bound; ExternalProvisioning: Waiting"},
		"provisioning fails": {
			checkClaim, all(pending, event("claim", "Warning", "ProvisioningFailed", "no such class"), event("claim", "Normal", "Provisioning", "again")), verify.Fail, "no such class",
		},
		"the claim is not on a node":       {checkClaim, gatewayOn(func(n *nodeview.Node) { n.Facts.SharedVolume.Mounted = false }), verify.Fail, "no filesystem is mounted at /mnt/shared-fs"},
		"a claim that can be idmapped":     {claimIDMap, gatewayOn(func(n *nodeview.Node) { n.Facts.SharedVolume.IDMappable = true }), verify.OK, "idmapped"},
		"NFS without user namespaces":      {claimIDMap, func(*verify.Facts) {}, verify.OK, "nfs4 cannot be idmapped, but no Pod"},
		"NFS with a user namespace":        {claimIDMap, func(f *verify.Facts) { f.Pods.Value[0].Spec.HostUsers = new(false) }, verify.Warn, "get no directory"},
		"the claim does not respond there": {checkClaim, gatewayOn(func(n *nodeview.Node) { n.Facts.SharedVolume.Responsive = false }), verify.Fail, "does not respond"},
		"no agent that mounts a claim":     {checkClaim, noAgents, verify.Skip, "no agent"},
	}
}
