"""Creates, finds and ends the sandboxes of one client."""

import logging
import math
import os
import secrets
import threading
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any
from weakref import WeakValueDictionary

from k8s_agent_sandbox.exceptions import SandboxNotFoundError

from .._api import CLAIMS, unless_not_found
from .._bindings import Binding
from .._errors import NodeMountsError, invalid_argument, mount_error
from .._mounts import ROOT_TARGET, Mount
from .._operations import Operations, check_mounts
from .._types import Checkpoint, Json, Rewound
from ._request import CALL_LABEL, REQUEST_LABEL, USER_LABEL, Request, digest
from ._root import RootRewind, check_root
from ._runtime import Runtime
from ._sdk import result_of
from ._session import Session, bindings_of, has_ended

# A working day. The SDK's adapters never extend a sandbox, so a short default would end those that are in use.
DEFAULT_LIFETIME = 8 * 3600
TOKEN_KEY_VARIABLE = "NODE_MOUNTS_TOKEN_KEY"
# How long a failed call tries to delete its claim, which otherwise expires.
RELEASE_TIMEOUT = 10
# How long the end of a sandbox waits for its final saves.
END_TIMEOUT = 600


class Claims:
    """`sdk` has the methods of the SDK's own client, and `new_lock` returns a lock of threading or of asyncio."""

    def __init__(
        self,
        sdk: Any,
        new_lock: Callable[[], Any],
        call: Callable[[float], Operations],
        *,
        user: str | None,
        mounts: Sequence[Mount],
        lifetime: int,
        token_key: str | None,
    ) -> None:
        if type(lifetime) is not int or lifetime <= 0:
            raise invalid_argument("shutdown_after_seconds", "every sandbox expires: it must be a positive integer")
        self.token_key = token_key or os.environ.get(TOKEN_KEY_VARIABLE)
        self.namespace = call(0).namespace
        self._policy = call(0).policy
        self._sdk = sdk
        self._call = call
        self._user = user
        self._mounts = _checked(mounts)
        self._lifetime = lifetime
        self._new_lock = new_lock
        self._locks: WeakValueDictionary[str, Any] = WeakValueDictionary()  # by the digest of a request
        self._locks_guard = threading.Lock()

    def request(
        self,
        warmpool: str,
        namespace: str | None,
        user: str | None,
        mounts: Sequence[Mount],
        workdir: str | None,
        timeout: float,
        options: Json,
    ) -> Request:
        """Completes the arguments of create_sandbox with those of the client."""
        by_target = {mount.target: mount for mount in (*self._mounts, *_checked(mounts))}
        user = self._user if user is None else user
        return Request(warmpool, namespace or self.namespace, user, [*by_target.values()], workdir, timeout, options)

    async def create(self, request: Request) -> Any:
        """Returns a sandbox that has the mounts."""
        deadline = time.monotonic() + request.timeout
        if not request.is_exclusive():
            return await self._create_new(request, deadline)
        key = request.labels(self._policy)[REQUEST_LABEL]
        async with self._one_at_a_time(key):
            if claim := await self._find_equal(request, key):
                return await self._continue(claim, request, deadline)
            return await self._create_new(request, deadline)

    @asynccontextmanager
    async def _one_at_a_time(self, key: str) -> AsyncIterator[None]:
        with self._locks_guard:
            lock = self._locks.setdefault(key, self._new_lock())
        await result_of(lock.acquire())
        try:
            yield
        finally:
            lock.release()

    async def _find_equal(self, request: Request, key: str) -> Json | None:
        """Returns the claim of an equal call. Of several, it prefers the one that has got the workspaces."""
        api = self._call(request.timeout).api
        found = None
        for claim in await api.list(CLAIMS, request.namespace, f"{REQUEST_LABEL}={key}"):
            if has_ended(claim):
                continue
            # The creator of a claim chooses its labels. Admission has checked the user of a MountBinding.
            for binding in await Session(self._call, claim, request.user).own_bindings(request.timeout):
                if binding.object["spec"]["policy"] != self._policy or not binding.same_workspaces(request.entries()):
                    continue
                if binding.condition["status"] == "True":
                    return claim
                found = claim
        return found

    async def _continue(self, claim: Json, request: Request, deadline: float) -> Any:
        """A failure releases nothing, because another caller may be using the sandbox."""
        session = Session(self._call, claim, request.user)
        # Nor may the call that has created it release it from now on, should that still be waiting.
        unlabelled = {"uid": session.claim.uid, "labels": {CALL_LABEL: None}}
        await self._call(request.timeout).api.update_metadata(CLAIMS, claim, unlabelled)
        await session.extend(self._lifetime_of(request), deadline - time.monotonic())
        await session.mount(request.mounts, deadline - time.monotonic())
        await session.attach(request.timeout)
        sandbox = await result_of(self._sdk.get_sandbox(session.claim.name, request.namespace))
        sandbox = await self._bind(sandbox, session)
        await check_root(sandbox._runtime)
        return sandbox

    async def _create_new(self, request: Request, deadline: float) -> Any:
        if request.options.get("adopt_existing") and (name := request.options.get("claim_name")):
            with unless_not_found():  # before the SDK tracks another user's claim, and so may delete it
                await self._open(name, request.namespace, request.user, request.timeout)
        call_id = secrets.token_hex(8)
        labels = (request.options.get("labels") or {}) | request.labels(self._policy) | {CALL_LABEL: call_id}
        options = request.options | {"labels": labels, "shutdown_after_seconds": self._lifetime_of(request)}
        sandbox = None
        try:
            timeout = math.ceil(request.timeout)
            sandbox = await result_of(self._sdk.create_sandbox(request.warmpool, request.namespace, timeout, **options))
            api = self._call(request.timeout).api
            claim = await api.get(CLAIMS, request.namespace, sandbox.claim_name)
            is_adopted = claim["metadata"].get("labels", {}).get(CALL_LABEL) != call_id
            if is_adopted:
                _check_user(claim, await bindings_of(api, claim), request.user)
            session = Session(self._call, claim, request.user)
            if request.mounts:
                await session.mount(request.mounts, deadline - time.monotonic(), is_new=not is_adopted)
            if is_adopted:
                await session.attach(request.timeout)
            sandbox = await self._bind(sandbox, session)
            await check_root(sandbox._runtime)
        except BaseException as error:
            await self._release(request.namespace, call_id, sandbox, error)
            raise
        return sandbox

    async def _bind(self, sandbox: Any, session: Session) -> Any:
        """The SDK reuses its object if a claim and its Sandbox have the same names, also for another user's claim."""
        if sandbox._is_bound and sandbox._session.claim != session.claim:
            await result_of(sandbox.close_connection())
            sandbox = await result_of(self._sdk.get_sandbox(session.claim.name, session.claim.namespace))
        sandbox._bind(self, session)
        return sandbox

    def _lifetime_of(self, request: Request) -> int:
        lifetime = request.options.get("shutdown_after_seconds")
        return self._lifetime if lifetime is None else lifetime

    async def _release(self, namespace: str, call_id: str, sandbox: Any, cause: BaseException) -> None:
        """Deletes the claim that a call has created, unless another call has continued it."""
        api = self._call(RELEASE_TIMEOUT).api
        try:
            for claim in await api.list(CLAIMS, namespace, f"{CALL_LABEL}={call_id}"):
                await api.delete(CLAIMS, claim)
                cause.add_note(f"The SandboxClaim {claim['metadata']['name']} was released.")
                if sandbox is not None:
                    await result_of(sandbox.terminate())  # so that the SDK forgets it
        except Exception as error:
            cause.add_note(f"A SandboxClaim may stay until it expires: {error}")

    async def get(self, name: str, namespace: str | None, user: str | None, timeout: int, options: Json) -> Any:
        """Returns a sandbox that exists, with the user and the mounts that it has."""
        namespace = namespace or self.namespace
        user = self._user if user is None else user
        try:
            session = await self._open(name, namespace, user, timeout, may_infer_user=True)
        except NodeMountsError as error:
            if error.reason == "NotFound":  # the SDK's adapters then create another one
                raise SandboxNotFoundError(error.message) from error
            raise
        await session.attach(timeout)
        if self._mounts and not session.entries:  # its creator has died before it could mount
            await session.mount(self._mounts, timeout)
        sandbox = await result_of(self._sdk.get_sandbox(name, namespace, timeout, **options))
        return await self._bind(sandbox, session)

    async def _open(
        self, name: str, namespace: str, user: str | None, timeout: float, *, may_infer_user: bool = False
    ) -> Session:
        """Raises PolicyDenied if the claim is another user's."""
        api = self._call(timeout).api
        claim = await api.get(CLAIMS, namespace, name)
        bindings = await bindings_of(api, claim)
        if user is None and may_infer_user:
            user = min(_users_of(bindings), default=None)
        _check_user(claim, bindings, user)
        return Session(self._call, claim, user)

    async def delete(self, name: str, namespace: str | None, user: str | None) -> None:
        """The SDK's method terminates a sandbox that it tracks, but of any other it only deletes the claim."""
        namespace = namespace or self.namespace
        if user is None and (namespace, name) in await result_of(self._sdk.list_active_sandboxes()):
            await result_of(self._sdk.delete_sandbox(name, namespace))
            return
        user = self._user if user is None else user
        try:
            session = None
            with unless_not_found():
                api = self._call(END_TIMEOUT).api
                claim = await api.get(CLAIMS, namespace, name)
                if user is not None:
                    _check_user(claim, await bindings_of(api, claim), user)
                session = Session(self._call, claim, user)
                await session.delete_claim(END_TIMEOUT)
            await result_of(self._sdk.delete_sandbox(name, namespace))
            if session:
                await session.until_saved(END_TIMEOUT)
        except NodeMountsError as error:
            logging.getLogger("node_mounts").error("Failed to end the sandbox %s/%s: %s", namespace, name, error)

    async def rewind(
        self, runtime: Runtime, checkpoint: Checkpoint | int, target: str | None, timeout: float
    ) -> Rewound:
        session = runtime.session
        await session.load(timeout)  # it fails once the sandbox has ended, when another one may have the workspace
        target = session.target_of(target, checkpoint)
        if target != ROOT_TARGET:
            return await self._call(timeout).history.rewind(session.workspace_at(target), checkpoint, session.user)
        # While the sandbox has no claim, an equal call would create a second one.
        async with self._one_at_a_time(session.labels.get(REQUEST_LABEL, session.claim.name)):
            return await RootRewind(runtime, self._call, timeout).run(checkpoint)

    async def fork(self, origin: Session, checkpoint: Checkpoint | int | None, timeout: float) -> Any:
        spec = origin.claim_spec
        pod = spec.get("additionalPodMetadata", {})  # a NetworkPolicy may select its labels
        options = {
            "pod_labels": pod.get("labels"),
            "pod_annotations": pod.get("annotations"),
            "env": {variable["name"]: variable["value"] for variable in spec.get("env", [])},
            "volume_claim_templates": spec.get("volumeClaimTemplates"),
        }
        deadline = time.monotonic() + timeout
        async with origin.forked_mounts(checkpoint, timeout) as mounts:
            warmpool = spec["warmPoolRef"]["name"]
            request = Request(warmpool, origin.claim.namespace, origin.user, mounts, origin.workdir(), timeout, options)
            return await self._create_new(request, deadline)


def _checked(mounts: Sequence[Mount]) -> tuple[Mount, ...]:
    if not isinstance(mounts, Sequence):
        raise invalid_argument("mounts", f"the mounts must be a list, not {type(mounts).__name__}")
    if mounts:
        check_mounts(mounts)
    return tuple(mounts)


def _users_of(bindings: Sequence[Binding]) -> set[str]:
    return {binding.object["spec"]["user"] for binding in bindings if "user" in binding.object["spec"]}


def _check_user(claim: Json, bindings: Sequence[Binding], user: str | None) -> None:
    """The first user's processes may still run in a sandbox, and would get the keys and the files of a second."""
    owners = {digest(owner) for owner in _users_of(bindings)}
    if created_for := claim["metadata"].get("labels", {}).get(USER_LABEL):
        owners.add(created_for)
    # A claim without an owner comes from another client, which may have given it to any user.
    if (owners or {digest(None)}) != {digest(user)}:
        error = mount_error("PolicyDenied", f"the SandboxClaim {claim['metadata']['name']} is not this user's")
        error.remedy = "Pass the user for whom it was created as user=, or create another sandbox."
        raise error
