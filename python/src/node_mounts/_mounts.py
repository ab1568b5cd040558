"""One class for each source of a MountBinding. The API server checks the values."""

import hashlib
import json
import re
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass, field, replace
from datetime import timedelta
from typing import Any, ClassVar
from uuid import UUID

from ._checkpoints import select_checkpoint
from ._errors import check_types, invalid_argument
from ._input import Duration, clean_git_url, clean_size, clean_text, split_bucket, whole_seconds
from ._name_escapes import PLAIN_NAME
from ._object_names import Names
from ._types import Checkpoint, Json

COMMIT = re.compile("[0-9a-fA-F]{40}")

# The target of the mount that is the root filesystem. The Go package internal/contract/rootfs defines it.
ROOT_TARGET = "rootfs"

# The arguments that people paste, or read from a file.
_PASTED_ARGUMENTS = ("url", "git", "ref", "branch", "token", "username", "reference", "image", "server", "path")

# The arguments of Workspace whose names differ from the fields of its template.
_TEMPLATE_ARGUMENTS = {
    "git.url": "git",
    "git.commit": "ref",
    "revision": "ref",
    "image.reference": "image",
    "snapshot.name": "snapshot",
    "saveIntervalSeconds": "save_interval",
    "idleTTLSeconds": "idle_ttl",
    "history.budget": "history_budget",
}


@dataclass(frozen=True)
class Mount:
    """One directory to mount. This is the base class of `Home`, `Git`, `Workspace` and the other sources.

    Paths and names in a source may contain the variables `$(user)`, `$(namespace)` and `$(metadata.labels['KEY'])`. The
    names of workspaces and snapshots may not.
    """

    _member: ClassVar[str] = ""  # the source's field in spec.mounts

    target: str
    """Where the mount appears, relative to the Pod's gateway volume: one to three segments, as in models/nlp/bert."""
    _: KW_ONLY
    read_only: bool | None = None
    """Forbids writes.

    Defaults to true for `SharedFolder`, `Git`, `Image` and `Secret`, and to false for other sources and for writable
    copies.
    """
    allow_exec: bool | None = None
    """Whether files in the mount may be executed. Defaults to true."""
    owner: str | None = None
    """The "uid:gid" of new files. Defaults to the Pod's user."""

    def __post_init__(self) -> None:
        if not self._member:
            raise TypeError("Mount has no source: use one of its subclasses, such as Home, Git or Empty")
        if not isinstance(self.target, str):
            raise invalid_argument("target", f"the target must be a string, not {type(self.target).__name__}")
        for name, value in vars(self).items():
            if isinstance(value, str) and name in _PASTED_ARGUMENTS:
                object.__setattr__(self, name, clean_text(value))
            elif value is not None and name in ("size", "history_budget") and not isinstance(value, int):
                object.__setattr__(self, name, clean_size(name, str(value), self.target))

    def to_dict(self) -> Json:
        """Returns the mount as an entry of a MountBinding's `spec.mounts`."""
        source = {_camel_case(name): value for name, value in vars(self).items() if value is not None}
        entry: Json = {key: source.pop(key) for key in ("target", "readOnly", "allowExec", "owner") if key in source}
        copy_on_write = source.pop("copyOnWrite", False)
        size = source.pop("size", None)
        if size is not None:
            entry["copyOnWrite"] = {"size": str(size)}
        elif copy_on_write:
            entry["copyOnWrite"] = {}
        return entry | {self._member: source}


@dataclass(frozen=True, kw_only=True)
class _Sized(Mount):
    size: str | int | None = None
    """The space for a writable copy's changes, such as "1.5Gi", "2GB" or bytes. The default fits the policy."""


@dataclass(frozen=True, kw_only=True)
class _Copyable(_Sized):
    copy_on_write: bool = False
    """Mounts a private, writable copy of the source. Setting `size` implies this option."""


@dataclass(frozen=True)
class Home(Mount):
    """A directory on the shared volume that is created on first use."""

    _member = "home"
    path: str
    """The directory, relative to the shared volume, such as "home/users/$(user)"."""


@dataclass(frozen=True)
class SharedFolder(_Copyable):
    """An existing directory on the shared volume, such as a dataset."""

    _member = "sharedFolder"
    path: str
    """The directory, relative to the shared volume, such as "datasets/imagenet"."""


@dataclass(frozen=True)
class NFS(Mount):
    """An NFS export."""

    _member = "nfs"
    server: str
    path: str


@dataclass(frozen=True)
class Git(_Copyable):
    """A commit of a Git repository."""

    _member = "git"
    url: str
    """The repository's HTTPS or SSH URL, without credentials."""
    ref: str = "HEAD"
    """A branch, a tag or a full commit ID. The local `git` resolves names, with `token` or its own credentials."""
    _: KW_ONLY
    branch: str | None = None
    """The branch that a writable copy starts on. Defaults to `ref`, if that is a branch."""
    depth: int | None = None
    """Limits the history of a writable copy to this many commits. Defaults to the whole history."""
    lfs_pointers: bool | None = None
    """Mounts the pointers of Git LFS in place of their content. A writable copy always has the pointers."""
    secret_name: str | None = None
    """The Secret with the credentials that the node uses to fetch the repository."""
    token: str | None = field(default=None, repr=False)
    """An access token for resolving `ref`.

    The token is sent only to the host of `url`, if the MountPolicy allows Secrets there, and is not stored. The node
    does not receive it, so `secret_name` is required too.
    """
    username: str | None = None
    """The user name for `token`. Defaults to "x-access-token"."""

    def __post_init__(self) -> None:
        super().__post_init__()
        if not isinstance(self.url, str):
            raise invalid_argument("url", f"the url must be a string, not {type(self.url).__name__}")
        object.__setattr__(self, "url", clean_git_url(self.url))
        if not isinstance(self.ref, str):
            raise invalid_argument("ref", f"the ref must be a string, not {type(self.ref).__name__}")
        if self.token is not None or self.username is not None:
            self._check_token()

    def _check_token(self) -> None:
        for argument, value in {"token": self.token, "username": self.username or "-"}.items():
            if not isinstance(value, str) or not re.fullmatch("[ -~]+", value):
                raise invalid_argument(argument, f"the {argument} must be one line of ASCII text", self.target)
        if not self.url.startswith("https://"):
            raise invalid_argument("token", "a token requires an https URL", self.target)
        if not self.secret_name:
            remedy = "Store the token in a Secret, and pass secret_name= too."
            raise invalid_argument("secret_name", "the node does not get the token", self.target, remedy)

    def to_dict(self) -> Json:
        """Returns the mount as an entry of a MountBinding's `spec.mounts`, without `token` and `username`."""
        entry = super().to_dict()
        entry["git"].pop("token", None)
        entry["git"].pop("username", None)
        entry["git"]["commit"] = entry["git"].pop("ref").lower()
        return entry


@dataclass(frozen=True)
class Bucket(Mount):
    """An S3 bucket, or a prefix in it. Its credentials come from a Secret or a role."""

    _member = "bucket"
    name: str
    """The bucket's name, or a URI such as "s3://lake/2026"."""
    prefix: str | None = None
    _: KW_ONLY
    secret_name: str | None = None
    role: str | None = None

    def __post_init__(self) -> None:
        super().__post_init__()
        if isinstance(self.name, str):
            name, prefix = split_bucket(self.name, self.prefix)
            object.__setattr__(self, "name", name)
            object.__setattr__(self, "prefix", prefix)


@dataclass(frozen=True)
class Bridge(Mount):
    """A folder on a user's computer."""

    _member = "bridge"
    uid: str
    _: KW_ONLY
    secret_name: str | None = None


@dataclass(frozen=True)
class Secret(Mount):
    """The keys of a Secret, as files."""

    _member = "secret"
    name: str
    _: KW_ONLY
    default_mode: int | None = None
    """The files' permission bits, such as 0o440. With the default, ssh accepts a private key."""
    optional: bool | None = None
    """Mounts an empty directory while the Secret does not exist. A Secret of another owner is still refused."""


@dataclass(frozen=True)
class Volume(Mount):
    """A PersistentVolumeClaim, or a directory in it."""

    _member = "persistentVolumeClaim"
    claim_name: str
    sub_path: str | None = None


@dataclass(frozen=True)
class Image(_Copyable):
    """The files of an OCI image."""

    _member = "image"
    reference: str


@dataclass(frozen=True)
class Empty(_Sized):
    """An empty scratch directory on the node's disk. Its files are deleted when the Pod ends."""

    _member = "empty"


@dataclass(frozen=True)
class SnapshotCopy(_Sized):
    """A writable copy that starts from the snapshot `name`. `size` defaults to the size of the original workspace."""

    _member = "snapshot"
    name: str
    _: KW_ONLY
    secret_name: str | None = None


@dataclass(frozen=True)
class Workspace(_Sized):
    """A writable directory that is saved to the store, and so outlives its Pod.

    Mounting creates the workspace if you pass a base (`git`, `image`, `snapshot`, `fork` or `empty`), a `size` or
    `temporary=True`. To resume the workspace later, mount the same name with the same base or without a base. A larger
    `size` grows the workspace. The base can be changed only until the first successful mount.

    Raises `InvalidArgumentError` for an invalid name or size, or for more than one base.
    """

    _member = "workspace"
    name: str = ""
    """The workspace's name, which is private to each user of a service.

    A temporary workspace may omit the name. Each sandbox then gets a new workspace.
    """
    _: KW_ONLY
    git: str | None = None
    """The URL of the Git repository to start from."""
    ref: str | None = None
    """The branch, tag or full commit ID to start from. Defaults to HEAD. Resuming does not resolve it again."""
    branch: str | None = None
    """The branch that the workspace starts on. Defaults to `ref`, if `ref` is a branch."""
    depth: int | None = None
    """Limits the Git history to this many commits. Defaults to the whole history."""
    image: str | None = None
    """The OCI image to start from."""
    snapshot: str | None = None
    """The name of the snapshot to start from."""
    fork: Checkpoint | None = None
    """Starts from a checkpoint of the same user's workspace, without copying it.

    A fork without a name is temporary. A fork with a name stays until you delete it, unless you pass `temporary=True`.
    """
    empty: bool = False
    """Starts the workspace without files."""
    temporary: bool = False
    """Purges the files when the sandbox is terminated, the workspace is deleted, or `idle_ttl` expires."""
    secret_name: str | None = None
    """The Secret with the credentials that the node uses to fetch the repository."""
    token: str | None = field(default=None, repr=False)
    """An access token for resolving `ref`. The node does not receive it, so `secret_name` is required too."""
    username: str | None = None
    """The user name for `token`. Defaults to "x-access-token"."""
    save_interval: Duration | None = None
    """The time between automatic saves while the workspace is mounted. Defaults to one minute."""
    keep_last: int | None = None
    """How many of the newest checkpoints are kept, from 1 to 200.

    Omitting it keeps the current setting, which is initially 100.
    """
    keep_hourly: int | None = None
    """Keeps one checkpoint per hour for this many hours with a save, up to 48.

    Omitting it keeps the current setting, which is initially 24.
    """
    keep_daily: int | None = None
    """Keeps one checkpoint per day for this many days with a save, up to 30.

    Omitting it keeps the current setting, which is initially 7.
    """
    history_budget: str | int | None = None
    """The space that older checkpoints may use in the store, such as "10Gi" or a number of bytes.

    Omitting it keeps the current setting, which is initially four times `size`.
    """
    idle_ttl: Duration | None = None
    """Deletes the workspace after it has been unused for this long.

    Omitting `idle_ttl` keeps the current TTL. A temporary workspace defaults to one day, and its files are purged. The
    files of any other workspace are kept for the retention period, during which creating the workspace again restores
    them.
    """

    def __post_init__(self) -> None:
        super().__post_init__()
        if isinstance(self.name, UUID):
            object.__setattr__(self, "name", str(self.name))
        if not isinstance(self.name, str) or not PLAIN_NAME.fullmatch(self.name or "-"):
            raise invalid_argument("name", "a name consists of ASCII letters, digits and -_.:@+=", self.target)
        if self.fork and not self.name:
            object.__setattr__(self, "temporary", True)
        if not (self.name or self.temporary):
            raise invalid_argument("name", "the workspace has no name", self.target, "Pass one, or temporary=True.")
        if not isinstance(self.fork, Checkpoint | None):
            raise invalid_argument("fork", "the fork must be a Checkpoint", self.target)
        bases = (self.git, self.image, self.snapshot, self.fork, self.empty or None)
        if sum(base is not None for base in bases) > 1:
            message = "a workspace has at most one of git, image, snapshot, fork and empty"
            raise invalid_argument(None, message, self.target)
        has_git_secret = self.secret_name and not self.snapshot
        if self.git is None and any([self.ref, self.branch, self.depth, has_git_secret, self.token, self.username]):
            raise invalid_argument("git", "ref, branch, depth, secret_name and token require git", self.target)
        for name in ("save_interval", "idle_ttl"):
            if (duration := getattr(self, name)) is not None:
                object.__setattr__(self, name, timedelta(seconds=whole_seconds(duration, name)))

    def to_dict(self) -> Json:
        """Returns the mount as an entry of a MountBinding's `spec.mounts`, including the workspace's template."""
        options = {"target": self.target, "readOnly": self.read_only, "allowExec": self.allow_exec, "owner": self.owner}
        return _present(options) | {"workspace": _present({"name": self.name, "template": self._template() or None})}

    def repository(self) -> Git | None:
        """Returns the workspace's Git base, or `None` if `git` is not set."""
        if self.git is None:
            return None
        return Git(
            self.target,
            self.git,
            self.ref or "HEAD",
            branch=self.branch,
            depth=self.depth,
            secret_name=self.secret_name,
            token=self.token,
            username=self.username,
        )

    def _template(self) -> Json:
        repository = self.repository()
        snapshot = {"name": self.snapshot, "secretName": self.secret_name}
        interval = self.save_interval
        lifetime = {"persistent": not self.temporary or None}
        history = {
            "keepLast": self.keep_last,
            "keepHourly": self.keep_hourly,
            "keepDaily": self.keep_daily,
            "budget": None if self.history_budget is None else str(self.history_budget),
        }
        template = {
            "git": None if repository is None else repository.to_dict()["git"],
            "empty": {} if self.empty else None,
            "image": None if self.image is None else {"reference": self.image},
            "snapshot": None if self.snapshot is None else _present(snapshot),
            "fork": None if self.fork is None else _present(_fork_source(self.fork) | lifetime),
            "temporary": self.temporary or None,
            "size": None if self.size is None else str(self.size),
            "saveIntervalSeconds": None if interval is None else whole_seconds(interval, "save_interval"),
            "history": _present(history) or None,
            "idleTTLSeconds": None if self.idle_ttl is None else whole_seconds(self.idle_ttl, "idle_ttl"),
        }
        return _present(template)


def _fork_source(of: Checkpoint) -> Json:
    return {"workspace": of.workspace} | select_checkpoint(of, of.workspace, of.namespace, "fork")


def generated_names(mounts: Sequence[Mount], owner_uid: str, user: str | None) -> dict[str, str]:
    """Returns names, by target, for the workspaces without one. A repeated call for a Pod or a claim gets the same."""
    names = {}
    for mount in mounts:
        if isinstance(mount, Workspace) and not mount.name:
            identity = [owner_uid, user, mount.target, mount.fork and _fork_source(mount.fork)]
            digest = hashlib.sha256(json.dumps(identity).encode()).hexdigest()[:16]
            names[mount.target] = f"fork-{digest}" if mount.fork else f"temporary-{digest}"
    return names


def with_names(mounts: Sequence[Mount], owner_uid: str, user: str | None, names: Names) -> list[Mount]:
    """Returns the mounts as a MountBinding needs them: each workspace and snapshot has the name of its object."""
    generated = generated_names(mounts, owner_uid, user)
    named = [replace(m, name=generated[m.target]) if isinstance(m, Workspace) and not m.name else m for m in mounts]
    return [with_object_names(mount, names) for mount in named]


def with_object_names(mount: Mount, names: Names) -> Mount:
    """Translates the names of a mount's workspaces and snapshots. Repeating it changes nothing."""
    if isinstance(mount, SnapshotCopy):
        return replace(mount, name=names.to_object(mount.name))
    if not isinstance(mount, Workspace):
        return mount
    return replace(
        mount,
        name=mount.name and names.to_object(mount.name),
        snapshot=mount.snapshot and names.to_object(mount.snapshot),
        fork=mount.fork and replace(mount.fork, workspace=names.to_object(mount.fork.workspace)),
    )


def Root(
    name: str | None = None,
    *,
    image: str | None = None,
    snapshot: str | None = None,
    size: str | int | None = None,
    temporary: bool = False,
    **options: Any,
) -> Mount:
    """Returns a mount that becomes the whole root filesystem of a sandbox.

    The sandbox must come from a pool with `root: true` in the chart. The root starts from an `image`, or from a
    `snapshot` of another root.

    With a `name` or `temporary=True`, the root is a workspace, and `options` are passed to `Workspace`. To resume a
    named root, pass only its name. Any other root is a writable copy whose changes are deleted when the Pod ends.

    Raises `InvalidArgumentError` if the arguments conflict, or if a new root lacks an image or a snapshot.
    """
    if image is not None and snapshot is not None:
        raise invalid_argument(None, "a root has either an image or a snapshot", ROOT_TARGET)
    if conflicting := options.keys() & {"git", "empty", "read_only", "allow_exec"}:
        raise invalid_argument(min(conflicting), "a root is a writable copy of an image", ROOT_TARGET, "Omit it.")
    is_workspace = name is not None or temporary
    if not is_workspace and (of_workspace := options.keys() - {"owner"}):
        remedy = "Name the root, or pass temporary=True."
        raise invalid_argument(min(of_workspace), "only a workspace has this option", ROOT_TARGET, remedy)
    if isinstance(name, str) and not set(name).isdisjoint(":/"):
        raise invalid_argument("name", "this is the name of a workspace", ROOT_TARGET, "Pass an image as image=.")
    has_base = image is not None or snapshot is not None or "fork" in options
    can_create = size is not None or temporary
    if is_workspace and can_create and not has_base:
        # It would create an empty workspace, which no later call could give an image.
        raise invalid_argument("image", "a root with size= or temporary= needs its image or snapshot too", ROOT_TARGET)
    if is_workspace:
        return Workspace(
            ROOT_TARGET, name or "", image=image, snapshot=snapshot, size=size, temporary=temporary, **options
        )
    if image is not None:
        return Image(ROOT_TARGET, image, copy_on_write=True, size=size, **options)
    if snapshot is not None:
        return SnapshotCopy(ROOT_TARGET, snapshot, size=size, **options)
    raise invalid_argument("image", "a root needs the name of a workspace, an image or a snapshot", ROOT_TARGET)


def check_mounts(mounts: Sequence[Mount]) -> None:
    check_types("mounts", mounts, Mount, "Pass each as an argument of its own, such as Home(...) or *mounts.")
    targets = [mount.target for mount in mounts]
    for target in targets:
        if targets.count(target) > 1:
            raise invalid_argument("target", "two mounts have this target", target)


def _present(fields: Json) -> Json:
    return {key: value for key, value in fields.items() if value is not None}


def argument_of(mount: Mount, path: str) -> str | None:
    """Returns the argument that became a field of the mount's entry, such as "git.secretName"."""
    template_field = path.removeprefix("workspace.template.")
    if isinstance(mount, Workspace) and template_field in _TEMPLATE_ARGUMENTS:
        return _TEMPLATE_ARGUMENTS[template_field]
    name = re.sub("[A-Z]", lambda letter: "_" + letter[0].lower(), path.rpartition(".")[2])
    return name if name in vars(mount) else None


def _camel_case(name: str) -> str:
    return re.sub("_(.)", lambda letter: letter[1].upper(), name)
