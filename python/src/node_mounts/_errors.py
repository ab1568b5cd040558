import errno
import os
import re
import warnings
from collections.abc import Sequence
from typing import Any

from ._name_escapes import ESCAPED_NAME, unescape
from ._reasons import REMEDIES, Reason


class NodeMountsError(Exception):
    """The base class of this package's exceptions.

    Programs should test the exception's class or its `reason`, such as "PolicyDenied". `message` and `remedy` are
    human-readable texts that describe what happened and what to do. `target` names the affected mount, if any.
    """

    def __init__(self, reason: Reason, message: str, remedy: str, target: str | None = None) -> None:
        message = plain_text(message)
        Exception.__init__(self, reason, message, remedy)  # OSError would take them for errno, strerror and filename
        self.reason: str = reason  # a newer controller can report one that this package does not know
        self.message = message
        self.remedy = remedy
        self.target = target  # of the mount that the error is about, if any

    def __str__(self) -> str:
        subject = f"{self.target}: " if self.target else ""
        return f"{self.reason}: {subject}{self.message}\nhint: {self.remedy}"


class InvalidArgumentError(NodeMountsError, ValueError):
    """An argument is invalid, so nothing was changed."""

    argument: str | None = None
    """The name of the invalid argument, or `None` if no single argument is at fault."""


class GitError(NodeMountsError):
    """Git has failed, or a branch or a tag could not be resolved, so nothing was changed."""


class MountError(NodeMountsError):
    """A mount, an unmount, a save or a snapshot has failed. docs/reference/reasons.md lists the reasons."""


class PolicyDeniedError(MountError):
    """The MountPolicy does not allow the request."""


class TargetTakenError(MountError):
    """Another mount already uses the target, or a path that overlaps the target."""


class SnapshotNotFoundError(MountError):
    """No snapshot with the given name exists in the namespace."""


class CheckpointNotFoundError(MountError):
    """The checkpoint is not in the workspace's history. The message names the nearest checkpoints."""


class CheckpointPinnedError(MountError):
    """A fork or a pin needs a checkpoint that the call would delete. The message names the forks."""


class WorkspaceRequiredError(MountError):
    """The call needs a workspace. Other mounts do not support checkpoints, diffs, snapshots, forks or sleep."""


class WorkspaceBusyError(MountError):
    """A process in the Pod uses the workspace, so it was not rewound. The message names the process."""


class ParentChangedError(MountError):
    """The workspace has changed since the fork, so the fork was not promoted. The message names the changes."""

    changed: tuple[str, ...] = ()
    """The first 20 of the changed files and Git refs. If their export fails, the message only counts them."""


class NoSpaceError(MountError):
    """The node's disk, the shared volume or the store's bucket is too full."""


class LimitExceededError(MountError):
    """The user has reached a limit of the MountPolicy."""


class HeldError(MountError):
    """A process in the Pod still uses a folder that was unmounted."""


class PathError(NodeMountsError, OSError):
    """The base of the errors that are also Python's own errors for files. It has `errno` and `strerror`."""

    def set_errno(self, number: int, filename: str | None = None, filename2: str | None = None) -> None:
        self.errno, self.strerror, self.filename, self.filename2 = number, os.strerror(number), filename, filename2

    def __reduce__(self) -> tuple[Any, ...]:
        """OSError pickles these fields only as the arguments of its own constructor."""
        fields = {name: getattr(self, name) for name in ("errno", "strerror", "filename", "filename2")}
        return type(self), self.args, vars(self) | fields


class PathNotFoundError(MountError, PathError, FileNotFoundError):
    """A sandbox, a checkpoint or a snapshot has no such file or directory."""


class CommandTimeoutError(MountError, TimeoutError):
    """A sandbox's command has exceeded its `timeout`, and was killed."""

    stdout: str = ""
    """What the command had written to its standard output."""
    stderr: str = ""
    """What the command had written to its standard error."""


class WaitTimeoutError(NodeMountsError):
    """The call timed out, but the operation continues in the cluster.

    `reason` names what the call was waiting for, such as NoPods. Only a rewind or a promotion is canceled on timeout.
    If the cancellation is confirmed, the reason is RequestCanceled.
    """


class ApiError(NodeMountsError):
    """A Kubernetes API request failed. `reason` is the server's reason, such as Forbidden, or else Unavailable."""

    causes: Sequence[dict[str, Any]] = ()  # the API server's details.causes

    @property
    def transient(self) -> bool:
        """Whether the request may have been applied, or may succeed if it is repeated."""
        return self.reason == "Unavailable"


class WorkspaceWarning(UserWarning):
    """Warns that a call succeeded, but the workspace needs attention.

    `reason` identifies the problem: changes or checkpoints were lost, saves are failing, a save has omitted files, or a
    diff includes changes that were pulled from upstream.
    """

    def __init__(self, problem: NodeMountsError) -> None:
        super().__init__(problem)
        self.reason = problem.reason


_CLASSES = {
    "PolicyDenied": PolicyDeniedError,
    "TargetTaken": TargetTakenError,
    "SnapshotNotFound": SnapshotNotFoundError,
    "CheckpointNotFound": CheckpointNotFoundError,
    "CheckpointPinned": CheckpointPinnedError,
    "WorkspaceRequired": WorkspaceRequiredError,
    "WorkspaceBusy": WorkspaceBusyError,
    "ParentChanged": ParentChangedError,
    "NoSpace": NoSpaceError,
    "LimitExceeded": LimitExceededError,
    "Held": HeldError,
    "FileNotFound": PathNotFoundError,
}

# These replace the generated remedies that are written for the CLI and kubectl.
_REMEDIES = REMEDIES | {
    "PolicyDenied": "Mount what the policy allows. The message names the field that refuses this mount, which for a"
    " service of the chart is its value maxSize, repositories, images, secrets or allow. If the policy or the user is"
    " not the one that you mean, correct policy= or user=.",
    "TargetTaken": "Choose another target, or first call unmount() for the mount that has this one.",
    "SecretRefused": "Follow the message. The Secret must exist, have the label mounts.datalayer.io/mountable=true, and"
    " contain credentials that its server still accepts.",
    "SnapshotNotFound": "Correct the name or user=, or pass ObjectName(...) for a shared snapshot. Its ttl may have"
    " ended.",
    "SnapshotRefused": "Call snapshot() again, and mount the result.",
    "SnapshotFailed": "Remove the cause, and call snapshot() again. The workspace is unaffected.",
    "ExportFailed": "Remove the cause in the message, and repeat the call.",
    "FileNotFound": "Pass a path that listdir() shows, relative to the mount and without a symlink in it.",
    "MountFailed": "Remove the cause in the message, and repeat the call. The node keeps retrying meanwhile.",
    "NoSpace": "Pass a smaller size=, or delete what you no longer need: discard() one of copies(), or call"
    " delete_snapshot().",
    "LimitExceeded": "Free what the message names with unmount() or unpin(), and repeat the call. Or delete files that"
    " you no longer need, with discard(), delete_snapshot(), delete_workspace() or purge().",
    "TooManyMounts": "Mount less, or discard() unmounted copies whose changes you no longer need. An administrator can"
    " raise agent.maxMountsPerPod.",
    "NotWritable": "Call unmount() and mount it with read_only=True, or change the directory's owner or mode.",
    "Held": "Stop the process that has an open file or its working directory there, and repeat the call.",
    "InProgress": "Repeat the call to keep waiting, or pass a longer timeout=.",
    "SnapshotNotReady": "Repeat the call to keep waiting, or pass a longer timeout=.",
    "Unmounting": "Repeat the call to keep waiting, or pass a longer timeout=. workspace() shows if a save fails.",
    "WorkspaceNotFound": "Correct the name or user=, or create it: mount() a Workspace(...) with a base or a size=.",
    "WorkspaceConflict": "Omit the base to continue it, or pass another name. To delete its files and start again, call"
    " delete_workspace() first.",
    "DuplicateData": "Ask an administrator to choose one of the directories with `node-mounts retained choose`.",
    "RetainedDataConflict": "To get the files back, pass the base that retained() shows, under their policy. Or pass"
    " another name. To delete them and start again, call purge() first.",
    "WorkspaceNotReady": "Repeat the call to keep waiting, or pass a longer timeout=.",
    "WorkspaceInUse": "Unmount it from that Pod, suspend() that sandbox, or repeat the call to keep waiting. If the"
    " Pod's node is lost, pass workspace().writer to take_over().",
    "StoreUnavailable": "Repeat the call. If this lasts, ask an administrator to check the store's bucket or volume.",
    "Terminating": "It is deleted once it is unmounted and saved. Call unmount(), or take_over() if its node is lost.",
    "SaveFailed": "Remove the cause, and call save_workspace(). The node keeps the changes, and retries.",
    "SaveOverdue": "Keep the node until save_workspace() succeeds. If the node is lost, call take_over().",
    "ChangesLost": "Pass what workspace().recovered lists to snapshot_workspace(), and call accept_loss().",
    "Damaged": "Ask an administrator to restore the packs from a backup, or pass the value in the message to"
    " accept_damage().",
    "Superseded": "Call unmount(), and pass what workspace().recovered lists to snapshot_workspace().",
    "CheckpointNotFound": "Pass one that checkpoints() lists. To keep a checkpoint, pin() it. To keep more, raise"
    " keep_last=, or history_budget= if workspace() shows dropped_checkpoints.",
    "CheckpointPinned": "Call unpin() for a pin, delete_workspace() for a fork, or purge() for a retained fork, but"
    " promote() any that you need first. To continue a fork without its parent, first pass it to snapshot_workspace(),"
    " and start a Workspace with snapshot=.",
    "WorkspaceRequired": "Mount it as a temporary workspace: Workspace(TARGET, temporary=True), with its base as git=,"
    " image= or snapshot=. For a root, pass Root(image=..., temporary=True). That starts without the present changes.",
    "ParentChanged": "Call fork() again, and apply the first fork's patch() there. To drop the workspace's changes"
    " instead, pass force=True. If Git ignores all of them, overwrite_ignored=True is enough.",
    "RequestCanceled": "Repeat the call if you still need it.",
    "ReplacementRequired": "Pass the mounts that the sandbox has, or join it as it is with get_sandbox(). To end its"
    " processes, pass replace=True.",
    "NotGrown": "It is mounted with its old size, and keeps its changes. Pass that size=, or remove the cause in the"
    " message, call unmount(), and mount it again.",
}

_ARGUMENT_REMEDIES = {
    "size": 'Pass a size such as size="1.5Gi", or a number of bytes.',
    "default_mode": "Pass permission bits in octal, such as default_mode=0o440.",
    "read_only": "Omit read_only=. For a writable Git or Image, pass copy_on_write=True.",
    "token_key": "Set $NODE_MOUNTS_TOKEN_KEY, or token_key=, to the entry `key` of the Secret sandbox-token-key.",
    "note": "Pass one line of at most 200 bytes, without control characters.",
    "url": "Pass an https or ssh URL without credentials. Put those into a Secret, and pass secret_name=.",
}


def mount_error(reason: Reason, message: str, target: str | None = None) -> MountError:
    remedy = _REMEDIES.get(reason, "Upgrade this package, which does not know the reason.")
    error = _CLASSES.get(reason, MountError)(reason, message, remedy, target)
    if isinstance(error, PathNotFoundError):
        error.set_errno(errno.ENOENT)
    return error


def timeout_error(reason: Reason, message: str, target: str | None = None) -> WaitTimeoutError:
    return WaitTimeoutError(reason, f"timed out: {message}", _REMEDIES.get(reason, _REMEDIES["InProgress"]), target)


def api_error(reason: Reason, message: str, remedy: str | None = None) -> ApiError:
    return ApiError(reason, message, remedy or _REMEDIES[reason])


def invalid_argument(
    argument: str | None, message: str, target: str | None = None, remedy: str | None = None
) -> InvalidArgumentError:
    remedy = remedy or _ARGUMENT_REMEDIES.get(argument or "", f"Correct the argument {argument or 'in the message'}.")
    error = InvalidArgumentError("Invalid", message, remedy, target)
    error.argument = argument
    return error


def warn(problem: NodeMountsError | str) -> None:
    """Warns each time. warnings.warn shows a text once in a process, and so only for the first user of a service."""
    warning = UserWarning(problem) if isinstance(problem, str) else WorkspaceWarning(problem)
    warnings.warn_explicit(warning, type(warning), "node_mounts", 0, module="node_mounts")


def warn_nothing_deleted(message: str, remedy: str) -> None:
    """Follows a deletion that has found nothing. That is no error, because a retry finds nothing too."""
    warn(f"nothing was deleted: {plain_text(message)}\nhint: {remedy}")


def check_types(argument: str, values: Sequence[object], types: type | tuple[type, ...], remedy: str) -> None:
    if not values:
        raise invalid_argument(argument, f"the call has no {argument}", remedy=remedy)
    for value in values:
        if not isinstance(value, types):
            raise invalid_argument(argument, f"one of the {argument} is a {type(value).__name__}", remedy=remedy)


_COMMAND_OR_DERIVED = re.compile(rf"(`[^`]*`)|\bu--[-.a-z0-9]+?\.[0-9a-f]{{24}}\.|\b({ESCAPED_NAME})")


def plain_text(message: str) -> str:
    """Replaces derived names with plain ones, except in commands in backticks: kubectl needs the object's name."""
    return _COMMAND_OR_DERIVED.sub(lambda found: found[1] or unescape(found[2] or ""), message)
