from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from os import PathLike
from typing import Any, Protocol

from ._object_names import ObjectName

Json = dict[str, Any]


@dataclass(frozen=True)
class Pod:
    """The Pod that has this name now. A later Pod of the same name gets no mounts."""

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
    def claim_name(self) -> str | None: ...

    @property
    def namespace(self) -> str: ...


# A string is a Pod's "NAME" in the client's namespace, or "NAMESPACE/NAME".
Destination = str | Pod | Claim | Sandbox


@dataclass(frozen=True)
class Snapshot:
    """A stored MountSnapshot. It outlives its workspace."""

    name: str
    namespace: str
    size_bytes: int
    object_name: ObjectName
    """Its name for kubectl, for a MountPolicy's snapshotNames, and in calls for other users."""


@dataclass(frozen=True)
class Checkpoint:
    """One saved state of a workspace. Unless it is pinned, it is kept until it is thinned out or dropped."""

    workspace: str
    namespace: str
    number: int
    """Rises with each checkpoint of a workspace, but not always by one. 0 is its base: see save_workspace."""
    digest: str
    """Identifies the content. A number can recur after a purge or the restore of a backup."""
    saved_at: datetime
    note: str | None
    added_bytes: int
    """What its save has added to the store."""
    rewound_to: int | None
    """If a rewind has created it, the number of the checkpoint whose content it has."""
    promoted_from: str | None = None
    """If a promotion has created it, the name of the fork whose content it has."""
    pinned: bool = field(default=False, compare=False)
    """Whether a user's pin kept it at the time of the call."""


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
    """The one that the rewind has added."""
    previous: Checkpoint
    """The state before the rewind, including what was not saved yet. A rewind to it undoes this one."""
    stopped: tuple[Process, ...] = ()
    """The processes that a sandbox's call with `stop_processes` has ended."""


@dataclass(frozen=True)
class Remains:
    """What may still have files of a dropped history.

    So may backups of the store, retained snapshots, and workspaces and copies that have started from a snapshot.
    """

    snapshots: tuple[str, ...]
    """The names of the workspace's snapshots, for delete_snapshot."""
    recovered: tuple[str, ...]
    """The writers whose lost changes are stored, for discard_recovered."""


@dataclass(frozen=True)
class Change:
    """One difference between two states. The sandbox chooses the paths: print them with repr()."""

    type: str
    """A (added), M (modified), D (deleted), R (a renamed directory), or ! (changes are omitted, for `reason`)."""
    path: str
    """That of a directory ends with a slash. Bytes that are not UTF-8 are surrogates, as in os.fsdecode."""
    renamed_from: str | None = None
    reason: str | None = None


class Diff(list[Change]):
    """The changes, depth-first and sorted by name."""

    ignored: int
    """The number of further changes that `ignored=True` would add."""
    warning: str | None
    """For people, such as that a Pod may have later changes."""

    def __init__(self, changes: Iterable[Change] = (), ignored: int = 0, warning: str | None = None) -> None:
        super().__init__(changes)
        self.ignored = ignored
        self.warning = warning


@dataclass(frozen=True)
class PatchSummary:
    """What a patch lacks."""

    ignored: int
    """The number of further changes that `ignored=True` would add."""
    warning: str | None
    """For people, such as that the patch omits a change that Git cannot apply."""


@dataclass(frozen=True)
class Entry:
    """One name in a directory. The sandbox chooses `name` and `target`: print them with repr()."""

    name: str
    """Bytes that are not UTF-8 are surrogates, as in os.fsdecode."""
    type: str
    """file, directory, symlink or other."""
    size_bytes: int
    """That of a file, and otherwise 0."""
    mode: int
    """The permission bits."""
    modified_at: datetime
    target: str | None
    """That of a symlink."""


class Listing(list[Entry]):
    """The entries of a directory, sorted by name."""

    warning: str | None
    """For people, such as that the files of an image are not listed."""

    def __init__(self, entries: Iterable[Entry] = (), warning: str | None = None) -> None:
        super().__init__(entries)
        self.warning = warning


class Writable(Protocol):
    """A buffered binary file. For AsyncClient, `write` may be a coroutine function."""

    def write(self, data: bytes, /) -> object: ...


Output = str | PathLike[str] | Writable


@dataclass(frozen=True)
class MountStatus:
    """One requested mount. docs/reference/reasons.md lists the states and the reasons."""

    target: str
    state: str
    reason: str
    message: str


@dataclass(frozen=True)
class Status:
    """The state of a Pod or a sandbox."""

    pod: str | None
    """The Pod's name, or None while a claim has no Pod."""
    problem: str | None
    """Explains to people why the Pod is not ready, and what to do."""
    mounts: tuple[MountStatus, ...]


@dataclass(frozen=True)
class Copy:
    """A writable copy. It keeps its changes, mounted or not, until it is discarded or its Pod ends."""

    id: str
    target: str
    mounted: bool
    size_bytes: int
    """The limit of its changes, which is reserved on the node's disk."""
    base: str | None
    """Describes what an unmounted copy was made of, to people."""


@dataclass(frozen=True)
class Loss:
    """A workspace was resumed without the changes, if any, that were made after a checkpoint."""

    cause: str
    """takeover (from a lost node), damage (of a checkpoint), or rollback (the store was restored from a backup)."""
    saved_at: datetime | None
    """The time of that checkpoint, or None if the workspace has continued from its base."""


@dataclass(frozen=True)
class WorkspaceStatus:
    """Who has a workspace, and what is stored."""

    name: str
    namespace: str
    user: str | None
    """Its author, or the user that a service has named."""
    base: str | None
    """Describes the base to people."""
    size_bytes: int
    used_bytes: int
    """At the last save."""
    saved_at: datetime | None
    last_used_at: datetime | None
    """When it was last mounted or unmounted, or got a checkpoint. With a `pod`, it is in use now."""
    idle_ttl: timedelta | None
    pod: str | None
    """The Pod that has it, until its final save is stored."""
    writer: str | None
    """The ID of that Pod's copy, for take_over."""
    save_error: str | None
    """Why saves fail or are overdue."""
    changes_lost: str | None
    """What a takeover has lost, until accept_loss accepts that."""
    damage: str | None
    """Which files cannot be read from the store, and what to do."""
    recovered: tuple[str, ...]
    """The writers whose lost changes snapshot_workspace can take."""
    temporary: bool
    """Whether deleting it purges its files. Every fork is temporary."""
    parent: str | None
    """For a fork, the workspace that stores the checkpoint beneath it."""
    forks: tuple[str, ...]
    """The workspaces whose parent it is."""
    pinned: tuple[int, ...]
    """The numbers of the checkpoints that a user has pinned."""
    history_budget_bytes: int
    dropped_checkpoints: int
    """How many checkpoints were dropped because they did not fit the history's budget."""


@dataclass(frozen=True)
class RetainedData:
    """The files of a deleted workspace or snapshot. A Workspace with the same name, user and base adopts them."""

    kind: str
    """Workspace or MountSnapshot."""
    name: str
    namespace: str
    user: str | None
    base: str | None
    """Describes the base to people."""
    size_bytes: int
    """What counts against the user's limit."""
    purge_at: datetime | None
    """None if the files stay until they are purged on request."""
    id: str
    object_name: str
    """The name that kubectl showed for the deleted object."""


@dataclass(frozen=True)
class Progress:
    """What a call does with a workspace, or waits for. The bytes are 0 except during a long save or restore."""

    workspace: str
    reason: str
    message: str
    written_bytes: int
    total_bytes: int

    def __str__(self) -> str:
        counts = f" ({self.written_bytes >> 20} of {self.total_bytes >> 20} MiB)" if self.total_bytes else ""
        return f"workspace {self.workspace}: {self.message}{counts}"
