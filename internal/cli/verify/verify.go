// Package verify checks that a cluster can mount grants into its Pods, and that only authorized
// writers can grant. Gather reads Facts from the API server and the agents, including any read
// errors. Evaluate turns them into results without I/O, so tests can supply any cluster.
package verify

import (
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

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
	// Security is that of the Check.
	Security bool `json:"security,omitempty"`
}

// Check describes one check.
type Check struct {
	Name   string
	Impact string // the consequence of a failure, as a sentence
	Remedy string // the fix, as a sentence
	// Security means that a finding lets a tenant reach what was not granted to it.
	Security bool

	evaluate func(Facts) []Result
}

// Checks returns all checks in output order. The CLI, the reference page and the tests use this
// table.
func Checks() []Check {
	return slices.Concat(basicChecks(), accessChecks(), healthChecks(), dependencyChecks(), storeChecks(), tenantChecks(), podSecurityChecks())
}

// basicChecks are the prerequisites for any mount.
func basicChecks() []Check {
	return []Check{
		{
			Name:     "Node driver DaemonSet",
			Impact:   "A node has no ready agent: grants of its Pods are not mounted and get no status.",
			Remedy:   "Install the chart, or fix the reported reason; `kubectl describe` on the DaemonSet and its Pods shows more.",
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
			Name:   "Shared filesystem claim",
			Impact: "There is nothing to bind: home folders cannot be granted, or would be on the node's disk.",
			Remedy: "Create the claims in sharedVolume.claimName and sharedVolume.extra in the release's namespace, with a storage class that supports ReadWriteMany and has a running provisioner. " +
				"Check the storage if it does not respond.",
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
			Impact: "A sandbox can reach a token that may rewrite its own grant: it could mount any directory of the shared volume.",
			Remedy: "Set automountServiceAccountToken: false on the service account and the Pod, and mount the one projected token only into the companion. " +
				"The permission by itself is a warning: RBAC cannot express \"your own Pod only\".",
			Security: true,
			evaluate: checkRuntimeCannotGrant,
		},
		{
			Name:     "Agent Secret access matches config",
			Impact:   "Either a mount that needs a credential cannot read it, or the agent holds a permission that nothing uses.",
			Remedy:   "Make the Role match the Helm value credentials: get on secrets only in the runtimes' namespaces, and no list or watch.",
			Security: true,
			evaluate: checkSecretAccess,
		},
		{
			Name:     "No leaked mounts",
			Impact:   "A Pod with a leaked mount will hang in Terminating.",
			Remedy:   "`node-mounts status` shows the Pods; to free them, see docs/operations/troubleshoot.md.",
			evaluate: checkLeakedMounts,
		},
	}
}

// healthChecks cover the other components, and what the agents report.
func healthChecks() []Check {
	return []Check{
		{
			Name:     "Components ready",
			Impact:   "The controller, the workspace controller, the supervisor, the relay or a keep-mounted DaemonSet is not ready, so the features that need it do not work.",
			Remedy:   "Fix the reported reason; `kubectl describe` and `kubectl logs` on the component's Pods show more.",
			evaluate: checkComponents,
		},
		{
			Name:     "Controllers see every change",
			Impact:   "A controller cannot watch a resource (fail), so a deleted MountBinding may stay mounted although its Pods are ready. Or it cannot decode an object (warn), which then grants nothing.",
			Remedy:   "Fix the reported error; docs/runbooks/NodeMountControllerCacheStale.md also says how to revoke meanwhile.",
			evaluate: checkCaches,
		},
		{
			Name:     "Every node queried",
			Impact:   "The state of that node is unknown: the other checks do not cover it.",
			Remedy:   "Make sure that the agent is ready on that node, and that you have create on pods/exec in its namespace.",
			evaluate: checkEveryNodeQueried,
		},
		{
			Name:     "Nodes report no problem",
			Impact:   "An agent reports an unreachable or outdated supervisor, SELinux relabelling, gVisor's directory cache, copies on the boot disk, or a tree on the node's disk.",
			Remedy:   "Follow the hint of each finding.",
			evaluate: checkNodeReports,
		},
		{
			Name:     "Pods report no problem",
			Impact:   "A Pod gets no mounts, although it may be Ready in a warm pool: its spec is unsupported, or it started before its agent. Or the holder of a volume or an image does not run.",
			Remedy:   "`node-mounts status -A` lists all such Pods, and `node-mounts explain CODE` gives the fix.",
			evaluate: checkPodReports,
		},
		{
			Name:     "Shared volumes have free space",
			Impact:   "A shared volume has less than 10% of its bytes or inodes free (warn), or is full (fail): writes then fail for all its users.",
			Remedy:   "Find the largest home folders, then delete files, expand the volume or add another: docs/operations/capacity.md.",
			evaluate: perClaim(checkCapacity),
		},
		{
			Name:     "Shared volume outlives the agent",
			Impact:   "A process serves the shared volume's filesystem and may exit when the agent's Pod is replaced, which breaks every home folder on the node.",
			Remedy:   "Set the Helm value sharedVolume.keepMounted: a DaemonSet then mounts the shared volume, and upgrades do not restart it.",
			evaluate: perClaim(checkClaimOutlivesAgent),
		},
		{
			Name:     "Shared volume serves user namespaces",
			Impact:   "The shared volume cannot be idmapped, as with NFS: Pods with hostUsers: false are refused its directories. Other kinds and snapshots work.",
			Remedy:   "Use a shared volume on CephFS or another filesystem with idmapped mounts, or remove hostUsers and isolate the Pods with gVisor: docs/guides/runtimes.md.",
			evaluate: perClaim(checkClaimIDMap),
		},
		{
			Name:     "Copy-on-write mounts",
			Impact:   "The node cannot create copy-on-write mounts (fail), or has less than 10% of its budget for them left, or no room for a copy of the default size (warn).",
			Remedy:   "Fix the problem that the agent reports: the kernel needs overlayfs, ext4 and loop devices.",
			evaluate: checkCopyOnWrite,
		},
	}
}

// dependencyChecks cover the software that optional features need.
func dependencyChecks() []Check {
	return []Check{
		{
			Name:     "Image volumes supported",
			Impact:   "The kind image is enabled, but the cluster has no image volumes, so every grant of an image fails.",
			Remedy:   "Enable the feature gate ImageVolume on the API server and the nodes (Kubernetes 1.31 or newer), or set kinds.image.enabled=false.",
			evaluate: checkImageVolumes,
		},
		{
			Name:     "agent-sandbox is recent",
			Impact:   "An upgrade that renews a warm pool can delete a sandbox that was just claimed.",
			Remedy:   "Upgrade agent-sandbox to " + oldestAgentSandbox + " or newer, before you upgrade Node Mounts or change a pool.",
			evaluate: checkAgentSandbox,
		},
	}
}

// storeChecks cover where workspaces and snapshots are kept.
func storeChecks() []Check {
	return []Check{
		{
			Name: "Store for workspaces and snapshots",
			Impact: "An agent or the workspace controller cannot use the store's bucket now, or that ignores the conditional writes which keep two nodes from writing one workspace. " +
				"Workspaces are then neither resumed nor saved there; their nodes keep the changes. Without any store, the row names the values to set.",
			Remedy: "Fix what the store proxy reports: check store.url, the Secret in store.secretName or the workload identity, its rights on the bucket, and the network. " +
				"See docs/operations/store-in-a-bucket.md.",
			evaluate: checkStore,
		},
		{
			Name:     "Data of deleted namespaces",
			Impact:   "The workspaces and snapshots of a deleted namespace take space in the store until an administrator decides on them.",
			Remedy:   "Create the namespace again and run `node-mounts retained allow NAMESPACE`, or erase its data with `node-mounts retained purge --deleted-namespace NAMESPACE`.",
			evaluate: checkDeletedNamespaces,
		},
		{
			Name:     "One directory for each workspace",
			Impact:   "A workspace was created before its backup was restored, so its user does not see the restored files. Both directories are kept.",
			Remedy:   "Choose one with `node-mounts retained choose ID -n NAMESPACE`: docs/reference/recovery.md#choose-between-two-directories.",
			evaluate: checkDuplicates,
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
			Security: true,
			evaluate: checkNamedWriters,
		},
		{
			Name:     "Release has its own namespace",
			Impact:   "The privileged Pods and the shared volume are in a served namespace: " + sharedNamespaceRisk + ".",
			Remedy:   sharedNamespaceHint,
			Security: true,
			evaluate: checkOwnNamespace,
		},
		{
			Name:     "No trusted account among tenants",
			Impact:   "A service account that may grant, set user labels or write MountBindings is in a served namespace: anyone who may create Pods there can run as it.",
			Remedy:   "Move the account and its workload to a namespace that is not served, or give only admins rights there and label it " + AdminsOnlyLabel + "=true.",
			Security: true,
			evaluate: checkTrustedAccounts,
		},
		{
			Name:   "Pod Security in served namespaces",
			Impact: "A tenant who may create Pods can start one with a hostPath volume or a privileged container, and read every mount on the node.",
			Remedy: "Label the namespace " + EnforceLabel + "=baseline. That also refuses a privileged init container such as block-cloud-metadata: " +
				"if you need one, give only admins rights there and label it " + AdminsOnlyLabel + "=true. Other policy engines and cluster-wide defaults are not checked.",
			Security: true,
			evaluate: checkPodSecurity,
		},
		{
			Name:     "No grant predates admission",
			Impact:   "A MountBinding, or a Pod with a grant or a user label, is older than the policy that guards it. Any tenant may have written it, and it is trusted.",
			Remedy:   "Review them with `node-mounts status -A` and `kubectl get mountbindings -A -o yaml`. Delete them, and recreate those that are legitimate.",
			Security: true,
			evaluate: checkUncheckedObjects,
		},
	}
}

// podSecurityChecks cover what a tenant can do with a Pod that it was given.
func podSecurityChecks() []Check {
	return []Check{
		{
			Name:     "Seccomp",
			Impact:   "Without a seccomp profile a tenant can hide a mount from revocation, in a mount namespace of its own.",
			Remedy:   "Set seccompProfile.type: RuntimeDefault on the Pod; only an init container may be privileged.",
			Security: true,
			evaluate: checkSeccomp,
		},
		{
			Name:     "Policies keep home folders apart",
			Impact:   "A MountPolicy lets users who are neither named writers nor cluster administrators mount other users' home folders.",
			Remedy:   "Narrow the rule's source to home/users/$(user), or remove the verb use on that policy from those users.",
			Security: true,
			evaluate: checkHomesApart,
		},
		{
			Name:     "Policy users exec only into own Pods",
			Impact:   "A user of a MountPolicy may exec into every Pod of a namespace, and so can read its mounts and mount into it; or may read every Pod, whose environment can have a token.",
			Remedy:   "Limit create on pods/exec, and get, list and watch on pods, to each user's own Pods with resourceNames, or give each user a namespace.",
			Security: true,
			evaluate: checkExecIsPerPod,
		},
	}
}

// Evaluate runs all checks on the facts. It does no I/O.
func Evaluate(f Facts) []Result {
	var all []Result
	for _, c := range Checks() {
		for _, r := range c.evaluate(f) {
			r.Check, r.Security = c.Name, c.Security
			needsFix := r.Status == Fail || r.Status == Warn
			if needsFix && r.Hint == "" {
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
		Hint: "docs/reference/security.md lists the permissions that verify needs.",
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
