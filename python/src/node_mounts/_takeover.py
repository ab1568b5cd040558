"""Takes workspaces over from a lost node, and names that call in the errors that such a node causes."""

from collections.abc import Iterable
from contextlib import suppress

from ._api import BINDINGS, NOT_ASLEEP, WORKSPACES, Api, unless_not_found
from ._errors import ApiError, NodeMountsError, warn
from ._object_names import Names
from ._pods import is_node_not_ready
from ._scope import read_pod
from ._types import Json, Pod
from ._workspaces import Workspaces, owner_fields

# The reasons with which a call for a sandbox can fail because a node is lost.
_SYMPTOMS = ("NodeNotReady", "WorkspaceInUse", "CommandInterrupted", "Unmounting")


async def take_over(api: Api, workspaces: Workspaces, workspace: str, writer: str, user: str | None) -> None:
    """If the writer is in a sandbox, this waits until the controller has taken that out of its Pod."""
    is_retry = (await workspaces.get(workspace, user))["spec"].get("takeover") == writer
    o = await workspaces.set_takeover(workspace, writer, user)
    if o["status"].get("writer") != writer:
        if not is_retry:
            warn(f"nothing was taken over: {writer!r} is not the writer of the workspace {workspace}")
        return

    def runs_there(binding: Json) -> bool:
        state = binding["status"].get("sandbox", {})
        has_volumes = "volumeClaimTemplates" in binding["spec"].get("sandbox", {})  # then the Pod stays
        return state.get("phase") == "Running" and state.get("podUID") == o["status"].get("podUID") and not has_volumes

    with suppress(ApiError):  # the takeover stands, also if the caller may not list MountBindings
        fields = owner_fields(Names.of(o["spec"]).user, None)
        for binding in filter(runs_there, await api.select(BINDINGS, o["metadata"]["namespace"], fields, NOT_ASLEEP)):
            await api.watch(BINDINGS, binding, lambda b: not runs_there(b))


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
