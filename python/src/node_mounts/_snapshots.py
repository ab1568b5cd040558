"""What the clients do with MountSnapshot objects."""

import secrets

from ._api import SNAPSHOTS, Api, ready_condition, unless_not_found
from ._checkpoints import select_checkpoint
from ._errors import NodeMountsError, WaitTimeoutError, api_error, invalid_argument, plain_text, timeout_error, warn
from ._history import History
from ._input import Duration, whole_seconds
from ._object_names import Names, ObjectName, qualified
from ._retained import Deletion, check_owner, until_deleted, warn_of_missing
from ._scope import find_access, is_same_user, split_name
from ._types import Checkpoint, Json, Snapshot
from ._writes import Races, is_pending, naming_arguments, raise_unless_ready, suffixed_name


class Snapshots:
    """The part of one call that concerns snapshots."""

    def __init__(self, api: Api, policy: str, namespace: str, history: History) -> None:
        self._history = history
        self._api = api
        self._policy = policy
        self._namespace = namespace
        self._races = Races()

    async def take(
        self,
        workspace: str,
        checkpoint: Checkpoint | int | None,
        recovered: str | None,
        name: str | None,
        ttl: Duration | None,
        user: str | None,
    ) -> Snapshot:
        workspace, namespace = split_name(workspace, self._namespace, "workspace")
        names = Names(self._policy, user)
        source: Json = {"name": names.to_object(workspace)}
        if checkpoint is not None and recovered is not None:
            raise invalid_argument(None, "recovered changes have no checkpoints", remedy="Pass only one of the two.")
        if checkpoint is not None:
            source |= select_checkpoint(checkpoint, workspace, namespace, "checkpoint")
        if recovered is not None:
            source["recovered"] = recovered
        spec: Json = {"workspace": source} | await find_access(self._api, self._policy, user)
        if ttl is not None:
            spec["ttlSeconds"] = whole_seconds(ttl, "ttl")
        if checkpoint is None and recovered is None:  # the controller takes the newest checkpoint
            try:
                await self._history.save(qualified(namespace, workspace), None, user)
            except NodeMountsError as error:
                if error.reason in ("PolicyDenied", "Forbidden"):
                    error.remedy = "Only its owner can save a workspace. If it is shared with you, pass checkpoint=."
                raise
        generated = suffixed_name(plain_text(workspace), secrets.token_hex(5))
        metadata = {"namespace": namespace, "name": names.to_object(name or generated)}
        while True:
            with self._races.suppressed(), naming_arguments():
                o = await self._find_equal(metadata, spec)
                if o is None:
                    o = await self._api.create(SNAPSHOTS, metadata, spec)
                elif name is not None:  # a generated name is found only after a lost response
                    message = f"the snapshot {name!r} exists, and may lack later changes: pass another name= for those"
                    warn(message)
                break
        return await self._until_stored(o)

    async def _find_equal(self, metadata: Json, spec: Json) -> Json | None:
        """Returns the snapshot of an equal call, if there is one. It deletes one that has failed."""
        name = metadata["name"]
        o = await self._find(name, metadata["namespace"])
        if o is None:
            return None
        if "deletionTimestamp" in o["metadata"]:
            await self._until_deleted(o)
            return None
        if o["spec"].get("workspace") != spec["workspace"] or not is_same_user(o["spec"], spec):
            message = f"the snapshot {name!r} exists, and is of another workspace, checkpoint or user"
            raise api_error("NameTaken", message)
        if _has_failed(o):
            await self._api.delete(SNAPSHOTS, o)
            return None
        return o

    async def _until_stored(self, o: Json) -> Snapshot:
        object_name = ObjectName(o["metadata"]["name"])
        name = Names.of(o["spec"]).to_plain(object_name)
        o = await self._api.watch(SNAPSHOTS, o, lambda o: not is_pending(_ready(o)))
        if _has_failed(o):
            await self._api.delete(SNAPSHOTS, o)  # it has no content
        try:
            raise_unless_ready(_ready(o))
        except WaitTimeoutError as error:
            error.remedy += f" The snapshot continues, with name={name!r}."
            raise
        return Snapshot(name, o["metadata"]["namespace"], o["status"].get("totalBytes", 0), object_name)

    async def delete(self, snapshot: Snapshot | str, user: str | None, *, retain: bool) -> bool:
        names = Names(self._policy, user)
        name, namespace = _snapshot_name(snapshot, self._namespace)
        if o := await self._find(names.to_object(name), namespace):
            check_owner(o, names, "snapshot")
            deletion = Deletion(self._api, SNAPSHOTS, o)
            await (deletion.retaining() if retain else deletion.purging())
            await self._until_deleted(o)
            return True
        warn_of_missing("snapshot", name, namespace, names)
        return False

    async def _until_deleted(self, o: Json) -> None:
        if await until_deleted(self._api, SNAPSHOTS, o):
            raise timeout_error("InProgress", f"the snapshot {o['metadata']['name']} is not purged yet")

    async def _find(self, name: str, namespace: str) -> Json | None:
        with unless_not_found():
            return await self._api.get(SNAPSHOTS, namespace, name)
        return None


def _snapshot_name(snapshot: Snapshot | str, namespace: str) -> tuple[str, str]:
    """Returns the name and the namespace of a snapshot. `namespace` is the default."""
    if isinstance(snapshot, Snapshot):
        return snapshot.object_name, snapshot.namespace
    return split_name(snapshot, namespace, "snapshot")


def _ready(snapshot: Json) -> Json:
    """Returns the Ready condition. It stays valid if the spec changes, as for another TTL."""
    conditions = snapshot.get("status", {}).get("conditions", [])
    return next((c for c in conditions if c["type"] == "Ready"), None) or ready_condition(snapshot)


def _has_failed(snapshot: Json) -> bool:
    condition = _ready(snapshot)
    is_waiting = is_pending(condition) or condition["reason"] == "AdoptionNotAllowed"
    return condition["status"] != "True" and not is_waiting
