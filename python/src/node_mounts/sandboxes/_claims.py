"""Creates, finds and ends the sandboxes of one client."""

import logging
import os
import secrets
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any
from weakref import WeakSet

from k8s_agent_sandbox.claim_adoption import validate_claim_name
from k8s_agent_sandbox.exceptions import SandboxNotFoundError
from k8s_agent_sandbox.pod_metadata import validate_labels

from .._api import CLAIMS, RETRY_TIMEOUT, unless_not_found
from .._bindings import Binding
from .._errors import NodeMountsError, invalid_argument, warn_nothing_deleted
from .._input import Duration, deadline_after, whole_seconds
from .._mounts import Mount, check_mounts, with_object_names
from .._object_names import Names, is_claim_of_workspace
from .._operations import Operations
from .._types import Checkpoint, Json
from ._failures import with_reasons
from ._lease import has_expired
from ._opening import Check, Opening
from ._owners import bindings_of, check_user
from ._placement import Placement
from ._request import CREATOR_LABEL, IfExists, Request, claim_spec, idle_timeout_of
from ._rewind import Rewind
from ._root import check_root
from ._runtime import Runtime
from ._sdk import result_of
from ._session import Session
from ._token import load_key

TOKEN_KEY_VARIABLE = "NODE_MOUNTS_TOKEN_KEY"
# How long the end of a sandbox waits for its final saves.
END_TIMEOUT = 600


class Claims:
    """`sdk` is the subclass of the SDK's client."""

    def __init__(
        self,
        sdk: Any,
        call: Callable[[float], Operations],
        *,
        user: str | None,
        mounts: Sequence[Mount],
        lifetime: Duration,
        idle_timeout: Duration | None,
        token_key: str | None,
    ) -> None:
        token_key = token_key or os.environ.get(TOKEN_KEY_VARIABLE)
        self.token_key = load_key(token_key) if token_key else None
        self.namespace = call(0).namespace
        self._policy = call(0).policy
        self._sdk = sdk
        self._call = call
        self._user = user
        self._mounts = _checked(mounts)
        self._lifetime = whole_seconds(lifetime, "shutdown_after_seconds")
        self._idle_timeout = idle_timeout
        self._id = secrets.token_hex(8)
        self._placement = Placement()
        self._named: set[tuple[str, str]] = set()  # the namespaces and names of the calls with a claim_name
        # The SDK keeps the sandboxes that it tracks. These end by falling asleep.
        self._untracked: WeakSet[Any] = WeakSet()

    async def create(
        self,
        warmpool: str,
        namespace: str | None,
        timeout: float,
        labels: dict[str, str] | None,
        *,
        user: str | None,
        mounts: Sequence[Mount],
        workdir: str | None,
        idle_timeout: Duration | None,
        may_replace: bool,
        shutdown_after_seconds: Duration | None = None,
        claim_name: str | None = None,
        adopt_existing: bool = False,
        **options: Any,
    ) -> Any:
        """Completes the arguments of create_sandbox with those of the client, and returns a sandbox."""
        validate_labels(labels or {})
        if claim_name is not None or adopt_existing:
            validate_claim_name(claim_name or "")
        by_target = {mount.target: mount for mount in (*self._mounts, *_checked(mounts))}
        names = Names(self._policy, self._user if user is None else user)
        lifetime = self._lifetime
        if shutdown_after_seconds is not None:
            lifetime = whole_seconds(shutdown_after_seconds, "shutdown_after_seconds")
        idle_timeout = self._idle_timeout if idle_timeout is None else idle_timeout
        request = Request(
            namespace=namespace or self.namespace,
            user=names.user,
            spec=claim_spec(warmpool, lifetime, **options),
            name=claim_name or "",
            if_exists=IfExists.ADOPT if adopt_existing else IfExists.FAIL,
            labels=dict(labels or {}),
            mounts=[with_object_names(mount, names) for mount in by_target.values()],
            workdir=workdir,
            lifetime=lifetime,
            idle_timeout=None if idle_timeout is None else whole_seconds(idle_timeout, "idle_timeout"),
            ready_timeout=timeout,
            may_replace=may_replace,
            creator=self._id,
        )
        session = await self._run(request.completed(names), timeout, self._check)
        if claim_name:
            self._named.add((request.namespace, claim_name))
        return self._sandbox_for(session)

    async def _run(self, request: Request, timeout: float, check: Check) -> Session:
        return await self._opening(request, timeout).run(check)

    def _opening(self, request: Request, timeout: float) -> Opening:
        return Opening(self._sdk, self._call, self._placement, request, timeout)

    async def _check(self, session: Session) -> None:
        runtime = self.new_runtime(session)
        try:
            await check_root(runtime)
        finally:
            await runtime.close()
        request = session.request
        if not request.new_workspace:
            await session.withdraw_other_secrets(request.ready_timeout)
        if request.idle_timeout:
            await session.allow_waking(request.ready_timeout)

    def new_runtime(self, session: Session) -> Runtime:
        return Runtime(self._sdk, session, self.token_key)

    def _sandbox_for(self, session: Session) -> Any:
        """Like the SDK, it returns the object that it tracks for the same claim, if there is one."""
        session.reopen = self._run
        tracked = self._sdk._active_connection_sandboxes
        key = session.claim.namespace, session.claim.name
        sandbox = tracked.pop(key, None)
        if sandbox and sandbox.is_active and sandbox._session.claim == session.claim:
            sandbox._session = sandbox._runtime.session = session
        else:
            sandbox = self._sdk.sandbox_class(
                self,
                session,
                connection_config=self._sdk.connection_config,
                tracer_config=self._sdk.tracer_config,
                k8s_helper=self._sdk.k8s_helper,
                file_config=self._sdk.file_config,
            )
        if session.request.idle_timeout:
            self._untracked.add(sandbox)
        else:
            tracked[key] = sandbox
            # The SDK ends all other claims by name when the process exits, even if that name is now another caller's.
            if key in self._named or is_claim_of_workspace(key[1]) or not self._is_own(session.lease.object):
                self._sdk._explicit_claims.add(key)
        return sandbox

    def _is_own(self, claim: Json) -> bool:
        """Reports whether this client may end a claim without being asked to."""
        return claim["metadata"].get("labels", {}).get(CREATOR_LABEL) == self._id and not idle_timeout_of(claim)

    async def end_own(self, *, including_named: bool) -> None:
        """Ends the sandboxes whose present claims this client has created, unless they have an idle timeout."""
        for key, sandbox in list(self._sdk._active_connection_sandboxes.items()):
            if key in self._named and not including_named:
                continue
            session: Session = sandbox._session
            try:
                if self._is_own(await session.running_claim(END_TIMEOUT) or session.lease.object):
                    await self.terminate(sandbox, END_TIMEOUT, only_own_workspaces=True)
            except NodeMountsError as error:
                if error.reason not in ("WorkspaceNotFound", "PolicyDenied"):  # the name is another conversation's
                    _log_failure(session.claim.namespace, session.claim.name, error)

    async def close(self) -> None:
        """Closes the connections that the SDK does not know."""
        for sandbox in list(self._untracked):
            await result_of(sandbox.close_connection())

    async def get(
        self, name: str, namespace: str | None, user: str | None, timeout: float, warmpool: str | None = None
    ) -> Any:
        """Returns a sandbox that exists, with the user, the mounts and the idle timeout that it has."""
        namespace = namespace or self.namespace
        session = None
        with unless_not_found():
            session = await self._find(name, namespace, self._user if user is None else user, timeout)
        if session is None or has_expired(session.lease.object):  # the SDK's adapters then create another one
            remedy = "If its sandbox sleeps, call create_sandbox() with the same mounts."
            raise SandboxNotFoundError(f"The SandboxClaim {namespace}/{name} does not exist, or has expired. {remedy}")
        if warmpool not in (None, session.request.spec["warmPoolRef"]["name"]):
            raise invalid_argument("warmpool_name", f"the SandboxClaim {name} is from another pool than {warmpool}")
        if not session.sandbox_name:
            with with_reasons():
                await result_of(self._sdk.k8s_helper.resolve_sandbox_name(name, namespace, timeout))
        await session.attach(timeout)
        if is_claim_of_workspace(name) and not session.entries:  # its name and its labels may be forged
            raise SandboxNotFoundError(f"The SandboxClaim {namespace}/{name} has none of this user's mounts.")
        if self._mounts and not session.entries:  # its creator has died before it could mount
            await session.mount(self._mounts, timeout)
        if session.request.idle_timeout:
            await session.allow_waking(timeout)
        await session.allow_secrets(timeout)  # another kind of client may have mounted them
        await session.confirm(timeout)
        return self._sandbox_for(session)

    async def _find(
        self, name: str, namespace: str, user: str | None, timeout: float, *, of_any_user: bool = False
    ) -> Session:
        """Raises PolicyDenied if the claim is another user's. The default user is that of its mounts."""
        api = self._call(timeout).api
        claim = await api.get(CLAIMS, namespace, name)
        bindings = await bindings_of(api, claim)
        if user is None:
            user = min(_users_of(bindings), default=None)
        if not of_any_user:
            check_user(claim, bindings, self._policy, user)
        return Session(self._call, claim, Request.like(claim, user, self._lifetime, self._id))

    async def terminate(self, sandbox: Any, timeout: float, *, only_own_workspaces: bool = False) -> None:
        """The SDK's method deletes the claim by its name, which may have become another sandbox's."""
        session: Session = sandbox._session
        if sandbox.claim_name:
            await session.delete_claim(timeout, only_own_workspaces=only_own_workspaces)
            self._sdk._untrack(self._sdk._active_connection_sandboxes, sandbox)
            key = session.claim.namespace, session.claim.name
            if key not in self._sdk._active_connection_sandboxes:
                self._named.discard(key)
                self._sdk._explicit_claims.discard(key)
            sandbox.claim_name = None
        await result_of(sandbox.close_connection())
        await session.finish(timeout)

    async def names(self, namespace: str | None, labels: str | None, user: str | None) -> list[str]:
        claims = await self._call(RETRY_TIMEOUT).users.claims(self._user if user is None else user, namespace, labels)
        return [claim["metadata"]["name"] for claim in claims]

    async def delete(self, name: str, namespace: str | None, user: str | None) -> bool:
        namespace = namespace or self.namespace
        try:
            if await self._delete(name, namespace, user):
                return True
        except NodeMountsError as error:
            _log_failure(namespace, name, error)
            return False
        remedy = "Check the name and namespace=. A sandbox that sleeps has no claim, and keeps its workspaces."
        warn_nothing_deleted(f"the SandboxClaim {namespace}/{name} does not exist", remedy)
        return False

    async def _delete(self, name: str, namespace: str, user: str | None) -> bool:
        """Returns False if there is no such sandbox."""
        tracked = self._sdk._active_connection_sandboxes.get((namespace, name))
        if tracked and user in (None, tracked._session.user):
            session: Session = tracked._session
            exists = session.can_wake or await session.lease.read(self._call(END_TIMEOUT).api) is not None
            await self.terminate(tracked, END_TIMEOUT)
            if exists:
                return True
            user = session.user  # a later claim of that name may be another user's
        user = self._user if user is None else user
        with unless_not_found():
            session = await self._find(name, namespace, user, END_TIMEOUT, of_any_user=user is None)
            await session.delete_claim(END_TIMEOUT)
            await session.finish(END_TIMEOUT)
            return True
        return False

    def rewind(self, runtime: Runtime, stop_processes: bool, timeout: float) -> Rewind:
        return Rewind(runtime, self._call, stop_processes, timeout)

    async def fork(self, sandbox: Any, checkpoint: Checkpoint | int | None, count: int | None, timeout: float) -> Any:
        if count is not None and (type(count) is not int or count < 1):
            raise invalid_argument("count", "the count must be a positive integer")
        deadline = deadline_after(timeout)
        origin: Session = sandbox._session
        async with origin.in_use():
            mounts = await origin.forked_mounts(checkpoint, timeout)
        request = replace(origin.request, mounts=mounts, workdir=origin.workdir(), lifetime=self._lifetime)
        forks = await self.open_forks(origin, request, count or 1, deadline)
        return forks[0] if count is None else forks

    async def open_forks(self, origin: Session, request: Request, count: int, deadline: float) -> list[Any]:
        """Requests all claims and mounts before it waits, so that the forks start concurrently."""
        request = replace(request, name="", if_exists=IfExists.FAIL, new_workspace=None, labels={})
        openings = [self._opening(request.completed(origin.names), deadline - time.monotonic()) for _ in range(count)]
        try:
            begun = [(opening, await opening.begin()) for opening in openings]
            sessions = [await opening.run(self._check, session) for opening, session in begun]
        except BaseException as error:
            for opening in openings:
                await opening.release(error)
            raise
        return [self._sandbox_for(session) for session in sessions]


def _log_failure(namespace: str, name: str, error: NodeMountsError) -> None:
    logging.getLogger("node_mounts").error("Failed to end the sandbox %s/%s: %s", namespace, name, error)


def _checked(mounts: Sequence[Mount]) -> tuple[Mount, ...]:
    if not isinstance(mounts, Sequence):
        raise invalid_argument("mounts", f"the mounts must be a list, not {type(mounts).__name__}")
    if mounts:
        check_mounts(mounts)
    return tuple(mounts)


def _users_of(bindings: Sequence[Binding]) -> set[str]:
    return {binding.object["spec"]["user"] for binding in bindings if "user" in binding.object["spec"]}
