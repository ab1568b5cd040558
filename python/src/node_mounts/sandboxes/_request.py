"""What a call asks of a sandbox."""

import json
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Self

from k8s_agent_sandbox.pod_metadata import build_pod_metadata

from .._bindings import HOME_TARGET, Entries
from .._errors import invalid_argument, mount_error, warn
from .._input import clean_size
from .._mounts import Mount, Workspace, generated_names
from .._object_names import Names
from .._types import Checkpoint, Json

# A working day. The SDK's adapters never extend a sandbox, so a short default would end those that are in use.
DEFAULT_LIFETIME = 8 * 3600
# The SDK's default of sandbox_ready_timeout.
READY_TIMEOUT = 180
# Starts the plain name of a workspace that keeps a $HOME.
HOME_MARK = "h--"
# The fields of spec.sandbox that describe its next Pod.
POD_FIELDS = ("pool", "podLabels", "podAnnotations", "env", "volumeClaimTemplates", "home")


def is_copy(entry: Json) -> bool:
    """Reports whether an entry of spec.mounts is a writable copy, which a workspace is too."""
    return not entry.keys().isdisjoint(("workspace", "copyOnWrite", "empty", "snapshot"))


def warn_of_lost_copies(entries: Entries) -> None:
    for target, entry in entries.items():
        if is_copy(entry) and "workspace" not in entry:
            problem = mount_error("ChangesLost", "the Pod was replaced, and this copy has ended with it", target)
            problem.remedy = "Repeat the work. Only a Workspace outlives its Pod."
            warn(problem)


def default_workdir(entries: Entries) -> str | None:
    """Returns the target of the last workspace, or else of the last copy, home folder or other directory."""

    def rank(target: str) -> tuple[bool, ...]:
        entry = entries[target]
        return "workspace" in entry, is_copy(entry), "home" in entry

    directories = [target for target, entry in entries.items() if "secret" not in entry]
    return max(reversed(directories), key=rank, default=None)


def pod_options(
    warmpool: str,
    *,
    volume_claim_templates: list[Json] | None = None,
    pod_labels: dict[str, str] | None = None,
    pod_annotations: dict[str, str] | None = None,
    env: dict[str, str] | None = None,
    keep_home: bool | None = None,
    home_size: str | int | None = None,
) -> Json:
    """Returns the POD_FIELDS for these arguments of create_sandbox."""
    if not warmpool:
        raise invalid_argument("warmpool", "the name of the pool is empty")
    build_pod_metadata(pod_labels, pod_annotations)  # for its errors
    variables = [{"name": name, "value": value} for name, value in (env or {}).items()]
    volumes = volume_claim_templates and json.dumps(volume_claim_templates)
    home: Json = {} if home_size is None else {"size": clean_size("home_size", str(home_size), HOME_TARGET)}
    home |= {} if keep_home is None else {"disabled": not keep_home}
    values = warmpool, pod_labels, pod_annotations, variables, volumes, home
    return {key: value for key, value in zip(POD_FIELDS, values, strict=True) if value}


class IfAwake(Enum):
    """What a request does with a sandbox that already has its name, and is awake."""

    FAIL = auto()
    ADD = auto()  # add the mounts, also if it sleeps: mount(), and the SDK's adopt_existing
    UPDATE = auto()  # replace the mounts: create_sandbox for a workspace


@dataclass(frozen=True, kw_only=True)
class Request:
    """Times are in seconds."""

    namespace: str
    user: str | None
    pod: Json  # the result of pod_options
    name: str = ""
    if_awake: IfAwake = IfAwake.FAIL
    labels: dict[str, str] = field(default_factory=dict)
    annotations: dict[str, str] = field(default_factory=dict)
    mounts: Sequence[Mount] = ()
    workdir: str | None = None
    home_start: Checkpoint | None = None  # of the $HOME that a new sandbox inherits
    lifetime: int = DEFAULT_LIFETIME
    idle_timeout: int | None = None
    ready_timeout: float = READY_TIMEOUT
    may_replace: bool = False  # a running Pod that cannot get these mounts

    def entries(self) -> Entries:
        return {mount.target: mount.to_dict() for mount in self.mounts}

    def completed(self, names: Names) -> Self:
        """Checks the arguments of a call, and chooses the workdir and the sandbox's name unless the call has."""
        if self.user is not None and not (isinstance(self.user, str) and self.user):
            raise invalid_argument("user", "the user must be a string that is not empty")
        entries = self.entries()
        directories = [target for target, entry in entries.items() if "secret" not in entry]
        if self.workdir is not None and self.workdir not in directories:
            raise invalid_argument("workdir", f"{self.workdir!r} is not one of the targets {directories}")
        request = replace(self, workdir=self.workdir or default_workdir(entries))
        workspace = next((mount for mount in self.mounts if mount.target == request.workdir), None)
        if self.idle_timeout is not None and self.name:
            message = "with idle_timeout, the workspace determines the claim's name"
            raise invalid_argument("claim_name", message, remedy="Omit claim_name.")
        home = workspace.fork.others.get(HOME_TARGET) if isinstance(workspace, Workspace) and workspace.fork else None
        if home and home.workspace.startswith(HOME_MARK):  # and not a workspace of the caller's at that target
            request = replace(request, home_start=home)
        if self.name:
            return request
        if not isinstance(workspace, Workspace):
            return replace(request, name=f"sandbox-claim-{secrets.token_hex(8)}")
        if workspace.name:
            return replace(request, name=names.to_claim(workspace.name), if_awake=IfAwake.UPDATE)
        name = generated_names([workspace], secrets.token_hex(16), self.user)[workspace.target]
        mounts = [replace(workspace, name=name) if mount is workspace else mount for mount in self.mounts]
        return replace(request, name=names.to_claim(name), mounts=mounts)
