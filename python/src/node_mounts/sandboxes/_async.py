from collections.abc import Callable, Mapping, Sequence
from typing import Any, cast, overload

from k8s_agent_sandbox.async_sandbox import AsyncSandbox as SdkSandbox
from k8s_agent_sandbox.async_sandbox_client import AsyncSandboxClient as SdkClient
from k8s_agent_sandbox.commands.async_command_executor import AsyncCommandExecutor
from k8s_agent_sandbox.models import (
    SandboxConnectionConfig,
)

from .._input import Duration, to_seconds
from .._mounts import Mount
from .._types import ArchiveSummary, Checkpoint, Diff, Loss, Output, PatchSummary, Progress, Rewound
from .._workspaces import log_progress
from ..aio import AsyncClient
from ._async_parts import Commands, Connector, Files, Watcher
from ._claims import END_TIMEOUT, Claims
from ._connection import AsyncConnection, connect
from ._request import DEFAULT_LIFETIME
from ._root import check_root
from ._sdk import default_connection
from ._session import Session
from ._upstream import patch_against


class AsyncSandbox(SdkSandbox):
    """A sandbox with mounts, for asyncio. It comes from `AsyncSandboxClient.create_sandbox`.

    `Sandbox` documents the arguments and exceptions.
    """

    def __init__(self, claims: Claims, session: Session, **options: Any) -> None:
        self._claims = claims
        self._session = session
        super().__init__(session.claim.name, session.sandbox_name, session.claim.namespace, **options)
        self._runtime = claims.new_runtime(session)
        connector: Any = Connector(self._runtime)
        assert self._commands is not None
        self.connector = self._commands.connector = connector
        self._files = Files(connector, self.tracer, self.trace_service_name, file_config=options.get("file_config"))
        self._watcher = Watcher(connector, self.tracer, self.trace_service_name)

    @property
    def sandbox_id(self) -> str:
        """The name of the Kubernetes Sandbox object. The name can change when the sandbox wakes."""
        return self._session.sandbox_name

    @sandbox_id.setter
    def sandbox_id(self, name: str) -> None:
        """The SDK's constructor assigns the name that the session has."""

    async def get_pod_name(self) -> str:
        """Returns the name of the sandbox's current Pod."""
        self._pod_name = None  # the SDK's cache, from before a wake
        return await super().get_pod_name()

    async def get_sandbox_name_hash(self) -> str | None:
        """Returns the name hash with which agent-sandbox labels the current Pod."""
        self._sandbox_name_hash = None
        return await super().get_sandbox_name_hash()

    @property
    def commands(self) -> Commands:
        """Runs commands in the sandbox, and wakes the sandbox if it sleeps.

        See `Sandbox.commands` for details.
        """
        return Commands(self, self._runtime)

    @property
    def files(self) -> Files | None:
        """Reads and writes the files of the workdir, with the permissions of a command."""
        return cast(Files | None, self._files)

    async def connect(self, port: int, *, timeout: Duration = 60) -> AsyncConnection:
        """Opens a TCP connection to a server in the sandbox, and wakes the sandbox if it sleeps.

        See `Sandbox.connect` for details.
        """
        return AsyncConnection(await connect(self.commands, port, to_seconds(timeout)))

    @property
    def workspaces(self) -> Mapping[str, str]:
        """The names of the sandbox's workspaces, by target. `node_mounts.Client` accepts these names."""
        return self._session.workspaces()

    @property
    def changes_lost(self) -> Mapping[str, Loss]:
        """The workspaces that were resumed without their last changes, by target."""
        return self._session.changes_lost

    async def mount(self, *mounts: Mount, timeout: Duration = 120) -> None:
        """Adds mounts to the sandbox, and waits until they are mounted.

        See `Sandbox.mount` for details.
        """
        await self._session.mount(mounts, to_seconds(timeout))
        await check_root(self._runtime)

    async def unmount(self, *targets: str, timeout: Duration = 120) -> None:
        """Unmounts `targets`, and waits for the unmounts and final saves.

        See `Sandbox.unmount` for details.
        """
        await self._session.unmount(targets, to_seconds(timeout))

    async def checkpoint(
        self, note: str | None = None, *, target: str | None = None, timeout: Duration = 600
    ) -> Checkpoint:
        """Saves a workspace, and returns a checkpoint that contains everything written before the call.

        See `Sandbox.checkpoint` for details.
        """
        return await self._session.checkpoint(note, target, to_seconds(timeout))

    async def checkpoints(self, *, target: str | None = None, timeout: Duration = 120) -> list[Checkpoint]:
        """Lists the checkpoints that a workspace keeps, oldest first."""
        return await self._session.checkpoints(target, to_seconds(timeout))

    async def rewind(
        self,
        checkpoint: Checkpoint | int,
        *,
        target: str | None = None,
        stop_processes: bool = False,
        timeout: Duration = 600,
    ) -> Rewound:
        """Restores a workspace's files to a checkpoint.

        See `Sandbox.rewind` for details.
        """
        rewind = self._claims.rewind(self._runtime, stop_processes, to_seconds(timeout))
        return await rewind.to_checkpoint(checkpoint, target)

    @overload
    async def fork(self, checkpoint: Checkpoint | int | None = None, *, timeout: Duration = 600) -> "AsyncSandbox": ...

    @overload
    async def fork(
        self, checkpoint: Checkpoint | int | None = None, *, count: int, timeout: Duration = 600
    ) -> list["AsyncSandbox"]: ...

    async def fork(
        self, checkpoint: Checkpoint | int | None = None, *, count: int | None = None, timeout: Duration = 600
    ) -> Any:
        """Creates a sandbox from the same pool, with the same mounts and a fork of each workspace.

        See `Sandbox.fork` for details.
        """
        return await self._claims.fork(self, checkpoint, count, to_seconds(timeout))

    async def promote(
        self,
        winner: "AsyncSandbox",
        *,
        target: str | None = None,
        force: bool = False,
        overwrite_ignored: bool = False,
        stop_processes: bool = False,
        timeout: Duration = 600,
    ) -> Rewound:
        """Replaces the files of one workspace with the current files of its fork in `winner`, without merging.

        See `Sandbox.promote` for details.
        """
        rewind = self._claims.rewind(self._runtime, stop_processes, to_seconds(timeout))
        return await rewind.to_fork(winner, target, force, overwrite_ignored)

    async def pin(self, checkpoint: Checkpoint | int, *, target: str | None = None, timeout: Duration = 120) -> None:
        """Protects a checkpoint from pruning until you call `unpin`.

        See `Sandbox.pin` for details.
        """
        await self._session.pin(checkpoint, target, to_seconds(timeout))

    async def unpin(self, checkpoint: Checkpoint | int, *, target: str | None = None, timeout: Duration = 120) -> None:
        """Removes a checkpoint's pin, if any."""
        await self._session.unpin(checkpoint, target, to_seconds(timeout))

    async def diff(
        self,
        since: Checkpoint | int | None = None,
        *,
        target: str | None = None,
        ignored: bool = False,
        timeout: Duration = 600,
    ) -> Diff:
        """Saves a workspace, and lists its changed files.

        See `Sandbox.diff` for details.
        """
        return await self._session.diff(since, target, ignored, to_seconds(timeout))

    async def patch(
        self,
        to: Output,
        since: Checkpoint | int | None = None,
        *,
        target: str | None = None,
        ignored: bool = False,
        timeout: Duration = 1800,
    ) -> PatchSummary:
        """Saves a workspace, and writes its changes as a patch for `git apply`.

        See `Sandbox.patch` for details.
        """
        return await self._session.patch(to, since, target, ignored, to_seconds(timeout))

    async def archive(
        self, to: Output, path: str = "", *, target: str | None = None, ignored: bool = False, timeout: Duration = 1800
    ) -> ArchiveSummary:
        """Saves a workspace, and writes all its files as a tar, or those of the directory `path`.

        See `Sandbox.archive` for details.
        """
        return await self._session.archive(to, path, target, ignored, to_seconds(timeout))

    async def patch_against(
        self, to: Output, upstream: str, *, target: str | None = None, timeout: Duration = 1800
    ) -> PatchSummary:
        """Writes a patch for `git apply` that omits the changes which a pull, a merge or a rebase has brought in.

        See `Sandbox.patch_against` for details.
        """
        return await patch_against(self._claims, self._session, to, upstream, target, to_seconds(timeout))

    async def extend(self, seconds: Duration, *, timeout: Duration = 120) -> None:
        """Keeps the sandbox running for at least `seconds` from now, and wakes it if it sleeps.

        See `Sandbox.extend` for details.
        """
        await self._session.extend(seconds, to_seconds(timeout))

    async def instance_id(self, *, timeout: Duration = 120) -> str | None:
        """Returns an ID of the running container, or `None` if no container runs. It never wakes the sandbox.

        See `Sandbox.instance_id` for details.
        """
        return await self._session.instance_id(to_seconds(timeout))

    async def suspend(self, *, timeout: Duration = END_TIMEOUT) -> None:
        """Puts the sandbox to sleep, which ends its processes, and waits for the final saves.

        See `Sandbox.suspend` for details.
        """
        await self._session.suspend(to_seconds(timeout))

    async def resume(self, *, timeout: Duration = 180) -> None:
        """Wakes a sleeping sandbox in a new Pod from its pool. A sandbox that is awake keeps its Pod."""
        await self._runtime.resume(to_seconds(timeout))

    async def is_suspended(self, *, timeout: Duration = 120) -> bool:
        """Reports whether the sandbox sleeps, or has ended."""
        return await self._session.running_claim(to_seconds(timeout)) is None

    async def terminate(self, *, timeout: Duration = END_TIMEOUT) -> None:
        """Ends the sandbox, waits for the final saves, and purges the temporary workspaces that it mounts.

        See `Sandbox.terminate` for details.
        """
        await self._claims.terminate(self, to_seconds(timeout))


class AsyncSandboxClient(SdkClient[AsyncSandbox]):
    """Creates and finds sandboxes with mounts, with asyncio. It extends the SDK's `AsyncSandboxClient`.

    `SandboxClient` documents the arguments and exceptions. Canceling `create_sandbox` releases the claim that the call
    created.
    """

    sandbox_class = AsyncSandbox
    _plain_class = SdkSandbox
    _executor_class = AsyncCommandExecutor

    def __init__(
        self,
        connection_config: SandboxConnectionConfig | None = None,
        *args: Any,
        policy: str = "default",
        namespace: str | None = None,
        user: str | None = None,
        mounts: Sequence[Mount] = (),
        shutdown_after_seconds: Duration = DEFAULT_LIFETIME,
        idle_timeout: Duration | None = None,
        token_key: str | None = None,
        progress: Callable[[Progress], object] = log_progress,
        **options: Any,
    ) -> None:
        super().__init__(connection_config or default_connection(), *args, **options)
        api_client = self.k8s_helper.injected_api_client
        self._client = AsyncClient(policy=policy, namespace=namespace, api_client=api_client, progress=progress)
        self._claims = Claims(
            self,
            self._client._call,
            user=user,
            mounts=mounts,
            lifetime=shutdown_after_seconds,
            idle_timeout=idle_timeout,
            token_key=token_key,
        )

    async def create_sandbox(
        self,
        warmpool: str,
        namespace: str | None = None,
        sandbox_ready_timeout: Duration = 180,
        labels: dict[str, str] | None = None,
        *,
        user: str | None = None,
        mounts: Sequence[Mount] = (),
        workdir: str | None = None,
        idle_timeout: Duration | None = None,
        replace: bool = False,
        timeout: Duration | None = None,
        **options: Any,
    ) -> AsyncSandbox:
        """Claims a sandbox from `warmpool`, and waits until the client's mounts and `mounts` are mounted.

        See `SandboxClient.create_sandbox` for details.
        """
        options |= {"user": user, "mounts": mounts, "workdir": workdir, "idle_timeout": idle_timeout}
        timeout = sandbox_ready_timeout if timeout is None else timeout
        creation = self._claims.create(warmpool, namespace, to_seconds(timeout), labels, may_replace=replace, **options)
        sandbox: AsyncSandbox = await creation
        return sandbox

    async def get_sandbox(
        self,
        claim_name: str,
        namespace: str | None = None,
        resolve_timeout: Duration = 30,
        warmpool_name: str | None = None,
        *,
        user: str | None = None,
    ) -> AsyncSandbox:
        """Returns an existing sandbox with its mounts, even if another process created the sandbox.

        See `SandboxClient.get_sandbox` for details.
        """
        sandbox: AsyncSandbox = await self._claims.get(
            claim_name, namespace, user, to_seconds(resolve_timeout), warmpool_name
        )
        return sandbox

    async def list_all_sandboxes(
        self, namespace: str | None = None, label_selector: str | None = None, *, user: str | None = None
    ) -> list[str]:
        """Lists the claim names of sandboxes, including forks.

        See `SandboxClient.list_all_sandboxes` for details.
        """
        return await self._claims.names(namespace, label_selector, user)

    async def delete_sandbox(  # type: ignore[override]  # the SDK's method returns None
        self, claim_name: str, namespace: str | None = None, *, user: str | None = None
    ) -> bool:
        """Ends a sandbox by its claim name, waits for the final saves, and purges its temporary workspaces.

        See `SandboxClient.delete_sandbox` for details.
        """
        return await self._claims.delete(claim_name, namespace, user)

    async def delete_all(self) -> None:
        """Ends the sandboxes that this client has created, except for those with an `idle_timeout`."""
        await self._claims.end_own(including_named=True)

    async def __aexit__(self, *exception: Any) -> None:
        try:
            await self._claims.end_own(including_named=False)
        finally:
            await super().__aexit__(*exception)

    async def close(self) -> None:
        """Closes the connections to the sandboxes and to the Kubernetes API."""
        await self._claims.close()
        await super().close()
        await self._client.close()
