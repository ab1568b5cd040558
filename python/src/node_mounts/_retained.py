"""Deleting workspaces and snapshots, and the data that outlives them."""

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime

from ._api import RETAINED, WORKSPACES, Api, Resource, unless_not_found
from ._errors import ApiError, invalid_argument, mount_error, timeout_error, warn_nothing_deleted
from ._object_names import Names
from ._types import Json, RetainedData
from ._writes import Races

PURGE = "mounts.datalayer.io/purge"  # both the annotation and the finalizer


class Deletion:
    """Deletes one Workspace or MountSnapshot. A later one of the same name is left alone."""

    def __init__(self, api: Api, resource: Resource, o: Json) -> None:
        self._api = api
        self._resource = resource
        self._object = o

    async def purging(self) -> None:
        await self._update(_purge_request)
        try:
            await self._api.delete(self._resource, self._object)
        except ApiError:
            # A request that stayed would turn a later deletion, as by kubectl replace --force, into a purge.
            with suppress(ApiError):
                await self._update(_purge_withdrawal)
            raise

    async def retaining(self) -> None:
        await self._update(_purge_withdrawal)
        await self._api.delete(self._resource, self._object)

    async def _update(self, change: Callable[[Json], Json]) -> None:
        known = self._object["metadata"]
        races = Races()
        while True:
            with races.suppressed():
                with unless_not_found():
                    o = await self._api.get(self._resource, known["namespace"], known["name"])
                    metadata = change(o)
                    if metadata and o["metadata"]["uid"] == known["uid"]:
                        version = {"resourceVersion": o["metadata"]["resourceVersion"]}
                        await self._api.update_metadata(self._resource, o, metadata | version)
                return


def _purge_request(o: Json) -> Json:
    # An object without a directory has nothing to purge, and may have no controller that would remove the finalizer.
    if "storeID" not in o["status"]:
        return {}
    metadata: Json = {"annotations": {PURGE: o["metadata"]["uid"]}}
    finalizers = o["metadata"].get("finalizers", [])
    if "deletionTimestamp" not in o["metadata"] and PURGE not in finalizers:
        metadata["finalizers"] = [*finalizers, PURGE]
    return metadata


def _purge_withdrawal(o: Json) -> Json:
    return {"annotations": {PURGE: None}} if PURGE in o["metadata"].get("annotations", {}) else {}


async def until_deleted(api: Api, resource: Resource, o: Json, seconds: float = math.inf) -> Json | None:
    """Returns None once the object is gone, or its last version if the time is up."""
    with unless_not_found():
        return await api.watch(resource, o, lambda _: False, seconds)
    return None


async def refuse_while_forked(api: Api, namespace: str, parent: str, forks: Sequence[str]) -> None:
    """Raises CheckpointPinned if the purge of a parent would wait for forks that are not being purged."""
    remaining = []
    for name in forks:
        with unless_not_found():
            fork = await api.get(WORKSPACES, namespace, name)
            if "deletionTimestamp" not in fork["metadata"]:
                remaining.append(name)
            continue
        with suppress(ApiError):  # the purge then only waits
            if any(_is_retained_fork(o, name) for o in await api.select(RETAINED, namespace, {"data.name": name})):
                remaining.append(f"{name} (retained)")
    if remaining:
        raise mount_error("CheckpointPinned", f"these forks need the workspace {parent}: {', '.join(remaining)}")


def _is_retained_fork(o: Json, name: str) -> bool:
    is_being_purged = PURGE in o["metadata"].get("annotations", {})
    return o["data"]["name"] == name and "fork" in o["data"].get("workspace", {}) and not is_being_purged


async def request_purge(api: Api, retained: Json) -> None:
    uid = retained["metadata"]["uid"]
    await api.update_metadata(RETAINED, retained, {"uid": uid, "annotations": {PURGE: uid}})


class Retained:
    """The part of one call that concerns retained data."""

    def __init__(self, api: Api, policy: str, namespace: str) -> None:
        self._api = api
        self._policy = policy
        self._namespace = namespace

    async def find(self, namespace: str | None, user: str | None) -> list[RetainedData]:
        fields = {"data.owner.user": user} if user else {}
        objects = await self._api.select(RETAINED, namespace or self._namespace, fields)
        visible = [o for o in objects if not is_of_other_service(o["data"]["owner"], self._policy)]
        return [_describe(o) for o in visible if user is None or Names.of(o["data"]["owner"]).user == user]

    async def purge(self, data: RetainedData) -> bool:
        if not isinstance(data, RetainedData):
            remedy = "Pass one of the results of retained()."
            raise invalid_argument("data", f"{type(data).__name__} is no RetainedData", remedy=remedy)
        for o in await self._api.select(RETAINED, data.namespace, {"data.name": data.object_name}):
            if o["data"]["storeID"] == data.id:
                await refuse_while_forked(self._api, data.namespace, data.name, o["data"].get("forks", ()))
                await request_purge(self._api, o)
                if await until_deleted(self._api, RETAINED, o):
                    raise timeout_error("InProgress", f"the data of {data.name} is not purged yet")
                return True
        remedy = "It has been purged, or a workspace or a snapshot has adopted it."
        warn_nothing_deleted(f"the data of {data.name} is not retained any more", remedy)
        return False


def is_of_other_service(owner: Json, policy: str) -> bool:
    """`owner` is a spec, or the owner of retained data."""
    return not owner.get("author") and owner["policy"] != policy


def check_owner(o: Json, names: Names, kind: str) -> None:
    """Raises PolicyDenied if a call names a user who does not own `o`. Admission lets a service act for every user."""
    if names.user is not None and Names.of(o["spec"]) != names:
        raise mount_error("PolicyDenied", f"the {kind} {o['metadata']['name']!r} belongs to another user")


def warn_of_missing(kind: str, name: str, namespace: str, names: Names) -> None:
    """Follows the deletion of a workspace or a snapshot that does not exist."""
    if names.user is None:
        whose, remedy = "without a user", f"To delete a user's {kind}, pass user=."
    else:
        whose, remedy = f"of the user {names.user!r} under the policy {names.policy}", "Check the name and user=."
    remedy += " If its files are retained, call purge()."
    warn_nothing_deleted(f"the namespace {namespace} has no {kind} {name!r} {whose}", remedy)


def _describe(o: Json) -> RetainedData:
    data = o["data"]
    return RetainedData(
        kind=data["kind"],
        name=Names.of(data["owner"]).to_plain(data["name"]),
        namespace=o["metadata"]["namespace"],
        user=data["owner"].get("user"),
        base=data.get("base"),
        size_bytes=data.get("bytes", 0),
        purge_at=datetime.fromisoformat(data["purgeAt"]) if "purgeAt" in data else None,
        id=data["storeID"],
        object_name=data["name"],
    )
