"""What the clients do with Workspace objects. The controller creates them, from the templates in MountBindings."""

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta

from kubernetes.utils import parse_quantity

from ._api import (
    BINDINGS,
    CLAIMS,
    NOT_ASLEEP,
    RETAINED,
    WORKSPACES,
    Api,
    find_condition,
    ready_condition,
    unless_not_found,
)
from ._bindings import Binding, needs_existing_workspace
from ._errors import (
    ApiError,
    invalid_argument,
    mount_error,
    plain_text,
    timeout_error,
    warn,
    warn_nothing_deleted,
)
from ._mounts import Workspace
from ._object_names import Names, ObjectName
from ._retained import (
    Deletion,
    check_owner,
    is_of_other_service,
    refuse_while_forked,
    until_deleted,
    warn_of_missing,
)
from ._scope import split_name, who_am_i
from ._types import Json, Progress, WorkspaceStatus
from ._writes import naming_arguments

# The CRD's limit on spec.acceptLoss.
_MAX_ACCEPTED_LOSSES = 64
# The idle TTL of a temporary workspace whose spec sets none.
_TEMPORARY_IDLE_TTL = timedelta(days=1)


def log_progress(progress: Progress) -> None:
    logging.getLogger("node_mounts").info("%s", progress)


class Workspaces:
    """The part of one call that concerns workspaces."""

    def __init__(self, api: Api, policy: str, namespace: str, progress: Callable[[Progress], object]) -> None:
        self._policy = policy
        self._api = api
        self._namespace = namespace
        self._progress = progress
        self._reported: dict[str, Progress] = {}

    async def is_opened(self, name: str, namespace: str) -> bool:
        """Reports whether a node is known to have had the workspace, whose base is then final."""
        o = await self._find(ObjectName(name), namespace)
        return o is not None and was_opened(o)

    async def exists(self, name: str, namespace: str) -> bool:
        o = await self._find(ObjectName(name), namespace)
        return o is not None and "deletionTimestamp" not in o["metadata"]

    async def is_retained(self, name: str, namespace: str) -> bool:
        """Reports whether a deleted workspace of this name is known to have retained data."""
        with suppress(ApiError):
            retained = [o["data"] for o in await self._api.select(RETAINED, namespace, {"data.name": name})]
            return any(data["kind"] == "Workspace" and data["name"] == name for data in retained)
        return False

    async def last_target(self, workspace: str, user: str | None) -> str:
        if target := (await self.get(workspace, user))["status"].get("target"):
            return str(target)
        raise invalid_argument("target", "the workspace has no last target", remedy="Pass target=.")

    async def check_mount(self, mount: Workspace, namespace: str) -> None:
        """Refuses a mount that must not be written into a MountBinding of this namespace."""
        if mount.fork and mount.fork.namespace != namespace:
            message = f"the checkpoint is in the namespace {mount.fork.namespace}, and the Pod in {namespace}"
            raise invalid_argument(None, message, mount.target, "Fork it into a Pod of its own namespace.")
        # The entry of a missing workspace would stay, and take the workspace from the call that creates it later.
        if needs_existing_workspace(mount.to_dict()):
            await self._require(mount.name, namespace, mount.target)

    async def _require(self, name: str, namespace: str, target: str) -> None:
        """Raises WorkspaceNotFound unless the workspace exists."""
        try:
            o = await self._find(ObjectName(name), namespace)
        except ApiError as error:
            if error.reason == "Forbidden":  # the caller may mount it all the same, and the controller checks the name
                return
            raise
        if o is None or o["status"].get("abandoned"):
            await self._api.check_store(namespace)
            raise mount_error("WorkspaceNotFound", f"the namespace {namespace} has no workspace {name!r}", target)

    async def until_released(self, name: str, namespace: str, mount: Json) -> None:
        """Waits for the final save of a mount whose MountBinding is gone.

        `mount` is its last entry in that binding's `status.workspaces`. If it has no writer, this waits for any.
        """
        writer = mount.get("writer")

        def is_stored(o: Json) -> bool:
            if writer is None:
                return "writer" not in o["status"] or bool(find_condition(o, "Saved", "True"))
            is_behind = o["status"].get("record", 0) < mount.get("awaitedRecord", 0)
            return not is_behind and o["status"].get("writer") != writer

        if o := await self._find(ObjectName(name), namespace):
            with unless_not_found():  # a deletion waits for the final save
                await self.wait(o, is_stored, "the final save")

    async def warn_of_loss(self, name: str, namespace: str) -> None:
        """Follows the wait for a final save. A takeover ends that wait too, and only the Workspace reports it."""
        with suppress(ApiError):  # the unmount has succeeded, also for a caller who may not read Workspaces
            if o := await self._find(ObjectName(name), namespace):
                warn_of_problems(o, f"workspace {name}: ")

    def report(self, name: str, state: Json, counts: Json) -> None:
        """Passes a change of the progress to the caller. `state` has its reason and message, and `counts` its bytes."""
        written = counts.get("writtenBytes", 0)
        total = counts.get("totalBytes", 0)
        progress = Progress(plain_text(name), state["reason"], plain_text(state.get("message", "")), written, total)
        if progress != self._reported.get(name):
            self._reported[name] = progress
            self._progress(progress)

    async def wait(self, o: Json, done: Callable[[Json], bool], what: str) -> Json:
        """Returns the first version that `done` accepts. `what` is what that waits for, such as "the save"."""
        name = o["metadata"]["name"]
        waiting: Json = {"reason": "InProgress", "message": f"waiting for {what}"}

        def observe(o: Json) -> bool:
            if done(o):
                return True
            self.report(name, find_condition(o, "Saved", "False") or waiting, o["status"])
            return False

        o = await self._api.watch(WORKSPACES, o, observe)
        if done(o):
            return o
        ready = ready_condition(o)
        state = find_condition(o, "Saved", "False") or (waiting if ready["status"] == "True" else ready)
        raise timeout_error(state["reason"], f"{what} of {name} is not complete: {state['message']}")

    async def find(self, namespace: str | None, user: str | None, author: str | None) -> list[WorkspaceStatus]:
        fields = owner_fields(user, author)
        selected = await self._api.select(WORKSPACES, namespace or self._namespace, fields)
        visible = [o for o in selected if not ("homeOf" in o["spec"] or is_of_other_service(o["spec"], self._policy))]
        return [_status(o) for o in visible if fields.items() <= _owner_fields_of(o["spec"]).items()]

    async def status(self, workspace: str, user: str | None) -> WorkspaceStatus:
        return _status(await self.get(workspace, user))

    async def set_takeover(self, workspace: str, writer: str, user: str | None) -> Json:
        return await self._update(workspace, user, lambda _: {"takeover": writer})

    async def accept_damage(self, workspace: str, damage: str, user: str | None) -> None:
        await self._update(workspace, user, lambda _: {"acceptDamage": damage})

    async def accept_loss(self, workspace: str, losses: tuple[str, ...], user: str | None) -> None:
        def add(o: Json) -> Json:
            # Only the last losses matter, so the oldest make room.
            accepted = dict.fromkeys([*o["spec"].get("acceptLoss", ()), *losses])
            return {"acceptLoss": list(accepted)[-_MAX_ACCEPTED_LOSSES:]}

        await self._update(workspace, user, add)

    async def discard_recovered(self, workspace: str, writers: tuple[str, ...], user: str | None) -> bool:
        o = await self._update(
            workspace, user, lambda o: {"discard": sorted({*o["spec"].get("discard", ()), *writers})}
        )
        if any(changes["writer"] in writers for changes in o["status"].get("recovered", ())):
            return True
        remedy = "Pass IDs from workspace().recovered. Changes that these writers store later will be deleted."
        warn_nothing_deleted(f"the workspace {workspace} has no recovered changes of these writers", remedy)
        return False

    async def _update(self, workspace: str, user: str | None, changes: Callable[[Json], Json]) -> Json:
        """Patches the spec, and repeats that while other writers come first."""
        while True:
            o = await self.get(workspace, user)
            try:
                with naming_arguments():
                    return await self.patch(o, changes(o))
            except ApiError as error:
                if error.reason != "Conflict" or time.monotonic() >= self._api.deadline:
                    raise

    async def patch(self, o: Json, changes: Json) -> Json:
        if "author" in o["spec"]:
            me = await who_am_i(self._api)
            if me["name"] == o["spec"]["author"]["name"]:
                changes = changes | {"author": me}  # admission refuses a group that they have left
        return await self._api.update(WORKSPACES, o, {}, changes)

    async def delete(self, workspace: str, user: str | None, *, retain: bool, force: bool) -> bool:
        name, namespace = split_name(workspace, self._namespace, "workspace")
        if not (o := await self._find(name, namespace, user)):
            warn_of_missing("workspace", name, namespace, Names(self._policy, user))
            return False
        if retain and is_temporary(o["spec"]):
            remedy = "To keep its files, call promote() or snapshot_workspace() first. Then omit retain=."
            raise invalid_argument("retain", "the files of a temporary workspace are never retained", remedy=remedy)
        if not retain:
            await refuse_while_forked(self._api, namespace, name, o["status"].get("forks", ()))
        if not force and "deletionTimestamp" not in o["metadata"]:
            await self._refuse_while_mounted(o)
        deletion = Deletion(self._api, WORKSPACES, o)
        await (deletion.retaining() if retain else deletion.purging())
        if not (o := await until_deleted(self._api, WORKSPACES, o)):
            return True
        if "podName" in o["status"]:
            raise timeout_error("Terminating", f"the Pod {o['status']['podName']} still has {workspace}")
        raise timeout_error("InProgress", f"the files of {workspace} are not purged yet")

    async def _refuse_while_mounted(self, o: Json) -> None:
        if pod := await self._mounting_pod(o):
            error = mount_error("WorkspaceInUse", f"the Pod {pod} has mounted the workspace {o['metadata']['name']}")
            error.remedy = "Suspend its sandbox or unmount it first, or pass force=True."
            raise error

    async def _mounting_pod(self, o: Json) -> str | None:
        """Asks the MountBindings, because status.podName is set late, and stays until the final save is stored."""
        try:
            bindings = await self._api.list(BINDINGS, o["metadata"]["namespace"], NOT_ASLEEP)
        except ApiError as error:
            if error.reason != "Forbidden":
                raise
            return str(o["status"].get("podName", ""))
        mounting = [b for b in bindings if Binding(b).mounts_workspace(o["metadata"]["name"])]
        for b in mounting:
            for pod in b["status"].get("pods", ()):
                if not await self._is_ending(b, pod["name"]):
                    return str(pod["name"])
        return None

    async def _is_ending(self, binding: Json, pod: str) -> bool:
        """Reports whether the binding's claim or Pod has been deleted, which its status shows only later."""
        namespace = binding["metadata"]["namespace"]
        try:
            if claim := binding["spec"]["pods"].get("sandboxClaim"):
                o = await self._api.get(CLAIMS, namespace, claim)
            else:
                o = await self._api.request("CoreV1Api", "read_namespaced_pod", pod, namespace)
        except ApiError as error:
            if error.reason not in ("NotFound", "Forbidden"):
                raise
            return error.reason == "NotFound"
        return bool(o["metadata"].get("deletionTimestamp"))

    async def get(self, workspace: str, user: str | None = None) -> Json:
        name, namespace = split_name(workspace, self._namespace, "workspace")
        if not (o := await self._find(name, namespace, user)):
            await self._api.check_store(namespace)
            raise mount_error("WorkspaceNotFound", f"the namespace {namespace} has no workspace {name!r}")
        return o

    async def _find(self, name: str, namespace: str, user: str | None = None) -> Json | None:
        with unless_not_found():
            names = Names(self._policy, user)
            o = await self._api.get(WORKSPACES, namespace, names.to_object(name))
            check_owner(o, names, "workspace")
            return o
        return None


def was_opened(o: Json) -> bool:
    return any(key in o["status"] for key in ("record", "lostRecord", "adopted"))


def is_temporary(spec: Json) -> bool:
    return bool(spec.get("temporary")) or ("fork" in spec and not spec["fork"].get("persistent"))


def pinned_numbers(o: Json) -> tuple[int, ...]:
    return tuple(pin["checkpoint"] for pin in o["status"].get("pins", []) if pin["reason"] == "Pinned")


def warn_of_problems(o: Json, prefix: str = "") -> None:
    """Warns of the problems in the status of a Workspace or a MountBinding, such as failing saves."""
    for kind, status in (("Saved", "False"), ("ChangesLost", "True"), ("Damaged", "True"), ("DuplicateData", "True")):
        if condition := find_condition(o, kind, status):
            problem = mount_error(condition["reason"], prefix + condition["message"])
            warn(problem)
    if omitted := o.get("status", {}).get("omitted"):
        warn(mount_error("FilesOmitted", prefix + omitted))


def owner_fields(user: str | None, author: str | None) -> dict[str, str]:
    """Returns the selectable fields of the workspaces of a service's user, of an author, or of everyone."""
    if user is not None and author is not None:
        raise invalid_argument("author", "user and author select different users: pass one of them")
    for argument, name in (("user", user), ("author", author)):
        if name is not None and not (isinstance(name, str) and name):
            raise invalid_argument(argument, f"the {argument} must be a name that is not empty")
    if author:
        return {"spec.author.name": author}
    return {"spec.user": user, "spec.author.name": ""} if user else {}


def _owner_fields_of(spec: Json) -> dict[str, str]:
    return {"spec.user": spec.get("user", ""), "spec.author.name": spec.get("author", {}).get("name", "")}


def _status(o: Json) -> WorkspaceStatus:
    spec, status = o["spec"], o["status"]
    default_ttl = _TEMPORARY_IDLE_TTL if is_temporary(spec) else None
    names = Names.of(spec)
    parent = status.get("parent", {}).get("name")
    return WorkspaceStatus(
        name=names.to_plain(o["metadata"]["name"]),
        namespace=o["metadata"]["namespace"],
        user=spec["author"]["name"] if "author" in spec else spec.get("user"),
        base=status.get("base", {}).get("summary"),
        size_bytes=int(parse_quantity(status.get("size", 0))),
        used_bytes=int(parse_quantity(status.get("used", 0))),
        saved_at=datetime.fromisoformat(status["savedAt"]) if "savedAt" in status else None,
        last_used_at=datetime.fromisoformat(status["lastUsedAt"]) if "lastUsedAt" in status else None,
        idle_ttl=timedelta(seconds=spec["idleTTLSeconds"]) if "idleTTLSeconds" in spec else default_ttl,
        pod=status.get("podName"),
        writer=status.get("writer"),
        save_error=find_condition(o, "Saved", "False").get("message"),
        changes_lost=find_condition(o, "ChangesLost", "True").get("message"),
        damage=find_condition(o, "Damaged", "True").get("message"),
        recovered=tuple(changes["writer"] for changes in status.get("recovered", [])),
        temporary=is_temporary(spec),
        parent=parent and names.to_plain(parent),
        forks=tuple(map(names.to_plain, status.get("forks", ()))),
        pinned=pinned_numbers(o),
        history_budget_bytes=status.get("historyBytes", 0),
        dropped_checkpoints=status.get("droppedCheckpoints", {}).get("count", 0),
        omitted=status.get("omitted"),
    )
