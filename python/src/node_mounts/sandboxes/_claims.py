"""Creates, finds and ends the sandboxes of one client."""

import logging
import os
import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Any
from weakref import WeakSet

from k8s_agent_sandbox.claim_adoption import validate_claim_name
from k8s_agent_sandbox.exceptions import SandboxNotFoundError
from k8s_agent_sandbox.pod_metadata import validate_labels

from .._api import BINDINGS, NOT_ASLEEP, RETRY_TIMEOUT
from .._errors import NodeMountsError, invalid_argument, warn_nothing_deleted
from .._input import Duration, deadline_after, whole_seconds
from .._mounts import Mount, check_mounts, with_object_names
from .._object_names import Names, is_claim_of_workspace
from .._operations import Operations
from .._scope import find_access
from .._types import Checkpoint
from .._workspaces import owner_fields
from ._pause import pause
from ._record import CREATOR_ANNOTATION, STARTER_ANNOTATION, Record
from ._request import IfAwake, Request, pod_options
from ._rewind import Rewind
from ._root import check_root
from ._runtime import Runtime
from ._sdk import result_of
from ._session import Session
from ._start import Start, until_started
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
        keep_home: bool | None,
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
        self._keep_home = keep_home
        self._id = secrets.token_hex(8)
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
        keep_home: bool | None,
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
        trace = self._sdk.tracing_manager and self._sdk.tracing_manager.get_trace_context_json()
        request = Request(
            namespace=namespace or self.namespace,
            user=names.user,
            pod=pod_options(warmpool, keep_home=self._keep_home if keep_home is None else keep_home, **options),
            name=claim_name or "",
            if_awake=IfAwake.ADD if adopt_existing else IfAwake.FAIL,
            labels=dict(labels or {}),
            annotations={"opentelemetry.io/trace-context": trace} if trace else {},
            mounts=[with_object_names(mount, names) for mount in by_target.values()],
            workdir=workdir,
            lifetime=lifetime,
            idle_timeout=None if idle_timeout is None else whole_seconds(idle_timeout, "idle_timeout"),
            ready_timeout=timeout,
            may_replace=may_replace,
        )
        [session] = await self._start([request.completed(names)], timeout)
        if claim_name:
            self._named.add((request.namespace, claim_name))
        return self._sandbox_for(session)

    async def _start(self, requests: Sequence[Request], timeout: float) -> list[Session]:
        """Writes all requests before it waits, so that the sandboxes start concurrently. If one fails, all do."""
        starts = [Start(self._call(timeout), request, self._id, self._find_used) for request in requests]
        sessions: list[Session] = []
        are_running = False
        try:
            for start in starts:
                await start.write()
            for start, request in zip(starts, requests, strict=True):
                sessions.append(Session(self._call, await start.run(), request, start.access, self._id))
            are_running = True
            for session in sessions:
                async with aclosing(self.new_runtime(session)) as runtime:
                    await check_root(runtime)
        except BaseException as error:
            for start in starts:
                await start.withdraw(error, is_unusable=are_running)
            raise
        return sessions

    async def _find_used(self, record: Record, targets: Sequence[str]) -> str | None:
        """Returns one of these mounts that a process may use. A command in the workdir can open any at any time."""
        session = await self._session_for(record, None, RETRY_TIMEOUT)
        async with aclosing(self.new_runtime(session)) as runtime:
            for directory in (*targets, session.workdir() or ""):
                async with pause(runtime, directory, False, RETRY_TIMEOUT) as (_, running):
                    if running:
                        return directory if directory in targets else targets[0]
        return None

    def new_runtime(self, session: Session) -> Runtime:
        return Runtime(self._sdk, session, self.token_key)

    def _sandbox_for(self, session: Session) -> Any:
        """Like the SDK, it returns the object that it tracks for the same sandbox, if there is one."""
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
            if key in self._named or is_claim_of_workspace(key[1]) or not self._has(session.record, CREATOR_ANNOTATION):
                self._sdk._explicit_claims.add(key)
        return sandbox

    def _has(self, record: Record, annotation: str) -> bool:
        """Reports whether an annotation names a call of this client."""
        return record.annotations.get(annotation, "").startswith(self._id)

    async def end_own(self, *, including_named: bool) -> None:
        """Ends the Pods that this client has asked for, unless their sandboxes have an idle timeout."""
        for key, sandbox in list(self._sdk._active_connection_sandboxes.items()):
            if key in self._named and not including_named:
                continue
            try:
                record = await sandbox._session.find(END_TIMEOUT) or sandbox._session.record
                if "idleTimeoutSeconds" in record.spec or not self._has(record, STARTER_ANNOTATION):
                    continue
                if self._has(record, CREATOR_ANNOTATION) or "cannotSleep" in record.state:
                    await self.terminate(sandbox, END_TIMEOUT, "PurgeCreated")
                elif not await sandbox._session.is_suspended(END_TIMEOUT):  # its creator may wake it again
                    await sandbox._session.suspend(END_TIMEOUT)
            except NodeMountsError as error:
                _log_failure(key[0], key[1], error)

    async def close(self) -> None:
        """Closes the connections that the SDK does not know."""
        for sandbox in list(self._untracked):
            await result_of(sandbox.close_connection())

    async def get(
        self, name: str, namespace: str | None, user: str | None, timeout: float, warmpool: str | None = None
    ) -> Any:
        """Returns a sandbox that exists, with the user, the mounts and the idle timeout that it has."""
        call, namespace = self._call(timeout), namespace or self.namespace
        record = await Record.find(call.api, namespace, name)
        if record and record.phase == "Starting":
            record = await until_started(call, record)
        if not (record and record.spec) or record.phase == "Ending":  # the SDK's adapters then create another one
            raise SandboxNotFoundError(f"The sandbox {namespace}/{name} does not exist, or has ended.")
        if warmpool not in (None, record.spec["pool"]):
            raise invalid_argument("warmpool_name", f"the sandbox {name} is from another pool than {warmpool}")
        return self._sandbox_for(await self._session_for(record, self._user if user is None else user, timeout))

    async def _session_for(self, record: Record, user: str | None, timeout: float) -> Session:
        """Raises PolicyDenied if the sandbox is another user's. The default user is its own."""
        user = Names.of(record.object["spec"]).user if user is None else user
        access = await find_access(self._call(timeout).api, self._policy, user)
        record.check_owner(access)
        request = Request(namespace=record.claim.namespace, user=user, pod={}, lifetime=self._lifetime)
        return Session(self._call, record, request, access, self._id)

    async def terminate(self, sandbox: Any, timeout: float, purge: str = "PurgeTemporary") -> bool:
        """Reports whether the sandbox has still existed. The SDK's method would delete only a claim, by its name."""
        session: Session = sandbox._session
        record = await session.request_end(purge, timeout)
        if sandbox.claim_name:
            self._sdk._untrack(self._sdk._active_connection_sandboxes, sandbox)
            key = session.claim.namespace, session.claim.name
            if key not in self._sdk._active_connection_sandboxes:
                self._named.discard(key)
                self._sdk._explicit_claims.discard(key)
            sandbox.claim_name = None
        await result_of(sandbox.close_connection())
        await session.until_ended(record, timeout)
        return record is not None

    async def find(self, namespace: str | None, labels: str | None, user: str | None, asleep: bool) -> list[Record]:
        """Returns this policy's sandboxes that match a label selector and belong to the user, if there is one."""
        user = self._user if user is None else user
        selector = ",".join(filter(None, (labels, None if asleep else NOT_ASLEEP)))
        api, fields = self._call(RETRY_TIMEOUT).api, owner_fields(user, None)
        records = map(Record, await api.select(BINDINGS, namespace or self.namespace, fields, selector))
        alive = [r for r in records if r.is_awake or (asleep and r.phase != "Ending" and r.state.get("hasRun"))]
        owners = [(r, Names.of(r.object["spec"])) for r in alive if r.is_sandbox]
        return [r for r, owner in owners if owner.policy == self._policy and user in (None, owner.user)]

    async def delete_selected(self, labels: str, namespace: str | None, user: str | None, timeout: float) -> list[str]:
        if not isinstance(labels, str) or not labels.strip():  # an unset variable must not select all sandboxes
            raise invalid_argument("label_selector", "the selector is empty", remedy='Pass one such as "run=7".')
        deadline = deadline_after(timeout)
        found = await self.find(namespace, labels, user, True)
        sessions = [await self._session_for(record, None, timeout) for record in found]
        ending = [await session.request_end("PurgeTemporary", timeout) for session in sessions]
        for session, record in zip(sessions, ending, strict=True):
            await session.until_ended(record, deadline - time.monotonic())
        return [record.name for record in found]

    async def delete(self, name: str, namespace: str | None, user: str | None) -> bool:
        namespace = namespace or self.namespace
        try:
            if await self._delete(name, namespace, user):
                return True
        except NodeMountsError as error:
            _log_failure(namespace, name, error)
            return False
        warn_nothing_deleted(f"the sandbox {namespace}/{name} does not exist", "Check the name and namespace=.")
        return False

    async def _delete(self, name: str, namespace: str, user: str | None) -> bool:
        """Returns False if there is no such sandbox."""
        tracked = self._sdk._active_connection_sandboxes.get((namespace, name))
        if tracked and user in (None, tracked._session.user):
            if await self.terminate(tracked, END_TIMEOUT):
                return True
            user = tracked._session.user  # a later sandbox of that name may be another user's
        record = await Record.find(self._call(END_TIMEOUT).api, namespace, name)
        if not (record and record.spec):
            return False
        session = await self._session_for(record, self._user if user is None else user, END_TIMEOUT)
        await session.until_ended(await session.request_end("PurgeTemporary", END_TIMEOUT), END_TIMEOUT)
        return True

    def rewind(self, runtime: Runtime, stop_processes: bool, timeout: float) -> Rewind:
        return Rewind(runtime, self._call, stop_processes, timeout)

    async def fork(self, sandbox: Any, checkpoint: Checkpoint | int | None, count: int | None, timeout: float) -> Any:
        if count is not None and (type(count) is not int or count < 1):
            raise invalid_argument("count", "the count must be a positive integer")
        deadline = deadline_after(timeout)
        origin: Session = sandbox._session
        async with origin.in_use():
            request = replace(await origin.fork(checkpoint, timeout), lifetime=self._lifetime)
        forks = await self.open_forks(origin, request, count or 1, deadline)
        return forks[0] if count is None else forks

    async def open_forks(self, origin: Session, request: Request, count: int, deadline: float) -> list[Any]:
        requests = [request.completed(origin.names) for _ in range(count)]
        return [self._sandbox_for(session) for session in await self._start(requests, deadline - time.monotonic())]


def _log_failure(namespace: str, name: str, error: NodeMountsError) -> None:
    logging.getLogger("node_mounts").error("Failed to end the sandbox %s/%s: %s", namespace, name, error)


def _checked(mounts: Sequence[Mount]) -> tuple[Mount, ...]:
    if not isinstance(mounts, Sequence):
        raise invalid_argument("mounts", f"the mounts must be a list, not {type(mounts).__name__}")
    if mounts:
        check_mounts(mounts)
    return tuple(mounts)
