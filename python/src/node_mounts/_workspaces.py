"""What the clients do with Workspace objects."""

import logging
import re
import time
import warnings
from collections.abc import Awaitable, Callable
from datetime import datetime
from functools import partial

from kubernetes.utils import parse_quantity

from . import _git
from ._api import WORKSPACES, Api, ready_condition, unless_not_found
from ._errors import ApiError, WorkspaceWarning, api_error, invalid_argument, mount_error, timeout_error
from ._mounts import COMMIT, Git, Workspace
from ._reasons import STATES
from ._scope import Scope, is_same_user, split_name, who_am_i
from ._types import Json, Progress, WorkspaceStatus

# The name that the commit was resolved from, so that a reuse needs no Git server.
REVISION_ANNOTATION = "mounts.datalayer.io/revision"
# Long enough for the snapshot controller to restart. A mount does not depend on it.
RESUME_REPORT_TIMEOUT = 30

# The argument for each field that has another name.
ARGUMENTS = {"url": "git", "commit": "ref", "reference": "image", "saveIntervalSeconds": "save_interval"}
ARGUMENTS |= {"secretName": "secret_name", "takeover": "writer", "discard": "writers"}


def log_progress(progress: Progress) -> None:
    logging.getLogger("node_mounts").info("%s", progress)


class Workspaces:
    """The part of one call that concerns workspaces."""

    def __init__(self, api: Api, namespace: str, progress: Callable[[Progress], object]) -> None:
        self._api = api
        self._namespace = namespace
        self._progress = progress
        self._reported: dict[str, Progress] = {}

    async def ensure(self, scope: Scope, mount: Workspace) -> None:
        """Creates or reuses a workspace, and waits until it can be mounted and has its size."""
        spec = scope.access | mount.spec()
        o = await self._write(partial(self._create_or_reuse, scope.namespace, mount, spec), mount.target)

        def is_usable(o: Json) -> bool:
            return _size(o["status"]) >= max(1, _size(spec))

        o = await self._api.watch(WORKSPACES, o, lambda o: is_usable(o) or _is_refused(o))
        if not is_usable(o):
            ready = ready_condition(o)
            raise (mount_error if _is_refused(o) else timeout_error)(ready["reason"], ready["message"], mount.target)

    async def _create_or_reuse(self, namespace: str, mount: Workspace, spec: Json) -> Json:
        if not (o := await self._find(mount.name, namespace)):
            return await self._create(namespace, mount, spec)
        old, is_own, same_base = o["spec"], is_same_user(o["spec"], spec), _has_base(o, mount)
        changes = _changes(o, spec)
        if "deletionTimestamp" in o["metadata"]:
            raise mount_error("Terminating", f"the workspace {mount.name!r} is being deleted", mount.target)
        if not is_own and (changes or not same_base):
            raise mount_error("PolicyDenied", f"the workspace {mount.name!r} belongs to another user", mount.target)
        never_had_content = is_own and not _size(o["status"]) and _is_refused(o)
        if never_had_content and (not same_base or old["policy"] != spec["policy"]):
            await self._api.delete(WORKSPACES, o, same="resourceVersion")
            return await self._create(namespace, mount, spec)
        if not same_base:
            message = f"the workspace {mount.name!r} exists with another base: {_status(o).base}"
            remedy = "Omit the base to continue it, pass another name, or call delete_workspace() first."
            raise api_error("NameTaken", message, remedy)
        return await self._patch(o, changes) if changes else o

    async def _create(self, namespace: str, mount: Workspace, spec: Json) -> Json:
        metadata: Json = {"namespace": namespace, "name": mount.name}
        if mount.git is not None:
            git = Git(mount.target, mount.git, mount.ref or "HEAD")
            metadata["annotations"] = {REVISION_ANNOTATION: git.ref}
            resolved = {"commit": git.ref.lower()}
            if not COMMIT.fullmatch(git.ref):
                resolved = await self._api.transport.blocking(partial(_git.resolve, git, self._api.deadline))
            spec = spec | {"git": resolved | spec["git"]}
        o = await self._api.create(WORKSPACES, metadata, spec)
        self._progress(Progress(mount.name, "Created", "created", 0, 0))
        return o

    async def _write(self, attempt: Callable[[], Awaitable[Json]], target: str | None = None) -> Json:
        """Repeats a write while other writers come first."""
        while True:
            try:
                return await attempt()
            except ApiError as error:
                if error.reason == "Invalid" and error.causes:
                    field, message = error.causes[0].get("field", ""), error.causes[0]["message"]
                    name = re.sub(r".*\.|\[.*", "", field.replace("spec.snapshot.name", "snapshot"))
                    argument = ARGUMENTS.get(name, name)
                    raise invalid_argument(argument, f"{argument}: {message}", target) from None
                if error.reason not in ("Conflict", "AlreadyExists") or time.monotonic() >= self._api.deadline:
                    raise

    async def confirm_resume(self, name: str, namespace: str, writer: str | None) -> None:
        """Warns of what the mount has lost. Only a status that has its writer says so."""
        o = await self._get(f"{namespace}/{name}")
        o = await self._api.watch(WORKSPACES, o, lambda o: o["status"].get("writer") == writer, RESUME_REPORT_TIMEOUT)
        if o["status"].get("writer") != writer:
            message = f"the workspace {name} is mounted, but it is unknown whether changes were lost"
            warnings.warn(WorkspaceWarning(timeout_error("WaitingForController", message)), stacklevel=1)
        _warn(o)

    async def confirm_final_save(self, name: str, namespace: str, writer: str | None) -> None:
        """Waits for what the binding cannot report once its Pod is gone. `writer` is None if it was gone before."""

        def is_stored(o: Json) -> bool:
            current = o["status"].get("writer")
            return not current or (bool(_condition(o, "Saved", "True")) if writer is None else current != writer)

        if o := await self._find(name, namespace):
            with unless_not_found():  # a deletion waits for the final save
                _warn(await self._wait(o, is_stored, "the final save"))

    async def report(self, name: str, namespace: str, status: Json) -> None:
        """Reports what a mount or an unmount, which has this status, waits for."""
        if o := await self._find(name, namespace):
            self._report(o, status)

    def _report(self, o: Json, state: Json) -> None:
        name, status = o["metadata"]["name"], o["status"]
        if state["reason"] != "WorkspaceInUse":
            state = _condition(o, "Saved", "False") or state
        done = status.get("writtenBytes", 0), status.get("totalBytes", 0)
        if (progress := Progress(name, state["reason"], state.get("message", ""), *done)) != self._reported.get(name):
            self._reported[name] = progress
            self._progress(progress)

    async def _wait(self, o: Json, done: Callable[[Json], bool], what: str) -> Json:
        waiting = {"reason": "InProgress", "message": f"waiting for {what}"}

        def observe(o: Json) -> bool:
            if not done(o):
                self._report(o, waiting)
            return done(o)

        if done(o := await self._api.watch(WORKSPACES, o, observe)):
            return o
        ready = ready_condition(o)
        state = _condition(o, "Saved", "False") or (waiting if ready["status"] == "True" else ready)
        raise timeout_error(state["reason"], f"{what} of {o['metadata']['name']} is not stored: {state['message']}")

    async def status(self, workspace: str, user: str | None) -> WorkspaceStatus:
        return _status(await self._get(workspace, user))

    async def save(self, workspace: str, user: str | None) -> WorkspaceStatus:
        def request(o: Json) -> Json:
            return {"saveRequest": max(o[part].get("saveRequest", 0) for part in ("spec", "status")) + 1}

        o = await self._update(workspace, user, request)
        number = o["spec"]["saveRequest"]
        o = await self._wait(o, lambda o: o["status"].get("saveRequest", 0) >= number, "the save")
        if message := o["status"].get("saveRequestError"):
            raise mount_error("SaveFailed", message)
        _warn(o)
        return _status(o)

    async def take_over(self, workspace: str, writer: str, user: str | None) -> None:
        await self._update(workspace, user, lambda _: {"takeover": writer})

    async def discard_lost(self, workspace: str, writers: tuple[str, ...], user: str | None) -> None:
        await self._update(workspace, user, lambda o: {"discard": sorted({*o["spec"].get("discard", ()), *writers})})

    async def _update(self, workspace: str, user: str | None, changes: Callable[[Json], Json]) -> Json:
        async def attempt() -> Json:
            o = await self._get(workspace, user)
            return await self._patch(o, changes(o))

        return await self._write(attempt)

    async def _patch(self, o: Json, changes: Json) -> Json:
        if "author" in o["spec"] and (me := await who_am_i(self._api))["name"] == o["spec"]["author"]["name"]:
            changes = changes | {"author": me}  # admission refuses a group that they have left
        return await self._api.update(WORKSPACES, o, {}, changes)

    async def delete(self, workspace: str, user: str | None) -> None:
        if not (o := await self._find(*split_name(workspace, self._namespace, "workspace"), user)):
            return
        await self._api.delete(WORKSPACES, o)
        with unless_not_found():
            o = await self._api.watch(WORKSPACES, o, lambda _: False)
            raise timeout_error("Terminating", f"the Pod {o['status'].get('podName')} still has {workspace}")

    async def _get(self, workspace: str, user: str | None = None) -> Json:
        name, namespace = split_name(workspace, self._namespace, "workspace")
        if not (o := await self._find(name, namespace, user)):
            raise mount_error("WorkspaceNotFound", f"the namespace {namespace} has no workspace {name!r}")
        return o

    async def _find(self, name: str, namespace: str, user: str | None = None) -> Json | None:
        with unless_not_found():
            o = await self._api.get(WORKSPACES, namespace, name)
            if user is not None and o["spec"].get("user") != user:  # admission lets a delegate act for every user
                raise mount_error("PolicyDenied", f"the workspace {name!r} belongs to another user")
            return o
        return None


def _has_base(o: Json, mount: Workspace) -> bool:
    """Reports whether the workspace has the mount's base, or the mount names none."""
    spec, git = o["spec"], o["spec"].get("git", {})
    refs = (None, git.get("commit"), git.get("branch"), o["metadata"].get("annotations", {}).get(REVISION_ANNOTATION))
    pairs = [
        (mount.git, git.get("url")),
        (mount.branch, git.get("branch")),
        (mount.depth, git.get("depth")),
        (mount.image, spec.get("image", {}).get("reference")),
        (mount.snapshot, spec.get("snapshot", {}).get("name")),
    ]
    return mount.ref in refs and all(wanted in (None, actual) for wanted, actual in pairs)


def _changes(o: Json, spec: Json) -> Json:
    """Returns the merge patch that a reuse applies to the spec."""
    old, allowed = o["spec"], _size(o["status"])
    changes = {key: spec[key] for key in ["saveIntervalSeconds"] if spec.get(key, old.get(key)) != old.get(key)}
    if "size" in spec and (_is_refused(o) or _size(spec) > (_size(old) or allowed)):  # or withdraws a refused growth
        size = spec["size"] if _size(spec) >= allowed else o["status"]["size"]
        changes |= {"size": size} if size != old.get("size") else {}
    for base in old.keys() & spec.keys() & {"git", "snapshot"}:
        if (secret := spec[base].get("secretName")) not in (None, old[base].get("secretName")):
            changes[base] = {"secretName": secret}
    return changes


def _size(part: Json, key: str = "size") -> int:
    return int(parse_quantity(part.get(key, 0)))


def _is_refused(o: Json) -> bool:
    ready = ready_condition(o)
    return bool(ready["status"] != "True" and STATES.get(ready["reason"]) != "Pending")


def _condition(o: Json, kind: str, status: str) -> Json:
    return next((c for c in o["status"].get("conditions", []) if (c["type"], c["status"]) == (kind, status)), {})


def _warn(o: Json) -> None:
    for condition in (_condition(o, "Saved", "False"), _condition(o, "ChangesLost", "True")):
        if condition:
            problem = mount_error(condition["reason"], f"workspace {o['metadata']['name']}: {condition['message']}")
            warnings.warn(WorkspaceWarning(problem), stacklevel=1)


def _status(o: Json) -> WorkspaceStatus:
    status = o["status"]
    return WorkspaceStatus(
        name=o["metadata"]["name"],
        namespace=o["metadata"]["namespace"],
        base=status.get("base", {}).get("summary"),
        size_bytes=_size(status),
        used_bytes=_size(status, "used"),
        saved_at=datetime.fromisoformat(status["savedAt"]) if "savedAt" in status else None,
        pod=status.get("podName"),
        writer=status.get("writer"),
        save_error=_condition(o, "Saved", "False").get("message"),
        changes_lost=_condition(o, "ChangesLost", "True").get("message"),
        recovered=tuple(changes["writer"] for changes in status.get("recovered", [])),
    )
