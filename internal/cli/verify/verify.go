// Package verify checks that a cluster can mount grants into its Pods, and that only authorized
// writers can grant. Gather reads Facts from the API server and the agents, including any read
// errors. Evaluate turns them into results without I/O, so tests can supply any cluster.
package verify

import (
	"errors"
	"strings"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

// ErrFailed means that at least one check failed.
var ErrFailed = cmdline.CheckFailed(errors.New("a check failed"), "")

// Status is the outcome of a check.
type Status string

// Values of Status. A check whose input could not be read is never OK: it is Fail, or Skip if
// another check reports the cause.
const (
	OK   Status = "ok"
	Warn Status = "warn"
	Fail Status = "fail"
	Skip Status = "skip"
)

// Result is the outcome of a check. A check of nodes has one Result per node.
type Result struct {
	Check  string `json:"check"`
	Node   string `json:"node,omitempty"`
	Status Status `json:"status"`
	Detail string `json:"detail"`         // the finding
	Hint   string `json:"hint,omitempty"` // the fix, if one is needed
}

// Check describes one check.
type Check struct {
	Name   string
	Impact string // the consequence of a failure, as a sentence
	Remedy string // the fix, as a sentence

	evaluate func(Facts) []Result
}

// Checks returns all checks in output order. The CLI, the reference page and the tests use this
// table.
func Checks() []Check {
	var all []Check
	for _, part := range [][]Check{basicChecks(), accessChecks(), podChecks(), tenantChecks(), controllerChecks(), mountPolicyChecks(), relayChecks(), capacityChecks(), copyOnWriteChecks(), holderChecks(), nodeChecks()} {
		all = append(all, part...)
	}
	return all
}

// basicChecks are the prerequisites for any mount.
func basicChecks() []Check {
	return []Check{
		{
			Name:     "Node driver DaemonSet",
			Impact:   "A node has no ready agent: grants of its Pods are not mounted and get no status.",
			Remedy:   "Install the agent, or find out why its Pods are not ready: run `kubectl describe` on the DaemonSet and its Pods.",
			evaluate: checkDaemonSet,
		},
		{
			Name:     "Mount propagation (rshared)",
			Impact:   "Grants succeed on the node and are invisible in the sandbox.",
			Remedy:   "Run `mount --make-rshared /` on the node and make it permanent, then delete the agent's Pod there: its existing Bidirectional mounts stay private, and only new ones are shared.",
			evaluate: checkPropagation,
		},
		{
			Name:     "Kernel supports mount_setattr (5.12+)",
			Impact:   "A read-only grant could not be made read-only in the sandbox, so the agent refuses every grant.",
			Remedy:   "Run a kernel 5.12 or newer on the node, with a seccomp profile that lets the agent call mount_setattr.",
			evaluate: checkKernel,
		},
		{
			Name:     "Node Mount Gateway enabled on the node",
			Impact:   "The gateway is disabled in the agent, or the agent is not ready: nothing is mounted on that node.",
			Remedy:   "Set nodeMountGateway.enabled, or fix the problem that the agent reports.",
			evaluate: checkGatewayEnabled,
		},
		{
			Name:   "Operator and agent agree",
			Impact: "The gateway is enabled in only one of the Operator and the agent: nothing is mounted, and no error is reported.",
			Remedy: "Set DATALAYER_NODE_MOUNT_GATEWAY_ENABLED=true in the Operator and nodeMountGateway.enabled for the agent. " +
				"Enable the agent first, and use --agent-only until the Operator follows.",
			evaluate: checkOperatorAndAgentAgree,
		},
		{
			Name:     "Shared filesystem claim",
			Impact:   "There is nothing to bind: home folders cannot be granted, or would be on the node's disk.",
			Remedy:   "Create the claim that sharedClaim.name or extraClaims names, ReadWriteMany and bound, in the agent's namespace; check the storage if it does not respond.",
			evaluate: perClaim(checkClaim),
		},
	}
}

// accessChecks cover the permissions of the agent and the runtimes, and leaked mounts.
func accessChecks() []Check {
	return []Check{
		{
			Name:     "Agent may patch a pod",
			Impact:   "The agent cannot read its Pods or write their status: writers wait indefinitely.",
			Remedy:   "Give the agent's service account get, list, watch and patch on pods in the runtimes' namespaces.",
			evaluate: checkAgentPodAccess,
		},
		{
			Name:   "A runtime may NOT grant itself a mount",
			Impact: "A sandbox can reach a token that may rewrite its own grant: it could mount any directory of the claim.",
			Remedy: "Set automountServiceAccountToken: false on the service account and the Pod, and mount the one projected token only into the companion. " +
				"The permission by itself is a warning: RBAC cannot express \"your own Pod only\".",
			evaluate: checkRuntimeCannotGrant,
		},
		{
			Name:     "Agent Secret access matches config",
			Impact:   "Either a mount that needs a credential cannot read it, or the agent holds a permission that nothing uses.",
			Remedy:   "Make the Role match credentials: get on secrets only in the runtimes' namespaces, and no list or watch.",
			evaluate: checkSecretAccess,
		},
		{
			Name:     "No leaked mounts",
			Impact:   "A Pod with a leaked mount will hang in Terminating.",
			Remedy:   "`node-mounts status` shows the Pods; to free them, see docs/tasks/troubleshoot.md.",
			evaluate: checkLeakedMounts,
		},
	}
}

// podChecks cover the gateway Pods.
func podChecks() []Check {
	return []Check{
		{
			Name:     "Gateway volume is memory-backed",
			Impact:   "kubelet would delete a user's files through a leaked mount, so the agent refuses such a Pod.",
			Remedy:   "Create the pool's Pods with the gateway's label, and with emptyDir.medium: Memory for the gateway volume.",
			evaluate: checkMemoryBacked,
		},
		{
			Name:     "Gateway volume reaches the containers",
			Impact:   "The mounts do not appear in the container, and the agent refuses the Pod.",
			Remedy:   "Mount the volume with mountPropagation: HostToContainer and without subPath, in every container that mounts it.",
			evaluate: checkVolumeMounts,
		},
		{
			Name:     "Runtime class supported",
			Impact:   "The Pod is a virtual machine, has a user namespace, or runs in gVisor without sharing the gateway volume: its mounts could not be revoked, would have the wrong owners, or would not appear.",
			Remedy:   "Give pooled Pods runc or gVisor, leave hostUsers unset, and add the annotation named in the result.",
			evaluate: checkRuntimeClass,
		},
		{
			Name:     "Seccomp",
			Impact:   "Without a seccomp profile a tenant can hide a mount from revocation, in a mount namespace of its own.",
			Remedy:   "Set seccompProfile.type: RuntimeDefault on the Pod; only an init container may be privileged.",
			evaluate: checkSeccomp,
		},
		{
			Name:   "No Pod started before its agent",
			Impact: "The Pod gets no mounts, although it may be Ready in a warm pool: it wrote to the gateway volume before the agent had prepared it, or it runs in gVisor.",
			Remedy: "Save any files that the Pod has in the volume, and delete it; `node-mounts status -A` lists all such Pods as failed. " +
				"To prevent this, make `node-mounts-sandbox wait` the first init container.",
			evaluate: checkStartedEarly,
		},
	}
}

// tenantChecks cover what a tenant with ordinary permissions in a served namespace can do.
func tenantChecks() []Check {
	return []Check{
		{
			Name:   "Only named writers may grant",
			Impact: "Anyone who may patch a Pod, or create a Pod, Job or Deployment, can mount any user's directory.",
			Remedy: "Set admission.grants.enabled, with Deny among its actions, and name who may grant in its writers. It needs Kubernetes 1.30. " +
				"If it is off on purpose, verify --open-grants makes this a warning.",
			evaluate: checkNamedWriters,
		},
		{
			Name:     "Release has its own namespace",
			Impact:   "The privileged Pods and the claim are in a served namespace: " + SharedNamespaceRisk + ".",
			Remedy:   SharedNamespaceHint,
			evaluate: checkOwnNamespace,
		},
		{
			Name:     "No trusted account among tenants",
			Impact:   "A service account that may grant, set user labels or write PodMounts is in a served namespace: anyone who may create Pods there can run as it.",
			Remedy:   "Move the account and its workload to a namespace that is not served, or let only trusted users create Pods and exec into them there.",
			evaluate: checkTrustedAccounts,
		},
		{
			Name:   "Pod Security in served namespaces",
			Impact: "A tenant who may create Pods can start one with a hostPath volume or a privileged container, and read every mount on the node.",
			Remedy: "Label the namespace " + EnforceLabel + "=baseline. That also refuses a privileged init container such as block-cloud-metadata: " +
				"if you need one, let only trusted users create Pods there. Other policy engines and cluster-wide defaults are not checked.",
			evaluate: checkPodSecurity,
		},
	}
}

// controllerChecks cover the optional PodMounts controller.
func controllerChecks() []Check {
	return []Check{
		{
			Name:   "Controller of PodMounts",
			Impact: "PodMounts are neither granted nor revoked. If a CRD has another version, it may lack fields. Without the admission policy, anyone who may create PodMounts can use any MountPolicy.",
			Remedy: "Find out why the controller is not ready: run `kubectl describe` and `kubectl logs` on the Pod with the label app.kubernetes.io/component=controller. " +
				"To update the CRDs, run `node-mounts install` with --set controller.crds=true.",
			evaluate: checkController,
		},
	}
}

// relayChecks cover the optional bridge relay.
func relayChecks() []Check {
	return []Check{{
		Name:     "Relay ready",
		Impact:   "Users cannot share local folders, and existing shares are unreachable.",
		Remedy:   "Find out why the relay is not ready: run `kubectl describe` and `kubectl logs` on the Pod with the label app.kubernetes.io/component=relay.",
		evaluate: checkRelay,
	}}
}

// capacityChecks cover the free space of the claims.
func capacityChecks() []Check {
	return []Check{{
		Name:     CapacityCheck,
		Impact:   "A claim has less than 10% of its bytes or inodes free (warn), or is full (fail): writes then fail for all its users.",
		Remedy:   "Find the largest home folders with `node-mounts usage`, then delete files, expand the volume or add a claim: docs/tasks/manage-capacity.md.",
		evaluate: perClaim(checkCapacity),
	}}
}

// nodeChecks cover the configuration of the nodes and their components.
func nodeChecks() []Check {
	return []Check{
		{
			Name:     "Trees are tmpfs",
			Impact:   "The directory that holds a Pod's mounts is on the node's disk, where an emptyDir's teardown deletes instead of unmounting.",
			Remedy:   "Check the agent's log on that node, and replace the listed Pods.",
			evaluate: checkTrees,
		},
		{
			Name:     "kubelet root found",
			Impact:   "The agent has the wrong kubelet directory: it finds no volumes, is not ready and refuses every grant.",
			Remedy:   "Set the chart's kubeletDir to kubelet's --root-dir.",
			evaluate: checkKubeletRoot,
		},
		{
			Name:     "SELinux relabels nothing",
			Impact:   "The container runtime gives containers SELinux labels. It would relabel users' directories at every container start, so the agent refuses the Pods of the node.",
			Remedy:   "Run gateway Pods on nodes without relabelling: SELinux off, or containerd with `enable_selinux = false`, which is its default.",
			evaluate: checkSELinux,
		},
		{
			Name:     "gVisor releases revoked mounts",
			Impact:   "gVisor keeps unmounted directories open in its cache. They are reported as held until a process accesses the mount point, or the Pod terminates. Uploads of files written to a bucket are delayed as long.",
			Remedy:   "Set dcache = \"0\" under [runsc_config] in the configuration of runsc on that node. New Pods use it.",
			evaluate: checkGVisorCache,
		},
		{
			Name:     "NetworkPolicy allows the API server",
			Impact:   "The agent cannot reach the API server, so it sees no grants.",
			Remedy:   "Allow egress to the API server: apiServer.port and apiServer.cidr of the chart, with the port that its endpoints have.",
			evaluate: checkNetworkPolicy,
		},
		{
			Name:     "Claim outlives the agent",
			Impact:   "A process serves the claim's filesystem and may exit when the agent's Pod is replaced, which breaks every home folder on the node.",
			Remedy:   "Set sharedClaim.keepMounted in the chart: a DaemonSet that mounts the claim and is not restarted by upgrades.",
			evaluate: perClaim(checkClaimOutlivesAgent),
		},
		{
			Name:     "Supervisor reachable",
			Impact:   "FUSE filesystems cannot run on that node: no bucket can be mounted, and existing bucket mounts are dead.",
			Remedy:   "Find out why the supervisor is not ready: run `kubectl describe` and `kubectl logs` on the Pod with the label app.kubernetes.io/component=supervisor on that node.",
			evaluate: checkSupervisor,
		},
		{
			Name:   "Supervisor not older than the agent",
			Impact: "The supervisor is from an earlier release and lacks later fixes. Upgrades do not replace it, because that would stop its FUSE processes.",
			Remedy: "Delete the supervisor's Pod on that node when a short interruption is acceptable, ideally when the node is drained: " +
				"its bucket mounts return errors for about a second, and files that are open in them stay broken.",
			evaluate: checkSupervisorVersion,
		},
		{
			Name:     "Every node queried",
			Impact:   "The state of that node is unknown: the other checks do not cover it.",
			Remedy:   "Make sure that the agent is ready on that node, and that you have create on pods/exec in its namespace.",
			evaluate: checkEveryNodeQueried,
		},
	}
}

// Evaluate runs all checks on the facts. It does no I/O.
func Evaluate(f Facts) []Result {
	var all []Result
	for _, c := range Checks() {
		for _, r := range c.evaluate(f) {
			r.Check = c.Name
			if r.Hint == "" && (r.Status == Fail || r.Status == Warn) {
				r.Hint = c.Remedy
			}
			all = append(all, r)
		}
	}
	return all
}

// Worst returns the most severe status of the results.
func Worst(results []Result) Status {
	order := map[Status]int{OK: 1, Skip: 2, Warn: 3, Fail: 4}
	worst := OK
	for _, r := range results {
		if order[r.Status] > order[worst] {
			worst = r.Status
		}
	}
	return worst
}

func single(status Status, detail string) []Result {
	return []Result{{Status: status, Detail: detail}}
}

// readFailure returns the result for an input that could not be read.
func readFailure(what string, err error) []Result {
	return []Result{{
		Status: Fail, Detail: "could not be checked: " + what + ": " + oneLine(err),
		Hint: "docs/tasks/verify.md lists the permissions that verify needs.",
	}}
}

func oneLine(err error) string { return strings.Join(strings.Fields(err.Error()), " ") }

// joinFirst joins the first three items and counts the rest.
func joinFirst(all []string, sep string) string {
	const limit = 3
	if len(all) <= limit {
		return strings.Join(all, sep)
	}
	return strings.Join(all[:limit], sep) + sep + cmdline.Plural(len(all)-limit, "more", "more")
}
