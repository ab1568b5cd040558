package v1alpha1

import (
	"slices"

	"github.com/datalayer/node-mounts/grant"
)

// The condition types. Ready is common to all resources that report conditions, and a Workspace can report all six.
const (
	ConditionReady         = "Ready"
	ConditionSaved         = "Saved"
	ConditionChangesLost   = "ChangesLost"
	ConditionMountFailed   = "MountFailed"
	ConditionDamaged       = "Damaged"
	ConditionDuplicateData = "DuplicateData"
)

// The reasons in the status of a MountBinding, a MountSnapshot or a Workspace. [Reasons] explains them. They are
// stable, but new ones may be added.
const (
	ReasonMounted     = "Mounted"
	ReasonStored      = "Stored"
	ReasonNoOtherHome = "NoOtherHome"
	ReasonOwnHome     = "OwnHome"
	ReasonUnmounting  = "Unmounting"

	ReasonWaitingForController = "WaitingForController"
	ReasonNoPods               = "NoPods"
	ReasonInProgress           = "InProgress"
	ReasonSnapshotNotReady     = "SnapshotNotReady"
	ReasonPodNotReady          = "PodNotReady"

	ReasonPolicyDenied      = "PolicyDenied"
	ReasonLimitExceeded     = "LimitExceeded"
	ReasonKindDisabled      = "KindDisabled"
	ReasonTargetTaken       = "TargetTaken"
	ReasonInvalidMount      = "InvalidMount"
	ReasonInvalidSource     = "InvalidSource"
	ReasonSecretRefused     = "SecretRefused"
	ReasonSnapshotNotFound  = "SnapshotNotFound"
	ReasonSnapshotRefused   = "SnapshotRefused"
	ReasonSnapshotFailed    = "SnapshotFailed"
	ReasonExportFailed      = "ExportFailed"
	ReasonFileNotFound      = "FileNotFound"
	ReasonMountFailed       = "MountFailed"
	ReasonMountDead         = "MountDead"
	ReasonTooManyMounts     = "TooManyMounts"
	ReasonPodUnsupported    = "PodUnsupported"
	ReasonHeld              = "Held"
	ReasonNotWritable       = "NotWritable"
	ReasonVolumeNotEmpty    = "VolumeNotEmpty"
	ReasonStartedEarly      = "StartedEarly"
	ReasonNoSpace           = "NoSpace"
	ReasonNotGrown          = "NotGrown"
	ReasonVolumeRefused     = "VolumeRefused"
	ReasonPullFailed        = "PullFailed"
	ReasonHolderFailed      = "HolderFailed"
	ReasonBridgeNotPrepared = "BridgeNotPrepared"
	ReasonUndecodable       = "Undecodable"

	ReasonAsleep              = "Asleep"
	ReasonPoolNotFound        = "PoolNotFound"
	ReasonPodFailed           = "PodFailed"
	ReasonReplacementRequired = "ReplacementRequired"

	ReasonAvailable         = "Available"
	ReasonWorkspaceNotReady = "WorkspaceNotReady"
	ReasonWorkspaceInUse    = "WorkspaceInUse"
	ReasonExpiring          = "Expiring"
	ReasonStoreUnavailable  = "StoreUnavailable"
	ReasonWorkspaceNotFound = "WorkspaceNotFound"
	ReasonWorkspaceConflict = "WorkspaceConflict"
	ReasonTerminating       = "Terminating"
	ReasonWorkspaceRefused  = "WorkspaceRefused"
	ReasonSaveFailed        = "SaveFailed"
	ReasonSaveOverdue       = "SaveOverdue"
	ReasonBaseNotStored     = "BaseNotStored"
	ReasonSuperseded        = "Superseded"
	ReasonChangesLost       = "ChangesLost"
	ReasonDamaged           = "Damaged"
	ReasonFilesOmitted      = "FilesOmitted"

	ReasonCompleted          = "Completed"
	ReasonCheckpointNotFound = "CheckpointNotFound"
	ReasonPinned             = "Pinned"
	ReasonCheckpointPinned   = "CheckpointPinned"
	ReasonWorkspaceRequired  = "WorkspaceRequired"
	ReasonWorkspaceBusy      = "WorkspaceBusy"
	ReasonParentChanged      = "ParentChanged"
	ReasonDryRun             = "DryRun"
	ReasonRewindFailed       = "RewindFailed"
	ReasonDropHistoryFailed  = "DropHistoryFailed"
	ReasonRequestCanceled    = "RequestCanceled"

	ReasonAdoptionNotAllowed   = "AdoptionNotAllowed"
	ReasonRetainedDataConflict = "RetainedDataConflict"
	ReasonRetainedDataNotFound = "RetainedDataNotFound"
	ReasonDuplicateData        = "DuplicateData"
)

// ReasonInfo explains a reason to users.
//
// +kubebuilder:object:generate=false
type ReasonInfo struct {
	Reason  string
	State   MountState   // of a mount with this reason
	Codes   []grant.Code // the codes of the annotations and the audit log that have this reason
	Meaning string       // one sentence: what happened
	Remedy  string       // one sentence: what to do; "" if nothing is missing
}

// Reasons returns a description of every reason. The caller owns the returned slice.
func Reasons() []ReasonInfo {
	return slices.Concat(progressReasons(), failureReasons(), sandboxReasons(), historyReasons())
}

func sandboxReasons() []ReasonInfo {
	return []ReasonInfo{
		{ReasonAsleep, MountPending, nil, "The sandbox has no Pod, and its workspaces are saved.", "Wake it with `node-mounts sandbox wake`."},
		{ReasonPoolNotFound, MountFailed, nil, "The namespace has no SandboxWarmPool with this name, or lacks that pool's SandboxTemplate.", "Check the pool's name and the namespace; `kubectl get sandboxwarmpools,sandboxtemplates` lists them."},
		{ReasonPodFailed, MountFailed, nil, "The sandbox's Pod cannot run, and waiting will not help. The message names the cause.", "Remove that cause, which is usually in the pool's template, and repeat the call."},
		{ReasonReplacementRequired, MountFailed, nil, "The running sandbox can get the mounts of this call only in a new Pod, which would end the processes of all its callers.", "Pass the mounts that the sandbox has. To end its processes, pass replace=True in Python, or --replace in the CLI."},
	}
}

func progressReasons() []ReasonInfo {
	return []ReasonInfo{
		{ReasonMounted, MountMounted, nil, "The mount is visible in the Pod.", ""},
		{ReasonStored, MountMounted, nil, "The snapshot, or the workspace's last save, is in the store.", ""},
		{ReasonAvailable, MountMounted, nil, "The workspace can be mounted, and no Pod has it.", ""},
		{ReasonNoOtherHome, MountSkipped, nil, "The mount has onlyWithOtherHome, and the Pod has no other home folder.", ""},
		{ReasonOwnHome, MountSkipped, nil, "The sandbox keeps no $HOME of its own, because another request mounts one.", ""},
		{ReasonUnmounting, MountUnmounting, nil, "The mount was removed, and the agent has not confirmed the unmount yet.", "Wait; if it lasts, run `node-mounts verify`."},
		{ReasonWaitingForController, MountPending, nil, "No controller has reported on this version of the object.", "Check that the controllers run, and that the chart has controller.enabled and serves this namespace."},
		{ReasonNoPods, MountPending, nil, "No running Pod that can receive mounts is selected.", "Check the name, and that the Pod runs and was created from a template that is prepared for mounts."},
		{ReasonInProgress, MountPending, nil, "The controller or the agent is working on the mount, the discard, the snapshot or the save.", "Wait longer; if nothing changes, run `node-mounts verify`."},
		{ReasonSnapshotNotReady, MountPending, nil, "The snapshot that the mount starts from is not stored yet.", "Wait; `kubectl get mountsnapshots` shows its progress."},
		{ReasonWorkspaceNotReady, MountPending, nil, "The Workspace is being created, replaced or grown.", "Wait; `kubectl describe workspace` shows what for."},
		{ReasonExpiring, MountPending, nil, "The Workspace is being deleted, because its idleTTLSeconds have passed. Its files are retained.", "Mount it with a base or a size, which keeps it or brings it back."},
		coded(ReasonStoreUnavailable, grant.CodeStoreUnavailable).
			with("The node or the workspace controller cannot read or write the store. A mount waits, and the workspace's status may be outdated.", "Follow the message, or check the shared volume or the store's bucket with `node-mounts verify`."),
		coded(ReasonWorkspaceInUse, grant.CodeWorkspaceInUse),
		coded(ReasonPodNotReady, grant.CodeNotReady).
			with("The Pod does not run, or its node cannot mount into it yet. The message names the cause.", "Remove that cause, or wait if it is temporary; `kubectl describe pod` shows the Pod's events."),
	}
}

func failureReasons() []ReasonInfo {
	return []ReasonInfo{
		coded(ReasonPolicyDenied, grant.CodePolicyDenied),
		coded(ReasonLimitExceeded, grant.CodeLimitExceeded),
		coded(ReasonKindDisabled, grant.CodeUnsupportedKind, grant.CodeProcessUnsupported, grant.CodeGatewayKindOff).
			with("This source or copyOnWrite is not enabled in this deployment, or it has no store for workspaces and snapshots.", "Ask an administrator to set the chart value that the message names."),
		coded(ReasonTargetTaken, grant.CodeInvalidTarget).
			with("The target equals, contains or is inside a target that another MountBinding or another writer has in the Pod.", "Choose another target, or unmount the other one first."),
		coded(ReasonInvalidMount, grant.CodeInvalidGrant).
			with("The mount cannot be added to the Pod's grant annotation, or its agent does not accept it.", "Read the message for the cause; `node-mounts status` shows the Pod's grants."),
		coded(ReasonInvalidSource, grant.CodeInvalidSource).
			with("The source does not exist, has no files, escapes the shared volume or is on a server that the node denies, or one of its variables has no valid value.", "Follow the message, which names the mistake in the source, or the Helm value with which an administrator can allow it."),
		coded(ReasonSecretRefused, grant.CodeSecretRefused).
			with("The Secret does not exist, may not be used for this Pod, or has credentials that the server rejects.", "Check the Secret's name and keys, and that it has the label "+MountableLabel+"=true or is owned by the Pod."),
		{ReasonSnapshotNotFound, MountFailed, nil, "The namespace has no MountSnapshot with the name in the mount.", "Correct the name; `kubectl get mountsnapshots` lists them."},
		coded(ReasonSnapshotRefused, grant.CodeSnapshotRefused).
			with("The snapshot that the mount starts from has failed or is damaged.", "Take another snapshot, and start from that."),
		coded(ReasonSnapshotFailed, grant.CodeSnapshotFailed),
		{ReasonExportFailed, MountFailed, nil, "A snapshot or a workspace could not be read, compared or exported.", "Remove the cause that the message names, and repeat the call."},
		{ReasonFileNotFound, MountFailed, nil, "The snapshot or the checkpoint has no such file or directory that its owner could read.", "Choose a path that `node-mounts ls` shows, relative to the mount and without a symlink in it."},
		{ReasonWorkspaceNotFound, MountFailed, nil, "The namespace has no Workspace with this name.", "Correct the name, or give a base or a size to create it, which also brings back its retained files; `kubectl get workspaces` lists them."},
		{ReasonWorkspaceConflict, MountFailed, nil, "The Workspace is not as the mount's template describes it, and cannot be corrected, because it may have files.", "Omit the base to continue it, or choose another name. To give it the files of a fork, promote that fork."},
		{ReasonTerminating, MountFailed, nil, "The Workspace is being deleted, which waits until its Pod's final save is stored. No other Pod gets it.", "Unmount it; if its node is lost, delete the Node or set the Workspace's takeover."},
		{ReasonAdoptionNotAllowed, MountFailed, nil, "The store has this object's data from an earlier namespace of the same name, or from another cluster. The object waits, neither empty nor adopted.", "Choose another name, or ask a cluster administrator, who can allow the adoption of an earlier namespace's data, or purge it. If another cluster still uses the store, this cluster needs a store of its own."},
		{ReasonRetainedDataConflict, MountFailed, nil, "The retained files of a deleted Workspace with this name and owner have another base, or a service has made them under another policy.", "Use their base and policy to get them back, choose another name, or purge them; `node-mounts retained list` shows them."},
		{ReasonRetainedDataNotFound, MountFailed, nil, "The object has the annotation " + StoreIDAnnotation + ", but the store has no data with its name and owner.", "Restore the store from a backup; a MountSnapshot must then be created again. To start without the data, leave out the annotation."},
		{ReasonDuplicateData, MountFailed, nil, "The store has several directories for this name and owner, because a workspace was created before its backup was restored. All of them are kept.", "Choose one of the IDs in the message with `node-mounts retained choose`, or ask an administrator to."},
		coded(ReasonWorkspaceRefused, grant.CodeWorkspaceRefused),
		coded(ReasonSaveFailed, grant.CodeSaveFailed),
		{ReasonSaveOverdue, MountFailed, nil, "The workspace's node has not stored its changes for ten minutes.", "Check the node, its agent and the store, and keep the node until the save is stored."},
		{ReasonBaseNotStored, MountFailed, nil, "The workspace's changes are stored, but not its Git base, so a resume needs the Git server.", "Mount the workspace once more while the Git server has its commit."},
		coded(ReasonSuperseded, grant.CodeSuperseded),
		{ReasonChangesLost, MountFailed, nil, "The workspace has continued from an earlier save, after a takeover or the restore of a backup.", "Take a snapshot of the changes once status.recovered lists them. To clear the condition, add the value in its message to spec.acceptLoss."},
		{ReasonFilesOmitted, MountFailed, nil, "The last save has stored the workspace without its devices, or without paths over 4095 bytes. The message names one of them.", "Delete or move those files, or create them again after the next mount, rewind or fork."},
		{ReasonDamaged, MountFailed, nil, "Some stored data of the workspace or snapshot cannot be read. The message names the files.", "Restore the damaged packs from a backup of the store, or continue with the intact files as the message says."},
		coded(ReasonMountFailed, grant.CodeMountFailed),
		coded(ReasonMountDead, grant.CodeMountDead),
		coded(ReasonTooManyMounts, grant.CodeTooManyMounts),
		coded(ReasonPodUnsupported, grant.CodePodUnsupported),
		coded(ReasonHeld, grant.CodeHeld),
		coded(ReasonNotWritable, grant.CodeNotWritable),
		coded(ReasonVolumeNotEmpty, grant.CodeVolumeNotEmpty),
		coded(ReasonStartedEarly, grant.CodeStartedEarly),
		coded(ReasonNoSpace, grant.CodeNoSpace),
		{ReasonNotGrown, MountFailed, nil, "The copy or workspace is mounted with its changes, but its node could not give it the larger size.", "Remove the cause that the message names, and mount it again after suspending its sandbox or unmounting it; or ask for the size that it has."},
		coded(ReasonVolumeRefused, grant.CodeVolumeRefused),
		coded(ReasonPullFailed, grant.CodePullFailed),
		coded(ReasonHolderFailed, grant.CodeHolderFailed),
		coded(ReasonBridgeNotPrepared, grant.CodeBridgeNotPrepared),
		{ReasonUndecodable, MountFailed, nil, "The object has a value that the API server accepts but the controller cannot decode. It grants nothing, and its stored files are kept.", "Correct the number, time or quantity with `kubectl edit`; only a cluster admin may edit a status."},
	}
}

func historyReasons() []ReasonInfo {
	return []ReasonInfo{
		{ReasonCompleted, MountMounted, nil, "The workspace was rewound, or its history was dropped.", ""},
		{ReasonCheckpointNotFound, MountFailed, nil, "The workspace keeps no checkpoint with this number and digest. The message names the nearest ones.", "Choose one that `node-mounts checkpoints` lists. To keep a checkpoint, pin it. To keep more, raise the Workspace's history.keepLast, or history.budget if its status shows droppedCheckpoints."},
		{ReasonPinned, MountMounted, nil, "The checkpoint is kept until it is unpinned.", ""},
		{ReasonCheckpointPinned, MountFailed, nil, "The purge or the drop of history would take a checkpoint that a fork needs, or the drop one that a user has pinned. Nothing has changed.", "Unpin the checkpoint, or delete the forks that the message names. To continue a fork without its parent, first take a snapshot of it, and start a workspace from that."},
		{ReasonWorkspaceRequired, MountFailed, nil, "The mount is not stored, so it has no diff, snapshot or fork.", "Mount it as a temporary workspace: with --temporary in the CLI, temporary=True in Python, or workspace.template.temporary in a MountBinding."},
		{ReasonWorkspaceBusy, MountFailed, nil, "A process uses the mounted workspace, so it was not rewound. Nothing has changed.", "End the process that the message names, or have it leave the directory and close its files. Then rewind again."},
		{ReasonParentChanged, MountFailed, nil, "The workspace has edits or Git refs that the fork lacks, so the fork was not promoted. The status counts them, and the clients name them. Nothing has changed.", "Fork the workspace again, and apply the first fork's patch there. To drop the workspace's changes instead, promote with --force or spec.rewind.forceRequest. If Git ignores all of them, --overwrite-ignored or spec.rewind.overwriteIgnoredRequest is enough."},
		{ReasonDryRun, MountMounted, nil, "The promotion would be accepted. Nothing has changed, because spec.rewind.dryRunRequest names this request.", ""},
		{ReasonRewindFailed, MountFailed, nil, "The workspace was not rewound, and has the content that it had before.", "Remove the cause that the message names, and rewind again."},
		{ReasonDropHistoryFailed, MountFailed, nil, "The store may still have older checkpoints of the workspace, or their data.", "Remove the cause that the message names, and drop the history again."},
		{ReasonRequestCanceled, MountFailed, nil, "The request was withdrawn, the workspace's node was lost or did not respond, or the Workspace was created with the request in its spec. It is never carried out.", "Remove the cause that the message names. If the request is still needed, repeat it with a higher number."},
	}
}

// coded returns a reason with the description of its first code.
func coded(reason string, codes ...grant.Code) ReasonInfo {
	all := grant.Codes()
	code := all[slices.IndexFunc(all, func(c grant.CodeInfo) bool { return c.Code == codes[0] })]
	info := ReasonInfo{reason, MountFailed, codes, code.Meaning, code.Remedy}
	if code.Transient {
		info.State = MountPending
	}
	return info
}

// with replaces the code's description, where that speaks of annotations that a user of the API never sees.
func (i ReasonInfo) with(meaning, remedy string) ReasonInfo {
	i.Meaning, i.Remedy = meaning, remedy
	return i
}

// reasons is built once, because the status of a MountBinding may look up reasons for thousands of Pods. It is never
// modified.
var reasons = Reasons()

// ReasonOf returns the reason for a code, or ReasonMountFailed if the code is unknown.
func ReasonOf(code grant.Code) string {
	if i := slices.IndexFunc(reasons, func(r ReasonInfo) bool { return slices.Contains(r.Codes, code) }); i >= 0 {
		return reasons[i].Reason
	}
	return ReasonMountFailed
}

// Explain returns the description of a reason. An unknown reason is treated as a failure without a description.
func Explain(reason string) ReasonInfo {
	if i := slices.IndexFunc(reasons, func(r ReasonInfo) bool { return r.Reason == reason }); i >= 0 {
		return reasons[i]
	}
	return ReasonInfo{Reason: reason, State: MountFailed}
}
