"""The client for asyncio. It needs the extra `async`."""

from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any, Self

from kubernetes_asyncio.client import ApiClient

from ._async_transport import AsyncTransport
from ._errors import NodeMountsError
from ._export import MAX_READ_BYTES
from ._mounts import Mount
from ._operations import Operations, Result, note_failed_unmount
from ._scope import Scope, default_namespace
from ._types import (
    Checkpoint,
    Copy,
    Destination,
    Diff,
    Listing,
    Loss,
    Output,
    PatchSummary,
    Progress,
    Remains,
    RetainedData,
    Rewound,
    Snapshot,
    Status,
    WorkspaceStatus,
)
from ._workspaces import log_progress

__all__ = ["AsyncClient", "AsyncMounted", "Mounting"]


class AsyncClient:
    """Like `node_mounts.Client`, which documents the methods. A cancelled call undoes nothing."""

    def __init__(
        self,
        *,
        policy: str = "default",
        namespace: str | None = None,
        api_client: ApiClient | None = None,
        progress: Callable[[Progress], object] = log_progress,
    ) -> None:
        self._transport = AsyncTransport(api_client)
        namespace = namespace or ("default" if api_client else default_namespace())
        self._call = partial(Operations, self._transport, policy, namespace, progress)

    def mount(self, into: Destination, *mounts: Mount, user: str | None = None, timeout: float = 120) -> "Mounting":
        return Mounting(self._mounted(lambda: self._call(timeout).mount(into, mounts, user)))

    async def unmount(self, of: Destination, *targets: str, user: str | None = None, timeout: float = 120) -> list[str]:
        return await self._call(timeout).unmount(of, targets, user)

    async def status(self, of: Destination, *, user: str | None = None, timeout: float = 120) -> Status:
        return await self._call(timeout).status(of, user)

    async def copies(self, of: Destination, *, user: str | None = None, timeout: float = 120) -> list[Copy]:
        return await self._call(timeout).copies(of, user)

    async def discard(
        self, of: Destination, *copies: Copy | str, user: str | None = None, timeout: float = 120
    ) -> list[Copy]:
        return await self._call(timeout).discard(of, copies, user)

    async def reset(self, of: Destination, target: str, *, user: str | None = None, timeout: float = 120) -> None:
        await self._call(timeout).reset(of, target, user)

    async def snapshot(
        self,
        of: Destination,
        target: str,
        *,
        name: str | None = None,
        ttl: timedelta | None = None,
        user: str | None = None,
        timeout: float = 600,
    ) -> Snapshot:
        return await self._call(timeout).snapshot(of, target, name, ttl, user)

    def fork(
        self,
        workspace: Checkpoint | str,
        into: Destination,
        *,
        name: str = "",
        target: str | None = None,
        user: str | None = None,
        timeout: float = 600,
        **options: Any,
    ) -> "Mounting":
        call = self._call
        return Mounting(self._mounted(lambda: call(timeout).fork(workspace, into, name, target, user, options)))

    async def delete_snapshot(
        self, snapshot: Snapshot | str, *, retain: bool = False, user: str | None = None, timeout: float = 120
    ) -> None:
        await self._call(timeout).snapshots.delete(snapshot, user, retain=retain)

    async def workspaces(
        self, *, user: str | None = None, author: str | None = None, namespace: str | None = None, timeout: float = 120
    ) -> list[WorkspaceStatus]:
        return await self._call(timeout).workspaces.find(namespace, user, author)

    async def workspace(self, workspace: str, *, user: str | None = None, timeout: float = 120) -> WorkspaceStatus:
        return await self._call(timeout).workspaces.status(workspace, user)

    async def save_workspace(
        self, workspace: str, *, note: str | None = None, user: str | None = None, timeout: float = 600
    ) -> Checkpoint:
        return await self._call(timeout).history.save(workspace, note, user)

    async def rewind(
        self, workspace: str, checkpoint: Checkpoint | int, *, user: str | None = None, timeout: float = 600
    ) -> Rewound:
        return await self._call(timeout).history.rewind(workspace, checkpoint, user)

    async def promote(
        self, workspace: str, fork: Checkpoint | str, *, user: str | None = None, timeout: float = 600
    ) -> Rewound:
        return await self._call(timeout).history.promote(workspace, fork, user)

    async def pin(
        self, workspace: str, checkpoint: Checkpoint | int, *, user: str | None = None, timeout: float = 120
    ) -> None:
        await self._call(timeout).history.pin(workspace, checkpoint, user)

    async def unpin(
        self, workspace: str, checkpoint: Checkpoint | int, *, user: str | None = None, timeout: float = 120
    ) -> None:
        await self._call(timeout).history.unpin(workspace, checkpoint, user)

    async def drop_history(
        self, workspace: str, *, before: Checkpoint | int | None = None, user: str | None = None, timeout: float = 1800
    ) -> Remains:
        return await self._call(timeout).history.drop(workspace, before, user)

    async def snapshot_workspace(
        self,
        workspace: str,
        *,
        checkpoint: Checkpoint | int | None = None,
        recovered: str | None = None,
        name: str | None = None,
        ttl: timedelta | None = None,
        user: str | None = None,
        timeout: float = 600,
    ) -> Snapshot:
        return await self._call(timeout).snapshots.take(workspace, checkpoint, recovered, name, ttl, user)

    async def take_over(self, workspace: str, writer: str, *, user: str | None = None, timeout: float = 120) -> None:
        await self._call(timeout).workspaces.take_over(workspace, writer, user)

    async def accept_damage(
        self, workspace: str, damage: str, *, user: str | None = None, timeout: float = 120
    ) -> None:
        await self._call(timeout).workspaces.accept_damage(workspace, damage, user)

    async def accept_loss(self, workspace: str, *losses: str, user: str | None = None, timeout: float = 120) -> None:
        await self._call(timeout).workspaces.accept_loss(workspace, losses, user)

    async def discard_recovered(
        self, workspace: str, *writers: str, user: str | None = None, timeout: float = 120
    ) -> None:
        await self._call(timeout).workspaces.discard_recovered(workspace, writers, user)

    async def delete_workspace(
        self, workspace: str, *, retain: bool = False, user: str | None = None, timeout: float = 120
    ) -> None:
        await self._call(timeout).workspaces.delete(workspace, user, retain=retain)

    async def delete_user(self, user: str, *, namespace: str | None = None, timeout: float = 600) -> None:
        await self._call(timeout).users.delete(user, namespace)

    async def retained(
        self, *, namespace: str | None = None, user: str | None = None, timeout: float = 120
    ) -> list[RetainedData]:
        return await self._call(timeout).retained.find(namespace, user)

    async def purge(self, data: RetainedData, *, timeout: float = 120) -> None:
        await self._call(timeout).retained.purge(data)

    async def checkpoints(self, workspace: str, *, user: str | None = None, timeout: float = 120) -> list[Checkpoint]:
        return await self._call(timeout).export(None, workspace, user).checkpoints()

    async def listdir(
        self,
        path: str = "",
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        user: str | None = None,
        timeout: float = 120,
    ) -> Listing:
        return await self._call(timeout).export(snapshot, workspace, user, checkpoint).listdir(path)

    async def read(
        self,
        path: str,
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        max_bytes: int = MAX_READ_BYTES,
        user: str | None = None,
        timeout: float = 600,
    ) -> bytes:
        return await self._call(timeout).export(snapshot, workspace, user, checkpoint).read(path, max_bytes)

    async def diff(
        self,
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        since: Checkpoint | int | None = None,
        ignored: bool = False,
        user: str | None = None,
        timeout: float = 600,
    ) -> Diff:
        return await self._call(timeout).export(snapshot, workspace, user, checkpoint, since).diff(ignored=ignored)

    async def patch(
        self,
        to: Output,
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        since: Checkpoint | int | None = None,
        ignored: bool = False,
        user: str | None = None,
        timeout: float = 1800,
    ) -> PatchSummary:
        export = self._call(timeout).export(snapshot, workspace, user, checkpoint, since)
        return await export.patch(to, ignored=ignored)

    async def export(
        self,
        to: Output,
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        since: Checkpoint | int | None = None,
        path: str | None = None,
        git: bool = False,
        user: str | None = None,
        timeout: float = 1800,
    ) -> str | None:
        return await self._call(timeout).export(snapshot, workspace, user, checkpoint, since).write(to, path, git)

    async def close(self) -> None:
        await self._transport.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _mounted(self, start: Callable[[], Awaitable[Result]]) -> "AsyncMounted":
        """Starts the call, and so its timeout, only when it is awaited."""
        return AsyncMounted(*await start(), self)


@dataclass(frozen=True)
class AsyncMounted:
    """Like `node_mounts.Mounted`."""

    targets: tuple[str, ...]
    commits: Mapping[str, str]
    workspaces: Mapping[str, str]
    changes_lost: Mapping[str, Loss]
    _scope: Scope = field(repr=False)
    _client: AsyncClient = field(repr=False, compare=False)

    async def unmount(self, *, timeout: float = 120) -> None:
        await self._client._call(timeout).unmount_in(self._scope, self.targets)


class Mounting(Coroutine[Any, Any, AsyncMounted]):
    """Await it or make it a task to keep the mounts. `async with` unmounts at its end, and discards nothing."""

    def __init__(self, work: Coroutine[Any, Any, AsyncMounted]) -> None:
        self._work = work

    def __await__(self) -> Generator[Any, None, AsyncMounted]:
        return self._work.__await__()

    def send(self, value: Any) -> Any:
        return self._work.send(value)

    def throw(self, *args: Any) -> Any:
        return self._work.throw(*args)

    def close(self) -> None:
        self._work.close()

    async def __aenter__(self) -> AsyncMounted:
        self._mounted = await self._work
        return self._mounted

    async def __aexit__(self, _type: object, original: BaseException | None, _traceback: object) -> None:
        try:
            await self._mounted.unmount()
        except NodeMountsError as error:
            note_failed_unmount(original, error)
