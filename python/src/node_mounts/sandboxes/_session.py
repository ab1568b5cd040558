"""One sandbox as Kubernetes sees it: its claim, its sleep, its mounts, their history, and their final save."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial

from .._api import CLAIMS, WORKSPACES, Api, Transport, unless_not_found
from .._bindings import Binding, Entries, without_template
from .._checkpoints import find_checkpoint
from .._errors import MountError, NodeMountsError, api_error, invalid_argument, mount_error, warn
from .._export import Export
from .._input import Duration, whole_seconds
from .._keys import Keys
from .._mounts import ROOT_TARGET, Mount, Workspace, check_mounts, with_names
from .._object_names import Names, digest, is_claim_of_workspace, qualified
from .._operations import Operations, Wait
from .._retained import is_of_other_service
from .._scope import find_access, is_same_user, read_pod
from .._takeover import name_takeover
from .._types import ArchiveSummary, Checkpoint, Claim, Diff, Json, Loss, Output, PatchSummary
from ._container import instance_of
from ._lease import Lease, has_ended, has_expired
from ._owners import bindings_of, check_user
from ._remedies import correct_remedy, unmount_refusal, workspace_is_gone
from ._request import (
    STARTING_LABEL,
    WORKDIR_LABEL,
    IfExists,
    Request,
    check_can_sleep,
    default_workdir,
    is_copy,
)
from ._temporary import delete_released, find_temporary


@dataclass(frozen=True)
class SameMount(Mount):
    """Repeats an entry of another MountBinding."""

    _member = "entry"
    entry: Json

    def to_dict(self) -> Json:
        return self.entry


class Session:
    """One user's mounts in a SandboxClaim. Only a wake leads to a later claim of that name. Timeouts are in seconds."""

    # Runs an Opening with this request, timeout and check. The client sets it before it returns the sandbox.
    reopen: Callable[[Request, float, Callable[["Session"], Awaitable[None]]], Awaitable["Session"]]

    def __init__(self, call: Callable[[float], Operations], claim: Json, request: Request) -> None:
        metadata = claim["metadata"]
        self._call = call
        self.request = request  # the next claim gets its options
        self.lease = Lease(call, claim, request.idle_timeout)
        self.user = request.user
        self.names = Names(call(0).policy, request.user)
        # Nameless workspaces are named after this, so a sandbox that sleeps keeps them.
        self.name_seed: str = metadata["name" if is_claim_of_workspace(metadata["name"]) else "uid"]
        # While the sandbox may wake, the metadata of the Workspaces that a wake requires, by target.
        self._wakes_with: dict[str, Json] = {}
        self._is_ending = False
        self._keys = Keys(metadata["namespace"])
        # The entries of spec.mounts by target, as last seen. Threads share it, so it is replaced, and never changed.
        self.entries: dict[str, Json] = {}
        # The targets without which no command runs. Another client's unmount does not remove one.
        self.required: frozenset[str] = frozenset()
        self._workdir: str | None = None
        self._workdir_digest = metadata.get("labels", {}).get(WORKDIR_LABEL)
        self.changes_lost: dict[str, Loss] = {}
        self._created: frozenset[str] = frozenset()  # the Workspaces that its mounts have created, as last seen
        self._unsaved: dict[str, Json] = {}  # after delete_claim, each workspace's last entry of status.workspaces
        # After delete_claim, the UIDs of the temporary workspaces that end with the sandbox, by name.
        self._temporary: dict[str, str] = {}

    @property
    def claim(self) -> Claim:
        return self.lease.claim

    @property
    def sandbox_name(self) -> str:
        return str(self.lease.object.get("status", {}).get("sandbox", {}).get("name", ""))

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

    async def confirm(self, timeout: float) -> None:
        """Precedes the return of a sandbox. From then on, no call that fails releases its claim."""
        api = self._call(timeout).api
        if STARTING_LABEL in self.lease.object["metadata"].get("labels", {}):
            started = {"uid": self.claim.uid, "labels": {STARTING_LABEL: None}}
            self.lease.object = await api.update_metadata(CLAIMS, self.lease.object, started)
        elif not self.sandbox_name:
            await self.read_claim(api)

    async def select_own(self, bindings: Sequence[Binding], timeout: float) -> list[Binding]:
        call = self._call(timeout)
        access = await find_access(call.api, call.policy, self.user)
        namesakes = [b for b in bindings if is_same_user(b.object["spec"], access)]
        return [b for b in namesakes if not is_of_other_service(b.object["spec"], call.policy)]

    async def load(self, timeout: float) -> list[Binding]:
        """Reads the mounts, which other clients can change too. A sleeping sandbox keeps those that it last had."""
        api = self._call(timeout).api
        lease = self.lease
        bindings = await self.select_own(await bindings_of(api, lease.object), timeout)
        claim = await lease.read(api)  # if it still exists, no MountBinding was missing because of its deletion
        if self._wakes_with and lease.seems_over:
            await self._check_workspaces(api)
            return []
        if claim is None:
            raise self._ended()
        self.entries = {target: entry for binding in bindings for target, entry in binding.entries.items()}
        self._created = self._created.union(*(binding.created_workspaces() for binding in bindings))
        for binding in bindings:
            self.changes_lost = self.changes_lost | binding.losses(binding.entries)
        return bindings

    async def read_claim(self, api: Api) -> Json:
        if claim := await self.lease.read(api):
            return claim
        raise self._ended()

    def _ended(self) -> NodeMountsError:
        remedy = "Call create_sandbox() again, which continues its workspaces. With idle_timeout=, it wakes by itself."
        return api_error("NotFound", f"the SandboxClaim {self.claim.name} has expired or was deleted", remedy)

    async def allow_waking(self, timeout: float) -> None:
        """Records the UIDs of the workspaces that it does not know yet."""
        api = self._call(timeout).api
        for target, name in self.workspaces().items():
            if target in self.required and target not in self._wakes_with:
                metadata = await self._read_workspace(api, target, {"name": self.names.to_object(name)})
                self._wakes_with = self._wakes_with | {target: {"name": metadata["name"], "uid": metadata["uid"]}}

    async def _check_workspaces(self, api: Api) -> None:
        for target, metadata in self._wakes_with.items():
            await self._read_workspace(api, target, metadata)

    async def _check_can_wake(self, api: Api) -> None:
        """Raises an error if a workspace was deleted, or one of the Secrets that this object needs was withdrawn."""
        required = {target: entry for target, entry in self.entries.items() if target in self.required}
        for target, known in self._wakes_with.items():
            metadata = await self._read_workspace(api, target, known)
            if target == self._workdir:
                self._keys.check_not_withdrawn(metadata, required)
        if self._is_ending:  # another thread is terminating the sandbox
            raise self._ended()

    def _workdir_workspace(self) -> str | None:
        name: str | None = self.entries.get(self._workdir or "", {}).get("workspace", {}).get("name")
        return name

    async def allow_secrets(self, timeout: float) -> None:
        """Lets every object of this sandbox wake with the Secrets that it has now."""
        await self._keys.allow(self._call(timeout).api, self._workdir_workspace(), self.entries)

    async def withdraw_other_secrets(self, timeout: float) -> None:
        """Lets an object of this sandbox wake only with the Secrets that it has now."""
        await self._keys.allow_only(self._call(timeout).api, self._workdir_workspace(), self.entries)

    async def _read_workspace(self, api: Api, target: str, known: Json) -> Json:
        """Returns the metadata of a Workspace. A later one of the same name is another conversation."""
        with unless_not_found():
            metadata: Json = (await api.get(WORKSPACES, self.claim.namespace, known["name"]))["metadata"]
            if known.get("uid") in (None, metadata["uid"]) and "deletionTimestamp" not in metadata:
                return metadata
        raise workspace_is_gone(known["name"], target)

    async def wake(self, timeout: float | None = None) -> None:
        """Restarts the idle timeout. If the sandbox sleeps, it gets another claim, or joins that of another client."""
        if not self._wakes_with or (not self.lease.seems_over and await self.lease.renew()):
            return
        timeout = timeout or self.request.ready_timeout
        api = self._call(timeout).api
        await self._check_can_wake(api)

        async def check(_: Session) -> None:
            await self._check_can_wake(api)  # a MountBinding has only the workspaces' names

        # Without its template, an entry cannot create a workspace.
        mounts = [SameMount(t, without_template(entry)) for t, entry in self.entries.items() if t in self.required]
        if_exists = IfExists.JOIN if is_claim_of_workspace(self.claim.name) else IfExists.FAIL
        request = replace(self.request, mounts=mounts, workdir=self._workdir, if_exists=if_exists, new_workspace=None)
        woken = await self.reopen(request, timeout, check)
        self.lease, self.entries = woken.lease, woken.entries
        self.changes_lost = self.changes_lost | woken.changes_lost

    @asynccontextmanager
    async def awake(self) -> AsyncIterator[None]:
        """Wakes the sandbox, and keeps it awake during the block."""
        await self.wake()
        async with self.in_use():
            yield

    @asynccontextmanager
    async def in_use(self) -> AsyncIterator[None]:
        """Keeps the sandbox awake during the block, unless it already sleeps."""
        await self.lease.renew()
        release = self.lease.hold()
        try:
            yield
        finally:
            release()

    @property
    def can_wake(self) -> bool:
        return bool(self._wakes_with)

    async def notice_sleep(self, timeout: float) -> None:
        """Precedes a wake that must not rely on the known expiry, because another client may have deleted the claim."""
        if self._wakes_with:
            await self.lease.read(self._call(timeout).api)

    async def running_claim(self, timeout: float) -> Json | None:
        """Returns the sandbox's claim, which may be from another client's wake, unless it has ended."""
        api = self._call(timeout).api
        claim = await self.lease.read(api)
        if claim is None and self._wakes_with and is_claim_of_workspace(self.claim.name):
            with unless_not_found():
                claim = await api.get(CLAIMS, self.claim.namespace, self.claim.name)
                check_user(claim, (), self.names.policy, self.user)
                await self._check_workspaces(api)
        return claim if claim and not has_ended(claim) else None

    async def instance_id(self, timeout: float) -> str | None:
        if not (claim := await self.running_claim(timeout)):
            return None
        with unless_not_found():
            pod = await read_pod(self._call(timeout).api, replace(self.claim, uid=claim["metadata"]["uid"]))
            return instance_of(pod)
        return None

    async def suspend(self, timeout: float) -> None:
        await self.load(timeout)
        check_can_sleep(self.entries, self.workdir(), self.lease.object["spec"])
        if claim := await self.running_claim(timeout):  # another client may have woken it with other mounts
            for binding in await bindings_of(self._call(timeout).api, claim):
                check_can_sleep(self.entries | binding.entries, self.workdir(), claim["spec"])
        await self.allow_waking(timeout)
        await self._delete(claim or self.lease.object, timeout)
        await self.until_saved(timeout)

    async def read_pod(self, timeout: float) -> Json:
        """Returns the Pod, or an empty object while the claim has no Pod."""
        with unless_not_found():
            return await read_pod(self._call(timeout).api, self.claim)
        return {}

    async def mounts_in_place(self, timeout: float) -> list[Mount]:
        """Returns the mounts that the sandbox has or needs, without those that a failed call has left behind."""
        bindings = await self.load(timeout)
        targets = self.required.union(t for binding in bindings for t in binding.entries if binding.is_in_place(t))
        return [SameMount(target, entry) for target, entry in self.entries.items() if target in targets]

    async def name_takeover(self, error: BaseException) -> None:
        names = map(self.names.to_object, self.workspaces().values())
        await name_takeover(self._call(0).api, error, self.claim.namespace, names)

    @property
    def transport(self) -> Transport:
        return self._call(0).api.transport

    async def mount(self, mounts: Sequence[Mount], timeout: float) -> None:
        await self.add_mounts(mounts, timeout)
        added = {mount.target: mount.to_dict() for mount in mounts}
        await self._keys.allow(self._call(timeout).api, self._workdir_workspace(), added)

    def named(self, mounts: Sequence[Mount]) -> list[Mount]:
        return with_names(mounts, self.name_seed, self.user, self.names)

    async def add_mounts(self, mounts: Sequence[Mount], timeout: float) -> None:
        """The caller records the Secrets."""
        check_mounts(mounts)
        mounts = self.named(mounts)
        if self._wakes_with:
            check_can_sleep(self.entries | {mount.target: mount.to_dict() for mount in mounts}, self._workdir, {})
        await self.notice_sleep(timeout)
        async with self.awake():
            await self._add(mounts, partial(self._call(timeout).mount, self.claim, mounts, self.user))
        if self._wakes_with:
            await self.allow_waking(timeout)

    async def request_first_mounts(self, call: Operations, mounts: Sequence[Mount]) -> Callable[[], Awaitable[None]]:
        """Requests the mounts of a claim that the caller has just created. The result waits for them."""
        mounts = self.named(mounts)
        wait = await call.request_in_new(self.lease.object, mounts, self.user)
        return partial(self._add, mounts, wait)

    async def _add(self, mounts: Sequence[Mount], wait: Wait) -> None:
        added = {mount.target: mount.to_dict() for mount in mounts}
        try:
            _, commits, _, losses, _ = await wait()
        except MountError as error:
            entries = {**(self.entries or self.request.entries()), **added}
            correct_remedy(error, entries, self._workdir or self.request.workdir, self.lease.object["spec"])
            raise
        for target, commit in commits.items():  # in place of the name of a branch
            added[target]["git"]["commit"] = commit
        self.entries = self.entries | added
        self._require(added)
        self.changes_lost = self.changes_lost | dict(losses)

    async def unmount(self, targets: Sequence[str], timeout: float) -> None:
        if fixed := [target for target in targets if target in (self._workdir, ROOT_TARGET)]:
            raise unmount_refusal(fixed[0], self.entries, self._workdir, self.lease.object["spec"])
        known = self.required.union(self.entries)
        await self.notice_sleep(timeout)
        if self.can_wake and self.lease.seems_over and await self.running_claim(timeout):
            with suppress(MountError):  # the Pod of another client's wake may have these targets, or may lack them
                await self.wake()
        # Even if the call fails because a process holds the mount, commands must run, so that one can end it.
        self.required = self.required.difference(targets)
        self._wakes_with = {target: known for target, known in self._wakes_with.items() if target not in targets}
        removed = {target: entry for target, entry in self.entries.items() if target in targets}
        await self._keys.withdraw(self._call(timeout).api, self._workdir_workspace(), removed, among=self.entries)
        async with self.awake():
            found = await self._call(timeout).unmount(self.claim, targets, self.user)
        if unknown := set(targets) - known.union(found):
            warn(f"nothing was unmounted at {sorted(unknown)}: the sandbox {self.claim.name} has no such mount")
        self.entries = {target: entry for target, entry in self.entries.items() if target not in targets}

    async def extend(self, seconds: Duration, timeout: float) -> None:
        """Makes the claim last for at least so long from now."""
        seconds = whole_seconds(seconds, "seconds")
        await self.notice_sleep(timeout)
        await self.wake()
        if not await self.lease.extend(self._call(timeout).api, seconds):
            raise self._ended()

    async def delete_claim(self, timeout: float, *, only_own_workspaces: bool = False) -> None:
        """Ends the sandbox for good, and notes what `finish` acts on. A workspace is its own if it has created it."""
        call = self._call(timeout)
        self._is_ending = True  # a wake now either fails, or already has the claim that this finds
        try:
            claim = await self.running_claim(timeout) or self.lease.object
            await self._check_workspaces(call.api)
        except NodeMountsError as error:
            if error.reason not in ("WorkspaceNotFound", "PolicyDenied"):
                raise
            claim, self._wakes_with = self.lease.object, {}  # a later claim belongs to another conversation
        entries = [self.entries[target] for target in self._wakes_with if target in self.entries]
        # The workspaces of a sandbox that has expired are left to their TTL: another one may have continued them.
        if self._wakes_with or not (self.lease.is_gone or has_expired(claim)):
            # Another account's MountBinding can name any workspace.
            bindings = await self.select_own(await bindings_of(call.api, claim), timeout)
            entries += [entry for binding in bindings for entry in binding.entries.values()]
            if only_own_workspaces:
                created = self._created.union(*(binding.created_workspaces() for binding in bindings))
                entries = [entry for entry in entries if entry.get("workspace", {}).get("name") in created]
            self._temporary = await find_temporary(call, self.claim.namespace, entries, self.user)
        self._wakes_with = {}
        self.lease = Lease(self._call, claim, None)
        await self._delete(claim, timeout)

    async def _delete(self, claim: Json, timeout: float) -> None:
        """Deletes a claim, and notes the final saves that `until_saved` waits for."""
        api = self._call(timeout).api
        statuses = [status for binding in await bindings_of(api, claim) for status in binding.workspace_statuses]
        unsaved = {status["name"]: status for status in statuses if "writer" in status}
        # The MountBindings of a claim that has expired are gone, although its Pod may still be saving.
        pod = claim.get("status", {}).get("sandbox", {}).get("name")
        for name in set(map(self.names.to_object, self.workspaces().values())) - unsaved.keys():
            with unless_not_found():
                status = (await api.get(WORKSPACES, self.claim.namespace, name))["status"]
                if "writer" in status and status.get("podName") == pod:
                    unsaved[name] = {"writer": status["writer"]}
        lease = self.lease
        if await api.delete(CLAIMS, claim):  # otherwise a later claim has the name, and its Pod may have that too
            self._unsaved = unsaved | self._unsaved
        lease.is_gone = True

    async def until_saved(self, timeout: float) -> None:
        workspaces = self._call(timeout).workspaces
        for name, status in list(self._unsaved.items()):
            await workspaces.until_released(name, self.claim.namespace, status)
            await workspaces.warn_of_loss(name, self.claim.namespace)
            self._unsaved.pop(name, None)

    async def finish(self, timeout: float) -> None:
        """Follows delete_claim."""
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
        async with self.in_use():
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

    async def archive(self, to: Output, path: str, target: str | None, ignored: bool, timeout: float) -> ArchiveSummary:
        export = await self._present_state(None, target, timeout)
        return await export.archive(to, path, ignored=ignored)

    async def _present_state(self, since: Checkpoint | int | None, target: str | None, timeout: float) -> Export:
        """Saves a workspace, because only the store can be read."""
        call = self._call(timeout)
        workspace = await self._find_workspace(target, since, timeout)
        return call.export(None, workspace, self.user, await call.history.save(workspace, None, self.user), since)

    async def forked_mounts(self, checkpoint: Checkpoint | int | None, timeout: float) -> list[Mount]:
        """Returns the same mounts, with a nameless fork in place of each workspace."""
        call = self._call(timeout)
        mounts = {mount.target: mount for mount in await self.mounts_in_place(timeout)}
        if self.lease.seems_over:
            await self._check_can_wake(call.api)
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
