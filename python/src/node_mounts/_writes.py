"""What the calls that write objects have in common: names, retries, and the errors for fields and conditions."""

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from ._errors import ApiError, invalid_argument, mount_error, timeout_error
from ._mounts import Mount, argument_of
from ._reasons import STATES
from ._types import Json

# How many of a call's writes may lose against other writers, such as the controller with a status.
MAX_RACES = 50

# The argument for each field outside spec.mounts.
ARGUMENTS = {
    "metadata.name": "name",
    "spec.acceptDamage": "damage",
    "spec.acceptLoss": "losses",
    "spec.discard": "writers",
    "spec.mounts": "mounts",
    "spec.policy": "policy",
    "spec.sandbox.home.size": "home_size",
    "spec.sandbox.pool": "warmpool",
    "spec.sandbox.volumeClaimTemplates": "volume_claim_templates",
    "spec.saveNote": "note",
    "spec.takeover": "writer",
    "spec.ttlSeconds": "ttl",
    "spec.user": "user",
    "spec.workspace.recovered": "recovered",
}


class Races:
    """Counts the writes of one call that have followed another write."""

    def __init__(self) -> None:
        self._lost = 0

    @contextmanager
    def suppressed(self) -> Iterator[None]:
        """Suppresses the error of such a write, so that a loop repeats it. The other may be its own, unconfirmed."""
        try:
            yield
        except ApiError as error:
            if error.reason not in ("Conflict", "AlreadyExists", "NotFound"):
                raise
            self._lost += 1
            if self._lost > MAX_RACES:
                raise


@contextmanager
def naming_arguments(mounts: Sequence[Mount] = (), targets: Sequence[str] = ()) -> Iterator[None]:
    """Turns the first field that the API server refuses into an argument. `targets` has the order of spec.mounts."""
    try:
        yield
    except ApiError as error:
        if error.reason != "Invalid" or not error.causes:
            raise
        if required := re.search("WorkspaceRequired: (.*)", error.causes[0]["message"]):
            raise mount_error("WorkspaceRequired", required[1]) from None
        field = error.causes[0].get("field", "")
        argument = ARGUMENTS.get(re.sub(r"\[\d+\]$", "", field))
        target = None
        if match := re.fullmatch(r"spec\.mounts\[(\d+)\]\.?(.*)", field):
            target = targets[int(match[1])]
            field = match[2]
            argument = next((argument_of(mount, field) for mount in mounts if mount.target == target), None)
        raise invalid_argument(argument, f"{argument or field}: {error.causes[0]['message']}", target) from None


def suffixed_name(prefix: str, suffix: str) -> str:
    # Not generateName: a request that is repeated after a lost response must not create a second object.
    return f"{prefix[:40].replace('.', '-')}-{suffix}"


def is_pending(condition: Json) -> bool:
    return STATES.get(condition["reason"]) == "Pending"


def raise_unless_ready(condition: Json) -> None:
    if condition["status"] == "True":
        return
    error = timeout_error if is_pending(condition) else mount_error
    raise error(condition["reason"], condition["message"])
