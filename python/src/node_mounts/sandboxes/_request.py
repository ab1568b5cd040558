"""What a call of create_sandbox asks for, and the labels in which its SandboxClaim records that."""

import hashlib
import json
from collections.abc import Sequence
from dataclasses import dataclass

from .._bindings import Entries, without_template
from .._errors import invalid_argument
from .._mounts import Mount
from .._types import Json
from .._users import USER_LABEL, user_digest

# The SDK creates a claim with labels, but with no annotations. A label cannot hold every user's name or target, so
# these have digests.
WORKDIR_LABEL = "mounts.datalayer.io/workdir-digest"
REQUEST_LABEL = "mounts.datalayer.io/request-digest"
# A random value for each call. With it, a call that fails finds the claim that it has created, and no other.
CALL_LABEL = "mounts.datalayer.io/call"
# On a claim that a root's move has created: the UID of the sandbox's first claim, from which names are generated.
FIRST_UID_LABEL = "mounts.datalayer.io/first-uid"


def digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:32]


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


@dataclass(frozen=True)
class Request:
    warmpool: str
    namespace: str
    user: str | None
    mounts: Sequence[Mount]
    workdir: str | None
    timeout: float
    options: Json  # the other arguments of the SDK's create_sandbox

    def __post_init__(self) -> None:
        if self.user is not None and not (isinstance(self.user, str) and self.user):
            raise invalid_argument("user", "the user must be a string that is not empty")
        directories = [target for target, entry in self.entries().items() if "secret" not in entry]
        if self.workdir is not None and self.workdir not in directories:
            raise invalid_argument("workdir", f"{self.workdir!r} is not one of the targets {directories}")

    def entries(self) -> dict[str, Json]:
        return {mount.target: mount.to_dict() for mount in self.mounts}

    def is_exclusive(self) -> bool:
        """Reports whether a second sandbox for this request could only wait for the workspaces of the first."""
        names_workspace = any(entry.get("workspace", {}).get("name") for entry in self.entries().values())
        return names_workspace and self.options.get("claim_name") is None

    def labels(self, policy: str) -> dict[str, str]:
        workdir = self.workdir or default_workdir(self.entries())
        # Requests are equal if they differ only in what a running sandbox can adopt: a size, or its expiry.
        entries = {target: without_template(entry) for target, entry in self.entries().items()}
        options = {name: value for name, value in self.options.items() if value and name != "shutdown_after_seconds"}
        identity = [policy, self.namespace, self.warmpool, self.user, entries, workdir, options]
        labels = {USER_LABEL: user_digest(policy, self.user), REQUEST_LABEL: digest(identity)}
        if workdir:
            labels[WORKDIR_LABEL] = digest(workdir)
        return labels
