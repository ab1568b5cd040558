package grant

import "slices"

// Code is the reason why a mount, or a whole set, was not mounted. Codes are stable: programs may
// act on them, and their meanings do not change.
type Code string

// The codes, in the order of Codes.
const (
	CodeUnsupportedKind    Code = "NODE_MOUNT_GATEWAY_UNSUPPORTED_KIND"
	CodeInvalidSource      Code = "NODE_MOUNT_GATEWAY_INVALID_SOURCE"
	CodeInvalidTarget      Code = "NODE_MOUNT_GATEWAY_INVALID_TARGET"
	CodeSecretRefused      Code = "NODE_MOUNT_GATEWAY_SECRET_REFUSED"
	CodeMountFailed        Code = "NODE_MOUNT_GATEWAY_MOUNT_FAILED"
	CodeMountDead          Code = "NODE_MOUNT_GATEWAY_MOUNT_DEAD"
	CodeProcessUnsupported Code = "NODE_MOUNT_GATEWAY_PROCESS_UNSUPPORTED"
	CodeTooManyMounts      Code = "NODE_MOUNT_GATEWAY_TOO_MANY_MOUNTS"
	CodeInvalidGrant       Code = "NODE_MOUNT_GATEWAY_INVALID_GRANT"
	CodePodUnsupported     Code = "NODE_MOUNT_GATEWAY_POD_UNSUPPORTED"
	CodeNotReady           Code = "NODE_MOUNT_GATEWAY_NOT_READY"
	CodeHeld               Code = "NODE_MOUNT_GATEWAY_HELD"
	CodeNotWritable        Code = "NODE_MOUNT_GATEWAY_NOT_WRITABLE"
	CodeVolumeNotEmpty     Code = "NODE_MOUNT_GATEWAY_VOLUME_NOT_EMPTY"
	CodeStartedEarly       Code = "NODE_MOUNT_GATEWAY_STARTED_EARLY"

	// These apply to writable copies and their snapshots.
	CodeNoSpace         Code = "NODE_MOUNT_GATEWAY_NO_SPACE"
	CodeSnapshotRefused Code = "NODE_MOUNT_GATEWAY_SNAPSHOT_REFUSED"
	CodeSnapshotFailed  Code = "NODE_MOUNT_GATEWAY_SNAPSHOT_FAILED"

	// These apply to workspaces.
	CodeWorkspaceInUse   Code = "NODE_MOUNT_GATEWAY_WORKSPACE_IN_USE"
	CodeWorkspaceRefused Code = "NODE_MOUNT_GATEWAY_WORKSPACE_REFUSED"
	CodeSaveFailed       Code = "NODE_MOUNT_GATEWAY_SAVE_FAILED"
	CodeSuperseded       Code = "NODE_MOUNT_GATEWAY_SUPERSEDED"
	CodeStoreUnavailable Code = "NODE_MOUNT_GATEWAY_STORE_UNAVAILABLE"

	// These apply to the kinds volume and image.
	CodeVolumeRefused Code = "NODE_MOUNT_GATEWAY_VOLUME_REFUSED"
	CodePullFailed    Code = "NODE_MOUNT_GATEWAY_PULL_FAILED"
	CodeHolderFailed  Code = "NODE_MOUNT_GATEWAY_HOLDER_FAILED"

	// These apply to the mounts of a MountBinding, and to snapshots.
	CodePolicyDenied  Code = "NODE_MOUNT_GATEWAY_POLICY_DENIED"
	CodeLimitExceeded Code = "NODE_MOUNT_GATEWAY_LIMIT_EXCEEDED"

	// These apply to attachments that could not be turned into a grant.
	CodeBridgeNotPrepared Code = "BRIDGE_NOT_PREPARED"
	CodeGatewayKindOff    Code = "GATEWAY_KIND_OFF"
)

// CodeInfo explains a Code to users.
type CodeInfo struct {
	Code      Code
	Meaning   string // one sentence: what happened
	Remedy    string // one sentence: what to do
	Transient bool   // see [Code.Transient]
}

// Transient reports whether the code is expected to clear without any action, so that a caller
// should wait for the next status. It is false for failures, even those that the agent retries, and
// for unknown codes.
func (c Code) Transient() bool {
	table := Codes()
	i := slices.IndexFunc(table, func(info CodeInfo) bool { return info.Code == c })
	return i >= 0 && table[i].Transient
}

// Codes returns a description of every Code. The caller owns the returned slice.
func Codes() []CodeInfo {
	return slices.Concat(agentCodes(), copyOnWriteCodes(), holderCodes(), policyCodes(), attachmentCodes())
}

func agentCodes() []CodeInfo {
	return []CodeInfo{
		{
			Code: CodeUnsupportedKind, Meaning: "The kind does not exist, or the kind or the mode is not enabled in this deployment.",
			Remedy: "Use a documented kind, and enable it with its chart value.",
		},
		{
			Code: CodeInvalidSource, Meaning: "The source or the revision has the wrong format for its kind, the source escapes the shared volume or overlaps the store, its server's address is denied, the bucket does not exist, or the image has no files.",
			Remedy: "Write the source in the format of its kind; a git grant also needs a full commit id.",
		},
		{
			Code: CodeInvalidTarget, Meaning: "The target is not a valid directory name, or it equals, contains or is inside the target of another entry.",
			Remedy: "Use a name of at most 127 letters, digits, '.', '_' and '-' that starts with a letter, a digit or '_', or up to three such names separated by slashes.",
		},
		{
			Code: CodeSecretRefused, Meaning: "The Secret in the grant cannot be used: its name is invalid, it does not exist, it is neither owned by the Pod nor labelled for MountBindings, the agent may not read it, its bridge is bound to another sandbox, or the server rejects its credentials.",
			Remedy: "Read the message for the cause; `node-mounts secret` creates a Secret that the Pod owns.",
		},
		{
			Code: CodeMountFailed, Meaning: "Mounting failed, or the mount is not visible in the container.",
			Remedy: "Read the message for the kernel's or the server's error; the agent keeps retrying.",
		},
		{
			Code: CodeMountDead, Meaning: "The mount succeeded, but its filesystem no longer responds.",
			Remedy: "Close the files that are open in it and wait for the agent to remount it; a bucket may need new credentials in its Secret.",
		},
		{
			Code: CodeProcessUnsupported, Meaning: "The kind needs a filesystem process, and this agent is not configured to run one.",
			Remedy: "Enable the kind with its chart value, or use a kind that needs no process.",
		},
		{
			Code: CodeTooManyMounts, Meaning: "The set exceeds the mount limit of the Pod or its node, so none of its new entries was mounted.",
			Remedy: "Grant fewer mounts or bridges, discard unmounted copies, or raise agent.maxMountsPerPod or agent.maxMountsPerNode.",
		},
		{
			Code: CodeInvalidGrant, Meaning: "The annotation, or one of its entries, is malformed; an invalid field never falls back to a more permissive default.",
			Remedy: "Write the annotation with the grant package or in the documented format, and remove anything else from it.",
		},
		{
			Code: CodePodUnsupported, Meaning: "This Pod or its node cannot receive mounts.",
			Remedy: "Read the message for the cause, and create the Pod from the documented template.",
		},
		{
			Code: CodeNotReady, Meaning: "After a minute the Pod still has no volume or no running container, or the agent cannot reach the filesystem processes of its mounts.",
			Remedy:    "Wait while the agent retries; if it persists, check the Pod's events.",
			Transient: true,
		},
		{
			Code: CodeHeld, Meaning: "The mount was revoked and unmounted, but a process in the Pod still uses it, or the agent cannot rule that out; a held copy keeps the mounts of the next user waiting, and many held mounts keep all new ones waiting.",
			Remedy: "Stop the process that has an open file or its working directory there, or delete the Pod to be certain.",
		},
		{
			Code: CodeNotWritable, Meaning: "The directory is mounted read-write, but its permissions do not let the Pod's user write to it.",
			Remedy: "Change the directory's owner or mode, give the Pod its group with supplementalGroups, or grant it read-only.",
		},
		{
			Code: CodeVolumeNotEmpty, Meaning: "A container wrote to the Pod's volume before the agent had prepared it, and mounting there would hide those files.",
			Remedy: "Move the files out of the volume, or save them and delete the Pod; the init container `node-mounts-sandbox wait` prevents this.",
		},
		{
			Code: CodeStartedEarly, Meaning: "A gVisor container started before the agent had prepared the Pod's volume, so no mount can reach it.",
			Remedy: "Restart the container or delete the Pod; the init container `node-mounts-sandbox wait` prevents this.",
		},
	}
}

func copyOnWriteCodes() []CodeInfo {
	return []CodeInfo{
		{
			Code: CodeNoSpace, Meaning: "The node's disk, the shared volume or the store's bucket has no room for the mount, the checkout or the snapshot.",
			Remedy: "Ask for a smaller size, discard other writable copies, purge snapshots or retained data, or have an admin free space or change the limit that the message names.",
		},
		{
			Code: CodeSnapshotRefused, Meaning: "The snapshot that the mount starts from does not exist in the Pod's namespace, is not ready, has another base, or is damaged.",
			Remedy: "Check `kubectl get mountsnapshots`, and give the mount the snapshot's base.",
		},
		{
			Code: CodeSnapshotFailed, Meaning: "The snapshot was not taken; its workspace is unaffected.",
			Remedy: "Read the message for the cause, then delete the MountSnapshot and create it again.",
		},
		{
			Code: CodeWorkspaceInUse, Meaning: "Another Pod has the workspace, or its node has not stored the final save yet.",
			Remedy: "Wait, or unmount it from the Pod that the message names; if that node is lost, delete the Node or set the Workspace's takeover.", Transient: true,
		},
		{
			Code: CodeWorkspaceRefused, Meaning: "The workspace does not exist in the store, has another base or is damaged, or the shared volume has no hard links.",
			Remedy: "Follow the message, which names the cause and its remedy; the mount has changed nothing.",
		},
		{
			Code: CodeSaveFailed, Meaning: "The workspace's changes are not in the store yet; its node keeps them.",
			Remedy: "Read the message for the cause, and keep the node until a retry has succeeded.",
		},
		{
			Code: CodeSuperseded, Meaning: "Another Pod has taken the workspace over, so this Pod's later changes are stored apart from it.",
			Remedy: "Unmount it, and take a snapshot of the recovered changes that the Workspace lists.",
		},
		{
			Code: CodeStoreUnavailable, Meaning: "The node cannot read or write the store, so the mount of a workspace or a snapshot waits.",
			Remedy: "Wait while the agent retries; if it lasts, check the shared volume or the store's bucket with `node-mounts verify`.", Transient: true,
		},
	}
}

func holderCodes() []CodeInfo {
	return []CodeInfo{
		{
			Code: CodeVolumeRefused, Meaning: "The PersistentVolumeClaim does not exist in the Pod's namespace, is being deleted, is on another node, is a block device or a disk that must be attached, is in use as ReadWriteOncePod, or is a shared volume of this deployment.",
			Remedy: "Read the message for the cause; the mount appears as soon as the PersistentVolumeClaim can be used on the Pod's node.",
		},
		{
			Code: CodePullFailed, Meaning: "kubelet could not pull the image from its registry, which by default is asked even if the node has the image.",
			Remedy: "Check the reference; a private image needs its Secret in the imagePullSecrets of the Pod's template or service account, and one from `kind load` needs the Helm value kinds.image.allowCached.",
		},
		{
			Code: CodeHolderFailed, Meaning: "The holder Pod of the volume or image was not admitted, scheduled or started, for example because of a limit on Pods, disk pressure, a CSI driver's error, or a cluster without image volumes.",
			Remedy: "Read the message for the reason of the API server, the scheduler or kubelet; the controller keeps retrying.",
		},
	}
}

func policyCodes() []CodeInfo {
	return []CodeInfo{{
		Code: CodePolicyDenied, Meaning: "The object's MountPolicy does not exist, does not select its namespace or does not allow the mount, or its author may no longer use that policy or exec into the Pod.",
		Remedy: "`node-mounts can-i` lists what you may mount; a writable copy keeps its changes, and returns once it is allowed again.",
	}, {
		Code: CodeLimitExceeded, Meaning: "The mount, its growth or the snapshot would exceed a limit for its user or Pod; what exists is unaffected.",
		Remedy: "Free what the message names, and repeat the command (a MountBinding retries by itself); `node-mounts can-i` shows your use and limits.",
	}}
}

func attachmentCodes() []CodeInfo {
	return []CodeInfo{
		{
			Code: CodeBridgeNotPrepared, Meaning: "The sandbox started without a folder from a user's computer, because its bridge does not exist yet.",
			Remedy: "Create the bridge and its Secret, and attach the folder with the bridge's uid.",
		},
		{
			Code: CodeGatewayKindOff, Meaning: "The sandbox started without an attachment, because its kind is not enabled in this deployment.",
			Remedy: "Enable the kind with its chart value; buckets and bridges also need credentials.",
		},
	}
}
