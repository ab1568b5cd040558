package cli

import (
	"slices"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// PythonReasons describes the reasons that the Python package raises in addition to v1alpha1.Reasons. `make docs`
// generates its remedies and its type Reason from both, so mypy rejects a reason that the command explain does not know.
func PythonReasons() []v1alpha1.ReasonInfo {
	var all []v1alpha1.ReasonInfo
	for _, r := range slices.Concat(sandboxReasons(), callReasons(), requestReasons()) {
		all = append(all, v1alpha1.ReasonInfo{Reason: r.reason, Meaning: r.meaning, Remedy: r.remedy})
	}
	return all
}

type pythonReason struct{ reason, meaning, remedy string }

func sandboxReasons() []pythonReason {
	return []pythonReason{
		{"NodeNotReady", "The node of the sandbox's Pod does not respond, or reports that it is not ready.", "Repeat the call once the node is back. If the node is lost, call take_over() as the error shows."},
		{"SecretWithdrawn", "This sandbox object would wake or fork with a Secret that a later call has omitted or unmounted.", "Call create_sandbox() again with the mounts that the sandbox should have, or call this object's unmount() for that Secret."},
		{"NotPromoted", "The winner has also changed a workspace other than the workdir, and the promotion does not include that one.", "Before you end the winner, call promote() with that workspace, or a list, as target=. To promote only the workdir, pass its target=."},
		{"NotRewound", "Another workspace of the sandbox has changed since the checkpoint, and the rewind does not include it.", "To rewind it too, pass all targets as a list in target=. To rewind only the workdir, pass its target=."},
		{"CommandTimeout", "The command has not ended within its timeout, and was killed. The error's stdout and stderr contain its output so far.", "Pass a longer timeout=, or use commands.start() for a long command or a server."},
		{"CommandInterrupted", "The sandbox's container or the connection was lost while a command ran. The command is not repeated.", "Check what the command has done before you repeat it. instance_id() shows whether the processes are gone."},
		{"FileExists", "A call of the sandbox's files would replace a file or a directory, and has changed nothing.", "Pass another path. To replace a file, pass overwrite=True to a move or a copy, or omit create_only= from a write."},
		{"FileFailed", "A call of the sandbox's files has failed, for example for lack of permission. The error is an OSError, whose errno names the cause.", "Remove the cause in the message, and repeat the call."},
		{"NotMounted", "Another client has unmounted one of the sandbox's mounts, so no command runs.", "Mount it again with the sandbox's mount(). To do without any but the workdir, call its unmount()."},
		{"WorkdirUnusable", "No shell can start in the sandbox's workdir.", "Check that the image has /bin/sh, and that a pool for roots gets a Root among its mounts. If a command has broken a root, rewind it. Otherwise call suspend(), so that the next command gets a new Pod with the same workspaces."},
		{"RootUnusable", "The pool is not one for roots, or the root cannot run commands.", "Use a pool with root: true in the chart's values. If a command has broken the root, call Client.rewind()."},
		{"TokenRefused", "The client lacks the token key, or its key does not match the Pod's public key.", "Set $NODE_MOUNTS_TOKEN_KEY, or token_key=, to the private key with whose public key the pool's Pods have started."},
		{"RuntimeUnsupported", "The pool's template or the connection_config is for another runtime than sandboxd.", "Use a pool from the chart's value services, and a connection_config for sandboxd."},
		{"RuntimeUnreachable", "The client cannot connect to the sandbox's sandboxd.", "Check that the Pod runs, and that a NetworkPolicy lets this client reach sandboxd's two ports. kubectl port-forward, the default outside a cluster, cannot reach a gVisor Pod."},
	}
}

func callReasons() []pythonReason {
	return []pythonReason{
		{"Invalid", "An argument is invalid, so nothing was changed.", "Correct the argument that the message names."},
		{"CopyNotFound", "The user has no writable copy at this target.", "Check the target and user=, and mount Empty, or Git or Image with copy_on_write=True, first."},
		{"ConcurrentChange", "Another call has changed the same target or history during the wait.", "Do not change one thing from two places at once. Repeat the call if you still need it."},
		{"CheckpointsDropped", "The workspace's history has exceeded its budget, so some checkpoints were deleted.", "Raise history_budget=, or pin() the checkpoints that you need."},
		{"UpstreamChanges", "A diff or a patch may include changes that Git has brought in, as with a pull.", "For a patch that applies upstream, call the sandbox's patch_against() with the branch that was pulled, such as origin/main."},
		{"ResultIncomplete", "A diff, a patch or an archive may lack changes that Git would include.", "Check what the message names. archive() has the files that a patch omits, and Client.read() gets any one file."},
		{"NameTaken", "A snapshot of something else has this name.", "Pass another name=. To delete that snapshot, call delete_snapshot() first."},
		{"RefNotFound", "The repository has no branch or tag with this name, or is empty.", "Correct ref=, or pass a commit's full ID. To an empty repository, push a first commit."},
		{"RefAmbiguous", "The name may mean two commits, as when the repository has both a branch and a tag with it.", "Start ref= with refs/heads/ or refs/tags/."},
		{"GitMissing", "The client cannot run git, which resolves a branch or a tag, or a sandbox cannot run it for a patch.", "Install git, or pass a commit's full ID."},
		{"GitFailed", "The client's git cannot read the repository's branches and tags, or a sandbox's git has failed to prepare a patch.", "Check the URL and the client's access to the repository, or pass a commit's full ID."},
	}
}

// requestReasons are those of a request to the API server.
func requestReasons() []pythonReason {
	return []pythonReason{
		{"NoConfiguration", "The client has found neither a kubeconfig nor a service account.", "Set KUBECONFIG, run in a Pod with a service account, or pass Client(api_client=...)."},
		{"Unauthorized", "The API server rejects the client's credentials.", "Log in to the cluster again, and create a new Client."},
		{"Forbidden", "RBAC or an admission policy has refused the request.", "Check the namespace and Client(policy=...). You need the role node-mounts-service and the verb delegate on that policy, from a ClusterRoleBinding. Or omit user=, with node-mounts-user, the verb use, and get and exec on your Pod."},
		{"NotFound", "The Pod, the sandbox or another object does not exist, or has ended.", `Check the name and the namespace: pass Client(namespace=...), or "NAMESPACE/NAME".`},
		{"NotInstalled", "The cluster lacks a CustomResourceDefinition that the call needs.", "Check that this is the right cluster. It needs Node Mounts with controller.enabled, and agent-sandbox for claims."},
		{"Unavailable", "The API server has not responded, so the request may or may not have been applied.", "Check the connection to the API server, and repeat the call."},
		{"AlreadyExists", "Another object has this name.", "Choose another name, or delete that object."},
		{"Conflict", "Another client keeps changing the object.", "Repeat the call."},
		{"BadRequest", "The API server, or a proxy before it, has rejected the request for another reason.", "Remove the cause in the message, and repeat the call."},
	}
}
