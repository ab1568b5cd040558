"""Deletes the temporary workspaces of a sandbox that has ended, and the empty ones of a call that has failed."""

from collections.abc import Collection, Iterable

from .._api import BINDINGS, CLAIMS, WORKSPACES, Api, unless_not_found
from .._bindings import Binding, may_be_temporary
from .._errors import timeout_error
from .._object_names import Names, ObjectName
from .._operations import Operations
from .._retained import until_deleted
from .._scope import OWNER_LABEL, find_access, is_same_user
from .._types import Claim, Json
from .._users import SETTLE_TIME, USER_LABEL, user_digest
from .._workspaces import is_temporary, was_opened


async def find_temporary(call: Operations, namespace: str, entries: Iterable[Json], user: str | None) -> dict[str, str]:
    """Returns the UIDs, by name, of the user's own temporary workspaces among entries of spec.mounts."""
    names = [entry["workspace"]["name"] for entry in entries if may_be_temporary(entry)]
    temporary = [o for o in await _read(call.api, namespace, names) if is_temporary(o["spec"])]
    if not temporary:
        return {}
    access = await find_access(call.api, call.policy, user)
    return {o["metadata"]["name"]: o["metadata"]["uid"] for o in temporary if is_same_user(o["spec"], access)}


async def delete_released(api: Api, ended: Claim, uids: dict[str, str], owner: Names) -> None:
    """Deletes the workspaces that a claim has released, except those that continue in another Pod or sandbox.

    If the workdir is among them, a later claim of the same name is no other sandbox: it is a wake, which ends too.
    """
    if not uids:
        return
    workspaces = [o for o in await _read(api, ended.namespace, uids) if o["metadata"]["uid"] in uids.values()]
    claims = await api.list(CLAIMS, ended.namespace, f"{USER_LABEL}={user_digest(owner.policy, owner.user)}")
    workdir = next((name for name in uids if owner.to_claim(ObjectName(name)) == ended.name), None)
    wakes = [claim for claim in claims if workdir and claim["metadata"]["name"] == ended.name]
    others = {claim["metadata"]["uid"] for claim in claims if claim not in wakes} - {ended.uid}
    requested = await _requested_by(api, ended.namespace, others)
    own_pods = {claim.get("status", {}).get("sandbox", {}).get("name", "") for claim in wakes}

    def is_unused(o: Json) -> bool:
        is_in_other_pod = "writer" in o["status"] and o["status"].get("podName") not in own_pods
        return o["metadata"]["name"] not in requested and not is_in_other_pod

    unused = list(filter(is_unused, workspaces))
    for o in unused:
        await api.delete(WORKSPACES, o)
    # No wake succeeds from now on, so an earlier one has its claim.
    if any(o["metadata"]["name"] == workdir for o in unused):
        with unless_not_found():
            await api.delete(CLAIMS, await api.get(CLAIMS, ended.namespace, ended.name))
    await _until_purged(api, unused)


async def _requested_by(api: Api, namespace: str, claim_uids: Collection[str]) -> set[str]:
    """Returns the workspaces of these sandboxes. A Workspace's status omits a sandbox that waits for it."""
    if not claim_uids:
        return set()
    bindings = map(Binding, await api.list(BINDINGS, namespace, f"{OWNER_LABEL} in ({','.join(claim_uids)})"))
    return {name for binding in bindings for name in binding.workspaces(binding.entries).values()}


async def delete_generated(api: Api, namespace: str, names: Collection[str]) -> None:
    """Deletes the workspaces whose names a failed call has generated. Its MountBindings must be deleted first."""
    found = await _read_created(api, namespace, names)
    for o in found:
        await api.delete(WORKSPACES, o)
    await _until_purged(api, found)


async def delete_unopened(call: Operations, claim: Json, names: Collection[str]) -> None:
    """Deletes the workspaces that a refused call has created for its deleted claim, unless anything else uses them."""
    api, namespace, claimed_at = call.api, claim["metadata"]["namespace"], claim["metadata"]["creationTimestamp"]
    for o in await _read_created(api, namespace, names):
        is_new = o["metadata"]["creationTimestamp"] >= claimed_at and o["spec"].get("fromTemplate")
        if not is_new or was_opened(o):
            continue
        bindings = map(Binding, await api.list(BINDINGS, namespace, ""))
        if not any(o["metadata"]["name"] in binding.workspaces(binding.entries).values() for binding in bindings):
            await call.workspaces.delete_unless_opened(o)


async def _read_created(api: Api, namespace: str, names: Collection[str]) -> list[Json]:
    found = await _read(api, namespace, names)
    if len(found) == len(names):
        return found
    await api.transport.sleep(SETTLE_TIME)  # the controller may be about to create the others
    return await _read(api, namespace, names)


async def _read(api: Api, namespace: str, names: Iterable[str]) -> list[Json]:
    found = []
    for name in names:
        with unless_not_found():
            found.append(await api.get(WORKSPACES, namespace, name))
    return found


async def _until_purged(api: Api, workspaces: Collection[Json]) -> None:
    """The controller purges a temporary workspace unasked. A request for that would wait for a parent's forks."""
    for o in workspaces:
        if await until_deleted(api, WORKSPACES, o):
            raise timeout_error("InProgress", f"the temporary workspace {o['metadata']['name']} is not purged yet")
