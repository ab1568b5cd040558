"""Gets a claim with its mounts, for create_sandbox, a fork or a wake. ADR 79 has the design."""

import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime
from typing import Any

from k8s_agent_sandbox.claim_adoption import validate_claim_for_adoption
from k8s_agent_sandbox.constants import CLIENT_REQUEST_TIME_ANNOTATION, CREATED_BY_LABEL

from .._api import BINDINGS, CLAIMS, RETRY_INTERVAL, Api, unless_not_found
from .._bindings import Binding
from .._errors import (
    ApiError,
    HeldError,
    MountError,
    NodeMountsError,
    TargetTakenError,
    api_error,
    invalid_argument,
    mount_error,
    timeout_error,
)
from .._mounts import ROOT_TARGET, Mount, Secret, Workspace, generated_names
from .._operations import Operations
from .._retained import until_deleted
from .._types import Json
from ._failures import until_ready, warn_of_lost_copies
from ._lease import has_ended, has_expired, shutdown_time
from ._request import STARTING_LABEL, WORKDIR_LABEL, IfExists, Request, digest
from ._session import Session, bindings_of, check_user, not_this_users
from ._temporary import delete_generated

# How often a call starts, if other calls keep deleting its claim or changing its mounts.
MAX_ATTEMPTS = 5
# A claim that has no MountBinding after so many seconds is replaced. Its creator has died, or has forged its labels.
BINDING_TIMEOUT = 10
BINDING_POLL_INTERVAL = 0.1
# How long a failed call tries to delete its claim, which otherwise expires.
RELEASE_TIMEOUT = 10
# How long a failed call waits for the purge of the workspaces that it has created, which continues without it.
PURGE_TIMEOUT = 60

# Raises an error if a sandbox that has its mounts is unusable.
Check = Callable[[Session], Awaitable[None]]


class Opening:
    """One request for a sandbox. `sdk` is the SDK's client. Call `run`, or else `begin`, `finish` and `release`."""

    def __init__(self, sdk: Any, call: Callable[[float], Operations], request: Request, timeout: float) -> None:
        self._sdk = sdk
        self._call = call
        self._request = request
        self._deadline = time.monotonic() + timeout
        self._id = secrets.token_hex(8)
        self._holds = ExitStack()
        self._session: Session | None = None  # of the claim that this call has created, or has found to be its user's
        self._is_creator = False
        self._until_mounted: Callable[[], Awaitable[None]] | None = None

    def _remaining(self) -> float:
        return self._deadline - time.monotonic()

    @property
    def _api(self) -> Api:
        return self._call(self._remaining()).api

    async def run(self, check: Check) -> Session:
        try:
            for _ in range(MAX_ATTEMPTS - 1):
                try:
                    return await self.finish(await self.begin(), check)
                except Exception as error:
                    if not await self._has_lost_race(error):
                        raise
                await self._api.transport.sleep(RETRY_INTERVAL)
            return await self.finish(await self.begin(), check)
        except BaseException as error:
            await self.release(error)
            raise

    async def _has_lost_race(self, error: Exception) -> bool:
        is_shared = self._request.if_exists in (IfExists.UPDATE, IfExists.JOIN)
        if not is_shared or self._session is None or self._remaining() <= 0:
            return False
        if isinstance(error, NodeMountsError) and error.reason == "ConcurrentChange":
            return True
        claim = await self._session.lease.read(self._api)
        # Another call's claim can fail because of options that this call does not have.
        return claim is None or has_expired(claim) or (has_ended(claim) and not self._is_creator)

    async def begin(self) -> Session:
        """Creates the claim and requests its mounts, or continues the claim that has the name."""
        request = self._request
        self._session = self._until_mounted = None
        while True:
            claim = None if request.if_exists is IfExists.FAIL else await self._find(self._api)
            if claim:
                session = await self._continue(claim)
            else:
                session = await self._create()
            if session:
                return session
            if self._remaining() <= 0:
                raise timeout_error("InProgress", f"an earlier SandboxClaim {request.name} is still starting or ending")

    async def finish(self, session: Session, check: Check) -> Session:
        await self._until_ready(session)
        if self._until_mounted:
            await self._until_mounted()
        await check(session)
        await session.confirm(self._remaining())
        self._holds.close()
        return session

    async def _until_ready(self, session: Session) -> None:
        await until_ready(self._sdk.k8s_helper, self._api, session.lease.object)

    async def _find(self, api: Api) -> Json | None:
        with unless_not_found():
            return await api.get(CLAIMS, self._request.namespace, self._request.name)
        return None

    def _has_created(self, claim: Json) -> bool:
        return bool(claim["metadata"].get("labels", {}).get(STARTING_LABEL) == self._id)

    def _use(self, session: Session) -> None:
        self._session = session
        self._is_creator = self._has_created(session.lease.object)
        self._holds.callback(session.lease.hold())

    async def _create(self) -> Session | None:
        """Returns None if another call has come first."""
        request = self._request
        for mount in request.mounts:
            if isinstance(mount, Workspace):  # a workspace that was deleted must not use up a warm Pod
                await self._call(self._remaining()).workspaces.check_mount(mount, request.namespace)
        if not (claim := await self._create_claim()):
            return None
        session = Session(self._call, claim, request)
        self._use(session)
        if request.mounts:
            await self._until_mountable(session)
            self._until_mounted = await session.request_first_mounts(request.mounts, self._remaining())
        return session

    async def _until_mountable(self, session: Session) -> None:
        """A service's MountBinding names the claim, and needs no Pod yet. An author's names the Pod."""
        if self._request.user is None:
            await self._until_ready(session)

    async def _create_claim(self) -> Json | None:
        """The SDK's create_sandbox would wait for the Pod, and remember the name for as long as its client lives."""
        request = self._request
        labels = request.all_labels(self._call(0).policy)
        labels |= {STARTING_LABEL: self._id, CREATED_BY_LABEL: "python-client"}
        annotations = {CLIENT_REQUEST_TIME_ANNOTATION: datetime.now(UTC).isoformat()}
        if self._sdk.tracing_manager and (context := self._sdk.tracing_manager.get_trace_context_json()):
            annotations["opentelemetry.io/trace-context"] = context
        metadata = {"namespace": request.namespace, "name": request.name, "labels": labels, "annotations": annotations}
        lifecycle = {"shutdownPolicy": "Delete"} | request.spec.get("lifecycle", {})
        lifecycle["shutdownTime"] = shutdown_time(request.seconds_to_live())
        try:
            return await self._api.create(CLAIMS, metadata, request.spec | {"lifecycle": lifecycle})
        except ApiError as error:
            if error.reason != "AlreadyExists":
                raise
            claim = await self._find(self._api)
            if claim and self._has_created(claim):  # its response was lost
                return claim
            if request.if_exists is IfExists.FAIL:
                remedy = "Pass another claim_name, or adopt_existing=True."
                raise api_error("AlreadyExists", error.message, remedy) from None
            return None

    async def _continue(self, claim: Json) -> Session | None:
        """Returns None if the name must be looked up again, because the claim is not usable yet, or no longer."""
        request = self._request
        bindings = await bindings_of(self._api, claim)
        check_user(claim, bindings, self._call(0).policy, request.user)
        session = Session(self._call, claim, request)
        if request.if_exists is IfExists.ADOPT:
            return await self._adopt(session)
        if has_ended(claim):
            await self._delete(claim, same="resourceVersion")
            return None
        if not bindings:
            await self._until_bound(session)
            return None
        # The creator of a claim chooses its name and its labels. Admission has checked the user of a MountBinding.
        if not (own := await session.select_own(bindings, self._remaining())):
            raise not_this_users(claim)
        if request.if_exists is IfExists.JOIN:
            self._check_can_join(session, own)  # before _use, so that a refusal does not release the claim
        lease = session.lease
        if not await (lease.renew() if request.idle_timeout else lease.extend(self._api, request.lifetime)):
            return None
        self._use(session)
        if request.if_exists is IfExists.JOIN:
            await self._join(session, own)
        elif not await self._update_mounts(session, own):
            await self._delete_running(claim, own)
            return None
        return session

    async def _delete_running(self, claim: Json, bindings: Sequence[Binding]) -> None:
        """Makes room for a Pod with other mounts."""
        if "volumeClaimTemplates" in claim["spec"]:
            message = f"these mounts need another Pod, which would delete the volumes of {self._request.name}"
            raise invalid_argument("mounts", message, remedy="Pass the mounts that it has, or terminate() it first.")
        for binding in bindings:
            in_place = {target: entry for target, entry in binding.entries.items() if binding.is_in_place(target)}
            warn_of_lost_copies(in_place)
        await self._delete(claim, same="uid")

    async def _adopt(self, session: Session) -> Session:
        request = self._request
        validate_claim_for_adoption(session.lease.object, request.name, request.spec["warmPoolRef"]["name"])
        await self._until_ready(session)
        if request.mounts:
            await session.mount(request.mounts, self._remaining())
        await session.attach(self._remaining())
        return session

    async def _until_bound(self, session: Session) -> None:
        """Waits for the first MountBinding of another call's claim, and deletes the claim if none appears."""
        await self._until_mountable(session)
        deadline = time.monotonic() + BINDING_TIMEOUT
        while self._remaining() > 0 and (claim := await session.lease.read(self._api)):
            if has_ended(claim) or await bindings_of(self._api, claim):
                return
            if time.monotonic() >= deadline:
                await self._delete(claim, same="resourceVersion")
                return
            await self._api.transport.sleep(BINDING_POLL_INTERVAL)

    async def _delete(self, claim: Json, same: str) -> None:
        if await self._api.delete(CLAIMS, claim, same):
            await until_deleted(self._api, CLAIMS, claim)

    def _has_same_workdir(self, session: Session) -> bool:
        labels = session.lease.object["metadata"].get("labels", {})
        return bool(labels.get(WORKDIR_LABEL) == digest(self._request.workdir))

    def _unrequested_secret(self, bindings: Sequence[Binding]) -> str | None:
        """Returns the target of a Secret that the sandbox has and this call does not ask for.

        A failed mount counts too, because processes may have read its keys before it failed.
        """
        requested = {mount.target: mount.to_dict().get("secret") for mount in self._request.mounts}
        for binding in bindings:
            for target, entry in binding.entries.items():
                if "secret" in entry and entry["secret"] != requested.get(target):
                    return target
        return None

    def _check_can_join(self, session: Session, bindings: Sequence[Binding]) -> None:
        workdir = self._request.workdir
        if not self._has_same_workdir(session):
            raise mount_error("NotMounted", "another client has moved the workspace to another target", workdir)
        if target := self._unrequested_secret(bindings):
            error = mount_error("TargetTaken", "another client has started the sandbox with this Secret", target)
            error.remedy = "Call create_sandbox() again, which gives the sandbox the mounts of that call."
            raise error

    async def _join(self, session: Session, bindings: Sequence[Binding]) -> None:
        """Waits for the mounts that another call has requested, and changes none."""
        workdir = self._request.workdir or ""
        await self._until_ready(session)
        for binding in bindings:
            if workdir in binding.entries and not binding.is_in_place(workdir):
                await self._call(self._remaining()).until_mounted(binding, {workdir: binding.entries[workdir]})
        await session.load(self._remaining())

    async def _update_mounts(self, session: Session, bindings: Sequence[Binding]) -> bool:
        """Gives a running sandbox exactly the mounts of this call. Returns False if that takes another Pod."""
        mounts = self._request.mounts
        desired = {mount.target for mount in mounts}
        present = {target for binding in bindings for target in binding.targets()}
        # After an unmount, the keys would stay in the environment of processes, and in gVisor's cache.
        drops_keys = self._unrequested_secret(bindings) is not None
        changes_root = ROOT_TARGET in desired ^ present
        if drops_keys or changes_root or not self._has_same_workdir(session):
            return False
        await self._until_ready(session)
        try:
            if dropped := present - desired:
                await session.unmount(sorted(dropped), self._remaining())
            if kept := [mount for mount in mounts if mount.target in present]:
                await session.mount(kept, self._remaining())
        except (HeldError, TargetTakenError):
            return False
        if added := [mount for mount in mounts if mount.target not in present]:
            await self._add(session, added)
        return True

    async def _add(self, session: Session, mounts: Sequence[Mount]) -> None:
        """Adds mounts in a MountBinding of their own, so that a failure does not affect the sandbox's other callers."""
        try:
            await session.mount(mounts, self._remaining())
        except MountError:
            # Otherwise a Secret that was never mounted would make the next call replace the Pod.
            bindings = await session.load(RELEASE_TIMEOUT)
            failed = {target for binding in bindings for target in binding.entries if binding.has_failed(target)}
            if refused := [mount.target for mount in mounts if isinstance(mount, Secret) and mount.target in failed]:
                await session.unmount(refused, RELEASE_TIMEOUT)
            raise

    async def release(self, cause: BaseException) -> None:
        """Deletes the claim of a failed call, unless another call has returned it. Waiting calls start again."""
        self._holds.close()
        api = self._call(RELEASE_TIMEOUT).api
        try:
            while (claim := await self._find(api)) and self._may_release(claim):
                generated = self._generated_workspaces(claim)
                bindings = await bindings_of(api, claim) if generated else []
                if not await api.delete(CLAIMS, claim, same="resourceVersion"):
                    continue
                cause.add_note(f"The SandboxClaim {self._request.name} was released.")
                for binding in bindings:  # its templates could still create the workspaces
                    await api.delete(BINDINGS, binding.object)
                await delete_generated(self._call(PURGE_TIMEOUT).api, self._request.namespace, generated)
                return
        except Exception as error:
            cause.add_note(f"A SandboxClaim or a temporary workspace may stay until it expires: {error}")

    def _may_release(self, claim: Json) -> bool:
        if self._session is None or self._session.claim.uid != claim["metadata"]["uid"]:
            return self._has_created(claim)
        is_starting = STARTING_LABEL in claim["metadata"].get("labels", {})
        return is_starting or self._request.if_exists is IfExists.FAIL  # as for a fork whose sibling has failed

    def _generated_workspaces(self, claim: Json) -> list[str]:
        """Returns the workspaces that this call has named. Those of a sandbox that has slept contain earlier work."""
        request = self._request
        if request.if_exists is IfExists.UPDATE:
            return []
        session = Session(self._call, claim, request)
        names = [*generated_names(request.mounts, session.name_seed, request.user).values(), request.new_workspace]
        return [session.names.to_object(name) for name in names if name]
