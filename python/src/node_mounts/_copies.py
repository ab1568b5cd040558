"""Reads a Pod's unmounted copies from the node's report, because the Pod need not have a MountBinding that lists them.

The Go package grant defines the annotations.
"""

import hashlib
import json
import time

from ._api import RETRY_INTERVAL, Api
from ._errors import timeout_error
from ._scope import Scope, find_pod
from ._types import Copy, Json

# The end of the gateway's label, whose prefix an installation may choose. The annotations' keys start with that label.
GATEWAY_SUFFIX = "/node-mount-gateway"


async def unmounted_copies(api: Api, scope: Scope) -> list[Copy]:
    """Waits until the node has reported on the Pod's current mounts, and returns the user's other copies."""
    while (reported := _reported_copies(await find_pod(api, scope.destination))) is None:
        if time.monotonic() >= api.deadline:
            raise timeout_error("InProgress", "waiting for the agent of the Pod's node")
        await api.transport.sleep(RETRY_INTERVAL)
    return [
        Copy(copy["id"], copy["target"], False, copy["size"], copy.get("base"))
        for copy in reported
        if not copy["mounted"] and "workspace" not in copy and _is_own(copy, scope.access)
    ]


def _reported_copies(pod: Json) -> list[Json] | None:
    """Returns the copies in a Pod's metadata, or None if the report is not about its current grant."""
    annotations = pod.get("annotations") or {}
    copies: list[Json] = []
    for label in pod.get("labels") or {}:
        if not label.endswith(GATEWAY_SUFFIX):
            continue
        grant = _decode(annotations.get(f"{label}-mounts"))
        report = _decode(annotations.get(f"{label}-ready"))
        if grant and report.get("hash") != grant.get("hash"):
            return None
        copies += report.get("copies") or []
    return copies


def _decode(annotation: str | None) -> Json:
    """Returns an empty object for an annotation that is missing or unreadable."""
    try:
        value = json.loads(annotation or "{}")
    except ValueError:
        return {}
    return value if isinstance(value, dict) else {}


def _is_own(copy: Json, access: Json) -> bool:
    """Reports whether a copy belongs to the user in `access`. It must agree with Access.Owns in api/v1alpha1."""
    is_author = "author" in access
    name = access["author"]["name"] if is_author else access.get("user", "")
    if not copy.get("user"):  # it was granted through the annotation
        return not name
    user_id = hashlib.sha256(f"{json.dumps(is_author)} {name}".encode()).hexdigest()[:32]
    return bool(copy["user"] == user_id)
