"""Requests to the API server, for both Kubernetes clients.

All logic is written once, as coroutines. With the blocking transport they never suspend, so they need no event loop.
"""

import copy
import json
import math
import re
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

from ._errors import ApiError, api_error, mount_error
from ._reasons import REMEDIES
from ._types import Json

T = TypeVar("T")
Repeated = Callable[[], Coroutine[Any, Any, bool]]

REQUEST_TIMEOUT = 10
RETRY_INTERVAL = 0.5
# A request is retried for at most this long, so that a wrong address is reported before a long timeout ends.
RETRY_TIMEOUT = 30
# A connection can die silently, so no watch is trusted for longer.
WATCH_TIMEOUT = 30
PAGE_SIZE = 200
# How long an export may be silent. The server sends something every few seconds, unless its storage hangs.
STREAM_TIMEOUT = 90
# Without a store, an admission policy refuses every request that needs one. This precedes its message.
NO_STORE_MARKER = "denied request: KindDisabled: "
# The name of a Workspace whose dry run no other policy refuses. client/store.go has the same.
STORE_CHECK_NAME = "store-check"
# Marks the MountBinding of a sleeping sandbox, which no controller watches.
ASLEEP_LABEL = "mounts.datalayer.io/asleep"
NOT_ASLEEP = f"!{ASLEEP_LABEL}"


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


BINDINGS = Resource("mounts.datalayer.io", "v1alpha1", "mountbindings", "MountBinding")
SNAPSHOTS = Resource("mounts.datalayer.io", "v1alpha1", "mountsnapshots", "MountSnapshot")
WORKSPACES = Resource("mounts.datalayer.io", "v1alpha1", "workspaces", "Workspace")
RETAINED = Resource("mounts.datalayer.io", "v1alpha1", "retaineddata", "RetainedData")
EXPORTS = Resource("mounts.datalayer.io", "v1alpha1", "mountexports", "MountExport")
CLAIMS = Resource("extensions.agents.x-k8s.io", "v1beta1", "sandboxclaims", "SandboxClaim")
SANDBOXES = Resource("agents.x-k8s.io", "v1beta1", "sandboxes", "Sandbox")


class Transport(Protocol):
    """Calls a method of a generated class, such as CoreV1Api. Both clients use the same names. Raises ApiError."""

    async def request(self, api: str, method: str, *args: Any, **options: Any) -> Json:
        """Returns the decoded response."""

    async def watch(self, until: Callable[[Json], bool], seconds: int, *args: Any, **options: Any) -> None:
        """Passes the events of a custom resource to `until`, until it returns true or the watch ends."""

    def proxy(self, headers: dict[str, str], *args: Any, **options: Any) -> AsyncGenerator[bytes, None]:
        """Yields the response of a Service."""

    async def sleep(self, seconds: float) -> None: ...

    async def blocking(self, function: Callable[[], T]) -> T:
        """Calls a function that blocks."""

    def repeat(self, seconds: float, work: Repeated) -> Callable[[], object]:
        """Calls `work` in the background at this interval, until it returns False or any thread calls the result."""


def with_headers(api_client: Any, headers: dict[str, str] | None) -> Any:
    """Returns a client that shares the connections. Older versions of both clients take no headers for one call."""
    if headers:
        api_client = copy.copy(api_client)
        api_client.default_headers = api_client.default_headers | headers
    return api_client


def response_error(status: int | None, body: str | bytes | None) -> ApiError:
    text = body.decode(errors="replace") if isinstance(body, bytes) else body or f"HTTP status {status}"
    try:
        response = json.loads(text)
        reason = response["reason"]
        message = response["message"]
        details = response.get("details") or {}
    except (ValueError, KeyError, TypeError):  # from a proxy, or for an API group that is not installed
        reason, message, details = "BadRequest", text.strip(), {}
    if status == 404 and "name" not in details:
        return api_error("NotInstalled", "the cluster lacks a CustomResourceDefinition that this call needs")
    if reason not in REMEDIES:  # a rare one, such as RequestEntityTooLarge
        reason = "BadRequest"
    is_transient = not status or status == 429 or status >= 500
    error = api_error("Unavailable" if is_transient else reason, message)
    if reason == "Forbidden" and "exceeded quota" in message:
        error.remedy = "Delete other such objects, or raise the namespace's ResourceQuota."
    elif reason == "Forbidden" and re.search(r'agents\.x-k8s\.io" in the namespace|on sandboxclaims', message):
        error.remedy = "Check the namespace, and use an account that the chart's value services has created."
    elif reason == "Forbidden" and '"services/proxy"' in message:
        error.remedy = "Ask an administrator to add one of your groups to the Helm value controller.exportGroups."
    error.causes = details.get("causes", ())
    return error


@contextmanager
def unless_not_found() -> Iterator[None]:
    try:
        yield
    except ApiError as error:
        if error.reason != "NotFound":
            raise


def ready_condition(o: Json) -> Json:
    """Returns the Ready condition, unless it describes an earlier spec."""
    generation = o["metadata"]["generation"]
    for condition in o.get("status", {}).get("conditions", []):
        # The default status has no observedGeneration.
        if condition["type"] == "Ready" and condition.get("observedGeneration", generation) == generation:
            return dict(condition)
    return {"status": "Unknown", "reason": "WaitingForController", "message": "waiting for the controller"}


def find_condition(o: Json, kind: str, status: str) -> Json:
    """Returns the condition of this kind if it has this status, or else an empty object."""
    conditions = o.get("status", {}).get("conditions", [])
    return next((c for c in conditions if (c["type"], c["status"]) == (kind, status)), {})


def owner_reference(api_version: str, kind: str, metadata: Json) -> Json:
    return {"apiVersion": api_version, "kind": kind, "name": metadata["name"], "uid": metadata["uid"]}


class Api:
    """Retries requests until `deadline`, a value of time.monotonic. Every write is safe to repeat."""

    def __init__(self, transport: Transport, deadline: float = 0) -> None:
        self.transport = transport
        self.deadline = deadline

    async def request(self, api: str, method: str, *args: Any, **options: Any) -> Json:
        deadline = min(self.deadline, time.monotonic() + RETRY_TIMEOUT)
        while True:
            try:
                return await self.transport.request(api, method, *args, **options)
            except ApiError as error:
                if error.reason == "Forbidden" and NO_STORE_MARKER in error.message:
                    raise mount_error("KindDisabled", error.message.partition(NO_STORE_MARKER)[2]) from None
                if not error.transient or time.monotonic() >= deadline:
                    raise
            await self.transport.sleep(RETRY_INTERVAL)

    async def _custom(self, verb: str, resource: Resource, namespace: str, *args: Any, **options: Any) -> Json:
        method = f"{verb}_namespaced_custom_object"
        return await self.request("CustomObjectsApi", method, *resource.path(namespace), *args, **options)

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

    async def select(
        self, resource: Resource, namespace: str, fields: dict[str, str], labels: str = ""
    ) -> Sequence[Json]:
        """Returns the objects with these labels whose fields have these values, with one request.

        Kubernetes 1.30 cannot select by the fields of a custom resource. There it returns all objects, so the caller
        must filter them too.
        """
        if not fields:
            return await self.list(resource, namespace, labels)
        terms = (key + "=" + re.sub(r"[\\,=]", r"\\\g<0>", value) for key, value in fields.items())
        try:
            selected = await self._custom(
                "list", resource, namespace, field_selector=",".join(terms), label_selector=labels
            )
        except ApiError as error:
            if error.reason != "BadRequest":
                raise
            return await self.list(resource, namespace, labels)
        return tuple(selected["items"])

    async def create(self, resource: Resource, metadata: Json, spec: Json, **options: Any) -> Json:
        body = {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata, "spec": spec}
        return await self._custom("create", resource, metadata["namespace"], body, **options)

    async def check_store(self, namespace: str) -> None:
        """Raises KindDisabled if the namespace is known to have no store. It changes nothing."""
        with suppress(ApiError):
            await self.create(WORKSPACES, {"namespace": namespace, "name": STORE_CHECK_NAME}, {}, dry_run="All")

    async def update(self, resource: Resource, o: Json, metadata: Json, spec: Json) -> Json:
        """Applies a JSON merge patch to this version of the object, or fails with Conflict."""
        old = o["metadata"]
        patch = {"metadata": metadata | {"resourceVersion": old["resourceVersion"]}, "spec": spec}
        return await self._custom("patch", resource, old["namespace"], old["name"], patch)

    async def update_metadata(self, resource: Resource, o: Json, metadata: Json) -> Json:
        """Applies a JSON merge patch to the metadata. A uid or a resourceVersion in it is a precondition."""
        old = o["metadata"]
        return await self._custom("patch", resource, old["namespace"], old["name"], {"metadata": metadata})

    async def delete(self, resource: Resource, o: Json, same: str = "uid") -> bool:
        """Deletes the object if it still exists. Returns False if it has another "uid" or "resourceVersion"."""
        metadata = o["metadata"]
        options = {"preconditions": {same: metadata[same]}}
        try:
            await self._custom("delete", resource, metadata["namespace"], metadata["name"], body=options)
        except ApiError as error:
            if error.reason not in ("NotFound", "Conflict"):
                raise
            return error.reason == "NotFound"
        return True

    async def watch(self, resource: Resource, o: Json, done: Callable[[Json], bool], seconds: float = math.inf) -> Json:
        """Returns the first version of an object that `done` accepts, or the last one if the time is up."""
        namespace, name, uid = (o["metadata"][key] for key in ("namespace", "name", "uid"))
        deadline = min(self.deadline, time.monotonic() + seconds)
        selector = f"metadata.name={name}"

        def observe(event: Json) -> bool:
            nonlocal o
            if event["type"] == "ERROR":  # list again
                return True
            if event["type"] == "DELETED" or event["object"]["metadata"]["uid"] != uid:
                message = f"the {resource.kind} {namespace}/{name} was deleted during the wait"
                raise api_error("NotFound", message, "Check that the Pod still exists, and repeat the call.")
            o = event["object"]
            return done(o)

        while not done(o):
            outage = None
            try:
                listed = await self._custom("list", resource, namespace, field_selector=selector)
                items = listed["items"]
                is_done = observe({"type": "ADDED", "object": items[0]} if items else {"type": "DELETED"})
                remaining = math.ceil(min(WATCH_TIMEOUT, deadline - time.monotonic()))
                if not is_done and remaining > 0:
                    options = {"field_selector": selector, "resource_version": listed["metadata"]["resourceVersion"]}
                    await self.transport.watch(observe, remaining, *resource.path(namespace), **options)
            except ApiError as error:
                if not error.transient:
                    raise
                outage = error
            if outage and time.monotonic() >= self.deadline:
                raise outage
            if done(o) or time.monotonic() >= deadline:
                break
            await self.transport.sleep(RETRY_INTERVAL)
        return o
