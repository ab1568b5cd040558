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
from k8s_agent_sandbox.utils import construct_sandbox_claim_lifecycle_spec

from .._api import BINDINGS, CLAIMS, RETRY_TIMEOUT, unless_not_found
from .._bindings import Binding
from .._errors import ApiError, NodeMountsError, invalid_argument, mount_error
from .._mounts import Mount, check_mounts, generated_names, with_object_names
from .._object_names import Names, object_name
from .._operations import Operations
from .._types import Checkpoint, Json
from .._users import USER_LABEL, user_digest
from ._request import CALL_LABEL, REQUEST_LABEL, Request
from ._rewind import Rewind
from ._root import check_root
from ._runtime import Runtime
from ._sdk import result_of
from ._session import Session, bindings_of, has_ended
from ._temporary import delete_generated
from ._token import load_key

# A working day. The SDK's adapters never extend a sandbox, so a short default would end those that are in use.
DEFAULT_LIFETIME = 8 * 3600
TOKEN_KEY_VARIABLE = "NODE_MOUNTS_TOKEN_KEY"
# How long a failed call tries to delete its claim, which otherwise expires.
RELEASE_TIMEOUT = 10
# How long a failed call waits for the purge of the workspaces that it has created, which continues without it.
PURGE_TIMEOUT = 60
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
        token_key = token_key or os.environ.get(TOKEN_KEY_VARIABLE)
        self.token_key = load_key(token_key) if token_key else None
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
        mounts = [with_object_names(mount, Names(self._policy, user)) for mount in by_target.values()]
        return Request(warmpool, namespace or self.namespace, user, mounts, workdir, timeout, options)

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
        created = []
        try:
            timeout = math.ceil(request.timeout)
            sandbox = await result_of(self._sdk.create_sandbox(request.warmpool, request.namespace, timeout, **options))
            created.append(sandbox)
            api = self._call(request.timeout).api
            claim = await api.get(CLAIMS, request.namespace, sandbox.claim_name)
            is_adopted = claim["metadata"].get("labels", {}).get(CALL_LABEL) != call_id
            if is_adopted:
                _check_user(claim, await bindings_of(api, claim), self._policy, request.user)
            session = Session(self._call, claim, request.user)
            if request.mounts and is_adopted:
                await session.mount(request.mounts, deadline - time.monotonic())
            elif request.mounts:
                wait = await session.request_first_mounts(request.mounts, deadline - time.monotonic())
                await wait()
            if is_adopted:
                await session.attach(request.timeout)
            sandbox = await self._bind(sandbox, session)
            created = [sandbox]
            await check_root(sandbox._runtime)
        except BaseException as error:
            await self._release(request, call_id, created, error)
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

    async def _release(self, request: Request, call_id: str, sandboxes: Sequence[Any], cause: BaseException) -> None:
        """Deletes the claims and the nameless workspaces of a failed call, unless another call has continued them."""
        api = self._call(RELEASE_TIMEOUT).api
        generated: list[str] = []
        try:
            claims = await api.list(CLAIMS, request.namespace, f"{CALL_LABEL}={call_id}")
            for claim in claims:
                if names := generated_names(request.mounts, claim["metadata"]["uid"], request.user):
                    generated += [object_name(self._policy, request.user, name) for name in names.values()]
                    for binding in await bindings_of(api, claim):  # its templates could still create them
                        await api.delete(BINDINGS, binding.object)
                await api.delete(CLAIMS, claim)
                cause.add_note(f"The SandboxClaim {claim['metadata']['name']} was released.")
            for sandbox in sandboxes if claims else ():
                sandbox._is_bound = False  # a temporary workspace with a name may contain earlier work, and must stay
                await result_of(sandbox.terminate())  # so that the SDK forgets it
            await delete_generated(self._call(PURGE_TIMEOUT).api, request.namespace, generated)
        except Exception as error:
            cause.add_note(f"A SandboxClaim or a temporary workspace may stay until it expires: {error}")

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
        _check_user(claim, bindings, self._policy, user)
        return Session(self._call, claim, user)

    async def names(self, namespace: str | None, labels: str | None, user: str | None) -> list[str]:
        claims = await self._call(RETRY_TIMEOUT).users.claims(self._user if user is None else user, namespace, labels)
        return [claim["metadata"]["name"] for claim in claims]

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
                bindings = await bindings_of(api, claim)
                if user is not None:
                    _check_user(claim, bindings, self._policy, user)
                session = Session(self._call, claim, user or min(_users_of(bindings), default=None))
                await session.delete_claim(END_TIMEOUT)
            await result_of(self._sdk.delete_sandbox(name, namespace))
            if session:
                await session.finish(END_TIMEOUT)
        except NodeMountsError as error:
            logging.getLogger("node_mounts").error("Failed to end the sandbox %s/%s: %s", namespace, name, error)

    def rewind(self, runtime: Runtime, stop_processes: bool, timeout: float) -> Rewind:
        return Rewind(runtime, self._call, stop_processes, timeout)

    async def fork(self, sandbox: Any, checkpoint: Checkpoint | int | None, count: int | None, timeout: float) -> Any:
        """Requests all claims, and then all mounts, before it waits, so that the forks start concurrently."""
        if count is not None and (type(count) is not int or count < 1):
            raise invalid_argument("count", "the count must be a positive integer")
        deadline = time.monotonic() + timeout
        origin: Session = sandbox._session
        namespace = origin.claim.namespace
        api = self._call(timeout).api
        mounts = await origin.forked_mounts(checkpoint, timeout)
        warmpool = origin.claim_spec["warmPoolRef"]["name"]
        request = Request(warmpool, namespace, origin.user, mounts, origin.workdir(), timeout, {})
        call_id = secrets.token_hex(8)
        names = [f"sandbox-fork-{call_id}-{number}" for number in range(count or 1)]
        forks = []
        waits = []
        try:
            for name in names:
                await self._claim_like(origin, name, request.labels(self._policy) | {CALL_LABEL: call_id}, timeout)
            for name in names:
                remaining = math.ceil(deadline - time.monotonic())
                await result_of(sandbox.k8s_helper.wait_for_claim_ready(name, namespace, remaining))
                session = Session(self._call, await api.get(CLAIMS, namespace, name), origin.user)
                if mounts:
                    waits.append(await session.request_first_mounts(mounts, deadline - time.monotonic()))
                forks.append(await self._bind(await result_of(self._sdk.get_sandbox(name, namespace)), session))
            for wait in waits:
                await wait()
            for fork in forks:
                await check_root(fork._runtime)
        except BaseException as error:
            await self._release(request, call_id, forks, error)
            raise
        return forks[0] if count is None else forks

    async def _claim_like(self, origin: Session, name: str, labels: dict[str, str], timeout: float) -> None:
        """Creates a claim with the origin's spec. The SDK's create_sandbox would also wait for its Pod."""
        metadata = {"namespace": origin.claim.namespace, "name": name, "labels": labels}
        spec = origin.claim_spec | {"lifecycle": construct_sandbox_claim_lifecycle_spec(self._lifetime)}
        try:
            await self._call(timeout).api.create(CLAIMS, metadata, spec)
        except ApiError as error:
            if error.reason != "AlreadyExists":  # after a lost response
                raise


def _checked(mounts: Sequence[Mount]) -> tuple[Mount, ...]:
    if not isinstance(mounts, Sequence):
        raise invalid_argument("mounts", f"the mounts must be a list, not {type(mounts).__name__}")
    if mounts:
        check_mounts(mounts)
    return tuple(mounts)


def _users_of(bindings: Sequence[Binding]) -> set[str]:
    return {binding.object["spec"]["user"] for binding in bindings if "user" in binding.object["spec"]}


def _check_user(claim: Json, bindings: Sequence[Binding], policy: str, user: str | None) -> None:
    """The first user's processes may still run in a sandbox, and would get the keys and the files of a second."""
    specs = [binding.object["spec"] for binding in bindings]
    owners = {user_digest(spec["policy"], spec["user"]) for spec in specs if "user" in spec}
    if created_for := claim["metadata"].get("labels", {}).get(USER_LABEL):
        owners.add(created_for)
    # A claim without an owner comes from another client, which may have given it to any user.
    if (owners or {user_digest(policy, None)}) != {user_digest(policy, user)}:
        error = mount_error("PolicyDenied", f"the SandboxClaim {claim['metadata']['name']} is not this user's")
        error.remedy = "Pass the user= and the policy= with which it was created, or create another sandbox."
        raise error
