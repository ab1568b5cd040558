"""Runs commands in sandboxd, through `node-mounts-sandbox runtime run`. internal/sandbox has the other side."""

import asyncio
import json
import secrets
import shlex
import threading
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, TypeVar

import grpc
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
from k8s_agent_sandbox.exceptions import SandboxNotReadyError, SandboxPortForwardError
from k8s_agent_sandbox.models import ExecutionResult
from pydantic import SecretStr

from .._api import RETRY_INTERVAL, SANDBOXES
from .._errors import ApiError, NodeMountsError, api_error, invalid_argument, mount_error, timeout_error
from .._input import Duration, deadline_after, to_seconds
from .._reasons import Reason
from .._types import Claim, Json
from .._workspaces import warn_of_problems
from ._failures import (
    check_exit,
    command_timeout_error,
    has_lost_container,
    interruption,
    is_closed_locally,
    raise_if_lost,
    raise_if_pod_fails,
    warn_if_killed,
    with_reasons,
)
from ._file_errors import check_length, permission_error, with_file_errors
from ._paths import FILES_ENDPOINT, OPERATION_VARIABLE, FilesCall, check_path
from ._process_input import communicate
from ._report import REPORT_MARGIN, apply_report, monitor_environment
from ._request import warn_of_lost_copies
from ._script import command_variables
from ._sdk import ports_of, result_of
from ._session import Session
from ._token import token_of

# `runtime start` sets this to its own path.
PROGRAM_VARIABLE = "NODE_MOUNTS_SANDBOX"
# How long a call for files waits for a Pod or a mount that is on its way.
PREPARE_TIMEOUT = 60
# The first retry of a command is quick, because under gVisor a container enters its root just after the mount is ready.
FIRST_RETRY_INTERVAL = 0.02
# How often a reader of a process's output checks that its container still runs, in seconds.
LOSS_CHECK_INTERVAL = 10
# How long one attempt waits in the sandbox for the end of a rewind. That time counts against REPORT_MARGIN.
MAX_PAUSE_WAIT = 2
# The exit status of node-mounts-sandbox for an argument that it refuses.
USAGE_ERROR = 2

Environment = dict[str, str] | None
T = TypeVar("T")


def command_flags(cwd: str | None, run_as: str | int | None) -> list[str]:
    """Returns the flags of `runtime run` for these arguments of a command."""
    return [f"--chdir={cwd or ''}"] + ([] if run_as is None else [f"--run-as={run_as}"])


def launcher_error(reason: Reason, stderr: str, target: str | None = None) -> NodeMountsError:
    message, hint = split_error(stderr)
    error = mount_error(reason, message, target)
    error.remedy = hint or error.remedy
    return error


def split_error(stderr: str) -> tuple[str, str]:
    """Returns the message and the hint that node-mounts-sandbox has printed."""
    message, _, hint = stderr.strip().removeprefix("error: ").partition("\nhint: ")
    return message, hint


class _NotStartedError(Exception):
    """The command is known not to have run, so it can be sent again. `reason` applies if that never succeeds."""

    def __init__(self, message: str, reason: Reason = "RuntimeUnreachable") -> None:
        super().__init__(message)
        self.reason = reason


class Runtime:
    """The connection to a sandbox's current Pod. `sdk` is the subclass of the SDK's client.

    It does not refer to the caller's sandbox object, which is therefore freed as soon as the caller drops it.
    """

    def __init__(self, sdk: Any, session: Session, token_key: RSAPrivateKey | None) -> None:
        self._sdk = sdk
        self.session = session
        self._token_key = token_key
        self._lock = threading.Lock()  # guards the replacement of the next four
        self.connector = self._new_connector(session.sandbox_name, sdk.connection_config)
        self._token: str | None = None
        self._pod: Json = {}  # whose token the connector has
        self._claim: Claim | None = None  # of that Pod
        self._is_connected = False  # whether that Pod is assumed to be there
        self._is_closed = False

    async def close(self) -> None:
        self._is_closed = True
        await result_of(self.connector.close())

    aclose = close

    async def resume(self, timeout: float) -> None:
        self._check_usable()
        await self.session.resume(timeout)
        await self.prepare(timeout)

    async def run(
        self,
        command: str,
        timeout: Duration,
        command_timeout: Duration | None,
        env: Environment,
        flags: Sequence[str],
        stdin: bytes | None = None,
    ) -> ExecutionResult:
        """Runs a command at most once. It first waits for a Pod that is being replaced, or a mount during a rewind."""
        limit = to_seconds(command_timeout or timeout)
        variables = command_variables(command, env or {})
        try:
            result = await self.until_started(lambda: self._try(variables, limit, flags, stdin), to_seconds(timeout))
        except NodeMountsError as error:
            await self.session.name_takeover(error)
            raise
        if not result.timed_out:
            return result
        if not command_timeout:
            raise command_timeout_error(limit, result.stdout, result.stderr)
        separator = "\n" if result.stderr and not result.stderr.endswith("\n") else ""
        result.stderr += f"{separator}Command timed out after {limit:g} seconds"  # as in the SDK
        return result

    async def until_started(self, attempt: Callable[[], Awaitable[T]], timeout: float) -> T:
        """Repeats an attempt to start a process through `connector`, for as long as it is known not to have run."""
        self._check_usable()
        await self.session.wake()  # it has its own timeout
        deadline = deadline_after(timeout)
        interval = FIRST_RETRY_INTERVAL
        while True:
            try:
                async with self.session.awake():
                    return await self._send(attempt, timeout)
            except _NotStartedError as cause:
                self._is_connected = False
                await self._raise_if_futile(cause, deadline)
            await self.session.transport.sleep(interval)
            interval = min(2 * interval, RETRY_INTERVAL)

    async def run_tool(self, arguments: Sequence[str], timeout: float) -> ExecutionResult:
        """Runs a command of node-mounts-sandbox as the Pod's user."""
        command = f'exec "${PROGRAM_VARIABLE}" {shlex.join(arguments)}'
        return await self.run(command, timeout, None, None, ["--as-pod-user"])

    async def prepare(
        self, timeout: float = PREPARE_TIMEOUT, flags: Sequence[str] = (), env: Environment = None
    ) -> str:
        """Confines sandboxd's files to the workdir, which any command does. Returns the output that `flags` ask for."""
        result = await self.run("", timeout, None, env, flags)
        if flags and result.exit_code == USAGE_ERROR:
            message, hint = split_error(result.stderr)
            raise invalid_argument("path", message, remedy=hint)
        if result.exit_code != 0:
            raise launcher_error("WorkdirUnusable", result.stderr)
        return result.stdout

    async def send_request(self, method: str, endpoint: str, *args: Any, **options: Any) -> Any:
        """Sends a request to sandboxd's REST API. Its paths and the owner of its files are those of a command."""
        if options.get("timeout") is not None:
            options["timeout"] = to_seconds(options["timeout"])
        if not endpoint.startswith(FILES_ENDPOINT):
            await self.prepare()
            return await self._request(method, endpoint, *args, **options)
        call = FilesCall(method, endpoint)
        plan = await self._plan(call.paths, call.follows_symlink, call.operation)
        with with_file_errors(call.paths):
            response = await self._request(
                method, call.endpoint_with(plan["paths"], plan.get("mode")), *args, **options
            )
        if call.creates_files and "chown" in plan:
            result = await self.run_tool(["runtime", "chown", "--", *plan["chown"]], PREPARE_TIMEOUT)
            if result.exit_code != 0:
                raise launcher_error("WorkdirUnusable", result.stderr)
        return response

    async def _request(self, method: str, endpoint: str, *args: Any, **options: Any) -> Any:
        async with self.session.in_use():
            with with_reasons():
                return await result_of(self.connector.send_request(method, endpoint, *args, **options))

    async def resolve(self, path: str) -> str:
        """Returns the path by which sandboxd finds what this path means to a command."""
        return str((await self._plan([path], True, "stat"))["paths"][0])

    async def _plan(self, paths: Sequence[str], follows_symlink: bool, operation: str) -> Json:
        """Prepares for a call for files, and returns a filesPlan of internal/sandbox."""
        for path in paths:
            check_path(path)
            check_length(path)
        flags = [f"--no-follow={not follows_symlink}", *(f"--resolve={path}" for path in paths)]
        plan: Json = json.loads(await self.prepare(flags=flags, env={OPERATION_VARIABLE: operation}))
        if "denied" in plan:
            raise permission_error(paths[plan["paths"].index(plan["denied"])])
        return plan

    async def start(self, command: str, timeout: float, env: Environment, flags: Sequence[str], **options: Any) -> Any:
        variables = command_variables(command, env or {})
        await self.prepare(timeout)
        script = self._script(variables, flags, "not started")
        return await result_of(self._executor().start(script, timeout, env=variables, **options))

    def _check_usable(self) -> None:
        if self._is_closed:
            raise SandboxNotReadyError("The sandbox has been terminated, or its connection closed.")
        if not self.connector.is_sandboxd():
            raise mount_error("RuntimeUnsupported", "the connection_config is for another runtime than sandboxd")

    async def _send(self, attempt: Callable[[], Awaitable[T]], timeout: float) -> T:
        if not self._is_connected or self._claim != self.session.claim:
            await self._connect(timeout)
        # Meanwhile, another caller may connect to the next container, which closes this connector.
        pod, connector = self._pod, self.connector
        try:
            return await attempt()
        except (SandboxNotReadyError, SandboxPortForwardError) as error:
            if "pods/portforward" in str(error):
                remedy = "Give the account the right pods/portforward, or run the client in a Pod."
                raise api_error("Forbidden", str(error), remedy) from error
            raise _NotStartedError(str(error)) from error
        except (RuntimeError, asyncio.CancelledError) as error:
            if connector is not self.connector and is_closed_locally(error):
                raise await interruption(self.session, pod["metadata"]["uid"]) from error
            if isinstance(error, RuntimeError):
                await self._raise_if_known(error, pod, timeout)
            await self.raise_if_interrupted(error, pod)
            raise

    async def _try(
        self, variables: dict[str, str], limit: float, flags: Sequence[str], stdin: bytes | None
    ) -> ExecutionResult:
        """The sandbox ends the command at the limit. gRPC's deadline, at which all output is lost, comes later."""
        marker = secrets.token_hex(8)  # the command does not get it, so its output cannot pass for a refusal
        wait = min(limit / 2, MAX_PAUSE_WAIT)
        script = self._script(variables, [*flags, "--truncate", f"--wait={wait:f}s"], marker)
        env = variables | monitor_environment(self.session.entries, limit)
        pod = self._pod
        deadline = limit + REPORT_MARGIN
        if stdin is None:
            result: ExecutionResult = await result_of(self._executor().run(script, deadline, deadline, env=env))
        else:  # only a process that streams its output has an input
            handle = await result_of(self._executor().start(script, deadline, env=env))
            result = await communicate(handle, stdin, deadline, self.session.transport.repeat)
        if result.timed_out:
            self._is_connected = False
            await raise_if_lost(self.session, pod, deadline)
            return result.model_copy(update={"stderr": ""})
        result = apply_report(result, marker, self.session.claim.name, self.session.entries)
        if result.stderr == f"{marker}\n":
            raise mount_error("RuntimeUnsupported", "node-mounts-sandbox has not started this sandboxd")
        if refusal := result.stderr.partition(f"error: {marker}: ")[2]:
            raise _NotStartedError(refusal.strip(), "NotMounted")
        await check_exit(self.session, pod["metadata"]["uid"], result.exit_code)
        warn_if_killed(self.session, result.exit_code)
        return result

    async def _raise_if_known(self, error: RuntimeError, pod: Json, timeout: float) -> None:
        """Raises _NotStartedError, or an error with a reason, in place of the SDK's for a command in this Pod."""
        self._is_connected = False
        if not isinstance(cause := error.__cause__, grpc.RpcError):
            return
        code, details = cause.code(), cause.details() or ""
        if code == grpc.StatusCode.UNAUTHENTICATED:
            # The Pod was replaced, or its init container has run again. Its status will soon contain the new token.
            raise _NotStartedError("sandboxd refuses the token in its Pod's status", "TokenRefused") from error
        if code == grpc.StatusCode.PERMISSION_DENIED:
            raise mount_error("WorkdirUnusable", f"sandboxd cannot start a shell in the workdir: {details}") from error
        if code == grpc.StatusCode.DEADLINE_EXCEEDED:
            await raise_if_lost(self.session, pod, timeout)
            raise command_timeout_error(timeout) from error
        lacks_workdir = code == grpc.StatusCode.NOT_FOUND
        # gRPC has the same code for a connection that breaks while the command runs.
        never_connected = code == grpc.StatusCode.UNAVAILABLE and details.startswith("failed to connect")
        if lacks_workdir:  # as during a rewind
            raise _NotStartedError(details, "WorkdirUnusable") from error
        if never_connected:
            raise _NotStartedError(details) from error

    def monitor_container(self) -> "ContainerMonitor":
        """Returns a monitor for the process that `start` has just started."""
        return ContainerMonitor(self, self._pod)

    def mark_disconnected(self) -> None:
        """Makes the next command look up the sandbox's Pod and its token again."""
        self._is_connected = False

    async def raise_if_interrupted(self, error: RuntimeError | asyncio.CancelledError, pod: Json) -> None:
        """Replaces the SDK's error for a connection that has broken or was closed while a command ran in this Pod."""
        if self._is_closed and is_closed_locally(error):
            message = "this program has terminated the sandbox, or closed its connection, during a command"
            raise mount_error("CommandInterrupted", message) from error
        cause = error.__cause__
        if isinstance(cause, grpc.RpcError) and cause.code() == grpc.StatusCode.UNAVAILABLE:
            self._is_connected = False
            raise await interruption(self.session, pod["metadata"]["uid"]) from error

    async def _raise_if_futile(self, cause: _NotStartedError, deadline: float) -> None:
        """Raises the reason of a mount that has failed or, after the deadline, of what the command waits for."""
        record = await self.session.load(deadline - time.monotonic())
        self.session.check_required()
        for status in record.with_state("Failed"):
            if status["target"] in self.session.needed_targets() and not record.is_in_place(status["target"]):
                raise mount_error(status["reason"], status.get("message", ""), status["target"]) from cause
        if cause.reason == "RuntimeUnreachable":
            await raise_if_pod_fails(self.session, deadline)
        if time.monotonic() < deadline:
            return
        for status in record.with_state("Pending"):
            raise timeout_error(status["reason"], status.get("message", str(cause)), status["target"]) from cause
        raise timeout_error(cause.reason, str(cause)) from cause

    async def _connect(self, timeout: float) -> None:
        """Gives the connector the token of the claim's Pod, which an eviction or a wake can replace."""
        claim = self.session.claim
        pod = await self.session.read_pod(timeout)
        if not pod:
            raise _NotStartedError("the sandbox has no Pod")
        pod_uid = pod["metadata"]["uid"]
        token = token_of(pod, self._token_key)
        with self._lock:
            previous_connector, previous_uid = self.connector, self._pod.get("metadata", {}).get("uid")
            has_changed = pod_uid != previous_uid or token != self._token
            if has_changed:
                self.connector = self._connector_with(token, pod)
            self._pod, self._token = pod, token
            has_woken, self._claim = self._claim != claim, claim
        self._is_connected = True
        if has_changed:
            await result_of(previous_connector.close())
        if previous_uid not in (None, pod_uid) and not has_woken:  # a wake reports its own losses
            await self._warn_of_losses(timeout)

    def _connector_with(self, token: str | None, pod: Json) -> Any:
        config = self._sdk.connection_config.model_copy(update=ports_of(pod))
        if token:
            config = config.model_copy(update={"auth_token": SecretStr(token)})
        owners = pod["metadata"]["ownerReferences"]
        return self._new_connector(next(owner["name"] for owner in owners if owner["kind"] == SANDBOXES.kind), config)

    def _new_connector(self, sandbox_name: str, config: Any) -> Any:
        claim, sdk = self.session.claim, self._sdk
        return sdk._plain_class(claim.name, sandbox_name, claim.namespace, config, k8s_helper=sdk.k8s_helper).connector

    async def _warn_of_losses(self, timeout: float) -> None:
        warn_of_problems((await self.session.load(timeout)).object)
        warn_of_lost_copies(self.session.entries)

    def _executor(self) -> Any:
        return self._sdk._executor_class(self.connector, self._sdk.tracer, self._sdk.tracer_config.trace_service_name)

    def _script(self, variables: dict[str, str], flags: Sequence[str], marker: str) -> str:
        """Returns the script for sandboxd's shell, which prints `marker` if it refuses to run."""
        arguments = [f"--marker={marker}", f"--workdir={self.session.workdir() or ''}", *flags]
        arguments += [f"--keep={variable}" for variable in variables]
        arguments += sorted(self.session.needed_targets())
        check = f'test -n "${PROGRAM_VARIABLE}" || {{ echo {marker} >&2; exit 1; }}'
        run = f'exec "${PROGRAM_VARIABLE}" runtime run {shlex.join(arguments)}'
        return f"{check}; {run}"


class ContainerMonitor:
    """Detects the loss of the container of a process that has just started.

    A lost node closes no connection, and neither does gVisor when it is killed for lack of memory. The stream of a
    process has no timeout, so its reader would wait forever.
    """

    def __init__(self, runtime: Runtime, pod: Json) -> None:
        self._runtime = runtime
        self._pod = pod
        self._started = datetime.now(UTC)
        self._is_lost = False

    def on_loss(self, close: Callable[[], Any]) -> Callable[[], object]:
        """Calls `close` in the background once the container is lost. Call the result to stop checking."""

        async def close_if_lost() -> bool:
            if await self._check():
                await result_of(close())
            return not self._is_lost

        return self._runtime.session.transport.repeat(LOSS_CHECK_INTERVAL, close_if_lost)

    async def check_exit(self, exit_code: int | None) -> None:
        """Raises CommandInterrupted if the end of its Pod has ended the process."""
        await check_exit(self._runtime.session, self._pod["metadata"]["uid"], exit_code)

    async def raise_if_interrupted(self, error: RuntimeError | asyncio.CancelledError) -> None:
        """Replaces the SDK's error if the process has lost its connection or its container."""
        await self._runtime.raise_if_interrupted(error, self._pod)
        await self.raise_if_lost()

    async def send(self, call: Awaitable[None]) -> None:
        """Awaits a call for the process, and names the cause if the process has lost its container."""
        try:
            await call
        except (RuntimeError, TimeoutError) as error:
            if isinstance(error, RuntimeError):
                await self._runtime.raise_if_interrupted(error, self._pod)
            await self.raise_if_lost()
            raise

    async def raise_if_lost(self) -> None:
        if self._is_lost or await self._check():
            self._runtime.mark_disconnected()
            age = (datetime.now(UTC) - self._started).total_seconds()
            raise await interruption(self._runtime.session, self._pod["metadata"]["uid"], age)

    async def _check(self) -> bool:
        with suppress(ApiError):  # an outage of the API server must not end the process
            pod = await self._runtime.session.read_pod(0)
            self._is_lost = has_lost_container(pod, self._pod, self._started)
        return self._is_lost
