"""Deletes the temporary workspaces of a sandbox that has ended."""

from collections.abc import Collection, Iterable

from .._api import BINDINGS, CLAIMS, WORKSPACES, Api, unless_not_found
from .._bindings import Binding, may_be_temporary
from .._errors import timeout_error
from .._object_names import Names
from .._operations import Operations
from .._retained import until_deleted
from .._scope import OWNER_LABEL, find_access, is_same_user
from .._types import Claim, Json
from .._users import SETTLE_TIME, USER_LABEL, user_digest
from .._workspaces import is_temporary


async def find_temporary(call: Operations, namespace: str, entries: Iterable[Json], user: str | None) -> dict[str, str]:
    """Returns the UIDs, by name, of the user's own temporary workspaces among entries of spec.mounts."""
    names = [entry["workspace"]["name"] for entry in entries if may_be_temporary(entry)]
    temporary = [o for o in await _read(call.api, namespace, names) if is_temporary(o["spec"])]
    if not temporary:
        return {}
    access = await find_access(call.api, call.policy, user)
    return {o["metadata"]["name"]: o["metadata"]["uid"] for o in temporary if is_same_user(o["spec"], access)}


async def delete_released(api: Api, ended: Claim, uids: dict[str, str], owner: Names) -> None:
    """Deletes the workspaces that a claim has released, except those that continue in another Pod or sandbox."""
    if not uids:
        return
    requested = await _requested_by_others(api, ended, owner)
    unused = []
    for o in await _read(api, ended.namespace, uids.keys() - requested):
        is_same_object = o["metadata"]["uid"] == uids[o["metadata"]["name"]]
        if is_same_object and "writer" not in o["status"]:
            unused.append(o)
    await _delete(api, unused)


async def _requested_by_others(api: Api, ended: Claim, owner: Names) -> set[str]:
    """Returns the workspaces of the user's other sandboxes. A Workspace's status omits a sandbox that waits for it."""
    claims = await api.list(CLAIMS, ended.namespace, f"{USER_LABEL}={user_digest(owner.policy, owner.user)}")
    others = {claim["metadata"]["uid"] for claim in claims} - {ended.uid}
    if not others:
        return set()
    bindings = map(Binding, await api.list(BINDINGS, ended.namespace, f"{OWNER_LABEL} in ({','.join(others)})"))
    return {name for binding in bindings for name in binding.workspaces(binding.entries).values()}


async def delete_generated(api: Api, namespace: str, names: Collection[str]) -> None:
    """Deletes the workspaces whose names a failed call has generated. Its MountBindings must be deleted first."""
    found = await _read(api, namespace, names)
    if len(found) < len(names):  # the controller may be about to create the others
        await api.transport.sleep(SETTLE_TIME)
        found = await _read(api, namespace, names)
    await _delete(api, found)


async def _read(api: Api, namespace: str, names: Iterable[str]) -> list[Json]:
    found = []
    for name in names:
        with unless_not_found():
            found.append(await api.get(WORKSPACES, namespace, name))
    return found


async def _delete(api: Api, workspaces: Collection[Json]) -> None:
    """Asks for no purge, which would wait for a parent's forks. The controller purges a temporary workspace anyway."""
    for o in workspaces:
        await api.delete(WORKSPACES, o)
    for o in workspaces:
        if await until_deleted(api, WORKSPACES, o):
            raise timeout_error("InProgress", f"the temporary workspace {o['metadata']['name']} is not purged yet")
