// Package verify answers whether a cluster can put folders into its Pods, and
// whether only those who should can ask for it. It gathers what the API and the
// agents say, notes what could not be found out, and judges that alone: what was
// gathered can be judged again, and a test can hand in any cluster.
package verify

import (
	"errors"
	"strings"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

// ErrFailed is that something is not as it must be.
var ErrFailed = cmdline.CheckFailed(errors.New("a check failed"), "")

// Status is the verdict of a check.
type Status string

// Statuses. What could not be found out is never OK: it is Fail, or Skip where
// another check says why.
const (
	OK   Status = "ok"
	Warn Status = "warn"
	Fail Status = "fail"
	Skip Status = "skip"
)

// Result is the verdict of one check, on one node where it is about nodes.
type Result struct {
	Check  string `json:"check"`
	Node   string `json:"node,omitempty"`
	Status Status `json:"status"`
	Detail string `json:"detail"`         // what was found
	Hint   string `json:"hint,omitempty"` // what to do; empty where there is nothing to do
}

// Check is one row: what is asked, and what it means when the answer is no.
type Check struct {
	Name   string
	Impact string // what a failure means, a sentence
	Remedy string // what to do about it, a sentence

	evaluate func(Facts) []Result
}

// Checks is the table of checks, in the order in which they are told: the command
// line, the documentation and the tests are made from it.
func Checks() []Check {
	var all []Check
	for _, part := range [][]Check{basicChecks(), accessChecks(), podChecks(), tenantChecks(), controllerChecks(), relayChecks(), nodeChecks()} {
		all = append(all, part...)
	}
	return all
}

// basicChecks are what has to be true before a folder arrives anywhere.
func basicChecks() []Check {
	return []Check{
		{
			Name:     "Node driver DaemonSet",
			Impact:   "On some node no agent runs: grants of the Pods there are neither made nor answered.",
			Remedy:   "Install the agent, or look at what keeps its Pods from being ready: `kubectl describe` on the DaemonSet and its Pods.",
			evaluate: checkDaemonSet,
		},
		{
			Name:     "Mount propagation (rshared)",
			Impact:   "Grants succeed on the node and are invisible in the sandbox.",
			Remedy:   "Run `mount --make-rshared /` on the node and make it permanent, then delete the agent's Pod there: its own mounts (Bidirectional) were left alone, and only new ones are shared.",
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
			Impact:   "The agent's half is off, or the agent cannot serve: nothing is mounted on that node.",
			Remedy:   "Set nodeMountGateway.enabled, or do what the agent's reason says.",
			evaluate: checkGatewayEnabled,
		},
		{
			Name:   "Operator and agent agree",
			Impact: "One half is on without the other: nothing mounts, and nothing says so.",
			Remedy: "Set DATALAYER_NODE_MOUNT_GATEWAY_ENABLED=true in the Operator and nodeMountGateway.enabled for the agent. " +
				"The agent comes first; between the two, --agent-only asks for its half alone.",
			evaluate: checkOperatorAndAgentAgree,
		},
		{
			Name:     "Shared filesystem claim",
			Impact:   "There is nothing to bind: home folders cannot be granted, or would be folders of the node's own disk.",
			Remedy:   "Create the claim that nodeMountGateway.sharedFilesystemClaim names, ReadWriteMany and bound, in the agent's namespace; look at the storage where it does not answer.",
			evaluate: checkClaim,
		},
	}
}

// accessChecks are about who may do what.
func accessChecks() []Check {
	return []Check{
		{
			Name:     "Agent may patch a pod",
			Impact:   "The agent cannot read its Pods or cannot answer: writers wait for ever.",
			Remedy:   "Give the agent's service account get, list, watch and patch on pods where the runtimes are.",
			evaluate: checkAgentPodAccess,
		},
		{
			Name:   "A runtime may NOT grant itself a mount",
			Impact: "A sandbox can reach a token that may rewrite its own grant: it could mount any folder of the claim.",
			Remedy: "Set automountServiceAccountToken: false on the service account and the Pod, and mount the one projected token into the companion alone. " +
				"The permission by itself is a warning: RBAC cannot say \"your own Pod only\".",
			evaluate: checkRuntimeCannotGrant,
		},
		{
			Name:     "Agent Secret access matches config",
			Impact:   "Either a mount that needs a credential cannot read it, or the agent holds a permission that nothing uses.",
			Remedy:   "Let nodeMountGateway.credentials and the Role agree: secrets get in the namespace of the runtimes, nowhere else, and no list or watch.",
			evaluate: checkSecretAccess,
		},
		{
			Name:     "No leaked mounts",
			Impact:   "Each one is a Pod that will hang in Terminating.",
			Remedy:   "`node-mounts status` shows the Pods; docs/tasks/recover-a-stuck-pod.md says how to free them.",
			evaluate: checkLeakedMounts,
		},
	}
}

// podChecks are about the Pods that should receive folders.
func podChecks() []Check {
	return []Check{
		{
			Name:     "Gateway volume is memory-backed",
			Impact:   "kubelet would delete through a mount that was left behind, into somebody's folder; the agent refuses such a Pod.",
			Remedy:   "Make the pool's Pods with the gateway's label, and with emptyDir.medium: Memory for the gateway volume.",
			evaluate: checkMemoryBacked,
		},
		{
			Name:     "Gateway volume reaches the containers",
			Impact:   "The folders do not appear in the container, and the agent refuses the Pod.",
			Remedy:   "Mount the volume with mountPropagation: HostToContainer and without subPath, in every container that mounts it.",
			evaluate: checkVolumeMounts,
		},
		{
			Name:     "Runtime class supported",
			Impact:   "The Pod is a virtual machine, has a user namespace, or has gVisor keep the gateway volume to itself: the node's mounts do not arrive.",
			Remedy:   "Give pooled Pods runc or gVisor, leave hostUsers unset, and add the annotation that is named.",
			evaluate: checkRuntimeClass,
		},
		{
			Name:     "Seccomp",
			Impact:   "Without a seccomp profile a tenant can hide a mount from revocation, in a mount namespace of its own.",
			Remedy:   "Set seccompProfile.type: RuntimeDefault on the Pod; only an init container may be privileged.",
			evaluate: checkSeccomp,
		},
	}
}

// tenantChecks are about what ordinary rights in a served namespace lead to.
func tenantChecks() []Check {
	return []Check{
		{
			Name:   "Only named writers may grant",
			Impact: "Anyone who may patch a Pod, or create a Pod, Job or Deployment, can mount any user's folder.",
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

// controllerChecks are about the controller of PodMounts, where there is one.
func controllerChecks() []Check {
	return []Check{
		{
			Name:   "Controller of PodMounts",
			Impact: "The folders of PodMounts neither come nor go. If the CRD is of another version, it may lack fields.",
			Remedy: "Look at what keeps the controller's Pod from being ready: `kubectl describe` and `kubectl logs` on the Pod with the label app.kubernetes.io/component=controller. " +
				"To update the CRD, run `node-mounts install` with --set controller.crds=true.",
			evaluate: checkController,
		},
	}
}

// relayChecks are about the chart's relay, where there is one.
func relayChecks() []Check {
	return []Check{{
		Name:     "Relay there",
		Impact:   "Nobody can share a folder of their computer, and those that are shared cannot be reached.",
		Remedy:   "Look at what keeps the relay's Pod from being ready: `kubectl describe` and `kubectl logs` on the Pod with the label app.kubernetes.io/component=relay.",
		evaluate: checkRelay,
	}}
}

// nodeChecks are about what carries the mounts.
func nodeChecks() []Check {
	return []Check{
		{
			Name:     "Trees are tmpfs",
			Impact:   "The folder that holds a Pod's mounts is on the node's disk, where an emptyDir's teardown deletes instead of unmounting.",
			Remedy:   "Look at the agent's log on that node, and replace the Pods named.",
			evaluate: checkTrees,
		},
		{
			Name:     "kubelet root found",
			Impact:   "kubelet keeps its Pods elsewhere than the agent looks: no volume is found, the agent is not ready and refuses every grant.",
			Remedy:   "Set the chart's kubelet directory to what kubelet runs with (--root-dir).",
			evaluate: checkKubeletRoot,
		},
		{
			Name:     "SELinux relabels nothing",
			Impact:   "The container runtime gives containers SELinux labels. It would relabel users' folders at every container start, so the agent refuses the Pods of the node.",
			Remedy:   "Keep gateway Pods on nodes where it does not: SELinux off, or containerd with `enable_selinux = false`, which is its default.",
			evaluate: checkSELinux,
		},
		{
			Name:     "gVisor lets folders go",
			Impact:   "gVisor keeps unmounted folders open in its cache. They are answered as held until a program looks at their place, or until the Pod ends. Files that were written into a bucket are stored as late.",
			Remedy:   "Set dcache = \"0\" under [runsc_config] in the configuration of runsc on that node. New Pods use it.",
			evaluate: checkGVisorCache,
		},
		{
			Name:     "NetworkPolicy lets the watch through",
			Impact:   "The agent cannot reach the API server: it hears of no grant.",
			Remedy:   "Allow egress to the API server: apiServer.port and apiServer.cidr of the chart, with the port that its endpoints have.",
			evaluate: checkNetworkPolicy,
		},
		{
			Name:     "Claim outlives the agent",
			Impact:   "A process keeps the claim's filesystem answering and may end when the agent's Pod is replaced, with every home folder of the node.",
			Remedy:   "Set claimHolder.enabled in the chart: a DaemonSet that mounts the claim and is not rolled.",
			evaluate: checkClaimOutlivesAgent,
		},
		{
			Name:     "Supervisor there",
			Impact:   "Nothing runs the filesystems that are processes: no bucket is mounted on that node, and those that stood are dead.",
			Remedy:   "Look at what keeps the supervisor's Pod from being ready: `kubectl describe` and `kubectl logs` on the Pod with the label app.kubernetes.io/component=supervisor on that node.",
			evaluate: checkSupervisor,
		},
		{
			Name:   "Supervisor not older than the agent",
			Impact: "The supervisor is of an earlier release: it goes on, without what was mended since. No update replaces it, because its processes end with it.",
			Remedy: "Delete the supervisor's Pod on that node when a short interruption is fine, best when the node is drained: " +
				"its buckets answer with an error for about a second, and what is open in them stays broken.",
			evaluate: checkSupervisorVersion,
		},
		{
			Name:     "Every node asked",
			Impact:   "Nothing is known of that node: the rows above do not speak for it.",
			Remedy:   "Let the agent run and be ready there; who verifies needs create on pods/exec in its namespace.",
			evaluate: checkEveryNodeQueried,
		},
	}
}

// Evaluate says what is right and wrong with a cluster. It asks nobody.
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

// Worst is the verdict over several results.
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

// readFailure is the verdict on what could not be looked up.
func readFailure(what string, err error) []Result {
	return []Result{{
		Status: Fail, Detail: "could not be checked: " + what + ": " + oneLine(err),
		Hint: "docs/tasks/verify.md lists what the account that verifies must be allowed to read.",
	}}
}

func oneLine(err error) string { return strings.Join(strings.Fields(err.Error()), " ") }

// joinFirst joins the first few of many names or sentences.
func joinFirst(all []string, sep string) string {
	const few = 3
	if len(all) <= few {
		return strings.Join(all, sep)
	}
	return strings.Join(all[:few], sep) + sep + cmdline.Plural(len(all)-few, "more", "more")
}
