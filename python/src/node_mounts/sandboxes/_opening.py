"""Gets a claim with its mounts, for create_sandbox, a fork or a wake.

docs/design/tenancy.md#conversations has the design.
"""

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
from .._errors import ApiError, MountError, NodeMountsError, api_error, invalid_argument, mount_error, timeout_error
from .._input import deadline_after
from .._keys import Keys
from .._mounts import generated_names
from .._object_names import Names
from .._operations import Operations
from .._retained import until_deleted
from .._takeover import find_stranded, name_takeover
from .._types import Json
from ._failures import until_ready, warn_of_lost_copies
from ._lease import has_ended, has_expired, shutdown_time
from ._owners import bindings_of, check_user, not_this_users
from ._placement import Placement
from ._request import IDLE_LABEL, STARTING_LABEL, IfExists, Request, idle_timeout_of, is_copy
from ._session import Session
from ._temporary import delete_generated, delete_unopened
from ._update import NeedsOtherPodError, Update, check_can_join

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
    """One request for a sandbox. `sdk` is our client. Call `run`, if desired after `begin`."""

    def __init__(
        self, sdk: Any, call: Callable[[float], Operations], placement: Placement, request: Request, timeout: float
    ) -> None:
        self._sdk = sdk
        self._call = call
        self._placement = placement
        self._request = request
        self._deadline = deadline_after(timeout)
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

    async def run(self, check: Check, begun: Session | None = None) -> Session:
        try:
            for _ in range(MAX_ATTEMPTS - 1):
                try:
                    return await self._finish(begun or await self.begin(), check)
                except Exception as error:
                    if not await self._prepare_retry(error):
                        raise
                begun = None
                await self._api.transport.sleep(RETRY_INTERVAL)
            return await self._finish(await self.begin(), check)
        except BaseException as error:
            await self.release(error)
            await name_takeover(self._api, error, self._request.namespace, self._workspaces().values())
            raise

    async def _prepare_retry(self, error: Exception) -> bool:
        """Returns False if another attempt is futile."""
        is_misplaced = self._session is not None and self._placement.note_failure(self._session.lease.object, error)
        if is_misplaced and self._remaining() > 0:
            await self.release(error)
            return True
        return await self._has_lost_race(error) or await self._abandon_lost_pod(error)

    def _workspaces(self) -> dict[str, str]:
        """Returns the objects' names by target, as far as they are known before the claim exists."""
        sources = {target: entry.get("workspace", {}) for target, entry in self._request.entries().items()}
        return {target: source["name"] for target, source in sources.items() if source.get("name")}

    async def _abandon_lost_pod(self, error: Exception) -> bool:
        """Deletes a claim whose node is not ready, unless its Pod may contain work. A warm pool hands out such Pods."""
        if not isinstance(error, NodeMountsError) or error.reason != "NodeNotReady" or self._session is None:
            return False
        claim = self._session.lease.object
        if self._remaining() <= 0 or (not self._is_creator and await self._may_contain_work(claim)):
            return False
        await self._delete(claim, same="uid")
        return True

    async def _may_contain_work(self, claim: Json) -> bool:
        entries = [entry for binding in await bindings_of(self._api, claim) for entry in binding.entries.values()]
        if "volumeClaimTemplates" in claim["spec"] or any(is_copy(e) and "workspace" not in e for e in entries):
            return True
        names = [entry["workspace"]["name"] for entry in entries if "workspace" in entry]
        return await find_stranded(self._api, self._request.namespace, names) is not None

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

    async def _finish(self, session: Session, check: Check) -> Session:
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
        call = self._call(self._remaining())
        is_wake = request.if_exists is IfExists.JOIN
        if request.mounts and not is_wake:  # a mistake must not use up a warm Pod
            planned = {"metadata": {"namespace": request.namespace, "name": request.name, "uid": self._id}}
            await call.check_for_new(planned, Session(self._call, planned, request).named(request.mounts), request.user)
        if not (claim := await self._create_claim()):
            return None
        self._placement.note_created(claim)
        session = Session(self._call, claim, request)
        self._use(session)
        if request.mounts:
            await self._until_mountable(session)
            self._until_mounted = await session.request_first_mounts(call, request.mounts)
        return session

    async def _until_mountable(self, session: Session) -> None:
        """A service's MountBinding names the claim, and needs no Pod yet. An author's names the Pod."""
        if self._request.user is None:
            await self._until_ready(session)

    async def _create_claim(self) -> Json | None:
        """The SDK's create_sandbox would wait for the Pod, and remember the name for as long as its client lives."""
        request = self._request
        once = self._call(0)  # its requests are not retried
        labels = request.all_labels(once.policy)
        labels |= {STARTING_LABEL: self._id, CREATED_BY_LABEL: "python-client"}
        annotations = {CLIENT_REQUEST_TIME_ANNOTATION: datetime.now(UTC).isoformat()}
        annotations |= await self._placement.annotations(once.api, request, Names(once.policy, request.user))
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
        if request.if_exists is IfExists.ADOPT:
            return await self._adopt(Session(self._call, claim, request))
        session = Session(self._call, claim, request.joining(claim))
        if has_ended(claim):
            await self._delete(claim, same="resourceVersion")
            return None
        if not bindings:
            await self._until_bound(session)
            return None
        # The creator of a claim chooses its name and its labels. Admission has checked the user of a MountBinding.
        if not (own := await session.select_own(bindings, self._remaining())):
            raise not_this_users(claim)
        try:
            return await self._join(session, own)
        except NeedsOtherPodError as cause:
            self._session = None  # so that a refusal does not release the claim
            await self._replace(claim, own, cause)
            return None

    async def _join(self, session: Session, bindings: Sequence[Binding]) -> Session | None:
        """Returns None if the claim has just ended."""
        request, lease = session.request, session.lease
        update = Update(self._sdk, session, bindings, self._remaining)
        # Both checks precede every write.
        if request.if_exists is IfExists.JOIN:
            check_can_join(session, bindings)
        else:
            update.check()
        if not await (lease.renew() if request.idle_timeout else lease.extend(self._api, request.lifetime)):
            return None
        self._use(session)
        if request.idle_timeout and not idle_timeout_of(lease.object):  # so that its creator's exit does not end it
            metadata = {"uid": lease.claim.uid, "labels": {IDLE_LABEL: str(request.idle_timeout)}}
            lease.object = await self._api.update_metadata(CLAIMS, lease.object, metadata)
        await self._until_ready(session)
        if request.if_exists is IfExists.JOIN:
            await self._until_workdir_is_mounted(session, bindings)
        else:
            await update.apply()
        return session

    async def _replace(self, claim: Json, bindings: Sequence[Binding], cause: NeedsOtherPodError) -> None:
        """Makes room for a Pod with other mounts, if the call allows that."""
        request = self._request
        if "volumeClaimTemplates" in claim["spec"]:
            message = f"these mounts need another Pod, which would delete the volumes of {request.name}"
            remedy = "Pass the mounts that it has, or join it as it is with get_sandbox()."
            raise invalid_argument("mounts", message, remedy=remedy)
        if not request.may_replace:
            message = f"{cause}, which needs a new Pod and would end the processes of {request.name}"
            raise mount_error("ReplacementRequired", message, cause.target) from None
        for binding in bindings:
            in_place = {target: entry for target, entry in binding.entries.items() if binding.is_in_place(target)}
            warn_of_lost_copies(in_place)
        # Otherwise an interrupted caller could wake the sandbox with the old keys, before this call has its claim.
        workspace = self._workspaces()[request.workdir or ""]
        await Keys(request.namespace).allow_only(self._api, workspace, request.entries())
        await self._delete(claim, same="uid")

    async def _adopt(self, session: Session) -> Session:
        request = self._request
        validate_claim_for_adoption(session.lease.object, request.name, request.spec["warmPoolRef"]["name"])
        await self._until_ready(session)
        if request.mounts:
            await session.add_mounts(request.mounts, self._remaining())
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

    async def _until_workdir_is_mounted(self, session: Session, bindings: Sequence[Binding]) -> None:
        """Waits for the mounts that another call has requested, and changes none."""
        workdir = self._request.workdir or ""
        for binding in bindings:
            if workdir in binding.entries and not binding.is_in_place(workdir):
                await self._call(self._remaining()).until_mounted(binding, {workdir: binding.entries[workdir]})
        await session.load(self._remaining())

    async def release(self, cause: BaseException) -> None:
        """Deletes the claim of a failed call, unless another call has returned it. Waiting calls start again."""
        self._holds.close()
        api = self._call(RELEASE_TIMEOUT).api
        try:
            while (claim := await self._find(api)) and self._may_release(claim):
                generated = self._generated_workspaces(claim)
                named = set(self._workspaces().values()) - set(generated) if isinstance(cause, MountError) else set()
                bindings = await bindings_of(api, claim) if generated or named else []
                if not await api.delete(CLAIMS, claim, same="resourceVersion"):
                    continue
                cause.add_note(f"The SandboxClaim {self._request.name} was released.")
                for binding in bindings:  # its templates could still create the workspaces
                    await api.delete(BINDINGS, binding.object)
                await delete_generated(self._call(PURGE_TIMEOUT).api, self._request.namespace, generated)
                await delete_unopened(self._call(RELEASE_TIMEOUT), claim, named)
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
