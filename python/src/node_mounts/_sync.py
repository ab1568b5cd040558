import json
import threading
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any, Self

import urllib3
from kubernetes import client, config

from ._api import REQUEST_TIMEOUT, STREAM_TIMEOUT, Repeated, T, response_error, with_headers
from ._errors import NodeMountsError, api_error
from ._export import MAX_READ_BYTES
from ._mounts import Mount
from ._operations import Operations, note_failed_unmount
from ._scope import Scope, default_namespace
from ._types import (
    Checkpoint,
    Copy,
    Destination,
    Diff,
    Json,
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


class Client:
    """Mounts under one MountPolicy. Threads may share it.

    Without `api_client`, it uses the Pod's service account, or else the kubeconfig, and their namespace for a plain
    name. Timeouts are in seconds. `user` is the user that a service with the verb `delegate` acts for; ordinary users
    omit it. Every call may be repeated, and undoes nothing if it fails or is interrupted. `progress` gets what a
    call waits for in a workspace; by default, the logger node_mounts does, at the level INFO.

    Each `user` has their own names for workspaces and snapshots, so pass it to every call about one. See ObjectName.
    """

    def __init__(
        self,
        *,
        policy: str = "default",
        namespace: str | None = None,
        api_client: client.ApiClient | None = None,
        progress: Callable[[Progress], object] = log_progress,
    ) -> None:
        self._owns_api_client = api_client is None
        self._api_client = api_client or client.ApiClient(_load_configuration())
        namespace = namespace or ("default" if api_client else default_namespace())
        self._call = partial(Operations, _Transport(self._api_client), policy, namespace, progress)

    def mount(self, into: Destination, *mounts: Mount, user: str | None = None, timeout: float = 120) -> "Mounted":
        """Mounts all of `mounts` as one request, and waits. After a failure, correct the call and repeat it."""
        return Mounted(*run_blocking(self._call(timeout).mount(into, mounts, user)), self)

    def unmount(self, of: Destination, *targets: str, user: str | None = None, timeout: float = 120) -> list[str]:
        """Unmounts what this client, the CLI or the Go client put at `targets`, and waits. Copies keep their changes.

        Returns the targets that it found. Without `user`, a service unmounts those of any user that it acts for.
        For a workspace, it waits until the final save is stored.
        """
        return run_blocking(self._call(timeout).unmount(of, targets, user))

    def status(self, of: Destination, *, user: str | None = None, timeout: float = 120) -> Status:
        """Returns the state of a Pod or a sandbox, and of its mounts, without waiting for either."""
        return run_blocking(self._call(timeout).status(of, user))

    def copies(self, of: Destination, *, user: str | None = None, timeout: float = 120) -> list[Copy]:
        """Returns the user's writable copies: the unmounted ones, and those that a client has mounted."""
        return run_blocking(self._call(timeout).copies(of, user))

    def discard(
        self, of: Destination, *copies: Copy | str, user: str | None = None, timeout: float = 120
    ) -> list[Copy]:
        """Unmounts copies, deletes their changes, and returns them. A target stands for all of its copies."""
        return run_blocking(self._call(timeout).discard(of, copies, user))

    def reset(self, of: Destination, target: str, *, user: str | None = None, timeout: float = 120) -> None:
        """Deletes the changes in the copy that is mounted at `target`, and waits for a new copy of the same base."""
        run_blocking(self._call(timeout).reset(of, target, user))

    def snapshot(
        self,
        of: Destination,
        target: str,
        *,
        name: str | None = None,
        ttl: timedelta | None = None,
        user: str | None = None,
        timeout: float = 600,
    ) -> Snapshot:
        """Saves the workspace at `target`, and copies that checkpoint out. Without `ttl`, it stays until deleted.

        A snapshot is taken once: repeating a call with a `name` returns the first one, with a warning.
        """
        return run_blocking(self._call(timeout).snapshot(of, target, name, ttl, user))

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
    ) -> "Mounted":
        """Mounts a fork of a checkpoint, or of the workspace with this name, which it saves first, and waits.

        The fork is a temporary workspace, and `options` are those of Workspace. The result's `workspaces` contains its
        name. The default target is the parent's last one. Unmounting a fork keeps it: see `delete_workspace`.
        """
        return Mounted(*run_blocking(self._call(timeout).fork(workspace, into, name, target, user, options)), self)

    def delete_snapshot(
        self, snapshot: Snapshot | str, *, retain: bool = False, user: str | None = None, timeout: float = 120
    ) -> None:
        """Deletes a snapshot, "NAME" or "NAMESPACE/NAME", if it exists. Its copies are not affected.

        Its content is purged at once. With `retain`, it is retained for some days, as after kubectl delete.
        """
        run_blocking(self._call(timeout).snapshots.delete(snapshot, user, retain=retain))

    def workspaces(
        self, *, user: str | None = None, author: str | None = None, namespace: str | None = None, timeout: float = 120
    ) -> list[WorkspaceStatus]:
        """Lists the workspaces of a service's `user`, or of an `author`, with one request.

        Without either, it lists all but those of the services under other policies.
        """
        return run_blocking(self._call(timeout).workspaces.find(namespace, user, author))

    def workspace(self, workspace: str, *, user: str | None = None, timeout: float = 120) -> WorkspaceStatus:
        """Returns the status of a workspace, "NAME" or "NAMESPACE/NAME"."""
        return run_blocking(self._call(timeout).workspaces.status(workspace, user))

    def save_workspace(
        self, workspace: str, *, note: str | None = None, user: str | None = None, timeout: float = 600
    ) -> Checkpoint:
        """Stores a workspace's changes now, or waits for its final save if its Pod has ended.

        The result has all that was written before the call. It is the newest checkpoint if nothing has changed, and
        there is no new `note`: one line of at most 200 bytes.

        The first checkpoint of a workspace with an image or a Git base needs a mount. Until then, the result has the
        number 0 and no note, and only the calls that read take it.
        """
        return run_blocking(self._call(timeout).history.save(workspace, note, user))

    def rewind(
        self, workspace: str, checkpoint: Checkpoint | int, *, user: str | None = None, timeout: float = 600
    ) -> Rewound:
        """Saves a workspace, gives it the content of a checkpoint, and waits until its Pod, if any, sees that.

        A rewind to the result's `previous` undoes it. After a timeout or an interrupt, the call cancels the rewind,
        which takes up to 10 more seconds, and its exception says whether that has succeeded.

        If a process uses the mount, it raises WorkspaceBusyError. Under gVisor, that process gets I/O errors instead.
        """
        return run_blocking(self._call(timeout).history.rewind(workspace, checkpoint, user))

    def promote(
        self, workspace: str, fork: Checkpoint | str, *, user: str | None = None, timeout: float = 600
    ) -> Rewound:
        """Replaces a workspace's files with those of one of its forks, which it saves first, or of a fork's checkpoint.

        Nothing is merged, and the fork stays. A promotion waits, fails and is undone as a `rewind` is.
        """
        return run_blocking(self._call(timeout).history.promote(workspace, fork, user))

    def pin(
        self, workspace: str, checkpoint: Checkpoint | int, *, user: str | None = None, timeout: float = 120
    ) -> None:
        """Keeps a checkpoint until `unpin`. A workspace's pins are at most 16, and must fit its history's budget."""
        run_blocking(self._call(timeout).history.pin(workspace, checkpoint, user))

    def unpin(
        self, workspace: str, checkpoint: Checkpoint | int, *, user: str | None = None, timeout: float = 120
    ) -> None:
        """Removes a checkpoint's pin, if it has one. The checkpoint stays for as long as a fork needs it."""
        run_blocking(self._call(timeout).history.unpin(workspace, checkpoint, user))

    def drop_history(
        self, workspace: str, *, before: Checkpoint | int | None = None, user: str | None = None, timeout: float = 1800
    ) -> Remains:
        """Removes the checkpoints `before` one from the store for good, with the data that only they have.

        By default it saves the workspace, and keeps only that checkpoint. Returns what may still have deleted files.
        """
        return run_blocking(self._call(timeout).history.drop(workspace, before, user))

    def snapshot_workspace(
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
        """Like `snapshot`, for a workspace, mounted or not: as it is, a `checkpoint`, or a `recovered` writer's."""
        return run_blocking(self._call(timeout).snapshots.take(workspace, checkpoint, recovered, name, ttl, user))

    def take_over(self, workspace: str, writer: str, *, user: str | None = None, timeout: float = 120) -> None:
        """Lets the next Pod continue from the last save, without the later changes of a writer whose node is lost."""
        run_blocking(self._call(timeout).workspaces.take_over(workspace, writer, user))

    def accept_damage(self, workspace: str, damage: str, *, user: str | None = None, timeout: float = 120) -> None:
        """Lets the next Pod continue without damaged files. `damage` is from the message, such as "damaged-3"."""
        run_blocking(self._call(timeout).workspaces.accept_damage(workspace, damage, user))

    def accept_loss(self, workspace: str, *losses: str, user: str | None = None, timeout: float = 120) -> None:
        """Clears the warning about lost changes, given the writer or the record that it names. Deletes nothing."""
        run_blocking(self._call(timeout).workspaces.accept_loss(workspace, losses, user))

    def discard_recovered(self, workspace: str, *writers: str, user: str | None = None, timeout: float = 120) -> None:
        """Deletes what was or will be recovered of these writers' changes."""
        run_blocking(self._call(timeout).workspaces.discard_recovered(workspace, writers, user))

    def delete_workspace(
        self, workspace: str, *, retain: bool = False, user: str | None = None, timeout: float = 120
    ) -> None:
        """Deletes a workspace, if it exists, and ends the sandbox whose workdir it is. It waits for any other Pod.

        Its files are purged at once. With `retain`, they are retained for some days, as after kubectl delete.
        While it has forks, a purge raises CheckpointPinnedError.
        """
        run_blocking(self._call(timeout).workspaces.delete(workspace, user, retain=retain))

    def delete_user(self, user: str, *, namespace: str | None = None, timeout: float = 600) -> None:
        """Ends the sandboxes of a service's user, deletes their mounts, workspaces and snapshots, and waits.

        Their files and retained data are purged, which cannot be undone. Secrets and home folders stay. So do Pods that
        no SandboxClient has claimed for the user, and the objects under any other policy than the client's.
        """
        run_blocking(self._call(timeout).users.delete(user, namespace))

    def retained(
        self, *, namespace: str | None = None, user: str | None = None, timeout: float = 120
    ) -> list[RetainedData]:
        """Lists the files of deleted workspaces and snapshots that are retained. With `user`, only that user's."""
        return run_blocking(self._call(timeout).retained.find(namespace, user))

    def purge(self, data: RetainedData, *, timeout: float = 120) -> None:
        """Deletes one of the results of `retained` for ever, and waits."""
        run_blocking(self._call(timeout).retained.purge(data))

    def checkpoints(self, workspace: str, *, user: str | None = None, timeout: float = 120) -> list[Checkpoint]:
        """Lists the checkpoints that a workspace keeps, oldest first."""
        return run_blocking(self._call(timeout).export(None, workspace, user).checkpoints())

    def listdir(
        self,
        path: str = "",
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        user: str | None = None,
        timeout: float = 120,
    ) -> Listing:
        """Lists a directory of a snapshot or a workspace, "NAME" or "NAMESPACE/NAME", with the files of a Git base.

        `path` is relative to the mount, and no symlink in it is followed. `checkpoint` is one of a workspace's: by
        default the newest, and 0 for what it has started from.
        """
        return run_blocking(self._call(timeout).export(snapshot, workspace, user, checkpoint).listdir(path))

    def read(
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
        """Like `listdir`, for the content of a regular file. It fails if that has more than `max_bytes`."""
        return run_blocking(self._call(timeout).export(snapshot, workspace, user, checkpoint).read(path, max_bytes))

    def diff(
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
        """Lists the changes in a snapshot or a checkpoint, `since` another one or else since the commit or image.

        A fork's changes are by default those since it was forked.

        It leaves out .git and new files that the base's .gitignore ignores, unless `ignored` is true. A mounted
        workspace's changes since its last save are in no checkpoint: call `save_workspace` first.
        """
        return run_blocking(
            self._call(timeout).export(snapshot, workspace, user, checkpoint, since).diff(ignored=ignored)
        )

    def patch(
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
        """Writes the changes that `diff` lists as a patch for `git apply`.

        A file that `to` names is replaced only on success. After an exception, discard what a stream has received.
        """
        export = self._call(timeout).export(snapshot, workspace, user, checkpoint, since)
        return run_blocking(export.patch(to, ignored=ignored))

    def export(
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
        """Like `patch`, for a tar that also has ignored files, or with `path` for one file. Returns a warning, if any.

        `git` includes .git and Git's settings and hooks elsewhere, with which Git runs the sandbox's code.
        """
        return run_blocking(
            self._call(timeout).export(snapshot, workspace, user, checkpoint, since).write(to, path, git)
        )

    def close(self) -> None:
        """Closes the connections, unless the caller passed `api_client`. Mounts stay."""
        if self._owns_api_client:
            self._api_client.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@dataclass(frozen=True)
class Mounted:
    """The mounts of one call. As a context manager, it unmounts them at the end of the block, and discards nothing."""

    targets: tuple[str, ...]
    commits: Mapping[str, str]
    """The commit of each Git mount, by target."""
    workspaces: Mapping[str, str]
    """The name of each workspace, by target."""
    changes_lost: Mapping[str, Loss]
    """The workspaces that this resume has taken back in time, by target."""
    _scope: Scope = field(repr=False)
    _client: Client = field(repr=False, compare=False)

    def unmount(self, *, timeout: float = 120) -> None:
        """See `Client.unmount`."""
        run_blocking(self._client._call(timeout).unmount_in(self._scope, self.targets))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, original: BaseException | None, _traceback: object) -> None:
        try:
            self.unmount()
        except NodeMountsError as error:
            note_failed_unmount(original, error)


def _load_configuration() -> client.Configuration:
    configuration = client.Configuration()
    try:
        config.load_incluster_config(client_configuration=configuration)
    except config.ConfigException:
        try:
            config.load_kube_config(client_configuration=configuration)
        except config.ConfigException as error:
            raise api_error("NoConfiguration", f"there is no service account and no kubeconfig: {error}") from None
    return configuration


def run_blocking(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that never suspends. Unlike asyncio.run, this also works in a notebook's event loop."""
    try:
        work.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("an operation awaited something other than its transport")


class _Transport:
    def __init__(self, api_client: client.ApiClient) -> None:
        self._api_client = api_client

    @contextmanager
    def _open(
        self, api: str, method: str, seconds: Any, *args: Any, headers: dict[str, str] | None = None, **options: Any
    ) -> Iterator[Any]:
        call = getattr(getattr(client, api)(with_headers(self._api_client, headers)), method)
        try:
            response = call(*args, _preload_content=False, _request_timeout=seconds, **options)
            try:
                if response.status >= 300:
                    raise response_error(response.status, response.data)
                yield response
            finally:
                response.close()
                response.release_conn()
        except client.ApiException as error:
            raise response_error(error.status, error.body or error.reason) from error
        except (urllib3.exceptions.HTTPError, OSError) as error:
            raise api_error("Unavailable", str(error)) from error

    async def request(self, api: str, method: str, *args: Any, **options: Any) -> Json:
        with self._open(api, method, REQUEST_TIMEOUT, *args, **options) as response:
            return dict(json.loads(response.data))

    async def watch(self, until: Callable[[Json], bool], seconds: int, *args: Any, **options: Any) -> None:
        options |= {"watch": True, "timeout_seconds": seconds}
        method = "list_namespaced_custom_object"
        with self._open("CustomObjectsApi", method, seconds + REQUEST_TIMEOUT, *args, **options) as response:
            for line in response:
                if until(json.loads(line)):
                    return

    async def proxy(self, headers: dict[str, str], *args: Any, **options: Any) -> AsyncGenerator[bytes, None]:
        method, timeout = "connect_get_namespaced_service_proxy_with_path", (REQUEST_TIMEOUT, STREAM_TIMEOUT)
        with self._open("CoreV1Api", method, timeout, *args, headers=headers, **options) as response:
            for chunk in response.stream():
                yield chunk

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 (there is no event loop)

    async def blocking(self, function: Callable[[], T]) -> T:
        return function()

    def repeat(self, seconds: float, work: Repeated) -> Callable[[], object]:
        stopped = threading.Event()

        def run() -> None:
            while not stopped.wait(seconds):
                if not run_blocking(work()):
                    return

        threading.Thread(target=run, name="node-mounts", daemon=True).start()
        return stopped.set
