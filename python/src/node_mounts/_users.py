"""Finds and deletes all that a user of a service owns."""

import hashlib
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from ._api import BINDINGS, CLAIMS, RETAINED, SNAPSHOTS, WORKSPACES, Api, Resource, ready_condition
from ._errors import ApiError, NodeMountsError, invalid_argument, timeout_error, warn, warn_nothing_deleted
from ._object_names import Names
from ._retained import Deletion, request_purge, until_deleted
from ._types import Json

# How long a user must own nothing before their deletion ends. The controllers need a moment to show the data of an
# object that was deleted just before, or to notice that a binding with a template is gone.
SETTLE_TIME = 2
# Limits each wait. A sandbox that has started meanwhile can hold a workspace, and only the next list finds it.
RELIST_INTERVAL = 5
# Names the owner of a SandboxClaim. client/sandboxes.go reads it too.
USER_LABEL = "mounts.datalayer.io/user-digest"


def user_digest(policy: str, user: str | None) -> str:
    """Returns the value of USER_LABEL. Two services may mean different people by one name."""
    if user is None:
        return "none"
    return ".".join(hashlib.sha256(name.encode()).hexdigest()[:24] for name in (user, policy))


def _check_name(user: str) -> None:
    if not isinstance(user, str) or not user:  # which would select the objects of services that name no user
        raise invalid_argument("user", "the user must be a name that is not empty")


class Users:
    """The part of one call that concerns all objects of a user."""

    def __init__(self, api: Api, policy: str, namespace: str) -> None:
        self._api = api
        self._policy = policy
        self._namespace = namespace

    async def claims(self, user: str | None, namespace: str | None, labels: str | None = None) -> list[Json]:
        """Returns the SandboxClaims that match a label selector and, unless that is None, belong to the user."""
        selectors = [labels] if labels else []
        if user is not None:
            _check_name(user)
            selectors.append(f"{USER_LABEL}={user_digest(self._policy, user)}")
        return await self._api.list(CLAIMS, namespace or self._namespace, ",".join(selectors))

    async def _visible_claims(self, user: str, namespace: str | None) -> list[Json]:
        """A service without sandboxes, such as JupyterHub, needs neither agent-sandbox nor a right to its claims."""
        try:
            return await self.claims(user, namespace)
        except ApiError as error:
            if error.reason not in ("NotInstalled", "Forbidden"):
                raise
            # Authorization comes first, so only discovery shows whether the resource exists.
            if error.reason == "Forbidden" and await _is_installed(self._api, CLAIMS):
                warn(f"the user's sandboxes, if any, keep running: {error.message}")
            return []

    async def delete(self, user: str, namespace: str | None) -> bool:
        if await self._delete_all(user, namespace):
            return True
        where = f"under the policy {self._policy} in the namespace {namespace or self._namespace}"
        warn_nothing_deleted(f"the user {user!r} has nothing {where}", "Check the name, policy= and namespace=.")
        return False

    async def _delete_all(self, user: str, namespace: str | None) -> bool:
        """Reports whether the user had any object."""
        _check_name(user)
        was_empty = has_found = False
        while True:
            owned = [(CLAIMS, claim) for claim in await self._visible_claims(user, namespace)]
            owned += await _find(self._api, namespace or self._namespace, self._policy, user)
            if not owned and was_empty:
                return has_found
            was_empty = not owned
            has_found = has_found or not was_empty
            if was_empty:
                await self._api.transport.sleep(SETTLE_TIME)
            # All deletions precede the first wait, so that a workspace on a lost node keeps nothing else.
            for resource, o in owned:
                with _unless_replaced():
                    await _delete(self._api, resource, o)
            delay = await _wait(self._api, owned)
            if owned and time.monotonic() >= self._api.deadline:
                raise delay or timeout_error("InProgress", f"the deletion of {user!r} is not confirmed yet")


async def _is_installed(api: Api, resource: Resource) -> bool:
    discovery = await api.request("ApisApi", "get_api_versions")
    return any(group["name"] == resource.group for group in discovery["groups"])


async def _find(api: Api, namespace: str, policy: str, user: str) -> list[tuple[Resource, Json]]:
    """Returns the objects in the order of their deletion: bindings keep their workspaces, and forks their parents."""
    owner = Names(policy, user)
    owned = []
    for resource in (BINDINGS, WORKSPACES, SNAPSHOTS):
        fields = {"spec.user": user} if resource == WORKSPACES else {}
        objects = [o for o in await api.select(resource, namespace, fields) if Names.of(o["spec"]) == owner]
        objects.sort(key=lambda o: "fork" not in o["spec"])
        owned += [(resource, o) for o in objects]
    for o in await api.select(RETAINED, namespace, {"data.owner.user": user}):
        if Names.of(o["data"]["owner"]) == owner and o["data"]["reason"] != "OtherCluster":
            owned.append((RETAINED, o))
    return owned


@contextmanager
def _unless_replaced() -> Iterator[None]:
    """The next list has an object that was replaced or adopted meanwhile."""
    try:
        yield
    except ApiError as error:
        if error.reason not in ("NotFound", "Conflict"):
            raise


async def _delete(api: Api, resource: Resource, o: Json) -> None:
    if resource in (CLAIMS, BINDINGS):
        await api.delete(resource, o)
    elif resource == RETAINED:
        await request_purge(api, o)
    else:
        await Deletion(api, resource, o).purging()


async def _wait(api: Api, owned: Sequence[tuple[Resource, Json]]) -> NodeMountsError | None:
    """Returns the error for the first object that outlasts RELIST_INTERVAL, or None once all are gone."""
    for resource, o in owned:
        if not (last := await until_deleted(api, resource, o, RELIST_INTERVAL)):
            continue
        what = f"the {resource.kind} {o['metadata']['name']} is not deleted yet"
        if "podName" in last.get("status", {}) and resource == WORKSPACES:
            return timeout_error("Terminating", f"{what}: {ready_condition(last)['message']}")
        return timeout_error("InProgress", what)
    return None
