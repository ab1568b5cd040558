import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any, overload

from k8s_agent_sandbox.async_connector import AsyncSandboxConnector
from k8s_agent_sandbox.async_sandbox import AsyncSandbox as SdkSandbox
from k8s_agent_sandbox.async_sandbox_client import AsyncSandboxClient as SdkClient
from k8s_agent_sandbox.commands.async_command_executor import AsyncCommandExecutor
from k8s_agent_sandbox.models import ExecutionResult, PtySize, SandboxConnectionConfig

from .._mounts import Mount
from .._types import Checkpoint, Diff, Loss, Output, PatchSummary, Progress, Rewound
from .._workspaces import log_progress
from ..aio import AsyncClient
from ._claims import DEFAULT_LIFETIME, END_TIMEOUT, Claims
from ._root import check_root
from ._runtime import Environment, Runtime, command_flags
from ._sdk import default_connection
from ._session import Session


class _Connector:
    """Like that of _sync."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    def __getattr__(self, name: str) -> Any:
        return getattr(self._runtime.connector, name)

    async def connect(self) -> Any:
        await self._runtime.prepare()
        return await self._runtime.connector.connect()

    async def send_request(self, method: str, endpoint: str, *args: Any, **options: Any) -> Any:
        return await self._runtime.send_request(method, endpoint, *args, **options)


class _Commands(AsyncCommandExecutor):
    def __init__(self, sandbox: "AsyncSandbox", runtime: Runtime) -> None:
        super().__init__(sandbox.connector, sandbox.tracer, sandbox.trace_service_name)
        self._runtime = runtime

    async def run(
        self,
        command: str,
        timeout: int = 60,
        command_timeout: float | None = None,
        *,
        env: Environment = None,
        cwd: str | None = None,
        run_as: str | int | None = None,
    ) -> ExecutionResult:
        return await self._runtime.run(command, timeout, command_timeout, env, command_flags(cwd, run_as))

    async def start(
        self,
        command: str,
        timeout: float = 60,
        *,
        env: Environment = None,
        cwd: str | None = None,
        run_as: str | int | None = None,
        pty: PtySize | None = None,
    ) -> Any:
        return await self._runtime.start(command, timeout, env, command_flags(cwd, run_as), pty=pty)


class AsyncSandbox(SdkSandbox):
    """Like `Sandbox`, which documents the methods."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._runtime = Runtime(self, AsyncSandboxConnector, AsyncCommandExecutor)
        self._is_bound = False
        connector: Any = _Connector(self._runtime)
        for part in (self, self.files, self.watcher):
            assert part is not None
            part.connector = connector

    def _bind(self, claims: Claims, session: Session) -> None:
        self._claims = claims
        self._session = self._runtime.session = session
        self._runtime.token_key = claims.token_key
        self._is_bound = True

    @property
    def commands(self) -> _Commands:
        return _Commands(self, self._runtime)

    @property
    def workspaces(self) -> Mapping[str, str]:
        return self._session.workspaces()

    @property
    def changes_lost(self) -> Mapping[str, Loss]:
        return self._session.changes_lost

    async def mount(self, *mounts: Mount, timeout: float = 120) -> None:
        await self._session.mount(mounts, timeout)
        await check_root(self._runtime)

    async def unmount(self, *targets: str, timeout: float = 120) -> None:
        await self._session.unmount(targets, timeout)

    async def checkpoint(
        self, note: str | None = None, *, target: str | None = None, timeout: float = 600
    ) -> Checkpoint:
        return await self._session.checkpoint(note, target, timeout)

    async def checkpoints(self, *, target: str | None = None, timeout: float = 120) -> list[Checkpoint]:
        return await self._session.checkpoints(target, timeout)

    async def rewind(
        self,
        checkpoint: Checkpoint | int,
        *,
        target: str | None = None,
        stop_processes: bool = False,
        timeout: float = 600,
    ) -> Rewound:
        rewind = self._claims.rewind(self._runtime, stop_processes, timeout)
        return await rewind.to_checkpoint(checkpoint, target)

    @overload
    async def fork(self, checkpoint: Checkpoint | int | None = None, *, timeout: float = 600) -> "AsyncSandbox": ...

    @overload
    async def fork(
        self, checkpoint: Checkpoint | int | None = None, *, count: int, timeout: float = 600
    ) -> list["AsyncSandbox"]: ...

    async def fork(
        self, checkpoint: Checkpoint | int | None = None, *, count: int | None = None, timeout: float = 600
    ) -> Any:
        return await self._claims.fork(self, checkpoint, count, timeout)

    async def promote(
        self, winner: "AsyncSandbox", *, target: str | None = None, stop_processes: bool = False, timeout: float = 600
    ) -> Rewound:
        rewind = self._claims.rewind(self._runtime, stop_processes, timeout)
        return await rewind.to_fork(winner, target)

    async def pin(self, checkpoint: Checkpoint | int, *, target: str | None = None, timeout: float = 120) -> None:
        await self._session.pin(checkpoint, target, timeout)

    async def unpin(self, checkpoint: Checkpoint | int, *, target: str | None = None, timeout: float = 120) -> None:
        await self._session.unpin(checkpoint, target, timeout)

    async def diff(
        self,
        since: Checkpoint | int | None = None,
        *,
        target: str | None = None,
        ignored: bool = False,
        timeout: float = 600,
    ) -> Diff:
        return await self._session.diff(since, target, ignored, timeout)

    async def patch(
        self,
        to: Output,
        since: Checkpoint | int | None = None,
        *,
        target: str | None = None,
        ignored: bool = False,
        timeout: float = 1800,
    ) -> PatchSummary:
        return await self._session.patch(to, since, target, ignored, timeout)

    async def extend(self, seconds: int, *, timeout: float = 120) -> None:
        await self._session.extend(seconds, timeout)

    async def terminate(self, *, timeout: float = END_TIMEOUT) -> None:
        if self._is_bound and self.claim_name and not await self._session.delete_claim(timeout):
            self.claim_name = None  # the SDK deletes by name, which is now another claim's
        await super().terminate()
        if self._is_bound:
            await self._session.finish(timeout)


class AsyncSandboxClient(SdkClient[AsyncSandbox]):
    """Like `SandboxClient`, which documents the methods. A canceled create_sandbox releases its claim."""

    sandbox_class = AsyncSandbox

    def __init__(
        self,
        connection_config: SandboxConnectionConfig | None = None,
        *args: Any,
        policy: str = "default",
        namespace: str | None = None,
        user: str | None = None,
        mounts: Sequence[Mount] = (),
        shutdown_after_seconds: int = DEFAULT_LIFETIME,
        token_key: str | None = None,
        progress: Callable[[Progress], object] = log_progress,
        **options: Any,
    ) -> None:
        super().__init__(connection_config or default_connection(), *args, **options)
        api_client = self.k8s_helper.injected_api_client
        self._client = AsyncClient(policy=policy, namespace=namespace, api_client=api_client, progress=progress)
        self._claims = Claims(
            super(),
            asyncio.Lock,
            self._client._call,
            user=user,
            mounts=mounts,
            lifetime=shutdown_after_seconds,
            token_key=token_key,
        )

    async def create_sandbox(
        self,
        warmpool: str,
        namespace: str | None = None,
        sandbox_ready_timeout: int = 180,
        labels: dict[str, str] | None = None,
        *,
        user: str | None = None,
        mounts: Sequence[Mount] = (),
        workdir: str | None = None,
        **options: Any,
    ) -> AsyncSandbox:
        options["labels"] = labels
        request = self._claims.request(warmpool, namespace, user, mounts, workdir, sandbox_ready_timeout, options)
        sandbox: AsyncSandbox = await self._claims.create(request)
        return sandbox

    async def get_sandbox(
        self,
        claim_name: str,
        namespace: str | None = None,
        resolve_timeout: int = 30,
        warmpool_name: str | None = None,
        *,
        user: str | None = None,
    ) -> AsyncSandbox:
        options = {"warmpool_name": warmpool_name}
        sandbox: AsyncSandbox = await self._claims.get(claim_name, namespace, user, resolve_timeout, options)
        return sandbox

    async def list_all_sandboxes(
        self, namespace: str | None = None, label_selector: str | None = None, *, user: str | None = None
    ) -> list[str]:
        return await self._claims.names(namespace, label_selector, user)

    async def delete_sandbox(self, claim_name: str, namespace: str | None = None, *, user: str | None = None) -> None:
        await self._claims.delete(claim_name, namespace, user)

    async def close(self) -> None:
        await super().close()
        await self._client.close()
