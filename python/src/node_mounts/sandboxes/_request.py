"""What a call of create_sandbox asks for, and the labels in which its SandboxClaim records that."""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Any, Self

from k8s_agent_sandbox.pod_metadata import build_pod_metadata
from k8s_agent_sandbox.utils import construct_sandbox_claim_lifecycle_spec

from .._bindings import Entries
from .._errors import NodeMountsError, invalid_argument, mount_error
from .._mounts import Mount, Workspace, generated_names
from .._object_names import Names, digest
from .._types import Json
from .._users import USER_LABEL, user_digest
from ._lease import RENEW_TO

# A working day. The SDK's adapters never extend a sandbox, so a short default would end those that are in use.
DEFAULT_LIFETIME = 8 * 3600
# The SDK's default of sandbox_ready_timeout.
READY_TIMEOUT = 180

# A label cannot hold every target, so this contains a digest.
WORKDIR_LABEL = "mounts.datalayer.io/workdir-digest"
IDLE_LABEL = "mounts.datalayer.io/idle-timeout"
# Identifies the client object that has created a claim.
CREATOR_LABEL = "mounts.datalayer.io/creator"
# A claim has this label until a call has returned its sandbox. The value identifies the call that has created it.
STARTING_LABEL = "mounts.datalayer.io/starting"


def idle_timeout_of(claim: Json) -> int | None:
    seconds = claim["metadata"].get("labels", {}).get(IDLE_LABEL)
    return int(seconds) if seconds else None


def is_copy(entry: Json) -> bool:
    """Reports whether an entry of spec.mounts is a writable copy, which a workspace is too."""
    return not entry.keys().isdisjoint(("workspace", "copyOnWrite", "empty", "snapshot"))


def default_workdir(entries: Entries) -> str | None:
    """Returns the target of the last workspace, or else of the last copy, home folder or other directory."""

    def rank(target: str) -> tuple[bool, ...]:
        entry = entries[target]
        return "workspace" in entry, is_copy(entry), "home" in entry

    directories = [target for target, entry in entries.items() if "secret" not in entry]
    return max(reversed(directories), key=rank, default=None)


def check_can_sleep(entries: Entries, workdir: str | None, spec: Json) -> None:
    """Raises an error if the end of a sandbox's Pod and claim would lose the files of a mount or a volume."""
    for target, entry in entries.items():
        if is_copy(entry) and "workspace" not in entry:
            raise mount_error("WorkspaceRequired", "a plain copy is not stored, so sleep would lose it", target)
    if "workspace" not in entries.get(workdir or "", {}):
        raise mount_error("WorkspaceRequired", "a sandbox can sleep only if its workdir is a workspace", workdir)
    if "volumeClaimTemplates" in spec:
        remedy = "Mount a Workspace or a Volume instead."
        raise invalid_argument("volume_claim_templates", "sleep would delete the claim's volumes", remedy=remedy)


def can_sleep(entries: Entries, workdir: str | None, spec: Json) -> bool:
    try:
        check_can_sleep(entries, workdir, spec)
    except NodeMountsError:
        return False
    return True


def claim_spec(
    warmpool: str,
    lifetime: int,
    *,
    volume_claim_templates: list[Json] | None = None,
    pod_labels: dict[str, str] | None = None,
    pod_annotations: dict[str, str] | None = None,
    env: dict[str, str] | None = None,
    **lifecycle: Any,
) -> Json:
    """Returns the spec for these arguments of the SDK's create_sandbox."""
    if not warmpool:
        raise invalid_argument("warmpool", "the name of the pool is empty")
    pod_metadata = build_pod_metadata(pod_labels, pod_annotations)
    spec = {
        "warmPoolRef": {"name": warmpool},
        "lifecycle": construct_sandbox_claim_lifecycle_spec(lifetime, **lifecycle),
        "volumeClaimTemplates": volume_claim_templates,
        "additionalPodMetadata": pod_metadata and pod_metadata.model_dump(exclude_none=True),
        "env": [{"name": name, "value": value} for name, value in (env or {}).items()],
    }
    return {key: value for key, value in spec.items() if value}


class IfExists(Enum):
    """What a request does with a claim that already has its name."""

    FAIL = auto()
    ADOPT = auto()  # add the mounts: the SDK's adopt_existing
    UPDATE = auto()  # replace the mounts: create_sandbox for a workspace
    JOIN = auto()  # keep the mounts: a wake


@dataclass(frozen=True, kw_only=True)
class Request:
    """Times are in seconds."""

    namespace: str
    user: str | None
    spec: Json
    name: str = ""
    if_exists: IfExists = IfExists.FAIL
    labels: dict[str, str] = field(default_factory=dict)
    mounts: Sequence[Mount] = ()
    workdir: str | None = None
    new_workspace: str | None = None  # the name that was generated for the workdir's workspace
    lifetime: int = DEFAULT_LIFETIME
    idle_timeout: int | None = None
    ready_timeout: float = READY_TIMEOUT
    may_replace: bool = False  # a running Pod that cannot get these mounts
    creator: str = ""  # the value of CREATOR_LABEL

    @classmethod
    def like(cls, claim: Json, user: str | None, lifetime: int, creator: str) -> Self:
        """Returns a request with the options of an existing claim."""
        metadata = claim["metadata"]
        # agent-sandbox's labels can name the claim's present Sandbox.
        labels = {key: value for key, value in metadata.get("labels", {}).items() if "agents.x-k8s.io/" not in key}
        return cls(
            namespace=metadata["namespace"],
            user=user,
            spec=claim["spec"],
            name=metadata["name"],
            labels=labels,
            lifetime=lifetime,
            idle_timeout=idle_timeout_of(claim),
            creator=creator,
        )

    def joining(self, claim: Json) -> Self:
        """Adopts the idle timeout of a running sandbox, which would otherwise stay awake for this call's lifetime."""
        if not can_sleep(self.entries(), self.workdir, self.spec):
            return self
        return replace(self, idle_timeout=self.idle_timeout or idle_timeout_of(claim))

    def entries(self) -> Entries:
        return {mount.target: mount.to_dict() for mount in self.mounts}

    def completed(self, names: Names) -> Self:
        """Checks the arguments of a call, and chooses the workdir and the claim's name unless the call has."""
        if self.user is not None and not (isinstance(self.user, str) and self.user):
            raise invalid_argument("user", "the user must be a string that is not empty")
        entries = self.entries()
        directories = [target for target, entry in entries.items() if "secret" not in entry]
        if self.workdir is not None and self.workdir not in directories:
            raise invalid_argument("workdir", f"{self.workdir!r} is not one of the targets {directories}")
        request = replace(self, workdir=self.workdir or default_workdir(entries))
        if self.idle_timeout is not None:
            check_can_sleep(entries, request.workdir, self.spec)
            if self.name:
                message = "with idle_timeout, the workspace determines the claim's name"
                raise invalid_argument("claim_name", message, remedy="Omit claim_name.")
        return request if self.name else request._named(names)

    def _named(self, names: Names) -> Self:
        workspace = next((mount for mount in self.mounts if mount.target == self.workdir), None)
        if not isinstance(workspace, Workspace):
            return replace(self, name=f"sandbox-claim-{secrets.token_hex(8)}")
        if workspace.name:
            return replace(self, name=names.to_claim(workspace.name), if_exists=IfExists.UPDATE)
        name = generated_names([workspace], secrets.token_hex(16), self.user)[workspace.target]
        mounts = [replace(workspace, name=name) if mount is workspace else mount for mount in self.mounts]
        return replace(self, name=names.to_claim(name), mounts=mounts, new_workspace=name)

    def seconds_to_live(self) -> float:
        return self.idle_timeout * RENEW_TO if self.idle_timeout else self.lifetime

    def all_labels(self, policy: str) -> dict[str, str]:
        labels = self.labels | {USER_LABEL: user_digest(policy, self.user), CREATOR_LABEL: self.creator}
        if self.workdir:
            labels[WORKDIR_LABEL] = digest(self.workdir)
        if self.idle_timeout:
            labels[IDLE_LABEL] = str(self.idle_timeout)
        return labels
