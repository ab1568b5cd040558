"""Finds and deletes all that a user of a service owns."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from ._api import BINDINGS, RETAINED, SNAPSHOTS, WORKSPACES, Api, Resource, ready_condition
from ._errors import ApiError, NodeMountsError, invalid_argument, timeout_error, warn_nothing_deleted
from ._object_names import Names
from ._retained import Deletion, request_purge, until_deleted
from ._types import Json

# How long a user must own nothing before their deletion ends. The controllers need a moment to show the data of an
# object that was deleted just before, or to notice that a binding with a template is gone.
SETTLE_TIME = 2
# Limits each wait. A sandbox that has started meanwhile can hold a workspace, and only the next list finds it.
RELIST_INTERVAL = 5


def _check_name(user: str) -> None:
    if not isinstance(user, str) or not user:  # which would select the objects of services that name no user
        raise invalid_argument("user", "the user must be a name that is not empty")


class Users:
    """The part of one call that concerns all objects of a user."""

    def __init__(self, api: Api, policy: str, namespace: str) -> None:
        self._api = api
        self._policy = policy
        self._namespace = namespace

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
            owned = await _find(self._api, namespace or self._namespace, self._policy, user)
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


async def _find(api: Api, namespace: str, policy: str, user: str) -> list[tuple[Resource, Json]]:
    """Returns the objects in the order of their deletion: bindings keep their workspaces, and forks their parents."""
    owner = Names(policy, user)
    owned = []
    for resource in (BINDINGS, WORKSPACES, SNAPSHOTS):
        fields = {"spec.user": user} if resource != SNAPSHOTS else {}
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
    if resource == BINDINGS:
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
