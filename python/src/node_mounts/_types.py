from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from os import PathLike
from typing import Any, Protocol

from ._object_names import ObjectName

Json = dict[str, Any]


@dataclass(frozen=True)
class Pod:
    """Identifies an existing Pod. A Pod that is later recreated under the same name does not get the mounts."""

    name: str
    namespace: str
    uid: str | None = None
    """If it is set, a Pod with another UID counts as not found."""


@dataclass(frozen=True)
class Claim:
    """A SandboxClaim of kubernetes-sigs/agent-sandbox."""

    name: str
    namespace: str
    uid: str | None = None
    """If it is set, a claim with another UID counts as not found."""


class Sandbox(Protocol):
    """A Sandbox or an AsyncSandbox of the package k8s-agent-sandbox."""

    @property
    def claim_name(self) -> str | None:
        """The name of the SandboxClaim, or `None` after the sandbox was terminated."""

    @property
    def namespace(self) -> str:
        """The namespace of the SandboxClaim."""


# A string is a Pod's "NAME" in the client's namespace, or "NAMESPACE/NAME".
Destination = str | Pod | Claim | Sandbox


@dataclass(frozen=True)
class Snapshot:
    """A named copy of a workspace's checkpoint, stored as a MountSnapshot. A snapshot outlives its workspace."""

    name: str
    namespace: str
    size_bytes: int
    """The snapshot's size in the store."""
    object_name: ObjectName
    """The name to use with kubectl, in a MountPolicy's `snapshotNames`, and in calls for other users."""


@dataclass(frozen=True)
class Checkpoint:
    """One saved state of a workspace. Older checkpoints are pruned automatically unless they are pinned."""

    workspace: str
    namespace: str
    number: int
    """Increases with each checkpoint, with gaps. The number 0 is the state that the workspace started from."""
    digest: str
    """Identifies the content. A number alone can be reused after a purge, or after a backup is restored."""
    saved_at: datetime
    """The time of the save or rewind that created the checkpoint."""
    note: str | None = field(compare=False)
    """The note that was passed to the save. Only the results of that call and of `checkpoints()` have it."""
    added_bytes: int
    """The number of bytes that the checkpoint added to the store."""
    rewound_to: int | None
    """If a rewind created this checkpoint, the number of the checkpoint whose files were restored."""
    promoted_from: str | None = None
    """If promoting a fork created this checkpoint, the name of the fork."""
    pinned: bool = field(default=False, compare=False)
    """Whether the checkpoint was pinned by a user at the time of the call."""
    omitted: str | None = field(default=None, compare=False)
    """In the result of a save, a description of a file that could not be stored, such as a device."""
    automatic: bool = field(default=False, compare=False)
    """In the result of `checkpoints()`, whether only a periodic save asked for it. Those are dropped first."""
    others: Mapping[str, "Checkpoint"] = field(default_factory=dict, compare=False, repr=False)
    """In a result of a sandbox's `checkpoint()`, `rewind()` or `promote()`, the call's other checkpoints, by target."""


@dataclass(frozen=True)
class Process:
    """A process of a sandbox."""

    pid: int
    command: str
    """The start of its command line. Code in the sandbox chooses this text."""


@dataclass(frozen=True)
class Rewound:
    """The result of a rewind or a promotion."""

    checkpoint: Checkpoint
    """The new checkpoint that the rewind added."""
    previous: Checkpoint
    """The state before the rewind, including unsaved changes. To undo the rewind, rewind to this checkpoint."""
    stopped: tuple[Process, ...] = ()
    """The processes that were terminated because of `stop_processes=True`."""
    changed: tuple[str, ...] = ()
    """The files and Git refs whose changes a promotion has dropped, as with `force=True`.

    `previous` still contains them. A path with special characters is quoted, and "./" means that they are unknown.
    """
    ignored: tuple[str, ...] = ()
    """The other paths whose changes a promotion has dropped, such as a log, ".git/", or a root's "tmp/cache"."""
    unlisted: int = 0
    """The number of further paths. `changed` and `ignored` each list at most 20, or none if their export fails."""
    others: Mapping[str, "Rewound"] = field(default_factory=dict, compare=False)
    """If the call had several targets, the results for all but the first, by target."""


@dataclass(frozen=True)
class Remains:
    """The places that may still contain deleted files after `Client.drop_history`.

    The list is not complete. The files may also be in backups of the store, in retained snapshots, and in workspaces
    and copies that started from a snapshot.
    """

    snapshots: tuple[str, ...]
    """The names of the workspace's snapshots. Delete them with `Client.delete_snapshot`."""
    recovered: tuple[str, ...]
    """The writer IDs of recovered changes. Delete the changes with `Client.discard_recovered`."""


@dataclass(frozen=True)
class Change:
    """One changed path in a `Diff`. Paths come from the sandbox and are untrusted, so print them with `repr()`."""

    type: str
    """A (added), M (modified), D (deleted), R (a renamed directory), or ! (changes are omitted, for `reason`)."""
    path: str
    """A directory's path ends with a slash. Bytes that are not UTF-8 become surrogates, as in `os.fsdecode`."""
    renamed_from: str | None = None
    """The previous path of a renamed directory."""
    reason: str | None = None
    """Why changes were omitted, if `type` is "!"."""


class Diff(list[Change]):
    """A list of changes, in depth-first order and sorted by name."""

    warning: str | None
    """A human-readable warning, for example that the Pod may contain newer changes."""
    ignored_paths: tuple[str, ...]
    """The topmost paths of the ignored changes, such as "node_modules/". They are untrusted."""

    def __init__(
        self, changes: Iterable[Change] = (), warning: str | None = None, ignored_paths: tuple[str, ...] = ()
    ) -> None:
        super().__init__(changes)
        self.warning = warning
        self.ignored_paths = ignored_paths


@dataclass(frozen=True)
class PatchSummary:
    """Describes the changes that were left out of a patch."""

    warning: str | None
    """A human-readable warning, for example that the patch omits a change that Git cannot apply."""
    ignored_paths: tuple[str, ...] = ()
    """The topmost paths of the ignored changes, such as "node_modules/". They are untrusted."""


@dataclass(frozen=True)
class ArchiveSummary:
    """Describes the files that were left out of an archive."""

    ignored_paths: tuple[str, ...]
    """The topmost paths of what Git ignores, such as "node_modules/". They are untrusted."""
    warning: str | None
    """A human-readable warning, for example that the archive omits an unsafe symlink."""


@dataclass(frozen=True)
class Entry:
    """One entry of a directory. `name` and `target` are untrusted, so print them with `repr()`."""

    name: str
    """The file name. Bytes that are not UTF-8 become surrogates, as in `os.fsdecode`."""
    type: str
    """One of "file", "directory", "symlink" and "other"."""
    size_bytes: int
    """The size of a regular file, or 0 for other types."""
    mode: int
    """The permission bits."""
    modified_at: datetime
    target: str | None
    """The path that a symlink points to, or `None` for other types."""


class Listing(list[Entry]):
    """The entries of a directory, sorted by name."""

    warning: str | None
    """A human-readable warning, for example that the files of an image are not listed."""

    def __init__(self, entries: Iterable[Entry] = (), warning: str | None = None) -> None:
        super().__init__(entries)
        self.warning = warning


class Writable(Protocol):
    """A buffered binary file. For AsyncClient, `write` may be a coroutine function."""

    def write(self, data: bytes, /) -> object: ...


Output = str | PathLike[str] | Writable


@dataclass(frozen=True)
class MountStatus:
    """The state of one requested mount."""

    target: str
    state: str
    """One of "Pending", "Mounted", "Failed", "Skipped" and "Unmounting"."""
    reason: str
    """The machine-readable cause of the state. docs/reference/reasons.md lists the reasons."""
    message: str


@dataclass(frozen=True)
class Status:
    """The state of a Pod or a sandbox."""

    pod: str | None
    """The Pod's name, or None while a claim has no Pod."""
    problem: str | None
    """A human-readable explanation of why the Pod is not ready, and what to do."""
    mounts: tuple[MountStatus, ...]


@dataclass(frozen=True)
class Copy:
    """A writable copy. It keeps its changes, mounted or not, until it is discarded or its Pod ends."""

    id: str
    target: str
    mounted: bool
    size_bytes: int
    """The space for the copy's changes, which is reserved on the node's disk."""
    base: str | None
    """A human-readable description of the source of an unmounted copy."""


@dataclass(frozen=True)
class Loss:
    """Reports that a workspace was resumed from a checkpoint, without any changes made after that checkpoint."""

    cause: str
    """One of "takeover" (a node was lost), "damage" (data was unreadable) and "rollback" (a backup was restored)."""
    saved_at: datetime | None
    """The time of the checkpoint, or `None` if the workspace started again from its base."""


@dataclass(frozen=True)
class WorkspaceStatus:
    """The state of a workspace: its owner, the Pod that mounts it, and its stored data."""

    name: str
    namespace: str
    user: str | None
    """The owner: the Kubernetes user who created the workspace, or the user that a service acted for."""
    base: str | None
    """A human-readable description of the source that the workspace started from."""
    size_bytes: int
    """The space that is available for changes to the base."""
    used_bytes: int
    """The space that the changes occupied at the last save."""
    saved_at: datetime | None
    """The time of the last save."""
    last_used_at: datetime | None
    """The time of the last mount, unmount or checkpoint. If `pod` is set, the workspace is in use now."""
    idle_ttl: timedelta | None
    """How long the workspace may be unused before it is deleted."""
    pod: str | None
    """The Pod that mounts the workspace. It stays set until the Pod's final save is stored."""
    writer: str | None
    """The ID of the Pod's writable copy. Pass it to `Client.take_over` if the node is lost."""
    save_error: str | None
    """Why saves fail or are overdue."""
    changes_lost: str | None
    """A description of lost changes. It stays set until you call `Client.accept_loss`."""
    damage: str | None
    """Which files cannot be read from the store, and what to do."""
    recovered: tuple[str, ...]
    """The writer IDs of changes that were recovered from lost nodes, for `Client.snapshot_workspace`."""
    temporary: bool
    """Whether deleting the workspace always purges its files."""
    parent: str | None
    """For a fork, the workspace that stores the checkpoint on which the fork builds."""
    forks: tuple[str, ...]
    """The names of the forks whose parent is this workspace."""
    pinned: tuple[int, ...]
    """The numbers of the checkpoints that a user has pinned."""
    history_budget_bytes: int
    """The space that older checkpoints may use in the store."""
    dropped_checkpoints: int
    """How many checkpoints were dropped because they did not fit the history's budget."""
    omitted: str | None = None
    """A description of a file that the last save could not store, such as a device."""


@dataclass(frozen=True)
class RetainedData:
    """The stored files of a deleted workspace or snapshot.

    To get a workspace's files back, mount a `Workspace` with the same name, user and base.
    """

    kind: str
    """Workspace or MountSnapshot."""
    name: str
    namespace: str
    user: str | None
    base: str | None
    """A human-readable description of the source that the workspace or snapshot started from."""
    size_bytes: int
    """The size that counts against the user's storage limit."""
    purge_at: datetime | None
    """When the files will be purged, or `None` if they are kept until a purge is requested."""
    id: str
    object_name: str
    """The name that kubectl showed for the deleted object."""


@dataclass(frozen=True)
class Progress:
    """A progress report about a workspace. The byte counts are 0 except during a long save or restore."""

    workspace: str
    reason: str
    message: str
    written_bytes: int
    total_bytes: int

    def __str__(self) -> str:
        counts = f" ({self.written_bytes >> 20} of {self.total_bytes >> 20} MiB)" if self.total_bytes else ""
        return f"workspace {self.workspace}: {self.message}{counts}"
