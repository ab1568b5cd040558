"""Takes workspaces over from a lost node, and names that call in the errors that such a node causes."""

from collections.abc import Iterable
from contextlib import suppress

from ._api import CLAIMS, SANDBOXES, WORKSPACES, Api, unless_not_found
from ._errors import ApiError, NodeMountsError, warn
from ._object_names import Names, ObjectName, qualified
from ._pods import is_node_not_ready
from ._scope import read_pod
from ._types import Json, Pod
from ._users import USER_LABEL, user_digest
from ._workspaces import Workspaces, owner_fields

# The reasons with which a call for a sandbox can fail because a node is lost.
_SYMPTOMS = ("NodeNotReady", "WorkspaceInUse", "CommandInterrupted")


async def take_over(api: Api, workspaces: Workspaces, workspace: str, writer: str, user: str | None) -> None:
    """If the writer is in a sandbox, that sandbox could otherwise neither continue nor be replaced."""
    is_retry = (await workspaces.get(workspace, user))["spec"].get("takeover") == writer
    o = await workspaces.set_takeover(workspace, writer, user)
    if o["status"].get("writer") != writer and not is_retry:
        warn(f"nothing was taken over: {writer!r} is not the writer of the workspace {workspace}")
    if o["status"].get("writer") != writer or not await _is_in_sandbox(api, o):
        return
    namespace, owner = o["metadata"]["namespace"], Names.of(o["spec"])
    for other in await api.select(WORKSPACES, namespace, owner_fields(owner.user, None)):
        is_in_same_pod = "writer" in other["status"] and other["status"].get("podUID") == o["status"]["podUID"]
        if is_in_same_pod and _owner(other) == _owner(o) and other["spec"].get("takeover") != other["status"]["writer"]:
            name = qualified(namespace, ObjectName(other["metadata"]["name"]))
            await workspaces.set_takeover(name, other["status"]["writer"], None)
    for claim in await api.list(CLAIMS, namespace, f"{USER_LABEL}={user_digest(owner.policy, owner.user)}"):
        has_pod = claim.get("status", {}).get("sandbox", {}).get("name") == o["status"]["podName"]
        if has_pod and "volumeClaimTemplates" not in claim["spec"]:  # its deletion would delete those volumes
            await api.delete(CLAIMS, claim)


def _owner(o: Json) -> tuple[Names, str | None]:
    return Names.of(o["spec"]), o["spec"].get("author", {}).get("name")


async def _is_in_sandbox(api: Api, o: Json) -> bool:
    owners = (await _writers_pod(api, o)).get("metadata", {}).get("ownerReferences", ())
    return any(owner["kind"] == SANDBOXES.kind for owner in owners)


async def _writers_pod(api: Api, o: Json) -> Json:
    """Returns the Pod that holds a Workspace's lock. The result is empty if it is gone, or not the caller's to read."""
    status = o["status"]
    try:
        if "writer" in status and "podUID" in status:
            return await read_pod(api, Pod(status["podName"], o["metadata"]["namespace"], status["podUID"]))
    except ApiError as error:
        if error.reason not in ("NotFound", "Forbidden"):
            raise
    return {}


async def find_stranded(api: Api, namespace: str, names: Iterable[str]) -> Json | None:
    """Returns one of these Workspaces whose lock is on a node that is not ready, and has not been taken over."""
    for name in names:
        with unless_not_found():
            o = await api.get(WORKSPACES, namespace, name)
            is_taken_over = o["status"].get("takeover") == o["status"].get("writer")
            if not is_taken_over and is_node_not_ready(await _writers_pod(api, o)):
                return o
    return None


async def name_takeover(api: Api, error: BaseException, namespace: str, names: Iterable[str]) -> None:
    """If the node of one of these Workspaces has caused the error, its remedy becomes the complete call."""
    if not isinstance(error, NodeMountsError) or error.reason not in _SYMPTOMS:
        return
    with suppress(ApiError):  # the error keeps its general remedy
        if o := await find_stranded(api, namespace, names):
            owner = Names.of(o["spec"])
            user = f", user={owner.user!r}" if owner.user else ""
            call = f"take_over({owner.to_plain(o['metadata']['name'])!r}, {o['status']['writer']!r}{user})"
            error.remedy = (
                f"The workspace's node is not ready. Wait for it or, if it is lost, call Client.{call}."
                " The sandbox then continues from the last save."
            )
