"""The calls that change a workspace's history: saves, rewinds, promotions, pins and drops."""

import re
import time
from asyncio import CancelledError
from collections.abc import Callable
from contextlib import suppress

from ._api import SNAPSHOTS, Api, ready_condition
from ._checkpoints import parse_checkpoint, select_checkpoint
from ._errors import (
    ApiError,
    NodeMountsError,
    ParentChangedError,
    WaitTimeoutError,
    invalid_argument,
    mount_error,
    warn,
)
from ._export import Export
from ._object_names import Names, ObjectName, qualified
from ._scope import split_name
from ._types import Checkpoint, Json, Remains, Rewound
from ._workspaces import Workspaces, pinned_numbers, warn_of_problems
from ._writes import naming_arguments

# How long a call that has timed out or was interrupted waits for the cancellation of its rewind.
CANCEL_TIMEOUT = 10
# How long the result of a promotion waits for the names of its paths.
NAMES_TIMEOUT = 10
# The API's limit on a Workspace's spec.saveNote.
MAX_NOTE_BYTES = 200
# The API's limit on a Workspace's spec.pins.
MAX_PINS = 16

# A Workspace whose status shows the success of a rewind, and the result of `Export.promotion` or an empty object.
_Outcome = tuple[Json, Json]

# The fields of spec.rewind that are true if they equal its request.
_NUMBERED_FLAGS = ("forceRequest", "overwriteIgnoredRequest", "dryRunRequest")


def promotion_overrides(force: bool, overwrite_ignored: bool) -> Json:
    return {"forceRequest": bool(force) or None, "overwriteIgnoredRequest": bool(overwrite_ignored) or None}


class History:
    """The part of one call that changes the history of a workspace."""

    def __init__(self, api: Api, workspaces: Workspaces) -> None:
        self._api = api
        self._workspaces = workspaces

    async def save(self, workspace: str, note: str | None, user: str | None) -> Checkpoint:
        return await self.until_saved(await self.request_save(workspace, note, user))

    async def request_save(self, workspace: str, note: str | None, user: str | None) -> Json:
        note = note or None  # a merge patch removes the last save's note with null
        if note is not None:
            _check_note(note)

        def keeps_notes(o: Json) -> bool:
            """The spec has room for one note, so that of a pending request must not be replaced."""
            has_ended = o["status"].get("saveRequest", 0) >= o["spec"].get("saveRequest", 0)
            return has_ended or o["spec"].get("saveNote") in (None, note)

        def request(o: Json) -> Json:
            number = max(o[part].get("saveRequest", 0) for part in ("spec", "status")) + 1
            return {"saveRequest": number, "saveNote": note}

        return await self._request(await self._workspaces.get(workspace, user), keeps_notes, request, "an earlier save")

    async def until_saved(self, o: Json) -> Checkpoint:
        """`o` is a result of `request_save`."""
        note = o["spec"].get("saveNote")
        previous = o["status"].get("saveRequestCheckpoint", {})
        number = o["spec"]["saveRequest"]
        o = await self._workspaces.wait(o, lambda o: o["status"].get("saveRequest", 0) >= number, "the save")
        if message := o["status"].get("saveRequestError"):
            raise mount_error("SaveFailed", message)
        warn_of_problems(o, f"workspace {o['metadata']['name']}: ")
        _warn_of_drops(o, since=previous)
        base = {"number": 0, "digest": "", "savedAt": o["metadata"]["creationTimestamp"]}
        saved = o["status"].get("saveRequestCheckpoint")  # it lacks the note, because other users can read the status
        return _checkpoint(o, saved | {"note": note} if saved else base)

    async def rewind(self, workspace: str, checkpoint: Checkpoint | int, user: str | None) -> Rewound:
        o = await self._workspaces.get(workspace, user)
        return _rewound(*await self._rewind(o, _select(o, checkpoint, "checkpoint")))

    async def promote(self, workspace: str, fork: Checkpoint | str, overrides: Json, user: str | None) -> Rewound:
        """`overrides` is a result of `promotion_overrides`."""
        return _rewound(*await self._promote(workspace, fork, overrides, user))

    async def check_promotion(self, workspace: str, fork: Checkpoint, overrides: Json, user: str | None) -> None:
        """Raises what the controller would refuse `promote` with, and replaces no file."""
        await self._promote(workspace, fork, overrides | {"dryRunRequest": True}, user)

    async def _promote(self, workspace: str, fork: Checkpoint | str, options: Json, user: str | None) -> _Outcome:
        o = await self._workspaces.get(workspace, user)
        namespace = o["metadata"]["namespace"]
        fork = await self.checkpoint_of(fork, namespace, "fork", user)
        name = Names.of(o["spec"]).to_object(fork.workspace)
        target = {"fork": name} | select_checkpoint(fork, fork.workspace, namespace, "fork")
        return await self._rewind(o, target | options)

    async def checkpoint_of(
        self, source: Checkpoint | str, namespace: str, argument: str, user: str | None
    ) -> Checkpoint:
        """Returns `source`, or saves the workspace that it names. `namespace` is the default."""
        if isinstance(source, Checkpoint):
            return source
        name, namespace = split_name(source, namespace, argument)
        return await self.save(qualified(namespace, name), None, user)

    async def _rewind(self, o: Json, target: Json) -> _Outcome:
        earlier_fields = ("fork", "digest", "cancel", *_NUMBERED_FLAGS)
        rewind = _Request("rewind", dict.fromkeys(earlier_fields) | target)
        try:
            o = await self._until_ended(o, rewind)
            names = await self._read_names(o, rewind)  # _give_up adds the outcome to an interrupt here too
        except (NodeMountsError, KeyboardInterrupt, CancelledError) as error:
            is_deleted = isinstance(error, ApiError) and error.reason == "NotFound"
            if is_deleted or not rewind.may_be_written:
                raise
            o = await self._give_up(o, rewind, error)
            names = await self._read_names(o, rewind)
        rewind.result(o, names)
        return o, names

    async def _read_names(self, o: Json, rewind: "_Request") -> Json:
        """Returns the names of the paths that the status counts, or an empty object if they cannot be read."""
        result = o["status"]["rewind"]
        has_paths = "changed" in result or "ignored" in result
        if not has_paths or rewind.reason_in(o) not in ("Completed", "ParentChanged"):
            return {}
        api = Api(self._api.transport, time.monotonic() + NAMES_TIMEOUT)
        owner, metadata = Names.of(o["spec"]), o["metadata"]
        export = Export(api, owner.policy, metadata["namespace"], None, ObjectName(metadata["name"]), owner.user)
        try:
            names = await export.promotion()
        except NodeMountsError:  # the caller must still get the result
            return {}
        return names if names["request"] == rewind.number else {}

    async def _give_up(self, o: Json, rewind: "_Request", error: BaseException) -> Json:
        """Cancels a rewind for which `error` has ended the wait. Returns the Workspace if that was too late."""
        reason = None
        outcome = "The rewind may still happen: checkpoints() shows it."
        with suppress(NodeMountsError):
            o = await self._cancel(o, rewind)
            reason = rewind.reason_in(o)
        if reason == "Completed":
            previous = o["status"]["rewind"]["previous"]["number"]
            outcome = f"The rewind has happened. A rewind to the checkpoint {previous} undoes it."
        elif reason:
            outcome = "The rewind has not happened, and never will."
        if not isinstance(error, NodeMountsError):
            error.add_note(outcome)
            raise error
        if reason == "RequestCanceled":
            raise WaitTimeoutError("RequestCanceled", error.message, f"{outcome} Repeat the call.") from error
        if reason is None:
            error.remedy = outcome
            raise error
        return o

    async def _cancel(self, o: Json, rewind: "_Request") -> Json:
        """Returns the Workspace once the request has ended, or another one has taken its place."""
        self._api.deadline = time.monotonic() + CANCEL_TIMEOUT

        def cancellation(o: Json) -> Json:
            # A request that has not arrived yet is written as canceled, so that it cannot arrive later.
            is_own_or_earlier = rewind.is_in(o) or rewind.number_in(o, "spec") < rewind.number
            return {"rewind": rewind.fields() | {"cancel": True}} if is_own_or_earlier else {}

        o = await self._request(await self._reread(o), lambda _: True, cancellation, "the cancellation")
        return await self._workspaces.wait(o, rewind.has_ended, "the cancellation") if rewind.is_in(o) else o

    async def pin(self, workspace: str, checkpoint: Checkpoint | int, user: str | None) -> None:
        o = await self._workspaces.get(workspace, user)
        pin = _select(o, checkpoint, "checkpoint")
        o = await self._add_pin(o, pin)
        result = _pin_status(o, pin)
        if not result:
            raise mount_error("ConcurrentChange", "another call has unpinned the checkpoint during the wait")
        if result["reason"] != "Pinned":
            await self._remove_pin(o, pin)  # the refusal would also apply to a later call
            raise mount_error(result["reason"], result.get("message", ""))

    async def unpin(self, workspace: str, checkpoint: Checkpoint | int, user: str | None) -> None:
        o = await self._workspaces.get(workspace, user)
        pin = _select(o, checkpoint, "checkpoint")
        if _pin_status(o, pin).get("adopted"):  # only the removal of an entry ends a pin
            o = await self._add_pin(o, pin)
        await self._remove_pin(o, pin)

    async def _add_pin(self, o: Json, pin: Json) -> Json:
        def addition(o: Json) -> Json:
            if _find_pin(o["spec"], pin):
                return {}
            pins = o["spec"].get("pins", [])
            if len(pins) >= MAX_PINS:
                raise mount_error("LimitExceeded", f"a workspace keeps at most {MAX_PINS} pinned checkpoints")
            return {"pins": [*pins, pin]}

        def is_decided(o: Json) -> bool:
            result = _find_pin(o["status"], pin)
            has_result = bool(result) and not result.get("adopted")
            is_withdrawn = not _find_pin(o["spec"], pin)
            return _is_observed(o) and (has_result or is_withdrawn)

        o = await self._request(o, lambda _: True, addition, "the pin")
        return await self._workspaces.wait(o, is_decided, "the pin")

    async def _remove_pin(self, o: Json, pin: Json) -> None:
        def removal(o: Json) -> Json:
            entry = _find_pin(o["spec"], pin)
            return {"pins": [other for other in o["spec"]["pins"] if other != entry] or None} if entry else {}

        def is_removed(o: Json) -> bool:
            is_pinned_again = bool(_find_pin(o["spec"], pin))
            return _is_observed(o) and (is_pinned_again or not _find_pin(o["status"], pin))

        o = await self._request(o, lambda _: True, removal, "the removal of the pin")
        await self._workspaces.wait(o, is_removed, "the removal of the pin")

    async def drop(self, workspace: str, before: Checkpoint | int | None, user: str | None) -> Remains:
        if before is None:
            # The request names the checkpoint, so that it takes no later ones if it is carried out late.
            before = await self.save(workspace, None, user)
            if before.number == 0:
                return Remains((), ())
        o = await self._workspaces.get(workspace, user)
        oldest = _select(o, before, "before")
        drop = _Request("dropHistory", {"before": oldest["checkpoint"], "digest": oldest.get("digest")})
        try:
            o = await self._until_ended(o, drop)
        except (NodeMountsError, KeyboardInterrupt, CancelledError) as error:
            if drop.may_be_written:
                error.add_note(f"The checkpoints before {oldest['checkpoint']} may still be dropped.")
            raise
        drop.result(o, {})
        snapshots = await self._snapshots_before(o, oldest["checkpoint"])
        return Remains(snapshots, tuple(changes["writer"] for changes in o["status"].get("recovered", [])))

    async def _snapshots_before(self, o: Json, oldest: int) -> tuple[str, ...]:
        """Returns the snapshots of a workspace that may contain a checkpoint before `oldest`."""
        names = []
        for snapshot in await self._api.list(SNAPSHOTS, o["metadata"]["namespace"], ""):
            source = snapshot["spec"].get("workspace", {})
            if source.get("name") == o["metadata"]["name"] and source.get("checkpoint", 0) < oldest:
                names.append(Names.of(o["spec"]).to_plain(snapshot["metadata"]["name"]))
        return tuple(names)

    async def _until_ended(self, o: Json, request: "_Request") -> Json:
        try:
            o = await self._request(o, request.has_room, request.changes, f"an earlier {request.description}")
        except NodeMountsError as error:
            if error.reason in ("Invalid", "Forbidden", "Unauthorized", "KindDisabled"):
                request.may_be_written = False
            raise
        return await self._workspaces.wait(o, request.has_ended, f"the {request.description}")

    async def _request(
        self, o: Json, has_room: Callable[[Json], bool], changes: Callable[[Json], Json], earlier: str
    ) -> Json:
        """Patches the spec once it has room, and repeats that while other writers come first."""
        while True:
            o = await self._workspaces.wait(o, has_room, earlier)
            if not (patch := changes(o)):
                return o
            try:
                with naming_arguments():
                    return await self._workspaces.patch(o, patch)
            except ApiError as error:
                if error.reason != "Conflict" or time.monotonic() >= self._api.deadline:
                    raise
            o = await self._reread(o)

    async def _reread(self, o: Json) -> Json:
        name, namespace, uid = (o["metadata"][key] for key in ("name", "namespace", "uid"))
        current = await self._workspaces.get(qualified(namespace, ObjectName(name)))
        if current["metadata"]["uid"] != uid:  # it may be another user's
            raise mount_error("WorkspaceNotFound", f"the workspace {name!r} was deleted during the call")
        return current


class _Request:
    """A rewind or a drop. `field` is its name in a Workspace's spec and status. An argument that is None is removed."""

    def __init__(self, field: str, arguments: Json) -> None:
        self.description = {"rewind": "rewind", "dropHistory": "drop of the history"}[field]
        self.number = 0  # of the last attempt to write it
        self.may_be_written = False
        self._field = field
        self._arguments = arguments

    def fields(self) -> Json:
        numbered = {key: self.number for key in _NUMBERED_FLAGS if self._arguments.get(key)}
        return self._arguments | numbered | {"request": self.number}

    def number_in(self, o: Json, part: str) -> int:
        return int(o[part].get(self._field, {}).get("request", 0))

    def is_in(self, o: Json) -> bool:
        """Reports whether the spec has this request. After a lost response, only that shows that it has arrived."""
        written = o["spec"].get(self._field, {})
        return all(written.get(key) == value for key, value in self.fields().items() if key != "cancel")

    def has_room(self, o: Json) -> bool:
        """A request is ignored until the workspace has its size, and must not replace a pending one."""
        is_pending = self.number_in(o, "spec") > self.number_in(o, "status")
        return self.is_in(o) or ("size" in o["status"] and not is_pending)

    def changes(self, o: Json) -> Json:
        if self.is_in(o):
            return {}
        self.number = max(self.number_in(o, "spec"), self.number_in(o, "status")) + 1
        self.may_be_written = True
        return {self._field: self.fields()}

    def has_ended(self, o: Json) -> bool:
        return self.number_in(o, "status") >= self.number

    def reason_in(self, o: Json) -> str | None:
        """Returns how the request has ended, or None if that is unknown."""
        if self.number_in(o, "spec") == self.number and not self.is_in(o):  # another caller's has got the number
            return "RequestCanceled"
        return o["status"][self._field]["reason"] if self.number_in(o, "status") == self.number else None

    def result(self, o: Json, names: Json) -> Json:
        """Returns the status of the request, which has ended, or raises its failure with the paths in `names`."""
        result: Json = o["status"][self._field]
        if result["request"] != self.number:
            message = f"another caller's {self.description} has followed, so the result of this one is unknown"
            raise mount_error("ConcurrentChange", message)
        if result["reason"] != ("DryRun" if self._arguments.get("dryRunRequest") else "Completed"):
            error = mount_error(result["reason"], names.get("message") or result.get("message", ""))
            if isinstance(error, ParentChangedError):
                error.changed = tuple(names.get("changed", ()))
            raise error
        return result


def _rewound(o: Json, names: Json) -> Rewound:
    warn_of_problems(o, f"workspace {o['metadata']['name']}: ")
    result = o["status"]["rewind"]
    changed, ignored = tuple(names.get("changed", ())), tuple(names.get("ignored", ()))
    return Rewound(
        _checkpoint(o, result["checkpoint"]),
        _checkpoint(o, result["previous"]),
        changed=changed,
        ignored=ignored,
        unlisted=result.get("changed", 0) + result.get("ignored", 0) - len(changed) - len(ignored),
    )


def _check_note(note: str) -> None:
    """The API server's error would quote the note, which may be private."""
    if not isinstance(note, str) or re.search(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]", note):
        raise invalid_argument("note", "the note is not one line of text")
    if len(note.encode()) > MAX_NOTE_BYTES:
        raise invalid_argument("note", "the note is too long")


def _warn_of_drops(o: Json, since: Json) -> None:
    """Warns of drops for space since the last requested checkpoint, if any, which covers the periodic saves too."""
    dropped = o["status"].get("droppedCheckpoints")
    if dropped and dropped["lastDroppedAt"] >= since.get("savedAt", ""):  # the API's times sort as text
        message = f"workspace {o['metadata']['name']}: checkpoints were dropped for space, {dropped['count']} in all"
        warn(mount_error("CheckpointsDropped", message))


def _is_observed(o: Json) -> bool:
    return bool(ready_condition(o)["reason"] != "WaitingForController")


def _find_pin(part: Json, pin: Json) -> Json:
    """Returns the entry for the same checkpoint number in a Workspace's spec or status, or an empty object."""
    return next((entry for entry in part.get("pins", []) if entry["checkpoint"] == pin["checkpoint"]), {})


def _pin_status(o: Json, pin: Json) -> Json:
    """Returns the entry of status.pins, if any. Raises CheckpointNotFound if other content is pinned at that number."""
    status = _find_pin(o["status"], pin)
    digests = {entry["digest"] for entry in (status, pin) if "digest" in entry}
    if len(digests) > 1 and status["reason"] == "Pinned":
        raise mount_error("CheckpointNotFound", f"the checkpoint {pin['checkpoint']} has another digest")
    return status


def _checkpoint(o: Json, fields: Json) -> Checkpoint:
    fields = fields | {"pinned": fields["number"] in pinned_numbers(o)}
    if fields["number"] == o["status"].get("checkpoint", {}).get("number"):  # status.omitted describes the newest
        fields["omitted"] = o["status"].get("omitted")
    return parse_checkpoint(fields, o["metadata"]["name"], o["metadata"]["namespace"], Names.of(o["spec"]))


def _select(o: Json, checkpoint: Checkpoint | int, argument: str) -> Json:
    return select_checkpoint(checkpoint, o["metadata"]["name"], o["metadata"]["namespace"], argument)
