"""One sandbox as Kubernetes sees it: its claim, its mounts, their history, and their final save."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial

from .._api import CLAIMS, WORKSPACES, Api, unless_not_found
from .._bindings import Binding, Entries
from .._errors import api_error, invalid_argument, mount_error
from .._export import Export
from .._mounts import ROOT_TARGET, Mount, Workspace, check_mounts, with_names
from .._object_names import Names, qualified
from .._operations import Operations, Wait
from .._retained import is_of_other_service
from .._scope import claim_scope, find_access, get_claim, is_same_user, list_bindings, list_related_bindings, read_pod
from .._types import Checkpoint, Claim, Diff, Json, Loss, Output, PatchSummary
from .._writes import Races
from ._request import FIRST_UID_LABEL, WORKDIR_LABEL, default_workdir, digest, is_copy
from ._temporary import delete_released, find_temporary


async def bindings_of(api: Api, claim: Json) -> list[Binding]:
    """Returns all users' MountBindings for a claim and for its Pod."""
    scope = claim_scope(claim, {})
    return [Binding(o) for o in await list_bindings(api, scope) + await list_related_bindings(api, scope)]


def _expiry_of(claim: Json) -> datetime | None:
    time = claim["spec"].get("lifecycle", {}).get("shutdownTime")
    return datetime.fromisoformat(time) if time else None


def has_ended(claim: Json) -> bool:
    expiry = _expiry_of(claim)
    has_expired = expiry is not None and expiry <= datetime.now(UTC)
    return has_expired or "deletionTimestamp" in claim["metadata"]


def find_checkpoint(kept: Sequence[Checkpoint], desired: Checkpoint | int, workspace: str) -> Checkpoint:
    """Returns one of the checkpoints that the workspace "NAMESPACE/NAME" keeps."""
    if isinstance(desired, Checkpoint) and f"{desired.namespace}/{desired.workspace}" != workspace:
        raise invalid_argument("checkpoint", f"it is of the workspace {desired.workspace}, and not of {workspace}")
    number = desired.number if isinstance(desired, Checkpoint) else desired
    for checkpoint in kept:
        has_other_content = isinstance(desired, Checkpoint) and checkpoint.digest != desired.digest
        if checkpoint.number == number and not has_other_content:
            return checkpoint
    raise mount_error("CheckpointNotFound", f"the workspace {workspace} has no checkpoint {number!r}")


@dataclass(frozen=True)
class _SameMount(Mount):
    """Repeats an entry of another MountBinding."""

    _member = "entry"
    entry: Json

    def to_dict(self) -> Json:
        return self.entry


class Session:
    """One user's mounts in one SandboxClaim, and not in a later one of the same name. Timeouts are in seconds."""

    def __init__(self, call: Callable[[float], Operations], claim: Json, user: str | None) -> None:
        metadata = claim["metadata"]
        self._call = call
        self.claim = Claim(metadata["name"], metadata["namespace"], metadata["uid"])
        self.claim_spec: Json = claim["spec"]
        self.labels: dict[str, str] = metadata.get("labels", {})
        self.first_uid: str = self.labels.get(FIRST_UID_LABEL, metadata["uid"])
        self.user = user
        self.names = Names(call(0).policy, user)
        # The entries of spec.mounts by target, as last seen. Threads share it, so it is replaced, and never changed.
        self.entries: dict[str, Json] = {}
        # The targets without which no command runs. Another client's unmount does not remove one.
        self.required: frozenset[str] = frozenset()
        self._workdir: str | None = None
        self._workdir_digest = self.labels.get(WORKDIR_LABEL)
        self.changes_lost: dict[str, Loss] = {}
        self._object = claim
        self._unsaved: dict[str, Json] = {}  # after delete_claim, each workspace's last entry of status.workspaces
        # After delete_claim, the UIDs of the temporary workspaces that end with the sandbox, by name.
        self._temporary: dict[str, str] = {}

    def workdir(self) -> str | None:
        """Returns the target in which commands start, or None until a directory is mounted. It never changes again."""
        if self._workdir is None and self._workdir_digest:
            raise mount_error("NotMounted", f"the workdir of {self.claim.name} is not mounted")
        return self._workdir

    def _require(self, entries: Entries) -> None:
        self.required = self.required.union(entries)
        if not self._workdir_digest:
            self._workdir = self._workdir or default_workdir(entries)
        else:
            self._workdir = next((target for target in self.required if digest(target) == self._workdir_digest), None)

    def check_required(self) -> None:
        """Follows a load."""
        if missing := self.required - self.entries.keys():
            raise mount_error("NotMounted", "another client has unmounted it", min(missing))

    async def attach(self, timeout: float) -> None:
        """Takes over the mounts of earlier calls, from any process."""
        await self.load(timeout)
        self._require(self.entries)

    async def own_bindings(self, timeout: float) -> list[Binding]:
        call = self._call(timeout)
        access = await find_access(call.api, call.policy, self.user)
        namesakes = [b for b in await bindings_of(call.api, self._object) if is_same_user(b.object["spec"], access)]
        return [b for b in namesakes if not is_of_other_service(b.object["spec"], call.policy)]

    async def load(self, timeout: float) -> list[Binding]:
        """Reads the mounts, which other clients can change too."""
        await self.read_claim(self._call(timeout).api)
        bindings = await self.own_bindings(timeout)
        self.entries = {target: entry for binding in bindings for target, entry in binding.entries.items()}
        for binding in bindings:
            self.changes_lost = self.changes_lost | binding.losses(binding.entries)
        return bindings

    async def read_claim(self, api: Api) -> Json:
        with unless_not_found():
            return await get_claim(api, self.claim)
        remedy = "Call create_sandbox() again, which continues its workspaces. extend() postpones an expiry."
        raise api_error("NotFound", f"the SandboxClaim {self.claim.name} has expired or was deleted", remedy)

    async def read_pod(self, timeout: float) -> Json:
        """Returns the Pod, or an empty object while the claim has no Pod."""
        with unless_not_found():
            return await read_pod(self._call(timeout).api, self.claim)
        return {}

    async def mounts_in_place(self, timeout: float) -> list[Mount]:
        """Returns the mounts that the sandbox has or needs, without those that a failed call has left behind."""
        return [
            _SameMount(target, entry)
            for binding in await self.load(timeout)
            for target, entry in binding.entries.items()
            if target in self.required or binding.is_in_place(target)
        ]

    def continue_in(self, claim: Json) -> None:
        """Follows the sandbox to the claim that a rewind has created in place of this one."""
        self.claim = replace(self.claim, uid=claim["metadata"]["uid"])
        self._object = claim
        self._temporary = {}

    async def sleep(self, seconds: float) -> None:
        await self._call(seconds).api.transport.sleep(seconds)

    async def mount(self, mounts: Sequence[Mount], timeout: float) -> None:
        check_mounts(mounts)
        mounts = with_names(mounts, self.first_uid, self.user, self.names)
        await self._add(mounts, partial(self._call(timeout).mount, self.claim, mounts, self.user))

    async def request_first_mounts(self, mounts: Sequence[Mount], timeout: float) -> Callable[[], Awaitable[None]]:
        """Requests the mounts of a claim that the caller has just created. The result waits for them."""
        mounts = with_names(mounts, self.first_uid, self.user, self.names)
        wait = await self._call(timeout).request_in_new(self._object, mounts, self.user)
        return partial(self._add, mounts, wait)

    async def _add(self, mounts: Sequence[Mount], wait: Wait) -> None:
        *_, losses, _ = await wait()
        added = {mount.target: mount.to_dict() for mount in mounts}
        self.entries = self.entries | added
        self._require(added)
        self.changes_lost = self.changes_lost | dict(losses)

    async def unmount(self, targets: Sequence[str], timeout: float) -> None:
        if self._workdir in targets:
            raise invalid_argument("targets", "it is the workdir", self._workdir, "Call terminate() instead.")
        if ROOT_TARGET in targets:
            raise invalid_argument("targets", "it is the root", ROOT_TARGET, "Call terminate() instead.")
        # Even if the call fails because a process holds the mount, commands must run, so that one can end it.
        self.required = self.required.difference(targets)
        await self._call(timeout).unmount(self.claim, targets, self.user)
        self.entries = {target: entry for target, entry in self.entries.items() if target not in targets}

    async def extend(self, seconds: int, timeout: float) -> None:
        """Makes the claim last for at least so long from now."""
        if type(seconds) is not int or seconds <= 0:
            raise invalid_argument("seconds", "the seconds must be a positive integer")
        api = self._call(timeout).api
        desired = datetime.now(UTC) + timedelta(seconds=seconds)
        races = Races()
        while True:
            claim = await self.read_claim(api)
            expiry = _expiry_of(claim)
            if expiry is None or expiry >= desired:
                return
            with races.suppressed():
                await api.update(CLAIMS, claim, {}, {"lifecycle": {"shutdownTime": f"{desired:%Y-%m-%dT%H:%M:%SZ}"}})
                return

    async def delete_claim(self, timeout: float) -> bool:
        """Notes what `finish` acts on, and deletes the claim. Returns False if a later one has its name."""
        api = self._call(timeout).api
        bindings = await bindings_of(api, self._object)
        with unless_not_found():
            # The workspaces of a sandbox that has expired are left to their TTL: another one may have continued them.
            if not has_ended(await get_claim(api, self.claim)):
                entries = [entry for binding in bindings for entry in binding.entries.values()]
                self._temporary = await find_temporary(self._call(timeout), self.claim.namespace, entries, self.user)
        for binding in bindings:
            self._unsaved |= {status["name"]: status for status in binding.workspace_statuses if "writer" in status}
        # The MountBindings of a claim that has expired are gone, although its Pod may still be saving.
        pod = self._object.get("status", {}).get("sandbox", {}).get("name")
        for name in set(map(self.names.to_object, self.workspaces().values())) - self._unsaved.keys():
            with unless_not_found():
                status = (await api.get(WORKSPACES, self.claim.namespace, name))["status"]
                if "writer" in status and status.get("podName") == pod:
                    self._unsaved[name] = {"writer": status["writer"]}
        return await api.delete(CLAIMS, self._object)

    async def until_saved(self, timeout: float) -> None:
        workspaces = self._call(timeout).workspaces
        for name, status in list(self._unsaved.items()):
            await workspaces.until_released(name, self.claim.namespace, status)
            await workspaces.warn_of_loss(name, self.claim.namespace)
            self._unsaved.pop(name, None)

    async def finish(self, timeout: float) -> None:
        """Follows delete_claim if the sandbox ends for good, and does not move to another Pod."""
        api = self._call(timeout).api
        await self.until_saved(timeout)
        await delete_released(api, self.claim, self._temporary, self.names)
        self._temporary = {}

    def workspaces(self) -> dict[str, str]:
        """Returns the plain names by target."""
        sources = {target: entry["workspace"] for target, entry in self.entries.items() if "workspace" in entry}
        return {target: self.names.to_plain(source["name"]) for target, source in sources.items()}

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
        workspace = await self._find_workspace(target, None, timeout)
        return await self._call(timeout).history.save(workspace, note, self.user)

    async def checkpoints(self, target: str | None, timeout: float) -> list[Checkpoint]:
        workspace = await self._find_workspace(target, None, timeout)
        return await self._call(timeout).export(None, workspace, self.user).checkpoints()

    async def pin(self, checkpoint: Checkpoint | int, target: str | None, timeout: float) -> None:
        workspace = await self._find_workspace(target, checkpoint, timeout)
        await self._call(timeout).history.pin(workspace, checkpoint, self.user)

    async def unpin(self, checkpoint: Checkpoint | int, target: str | None, timeout: float) -> None:
        workspace = await self._find_workspace(target, checkpoint, timeout)
        await self._call(timeout).history.unpin(workspace, checkpoint, self.user)

    async def diff(self, since: Checkpoint | int | None, target: str | None, ignored: bool, timeout: float) -> Diff:
        export = await self._present_state(since, target, timeout)
        return await export.diff(ignored=ignored)

    async def patch(
        self, to: Output, since: Checkpoint | int | None, target: str | None, ignored: bool, timeout: float
    ) -> PatchSummary:
        export = await self._present_state(since, target, timeout)
        return await export.patch(to, ignored=ignored)

    async def _present_state(self, since: Checkpoint | int | None, target: str | None, timeout: float) -> Export:
        """Saves a workspace, because only the store can be read."""
        call = self._call(timeout)
        workspace = await self._find_workspace(target, since, timeout)
        return call.export(None, workspace, self.user, await call.history.save(workspace, None, self.user), since)

    async def forked_mounts(self, checkpoint: Checkpoint | int | None, timeout: float) -> list[Mount]:
        """Returns the same mounts, with a nameless fork in place of each workspace."""
        call = self._call(timeout)
        mounts = {mount.target: mount for mount in await self.mounts_in_place(timeout)}
        self.check_required()
        workspaces = {target: self.workspace_at(target) for target, mount in mounts.items() if is_copy(mount.to_dict())}
        chosen = {} if checkpoint is None else await self._resolve(checkpoint, timeout)
        for target, workspace in workspaces.items():
            start = chosen.get(target) or await call.history.save(workspace, None, self.user)
            entry = mounts[target].to_dict()
            mounts[target] = Workspace(target, fork=start, allow_exec=entry.get("allowExec"), owner=entry.get("owner"))
        return list(mounts.values())

    async def _resolve(self, checkpoint: Checkpoint | int, timeout: float) -> dict[str, Checkpoint]:
        """Returns a checkpoint by the target of its workspace."""
        target = self.target_of(None, checkpoint)
        workspace = self.workspace_at(target)
        kept = [checkpoint] if isinstance(checkpoint, Checkpoint) else await self.checkpoints(target, timeout)
        return {target: find_checkpoint(kept, checkpoint, workspace)}
