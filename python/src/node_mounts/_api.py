"""Requests to the API server, for both Kubernetes clients.

All logic is written once, as coroutines. With the blocking transport they never suspend, so they need no event loop.
"""

import json
import math
import time
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

from ._errors import ApiError, api_error, timeout_error
from ._types import Json

T = TypeVar("T")

REQUEST_TIMEOUT = 10
RETRY_INTERVAL = 0.5
# A connection can die silently, so no watch is trusted for longer.
WATCH_TIMEOUT = 30
PAGE_SIZE = 200


@dataclass(frozen=True)
class Resource:
    group: str
    version: str
    plural: str
    kind: str

    @property
    def api_version(self) -> str:
        return f"{self.group}/{self.version}"

    def path(self, namespace: str) -> tuple[str, str, str, str]:
        return self.group, self.version, namespace, self.plural


POD_MOUNTS = Resource("mounts.datalayer.io", "v1alpha1", "podmounts", "PodMounts")
SNAPSHOTS = Resource("mounts.datalayer.io", "v1alpha1", "mountsnapshots", "MountSnapshot")
CLAIMS = Resource("extensions.agents.x-k8s.io", "v1beta1", "sandboxclaims", "SandboxClaim")
SANDBOXES = Resource("agents.x-k8s.io", "v1beta1", "sandboxes", "Sandbox")


class Transport(Protocol):
    """Calls a method of a generated class, such as CoreV1Api. Both clients use the same names. Raises ApiError."""

    async def request(self, api: str, method: str, *args: Any, **options: Any) -> Json:
        """Returns the decoded response."""

    async def watch(self, until: Callable[[Json], bool], seconds: int, *args: Any, **options: Any) -> None:
        """Passes the events of a custom resource to `until`, until it returns true or the watch ends."""

    async def sleep(self, seconds: float) -> None: ...

    async def finish(self, work: Coroutine[Any, Any, T]) -> T:
        """Runs `work` to its end. A cancellation takes effect afterwards."""


def response_error(status: int | None, body: str | bytes | None) -> ApiError:
    text = body.decode(errors="replace") if isinstance(body, bytes) else body or f"HTTP status {status}"
    try:
        details = json.loads(text)
        reason, message = details["reason"], details["message"]
    except (ValueError, KeyError, TypeError):  # from a proxy, or for a resource that is not installed
        reason, message = "NotFound" if status == 404 else "BadRequest", text.strip()
    return api_error("Unavailable" if not status or status == 429 or status >= 500 else reason, message)


def ready_condition(o: Json) -> Json:
    """Returns the Ready condition, unless it describes an earlier spec."""
    generation = o["metadata"]["generation"]
    for condition in o.get("status", {}).get("conditions", []):
        # The default status of a MountSnapshot has no observedGeneration.
        if condition["type"] == "Ready" and condition.get("observedGeneration", generation) == generation:
            return dict(condition)
    return {"status": "Unknown", "reason": "NoStatus", "message": "the controller has reported nothing"}


def owner_reference(api_version: str, kind: str, metadata: Json) -> Json:
    return {"apiVersion": api_version, "kind": kind, "name": metadata["name"], "uid": metadata["uid"]}


class Api:
    def __init__(self, transport: Transport) -> None:
        self.transport = transport

    async def _custom(self, verb: str, resource: Resource, namespace: str, *args: Any, **options: Any) -> Json:
        method = f"{verb}_namespaced_custom_object"
        return await self.transport.request("CustomObjectsApi", method, *resource.path(namespace), *args, **options)

    async def get(self, resource: Resource, namespace: str, name: str) -> Json:
        return await self._custom("get", resource, namespace, name)

    async def list(self, resource: Resource, namespace: str, labels: str) -> list[Json]:
        items: list[Json] = []
        options: Json = {"label_selector": labels, "limit": PAGE_SIZE}
        while True:
            page = await self._custom("list", resource, namespace, **options)
            items += page["items"]
            options["_continue"] = page["metadata"].get("continue")
            if not options["_continue"]:
                return items

    async def create(self, resource: Resource, metadata: Json, spec: Json) -> Json:
        body = {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata, "spec": spec}
        return await self._custom("create", resource, metadata["namespace"], body)

    async def merge(self, resource: Resource, o: Json, spec: Json) -> Json:
        """Applies a JSON merge patch to the spec of this object, and of no later one with its name."""
        metadata = o["metadata"]
        patch = {"metadata": {"uid": metadata["uid"]}, "spec": spec}
        return await self._custom("patch", resource, metadata["namespace"], metadata["name"], patch)

    async def delete(self, resource: Resource, o: Json) -> None:
        """Deletes this object if it still exists, and no later one with its name."""
        metadata = o["metadata"]
        options = {"preconditions": {"uid": metadata["uid"]}}
        try:
            await self._custom("delete", resource, metadata["namespace"], metadata["name"], body=options)
        except ApiError as error:
            if error.code not in ("NotFound", "Conflict"):
                raise

    async def wait(self, resource: Resource, o: Json, done: Callable[[Json], bool], deadline: float) -> Json:
        """Watches an object until `done` accepts its Ready condition or raises, and returns that version."""
        namespace, name, uid = (o["metadata"][key] for key in ("namespace", "name", "uid"))
        selector = f"metadata.name={name}"
        finished = False

        def observe(event: Json) -> bool:
            nonlocal o, finished
            if event["type"] == "ERROR":  # list again
                return True
            if event["type"] == "DELETED" or event["object"]["metadata"]["uid"] != uid:
                raise api_error("NotFound", f"the {resource.kind} {namespace}/{name} was deleted during the wait")
            o = event["object"]
            finished = done(ready_condition(o))
            return finished

        while True:
            outage = None
            try:
                listed = await self._custom("list", resource, namespace, field_selector=selector)
                items = listed["items"]
                if not observe({"type": "ADDED", "object": items[0]} if items else {"type": "DELETED"}):
                    seconds = max(1, min(WATCH_TIMEOUT, math.ceil(deadline - time.monotonic())))
                    options = {"field_selector": selector, "resource_version": listed["metadata"]["resourceVersion"]}
                    await self.transport.watch(observe, seconds, *resource.path(namespace), **options)
            except ApiError as error:
                if not error.transient:
                    raise
                outage = error
            if finished:
                return o
            if time.monotonic() >= deadline:
                last = ready_condition(o)
                message = f"timed out waiting for the {resource.kind} {namespace}/{name}: {last['message']}"
                raise outage or timeout_error(last["reason"], message)
            await self.transport.sleep(RETRY_INTERVAL)
