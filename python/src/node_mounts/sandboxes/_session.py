"""One caller's view of a sandbox: the mounts that it needs, their history, and its use, which keeps it awake."""

import logging
import secrets
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace

from .._api import RETRY_TIMEOUT, Transport, unless_not_found
from .._bindings import HOME_TARGET
from .._checkpoints import find_checkpoint
from .._errors import NodeMountsError, api_error, invalid_argument, mount_error, timeout_error, warn
from .._export import Export
from .._input import Duration, whole_seconds
from .._mounts import ROOT_TARGET, Mount, Workspace, check_mounts
from .._object_names import Names, ObjectName, qualified
from .._operations import Operations
from .._scope import read_pod
from .._takeover import name_takeover
from .._types import ArchiveSummary, Checkpoint, Claim, Diff, Json, Loss, Output, PatchSummary, Pod
from .._workspaces import warn_of_problems
from .._writes import Races, naming_arguments
from ._container import instance_of
from ._record import CHECK_INTERVAL, RENEW_BELOW, RENEW_TO, STARTER_ANNOTATION, Record
from ._request import POD_FIELDS, IfAwake, Request, default_workdir, is_copy
from ._start import WITHDRAW_TIMEOUT, Start, until_started


@dataclass(frozen=True)
class SameMount(Mount):
    """Repeats an entry of another MountBinding."""

    _member = "entry"
    entry: Json

    def to_dict(self) -> Json:
        return self.entry


def at_target(checkpoint: Checkpoint | int, target: str | None) -> Checkpoint | int:
    """Returns the checkpoint of that target which was saved together with this one, or else this one."""
    return checkpoint.others.get(target or "", checkpoint) if isinstance(checkpoint, Checkpoint) else checkpoint


class Session:
    """One sandbox, and not a later one of the same name. Timeouts are in seconds.

    Threads share the attributes, so those are replaced, and never changed.
    """

    def __init__(
        self, call: Callable[[float], Operations], record: Record, request: Request, access: Json, client_id: str
    ) -> None:
        self._call = call
        self._access = access
        self._id = f"{client_id}-{secrets.token_hex(4)}"
        self.record = record  # as last seen
        self.request = replace(request, idle_timeout=request.idle_timeout or record.spec.get("idleTimeoutSeconds"))
        self.user = request.user
        self.names = Names(call(0).policy, request.user)
        # The entries without which no command runs, by target. Another client's unmount does not remove one.
        self.required = dict(record.entries)
        self._workdir: str | None = record.spec.get("workdir") or default_workdir(record.entries)
        self._used = record  # the last version with the Pod in which this caller may run commands
        self.changes_lost: dict[str, Loss] = record.losses(record.mounts)

    @property
    def claim(self) -> Claim:
        return self.record.claim

    @property
    def sandbox_name(self) -> str:
        return str(self.record.state.get("name", ""))

    @property
    def entries(self) -> dict[str, Json]:
        return self.record.mounts

    def needed_targets(self) -> set[str]:
        """Returns those without which no command runs."""
        return self.required.keys() | ({HOME_TARGET} if self.record.home else set())

    @property
    def transport(self) -> Transport:
        return self._call(0).api.transport

    def workdir(self) -> str | None:
        """Returns the target in which commands start, or None until a directory is mounted. It never changes again."""
        return self._workdir

    def check_required(self) -> None:
        """Raises an error if the sandbox, as last seen, lacks a mount that this caller needs."""
        for target, entry in self.required.items():
            if "secret" in entry and entry["secret"] != self.entries.get(target, {}).get("secret"):
                raise mount_error("SecretWithdrawn", "a later call has omitted or unmounted this Secret", target)
            if target not in self.entries:
                raise mount_error("NotMounted", "another client has unmounted it", target)

    async def find(self, timeout: float) -> Record | None:
        """Reads the sandbox, which other clients can change too. Returns None once it is gone."""
        record = await Record.find(self._call(timeout).api, self.claim.namespace, self.claim.name)
        return self._see(record) if record and record.uid == self.record.uid else None

    def _see(self, record: Record) -> Record:
        if record.claim == self._used.claim:
            self._used = record
        self.record = record
        self.changes_lost = self.changes_lost | record.losses(record.mounts)
        return record

    async def load(self, timeout: float) -> Record:
        """Is `find` for a call that needs the sandbox, awake or asleep."""
        if (record := await self.find(timeout)) and record.phase != "Ending":
            return record
        remedy = "Call create_sandbox() again, which continues its workspaces. With idle_timeout=, it wakes by itself."
        ended: NodeMountsError
        ended = api_error("NotFound", f"the sandbox {self.claim.name} has expired or was deleted", remedy)
        name = self.entries.get(self._workdir or "", {}).get("workspace", {}).get("name")
        if name and not await self._call(timeout).workspaces.exists(name, self.claim.namespace):
            message = f"the sandbox's workspace {name} no longer exists, as after a deletion or the restore of a backup"
            ended = mount_error("WorkspaceNotFound", message, self._workdir)
            ended.remedy = (
                "Call create_sandbox() again, which continues any files that the store has under this name, or else"
                " starts from the base. If a backup has the files, have an administrator restore them first."
            )
        raise ended

    async def _write(self, timeout: float, change: Callable[[Record], Json]) -> Record:
        """Changes spec.sandbox, on the condition that the sandbox is as `change` has seen it."""
        races = Races()
        while True:
            record = await self.load(timeout)
            with races.suppressed(), naming_arguments():
                if not (sandbox := change(record)):
                    return record
                annotations = {STARTER_ANNOTATION: self._id} if "wakeRequest" in sandbox else {}
                api = self._call(timeout).api
                return self._see(await record.write(api, self._access, sandbox, {"annotations": annotations}))

    def _is_renewed(self) -> bool:
        """Makes no request, so it misses what other clients have done."""
        is_in_same_pod = self.record.phase == "Running" and self.record.claim == self._used.claim
        return is_in_same_pod and self.record.seconds_left() > (self.request.idle_timeout or 0) * RENEW_BELOW

    def _renewal(self, record: Record) -> Json:
        idle_timeout = self._idle_timeout(record)
        return record.renewal(idle_timeout * RENEW_TO, idle_timeout * RENEW_BELOW) if record.is_awake else {}

    def _idle_timeout(self, record: Record) -> int:
        """Returns 0 if the sandbox has none."""
        return self.request.idle_timeout or int(record.spec.get("idleTimeoutSeconds", 0))

    async def wake(self) -> None:
        """Restarts the idle timeout, or wakes the sandbox. Without an idle timeout, a failed Pod is not replaced."""
        if not self._is_renewed():
            await self.resume(self.request.ready_timeout, replaces_failed=bool(self.request.idle_timeout))

    async def resume(self, timeout: float, *, replaces_failed: bool = True) -> None:
        """Gets the sandbox a Pod unless it has one, and waits for that."""

        def change(record: Record) -> Json:
            if record.claim != self._used.claim or not record.is_awake:
                self._check_can_wake()
            if record.is_awake:
                return self._renewal(record)
            if record.phase == "Failed" and not replaces_failed and (failure := record.failure()):
                raise failure
            return record.wake(self._idle_timeout(record) * RENEW_TO or self.request.lifetime)

        def withdraw(record: Record) -> Json:
            is_own = record.annotations.get(STARTER_ANNOTATION) == self._id
            return {"awakeUntil": None} if is_own and record.is_awake and record.phase == "Starting" else {}

        call = self._call(timeout)
        call.follow(self.record.workspaces(self.entries))
        try:
            while not (running := await until_started(call, await self._write(timeout, change))):
                pass
        except NodeMountsError as error:
            await self.name_takeover(error)
            with suppress(NodeMountsError):  # the next call then gets another Pod
                await self._write(WITHDRAW_TIMEOUT, withdraw)
            raise
        if running.claim != self._used.claim:
            self._see(running)
            self._check_can_wake()
            self._used = running
            warn_of_problems(running.object)

    def _check_can_wake(self) -> None:
        self.check_required()
        for target, entry in self.entries.items():
            if "secret" in entry and entry["secret"] != self._used.entries.get(target, {}).get("secret"):
                error = mount_error("TargetTaken", "another client has given the sandbox this Secret", target)
                error.remedy = "Call create_sandbox() again, either with that Secret or with replace=True."
                raise error

    @asynccontextmanager
    async def awake(self) -> AsyncIterator[None]:
        """Wakes the sandbox, and keeps it awake during the block."""
        await self.wake()
        async with self.in_use():
            yield

    @asynccontextmanager
    async def in_use(self) -> AsyncIterator[None]:
        """Keeps the sandbox awake during the block, unless it already sleeps."""
        await self._renew()
        release = self.hold()
        try:
            yield
        finally:
            release()

    async def _renew(self) -> None:
        if self._renewal(self.record):
            await self._write(RETRY_TIMEOUT, self._renewal)

    def hold(self) -> Callable[[], object]:
        """Renews the sandbox in the background, until the result is called."""

        async def renew() -> bool:
            try:
                await self._renew()
            except NodeMountsError as error:
                logging.getLogger("node_mounts").warning("Failed to keep %s awake: %s", self.claim.name, error)
                return error.reason not in ("NotFound", "WorkspaceNotFound")
            return self.record.is_awake

        if not (idle_timeout := self._idle_timeout(self.record)):
            return lambda: None
        return self.transport.repeat(idle_timeout * CHECK_INTERVAL, renew)

    async def extend(self, seconds: Duration, timeout: float) -> None:
        """Makes the sandbox stay awake for at least so long from now."""
        seconds = whole_seconds(seconds, "seconds")
        await self.resume(timeout)
        await self._write(timeout, lambda record: record.renewal(seconds, seconds))

    async def is_suspended(self, timeout: float) -> bool:
        return not ((record := await self.find(timeout)) and record.is_awake)

    async def instance_id(self, timeout: float) -> str | None:
        if await self.is_suspended(timeout) or not (pod := await self.read_pod(timeout)):
            return None
        return instance_of(pod)

    async def read_pod(self, timeout: float) -> Json:
        """Returns the Pod, or an empty object while the claim has no Pod."""
        api, state = self._call(timeout).api, self.record.state
        if self.record.is_awake and "podUID" in state:
            with unless_not_found():
                pod = await read_pod(api, Pod(state["podName"], self.claim.namespace, state["podUID"]))
                if "deletionTimestamp" not in pod["metadata"]:
                    return pod
        with unless_not_found():  # the Pod is being replaced
            return await read_pod(api, self.claim)
        return {}

    async def name_takeover(self, error: BaseException) -> None:
        names = self.record.workspaces(self.entries).values()
        await name_takeover(self._call(0).api, error, self.claim.namespace, names)

    async def suspend(self, timeout: float) -> None:
        stopping = await self._write(
            timeout, lambda r: {"awakeUntil": None} if r.is_awake or r.phase == "Failed" else {}
        )
        writers = {status["writer"] for status in stopping.workspace_statuses if "writer" in status}

        def is_saved(record: Record) -> bool:
            has_woken = record.spec["wakeRequest"] > stopping.spec["wakeRequest"] and record.phase == "Running"
            is_released = writers.isdisjoint(status.get("writer") for status in record.workspace_statuses)
            return record.phase == "Asleep" or (has_woken and is_released)

        await self._until_stopped(stopping, is_saved, timeout)

    async def request_end(self, purge: str, timeout: float) -> Record | None:
        """Ends the sandbox for good, and returns it unless it is gone. `purge` is a value of spec.sandbox.end."""
        races = Races()
        while (record := await self.find(timeout)) and record.phase != "Ending":
            with races.suppressed():
                return self._see(await record.write(self._call(timeout).api, self._access, {"end": purge}))
        return record

    async def until_ended(self, record: Record | None, timeout: float) -> None:
        """The controller deletes the object only after the final saves, and the purge of the temporary workspaces."""
        if record:
            await self._until_stopped(record, lambda _: False, timeout)

    async def _until_stopped(self, record: Record, done: Callable[[Record], bool], timeout: float) -> None:
        call, names = self._call(timeout), record.workspaces(record.mounts)
        call.follow(names)
        with unless_not_found():
            if not done(record := self._see(await call.watch(record, done))):
                state = record.failing_saves or record.condition
                error = timeout_error(state["reason"], f"the sandbox {record.name} has not stopped: {state['message']}")
                await self.name_takeover(error)
                raise error
        for name in names.values():
            await call.workspaces.warn_of_loss(name, self.claim.namespace)

    async def mount(self, mounts: Sequence[Mount], timeout: float) -> None:
        check_mounts(mounts)
        await self.load(timeout)
        request = replace(self.request, name=self.claim.name, if_awake=IfAwake.ADD, mounts=mounts, pod={}, labels={})
        start = Start(self._call(timeout), replace(request, workdir=default_workdir(request.entries())), self._id)
        async with self.in_use():
            try:
                self._used = self._see(await start.run())
            except BaseException as error:
                await start.withdraw(error)
                raise
        self.required = self.required | start.entries
        self._workdir = self._workdir or self.record.spec.get("workdir")

    async def unmount(self, targets: Sequence[str], timeout: float) -> None:
        """Does not wake the sandbox."""
        if fixed := [target for target in targets if target in (self._workdir, ROOT_TARGET)]:
            remedy = "It stays mounted until the sandbox ends."
            if "cannotSleep" not in self.record.state:
                remedy = "Call suspend(), which unmounts everything, and keeps the workspaces."
            what = "workdir" if fixed[0] == self._workdir else "root"
            raise invalid_argument("targets", f"it is the {what}", fixed[0], remedy)
        known = self.required.keys() | (await self.load(timeout)).targets()
        # Even if the call fails because a process holds the mount, commands must run, so that one can end it.
        self.required = {target: entry for target, entry in self.required.items() if target not in targets}
        async with self.in_use():
            await self._call(timeout).unmount_from(self.record, targets)
        await self.find(timeout)
        if unknown := set(targets) - known:
            warn(f"nothing was unmounted at {sorted(unknown)}: the sandbox {self.claim.name} has no such mount")

    async def mounts_in_place(self, timeout: float) -> list[Mount]:
        """Returns the mounts that the sandbox has or needs, without those that a failed call has left behind."""
        record = await self.load(timeout)
        return [
            SameMount(t, entry) for t, entry in record.entries.items() if t in self.required or record.is_in_place(t)
        ]

    def workspaces(self) -> dict[str, str]:
        """Returns the plain names by target, including that of $HOME."""
        return {target: self.names.to_plain(name) for target, name in self.record.workspaces(self.entries).items()}

    def other_workspaces(self, target: str) -> list[str]:
        """Returns the targets of the user's own workspaces except this one, and except those of a failed call."""
        own = (t for t, name in self.workspaces().items() if t != target and not isinstance(name, ObjectName))
        return [t for t in own if t in self.needed_targets() or self.record.is_in_place(t)]

    def target_of(self, target: str | None, checkpoint: Checkpoint | int | None = None) -> str:
        """Returns the target that a call means: the one that it names, that of its checkpoint, or the workdir."""
        if target is None and isinstance(checkpoint, Checkpoint):
            target = next((t for t, name in self.workspaces().items() if name == checkpoint.workspace), None)
        target = target or self.workdir()
        if target is None or not is_copy(self.entries.get(target, {})):
            remedy = "Mount a Workspace, or pass its target as target=."
            raise invalid_argument("target", "the sandbox has no workspace or writable copy there", target, remedy)
        return target

    def workspace_at(self, target: str) -> str:
        """Returns "NAMESPACE/NAME"."""
        if name := self.workspaces().get(target):
            return qualified(self.claim.namespace, name)
        raise mount_error(
            "WorkspaceRequired", "a plain copy is not stored, so it has no checkpoints, diff or fork", target
        )

    async def _find_workspace(self, target: str | None, checkpoint: Checkpoint | int | None, timeout: float) -> str:
        await self.load(timeout)
        return self.workspace_at(self.target_of(target, checkpoint))

    async def checkpoint(self, note: str | None, target: str | None, timeout: float) -> Checkpoint:
        """Without a target, it saves all workspaces, and returns the checkpoint of the workdir."""
        await self.load(timeout)
        first = self.target_of(target)
        async with self.in_use():
            saved = await self.save([first, *(() if target else self.other_workspaces(first))], note, timeout)
        return replace(saved.pop(first), others=saved)

    async def save(self, targets: Sequence[str], note: str | None, timeout: float) -> dict[str, Checkpoint]:
        """Makes all requests before it waits, so that the saves run concurrently."""
        history = self._call(timeout).history
        workspaces = {target: self.workspace_at(target) for target in targets}
        is_optional = self.record.home and not self.record.is_awake and len(targets) > 1
        if is_optional and not await self._call(timeout).workspaces.exists(str(self.record.home), self.claim.namespace):
            workspaces.pop(HOME_TARGET, None)  # its user has erased it, and the next wake creates it again
        requests = {target: await history.request_save(name, note, self.user) for target, name in workspaces.items()}
        return {target: await history.until_saved(o) for target, o in requests.items()}

    async def checkpoints(self, target: str | None, timeout: float) -> list[Checkpoint]:
        workspace = await self._find_workspace(target, None, timeout)
        return await self._call(timeout).export(None, workspace, self.user).checkpoints()

    async def set_pin(self, checkpoint: Checkpoint | int, target: str | None, is_pinned: bool, timeout: float) -> None:
        workspace, history = await self._find_workspace(target, checkpoint, timeout), self._call(timeout).history
        await (history.pin if is_pinned else history.unpin)(workspace, at_target(checkpoint, target), self.user)

    async def diff(self, since: Checkpoint | int | None, target: str | None, ignored: bool, timeout: float) -> Diff:
        export = await self._present_state(since, target, timeout)
        return await export.diff(ignored=ignored)

    async def patch(
        self, to: Output, since: Checkpoint | int | None, target: str | None, ignored: bool, timeout: float
    ) -> PatchSummary:
        export = await self._present_state(since, target, timeout)
        return await export.patch(to, ignored=ignored)

    async def archive(self, to: Output, path: str, target: str | None, ignored: bool, timeout: float) -> ArchiveSummary:
        export = await self._present_state(None, target, timeout)
        return await export.archive(to, path, ignored=ignored)

    async def _present_state(self, since: Checkpoint | int | None, target: str | None, timeout: float) -> Export:
        """Saves a workspace, because only the store can be read."""
        call = self._call(timeout)
        workspace = await self._find_workspace(target, since, timeout)
        present = await call.history.save(workspace, None, self.user)
        return call.export(None, workspace, self.user, present, since and at_target(since, target))

    def request_for_fork(self, mounts: Sequence[Mount], starts: dict[str, Checkpoint], workdir: str | None) -> Request:
        """Returns a request for a sandbox like this one, whose workspaces are nameless forks of these checkpoints."""

        def forked(mount: Mount) -> Mount:
            entry, start = mount.to_dict(), starts.get(mount.target)
            options: Json = {"allow_exec": entry.get("allowExec"), "owner": entry.get("owner")}
            return Workspace(mount.target, fork=start, **options) if start else mount

        pod = {key: self.record.spec[key] for key in POD_FIELDS if key in self.record.spec}
        if home := {key: value for key, value in pod.pop("home", {}).items() if key != "fork"}:
            pod["home"] = home
        request = replace(self.request, name="", if_awake=IfAwake.FAIL, pod=pod, labels=self.record.labels)
        home_start = starts.get(HOME_TARGET) if self.record.home else None
        return replace(request, mounts=[forked(mount) for mount in mounts], workdir=workdir, home_start=home_start)

    async def fork(self, checkpoint: Checkpoint | int | None, timeout: float) -> Request:
        """Saves the workspaces, except that of the checkpoint, and returns a request for a fork of all."""
        mounts = await self.mounts_in_place(timeout)
        self.check_required()
        targets = [mount.target for mount in mounts if is_copy(mount.to_dict())]
        targets += [HOME_TARGET] if self.record.home else []
        chosen = {} if checkpoint is None else await self._resolve(checkpoint, timeout)
        saved = await self.save([target for target in targets if target not in chosen], None, timeout)
        return self.request_for_fork(mounts, chosen | saved, self.workdir())

    async def _resolve(self, checkpoint: Checkpoint | int, timeout: float) -> dict[str, Checkpoint]:
        """Returns a checkpoint by its target, without `others`, which would give a fork the $HOME of that time."""
        target = self.target_of(None, checkpoint)
        workspace = self.workspace_at(target)
        kept = [checkpoint] if isinstance(checkpoint, Checkpoint) else await self.checkpoints(target, timeout)
        return {target: replace(find_checkpoint(kept, checkpoint, workspace), others={})}
