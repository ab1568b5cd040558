"""The client for asyncio. Install `node-mounts[async]` to use it."""

from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Self

from kubernetes_asyncio.client import ApiClient

from ._async_transport import AsyncTransport
from ._errors import NodeMountsError
from ._export import MAX_READ_BYTES
from ._history import promotion_overrides
from ._input import Duration
from ._mounts import Mount
from ._operations import Operations, Result, note_failed_unmount
from ._scope import Scope, default_namespace
from ._types import (
    ArchiveSummary,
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
    """Mounts directories into running Pods, and manages workspaces and snapshots, with asyncio.

    `node_mounts.Client` documents the arguments and exceptions. Canceling a call does not undo
    the changes that the call already made.
    """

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

    def mount(self, into: Destination, *mounts: Mount, user: str | None = None, timeout: Duration = 120) -> "Mounting":
        """Mounts directories into a Pod or a sandbox, and waits until all of them are mounted.

        See `Client.mount` for details.
        """
        return Mounting(self._mounted(lambda: self._call(timeout).mount(into, mounts, user)))

    async def unmount(
        self, of: Destination, *targets: str, user: str | None = None, timeout: Duration = 120
    ) -> list[str]:
        """Unmounts `targets`, waits for the unmounts, and returns the targets that were found.

        See `Client.unmount` for details.
        """
        return await self._call(timeout).unmount(of, targets, user)

    async def status(self, of: Destination, *, user: str | None = None, timeout: Duration = 120) -> Status:
        """Returns the current state of a Pod or a sandbox and its mounts, without waiting for them to be ready."""
        return await self._call(timeout).status(of, user)

    async def copies(self, of: Destination, *, user: str | None = None, timeout: Duration = 120) -> list[Copy]:
        """Lists the user's writable copies in a Pod: unmounted copies, and copies that a client mounted."""
        return await self._call(timeout).copies(of, user)

    async def discard(
        self, of: Destination, *copies: Copy | str, user: str | None = None, timeout: Duration = 120
    ) -> list[Copy]:
        """Unmounts writable copies, deletes their changes, and returns the discarded copies.

        See `Client.discard` for details.
        """
        return await self._call(timeout).discard(of, copies, user)

    async def reset(self, of: Destination, target: str, *, user: str | None = None, timeout: Duration = 120) -> None:
        """Deletes the changes in the writable copy at `target`, and waits for a fresh copy of the same base.

        See `Client.reset` for details.
        """
        await self._call(timeout).reset(of, target, user)

    async def snapshot(
        self,
        of: Destination,
        target: str,
        *,
        name: str | None = None,
        ttl: Duration | None = None,
        user: str | None = None,
        timeout: Duration = 600,
    ) -> Snapshot:
        """Saves the workspace that is mounted at `target`, and copies the checkpoint into a snapshot.

        See `Client.snapshot` for details.
        """
        return await self._call(timeout).snapshot(of, target, name, ttl, user)

    def fork(
        self,
        workspace: Checkpoint | str,
        into: Destination,
        *,
        name: str = "",
        target: str | None = None,
        user: str | None = None,
        timeout: Duration = 600,
        **options: Any,
    ) -> "Mounting":
        """Creates a fork of a workspace, and mounts the fork into a Pod or a sandbox.

        See `Client.fork` for details.
        """
        call = self._call
        return Mounting(self._mounted(lambda: call(timeout).fork(workspace, into, name, target, user, options)))

    async def delete_snapshot(
        self, snapshot: Snapshot | str, *, retain: bool = False, user: str | None = None, timeout: Duration = 120
    ) -> bool:
        """Deletes a snapshot, if it exists, and permanently purges its content unless `retain` is true.

        See `Client.delete_snapshot` for details.
        """
        return await self._call(timeout).snapshots.delete(snapshot, user, retain=retain)

    async def workspaces(
        self,
        *,
        user: str | None = None,
        author: str | None = None,
        namespace: str | None = None,
        timeout: Duration = 120,
    ) -> list[WorkspaceStatus]:
        """Lists the workspaces in a namespace.

        See `Client.workspaces` for details.
        """
        return await self._call(timeout).workspaces.find(namespace, user, author)

    async def workspace(self, workspace: str, *, user: str | None = None, timeout: Duration = 120) -> WorkspaceStatus:
        """Returns the status of a workspace. Raises `MountError` if the workspace does not exist."""
        return await self._call(timeout).workspaces.status(workspace, user)

    async def save_workspace(
        self, workspace: str, *, note: str | None = None, user: str | None = None, timeout: Duration = 600
    ) -> Checkpoint:
        """Saves a workspace, and returns a checkpoint that contains everything written before the call.

        See `Client.save_workspace` for details.
        """
        return await self._call(timeout).history.save(workspace, note, user)

    async def rewind(
        self, workspace: str, checkpoint: Checkpoint | int, *, user: str | None = None, timeout: Duration = 600
    ) -> Rewound:
        """Restores a workspace's files to a checkpoint, and waits until its Pod, if any, sees them.

        See `Client.rewind` for details.
        """
        return await self._call(timeout).history.rewind(workspace, checkpoint, user)

    async def promote(
        self,
        workspace: str,
        fork: Checkpoint | str,
        *,
        force: bool = False,
        overwrite_ignored: bool = False,
        user: str | None = None,
        timeout: Duration = 600,
    ) -> Rewound:
        """Replaces a workspace's files with the files of one of its forks, without merging.

        See `Client.promote` for details.
        """
        overrides = promotion_overrides(force, overwrite_ignored)
        return await self._call(timeout).history.promote(workspace, fork, overrides, user)

    async def pin(
        self, workspace: str, checkpoint: Checkpoint | int, *, user: str | None = None, timeout: Duration = 120
    ) -> None:
        """Protects a checkpoint from pruning until you call `unpin`.

        See `Client.pin` for details.
        """
        await self._call(timeout).history.pin(workspace, checkpoint, user)

    async def unpin(
        self, workspace: str, checkpoint: Checkpoint | int, *, user: str | None = None, timeout: Duration = 120
    ) -> None:
        """Removes a checkpoint's pin, if any. The checkpoint is still kept while a fork depends on it."""
        await self._call(timeout).history.unpin(workspace, checkpoint, user)

    async def drop_history(
        self,
        workspace: str,
        *,
        before: Checkpoint | int | None = None,
        user: str | None = None,
        timeout: Duration = 1800,
    ) -> Remains:
        """Permanently deletes older checkpoints, and the data that only they use.

        See `Client.drop_history` for details.
        """
        return await self._call(timeout).history.drop(workspace, before, user)

    async def snapshot_workspace(
        self,
        workspace: str,
        *,
        checkpoint: Checkpoint | int | None = None,
        recovered: str | None = None,
        name: str | None = None,
        ttl: Duration | None = None,
        user: str | None = None,
        timeout: Duration = 600,
    ) -> Snapshot:
        """Copies a state of a workspace into a snapshot. The workspace need not be mounted.

        See `Client.snapshot_workspace` for details.
        """
        return await self._call(timeout).snapshots.take(workspace, checkpoint, recovered, name, ttl, user)

    async def take_over(self, workspace: str, writer: str, *, user: str | None = None, timeout: Duration = 120) -> None:
        """Releases a workspace from a lost node. The next Pod resumes without that node's unsaved changes.

        See `Client.take_over` for details.
        """
        await self._call(timeout).take_over(workspace, writer, user)

    async def accept_damage(
        self, workspace: str, damage: str, *, user: str | None = None, timeout: Duration = 120
    ) -> None:
        """Lets the next Pod resume a workspace without its damaged files.

        See `Client.accept_damage` for details.
        """
        await self._call(timeout).workspaces.accept_damage(workspace, damage, user)

    async def accept_loss(self, workspace: str, *losses: str, user: str | None = None, timeout: Duration = 120) -> None:
        """Acknowledges lost changes, which clears the warning about them and deletes nothing.

        See `Client.accept_loss` for details.
        """
        await self._call(timeout).workspaces.accept_loss(workspace, losses, user)

    async def discard_recovered(
        self, workspace: str, *writers: str, user: str | None = None, timeout: Duration = 120
    ) -> bool:
        """Deletes changes that were recovered from lost nodes.

        See `Client.discard_recovered` for details.
        """
        return await self._call(timeout).workspaces.discard_recovered(workspace, writers, user)

    async def delete_workspace(
        self,
        workspace: str,
        *,
        retain: bool = False,
        force: bool = False,
        user: str | None = None,
        timeout: Duration = 120,
    ) -> bool:
        """Deletes a workspace, if it exists, and permanently purges its files unless `retain` is true.

        See `Client.delete_workspace` for details.
        """
        return await self._call(timeout).workspaces.delete(workspace, user, retain=retain, force=force)

    async def set_secret(
        self,
        name: str,
        data: Mapping[str, str | bytes],
        *,
        user: str,
        namespace: str | None = None,
        timeout: Duration = 120,
    ) -> None:
        """Creates a Secret for a service's user, or replaces all its keys.

        See `Client.set_secret` for details.
        """
        await self._call(timeout).secrets.set(name, data, user, namespace)

    async def delete_secret(
        self, name: str, *, user: str, namespace: str | None = None, timeout: Duration = 120
    ) -> bool:
        """Deletes a Secret of a service's user, if it exists.

        See `Client.delete_secret` for details.
        """
        return await self._call(timeout).secrets.delete(name, user, namespace)

    async def delete_user(self, user: str, *, namespace: str | None = None, timeout: Duration = 600) -> bool:
        """Permanently deletes the sandboxes, mounts, workspaces, snapshots and retained data of a service's user.

        See `Client.delete_user` for details.
        """
        return await self._call(timeout).users.delete(user, namespace)

    async def retained(
        self, *, namespace: str | None = None, user: str | None = None, timeout: Duration = 120
    ) -> list[RetainedData]:
        """Lists the retained data of deleted workspaces and snapshots. Pass `user` to list only that user's data."""
        return await self._call(timeout).retained.find(namespace, user)

    async def purge(self, data: RetainedData, *, timeout: Duration = 120) -> bool:
        """Permanently deletes an item that `retained` returned, and waits until the files are gone."""
        return await self._call(timeout).retained.purge(data)

    async def checkpoints(
        self, workspace: str, *, user: str | None = None, timeout: Duration = 120
    ) -> list[Checkpoint]:
        """Lists the checkpoints that a workspace keeps, oldest first."""
        return await self._call(timeout).export(None, workspace, user).checkpoints()

    async def listdir(
        self,
        path: str = "",
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        user: str | None = None,
        timeout: Duration = 120,
    ) -> Listing:
        """Lists a directory of a snapshot or a workspace, without a Pod.

        See `Client.listdir` for details.
        """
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
        timeout: Duration = 600,
    ) -> bytes:
        """Returns the content of a regular file in a snapshot or a workspace, without a Pod.

        See `Client.read` for details.
        """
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
        timeout: Duration = 600,
    ) -> Diff:
        """Lists the changed files in a snapshot, or in a checkpoint of a workspace.

        See `Client.diff` for details.
        """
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
        timeout: Duration = 1800,
    ) -> PatchSummary:
        """Writes the changes in a snapshot or a workspace as a patch for `git apply`.

        See `Client.patch` for details.
        """
        export = self._call(timeout).export(snapshot, workspace, user, checkpoint, since)
        return await export.patch(to, ignored=ignored)

    async def archive(
        self,
        to: Output,
        path: str = "",
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        ignored: bool = False,
        user: str | None = None,
        timeout: Duration = 1800,
    ) -> ArchiveSummary:
        """Writes all files of a snapshot or a workspace as a tar, or those of the directory `path`.

        See `Client.archive` for details.
        """
        export = self._call(timeout).export(snapshot, workspace, user, checkpoint)
        return await export.archive(to, path, ignored=ignored)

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
        timeout: Duration = 1800,
    ) -> str | None:
        """Writes the added and modified files of a snapshot or a workspace as a tar, and returns any warning.

        See `Client.export` for details.
        """
        return await self._call(timeout).export(snapshot, workspace, user, checkpoint, since).write(to, path, git)

    async def close(self) -> None:
        """Closes the client's connections, unless you passed `api_client`. Nothing is unmounted."""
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
    """The result of awaiting `AsyncClient.mount` or `AsyncClient.fork`."""

    targets: tuple[str, ...]
    """The targets that the call mounted."""
    commits: Mapping[str, str]
    """The commit of each Git mount, by target."""
    workspaces: Mapping[str, str]
    """The name of each workspace, by target."""
    changes_lost: Mapping[str, Loss]
    """The workspaces that were resumed without their latest changes, by target."""
    _scope: Scope = field(repr=False)
    _client: AsyncClient = field(repr=False, compare=False)

    async def unmount(self, *, timeout: Duration = 120) -> None:
        """Unmounts the targets, and waits up to `timeout` seconds for the unmounts and final saves.

        See `Mounted.unmount` for details.
        """
        await self._client._call(timeout).unmount_in(self._scope, self.targets)


class Mounting(Coroutine[Any, Any, AsyncMounted]):
    """The coroutine that `AsyncClient.mount` and `AsyncClient.fork` return.

    To keep the mounts, await it or run it as a task. To unmount at the end of a block, use it with `async with`.
    Unmounting does not discard changes.
    """

    def __init__(self, work: Coroutine[Any, Any, AsyncMounted]) -> None:
        self._work = work

    def __await__(self) -> Generator[Any, None, AsyncMounted]:
        return self._work.__await__()

    def send(self, value: Any) -> Any:
        """Resumes the coroutine. The event loop calls this method."""
        return self._work.send(value)

    def throw(self, *args: Any) -> Any:
        """Raises an exception inside the coroutine. The event loop calls this method."""
        return self._work.throw(*args)

    def close(self) -> None:
        """Closes the coroutine. Nothing is unmounted."""
        self._work.close()

    async def __aenter__(self) -> AsyncMounted:
        self._mounted = await self._work
        return self._mounted

    async def __aexit__(self, _type: object, original: BaseException | None, _traceback: object) -> None:
        try:
            await self._mounted.unmount()
        except NodeMountsError as error:
            note_failed_unmount(original, error)
