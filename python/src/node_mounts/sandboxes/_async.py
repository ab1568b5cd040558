from collections.abc import Callable, Mapping, Sequence
from typing import Any, cast, overload

from k8s_agent_sandbox.async_sandbox import AsyncSandbox as SdkSandbox
from k8s_agent_sandbox.async_sandbox_client import AsyncSandboxClient as SdkClient
from k8s_agent_sandbox.commands.async_command_executor import AsyncCommandExecutor
from k8s_agent_sandbox.models import (
    SandboxConnectionConfig,
)

from .._async import AsyncClient
from .._async_transport import run_async
from .._input import Duration, to_seconds
from .._mounts import Mount
from .._types import ArchiveSummary, Checkpoint, Diff, Loss, Output, PatchSummary, Progress, Rewound
from .._workspaces import log_progress
from ._async_parts import Commands, Connector, Files, Watcher
from ._claims import END_TIMEOUT, Claims
from ._connection import AsyncConnection, connect
from ._request import DEFAULT_LIFETIME
from ._root import check_root
from ._sdk import default_connection
from ._session import Session
from ._upstream import patch_against


class AsyncSandbox(SdkSandbox):
    """A sandbox with mounts. It extends the SDK's class of the same name, and comes from `create_sandbox`.

    One mount is the working directory. Commands start there, and `files` is confined to it. The keys of all mounted
    Secrets are environment variables of each command.

    Methods that take a `target` act on the workspace at that target. The default is the workspace of the `Checkpoint`
    that you pass, or else the working directory. These methods raise `WorkspaceRequiredError` if the target is a
    writable copy but not a workspace. A duration is a number of seconds or a `timedelta`.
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

        `commands.run(command)` waits for the command, and returns its output and exit code. `commands.start(command)`
        returns a handle to the running process. Both accept `env` for additional environment variables, `cwd` for
        another directory, and `run_as` for another user (only if the container runs as root).

        After `timeout` seconds, `run` kills the command and raises `CommandTimeoutError`, which has the output so far.
        With `command_timeout` in its place, `run` returns that output in a result whose `timed_out` is true.
        """
        return Commands(self, self._runtime)

    @property
    def files(self) -> Files | None:
        """Reads and writes the files of the workdir, with the permissions of a command."""
        return cast(Files | None, self._files)

    async def connect(self, port: int, *, timeout: Duration = 60) -> AsyncConnection:
        """Opens a TCP connection to a server in the sandbox, and wakes the sandbox if it sleeps.

        The server may listen only on loopback. Raises `ConnectionRefusedError` if no server has the port.
        """
        return AsyncConnection(await run_async(connect(self.commands, port, to_seconds(timeout))))

    @property
    def workspaces(self) -> Mapping[str, str]:
        """The names of the workspaces that calls have mounted, by target. `node_mounts.Client` accepts these names."""
        return {t: name for t, name in self._session.workspaces().items() if t in self._session.record.entries}

    @property
    def home(self) -> str | None:
        """The name of the workspace that keeps `$HOME` at the target "agent", or `None` if the sandbox has none."""
        return self._session.record.home and self._session.names.to_plain(self._session.record.home)

    @property
    def changes_lost(self) -> Mapping[str, Loss]:
        """The workspaces that were resumed without their last changes, by target."""
        return self._session.changes_lost

    async def mount(self, *mounts: Mount, timeout: Duration = 120) -> None:
        """Adds mounts to the sandbox, and waits until they are mounted.

        Raises `MountError` if a mount fails. Correct the call and repeat it, or unmount the failed target.
        """
        await run_async(self._session.mount(mounts, to_seconds(timeout)))
        await run_async(check_root(self._runtime))

    async def unmount(self, *targets: str, timeout: Duration = 120) -> None:
        """Unmounts `targets`, and waits for the unmounts and final saves. It does not wake the sandbox.

        Raises `InvalidArgumentError` for the working directory or the root, and `HeldError` if a process still uses a
        mount.
        """
        await run_async(self._session.unmount(targets, to_seconds(timeout)))

    async def checkpoint(
        self, note: str | None = None, *, target: str | None = None, timeout: Duration = 600
    ) -> Checkpoint:
        """Saves all workspaces, and returns the workdir's checkpoint, with everything written before the call.

        The result's `others` has the checkpoints of `$HOME` and of the user's other workspaces. With `target`, the call
        saves only that one.

        `note` describes the checkpoint in one line of at most 200 bytes. If no file changed and there is no new note,
        the call returns the newest existing checkpoint. Raises `MountError` if the save fails.
        """
        return await run_async(self._session.checkpoint(note, target, to_seconds(timeout)))

    async def checkpoints(self, *, target: str | None = None, timeout: Duration = 120) -> list[Checkpoint]:
        """Lists the checkpoints that a workspace keeps, oldest first."""
        return await run_async(self._session.checkpoints(target, to_seconds(timeout)))

    async def rewind(
        self,
        checkpoint: Checkpoint | int,
        *,
        target: str | Sequence[str] | None = None,
        stop_processes: bool = False,
        timeout: Duration = 600,
    ) -> Rewound:
        """Restores a workspace's files to a checkpoint.

        The current state is saved first. To undo the rewind, rewind to the result's `previous`.

        `target` can be a list if `checkpoint` is a result of `checkpoint()`, or the `previous` of such a rewind.
        Without `target`, the call warns of other workspaces that have changed since, except for `$HOME`.

        Raises `CheckpointNotFoundError` if the checkpoint is not in the history, and `WorkspaceBusyError` if processes
        use the workspace. With `stop_processes=True`, the call terminates those processes instead, and lists them in
        the result's `stopped`.
        """
        rewind = self._claims.rewind(self._runtime, stop_processes, to_seconds(timeout))
        return await run_async(rewind.to_checkpoint(checkpoint, target))

    @overload
    async def fork(self, checkpoint: Checkpoint | int | None = None, *, timeout: Duration = 600) -> "AsyncSandbox": ...

    @overload
    async def fork(
        self, checkpoint: Checkpoint | int | None = None, *, count: int, timeout: Duration = 600
    ) -> list["AsyncSandbox"]: ...

    async def fork(
        self, checkpoint: Checkpoint | int | None = None, *, count: int | None = None, timeout: Duration = 600
    ) -> Any:
        """Creates a sandbox from the same pool, with the same mounts and a fork of each workspace and of `$HOME`.

        With `count`, the call returns a list of that many sandboxes. Each workspace is saved once and forked from its
        current state. If you pass `checkpoint`, the workspace that it belongs to is forked from that checkpoint
        instead.

        Raises `WorkspaceRequiredError` if the sandbox mounts a writable copy that is not a workspace. The forks have
        this sandbox's labels. If the call fails or is interrupted, the controller deletes all that it has created.
        """
        return await run_async(self._claims.fork(self, checkpoint, count, to_seconds(timeout)))

    async def promote(
        self,
        winner: "AsyncSandbox",
        *,
        target: str | Sequence[str] | None = None,
        force: bool = False,
        overwrite_ignored: bool = False,
        stop_processes: bool = False,
        timeout: Duration = 600,
    ) -> Rewound:
        """Replaces the files of a workspace with the current files of its fork in `winner`, without merging.

        `winner` keeps running. To undo the promotion, rewind to the result's `previous`. `target` can be a list.
        Without it, the call warns of other workspaces that `winner` has changed.

        Raises `ParentChangedError` if the workspace's files or Git refs have changed since the fork, or since the
        fork's last promotion. Logs, caches and build output that Git ignores do not count, and in a root only the
        image's WORKDIR does. `force=True` drops all changes, and `overwrite_ignored=True` those to files that Git
        ignores. The result names them.

        Raises `WorkspaceBusyError` if processes use the workspace. With `stop_processes=True`, the call terminates
        those processes instead, once it has checked for changes.
        """
        rewind = self._claims.rewind(self._runtime, stop_processes, to_seconds(timeout))
        return await run_async(rewind.to_fork(winner, target, force, overwrite_ignored))

    async def pin(self, checkpoint: Checkpoint | int, *, target: str | None = None, timeout: Duration = 120) -> None:
        """Protects a checkpoint from pruning until you call `unpin`.

        Raises `LimitExceededError` if the workspace would exceed 16 pins or its history budget.
        """
        await run_async(self._session.set_pin(checkpoint, target, True, to_seconds(timeout)))

    async def unpin(self, checkpoint: Checkpoint | int, *, target: str | None = None, timeout: Duration = 120) -> None:
        """Removes a checkpoint's pin, if any."""
        await run_async(self._session.set_pin(checkpoint, target, False, to_seconds(timeout)))

    async def diff(
        self,
        since: Checkpoint | int | None = None,
        *,
        target: str | None = None,
        ignored: bool = False,
        timeout: Duration = 600,
    ) -> Diff:
        """Saves a workspace, and lists its changed files.

        `since` is the checkpoint to compare with. It defaults to the base commit or image, or for a fork to the state
        that was forked. A fork of a fork also takes the `Checkpoint` that was forked first, and those of the forks in
        between. Unless `ignored` is true, the result omits `.git` and the untracked files that Git ignores, and names
        them in `ignored_paths`.
        """
        return await run_async(self._session.diff(since, target, ignored, to_seconds(timeout)))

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

        `to` is a path or a binary stream. A file at that path is replaced only on success. After an exception, discard
        anything that was written to a stream. `diff` describes `since` and `ignored`.
        """
        return await run_async(self._session.patch(to, since, target, ignored, to_seconds(timeout)))

    async def archive(
        self, to: Output, path: str = "", *, target: str | None = None, ignored: bool = False, timeout: Duration = 1800
    ) -> ArchiveSummary:
        """Saves a workspace, and writes all its files as a tar, or those of the directory `path`.

        `path` is relative to the workspace. Unless `ignored` is true, the tar omits the files that Git ignores. It
        never includes `.git`. `patch` describes `to`.
        """
        return await run_async(self._session.archive(to, path, target, ignored, to_seconds(timeout)))

    async def patch_against(
        self, to: Output, upstream: str, *, target: str | None = None, timeout: Duration = 1800
    ) -> PatchSummary:
        """Writes a patch for `git apply` that omits the changes which a pull, a merge or a rebase has brought in.

        `upstream` is the remote's branch, such as "origin/main". The patch has all committed and uncommitted
        work outside submodules, and applies to the newest commit of `upstream` that the work contains. `patch`
        describes `to`.

        The call saves the workspace, and runs Git in a temporary fork, which takes a Pod from the pool and gets no
        Secret. It neither changes nor wakes this sandbox. Raises `GitError` if Git fails, or does not know `upstream`.
        """
        return await run_async(patch_against(self._claims, self._session, to, upstream, target, to_seconds(timeout)))

    async def extend(self, seconds: Duration, *, timeout: Duration = 120) -> None:
        """Keeps the sandbox running for at least `seconds` from now, and wakes it if it sleeps.

        Raises `ApiError` if the sandbox has already ended.
        """
        await run_async(self._session.extend(seconds, to_seconds(timeout)))

    async def instance_id(self, *, timeout: Duration = 120) -> str | None:
        """Returns an ID of the running container, or `None` if no container runs. It never wakes the sandbox.

        All clients see the same ID. A changed ID means that all earlier processes are gone, for example after sleep, an
        eviction or a restart.
        """
        return await run_async(self._session.instance_id(to_seconds(timeout)))

    async def suspend(self, *, timeout: Duration = END_TIMEOUT) -> None:
        """Puts the sandbox to sleep, which ends its processes, and waits for the final saves.

        `resume` or the next command wakes the sandbox. Raises `WorkspaceRequiredError` unless the working directory and
        all writable copies are workspaces.
        """
        await run_async(self._session.suspend(to_seconds(timeout)))

    async def resume(self, *, timeout: Duration = 180) -> None:
        """Wakes a sleeping sandbox in a new Pod from its pool. A sandbox that is awake keeps its Pod."""
        await run_async(self._runtime.resume(to_seconds(timeout)))

    async def is_suspended(self, *, timeout: Duration = 120) -> bool:
        """Reports whether the sandbox sleeps, or has ended."""
        return await run_async(self._session.is_suspended(to_seconds(timeout)))

    async def terminate(self, *, timeout: Duration = END_TIMEOUT) -> None:
        """Ends the sandbox, waits for the final saves, and purges the temporary workspaces that it mounts.

        Other workspaces are kept, and sandboxes that were forked from this sandbox keep running. No caller can wake it
        again. After a `WaitTimeoutError`, repeat the call to keep waiting.
        """
        await run_async(self._claims.terminate(self, to_seconds(timeout)))


class AsyncSandboxClient(SdkClient[AsyncSandbox]):
    """Creates and finds sandboxes with mounts. It extends the SDK's class of the same name.

    The constructor takes the SDK's arguments, and these:

    - `policy` names the MountPolicy that authorizes the mounts.
    - `namespace` is the default namespace of the calls.
    - `mounts` are mounted into every sandbox.
    - `user`, `shutdown_after_seconds` (eight hours by default), `idle_timeout` and `keep_home` are the defaults for
      `create_sandbox`.
    - `token_key` is the service's private key in PEM format. It defaults to `$NODE_MOUNTS_TOKEN_KEY`.
    - `progress` receives a `Progress` while a call waits for a workspace.

    Without `connection_config`, a client inside the cluster connects to the Pod's address, and a client outside uses
    `kubectl port-forward`.

    Leaving the client's `with` block ends the sandboxes that this client has created, unless they have an
    `idle_timeout` or a `claim_name`. It never ends a sandbox that the client has only joined.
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
        keep_home: bool | None = None,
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
            keep_home=keep_home,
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
        keep_home: bool | None = None,
        home_size: str | int | None = None,
        replace: bool = False,
        timeout: Duration | None = None,
        **options: Any,
    ) -> AsyncSandbox:
        """Claims a sandbox from `warmpool`, and waits until the client's mounts and `mounts` are mounted.

        `user` is the user that the service acts for. `workdir` is the target in which commands start. It defaults to
        the last workspace, or else to the last writable copy, home folder or other directory, in that order.
        `timeout` is in seconds, as in every other call, and replaces the SDK's `sandbox_ready_timeout`.

        All calls whose working directory is the same workspace get the same sandbox. If that sandbox is already
        running, mounts are added and removed immediately, and the other arguments apply to its next Pod. If the mounts
        need a new Pod, for example because the call omits a Secret, the call fails with the reason
        `ReplacementRequired`. With `replace=True`, it ends the running Pod and its processes instead.

        With `idle_timeout`, the sandbox sleeps after that many seconds without use, and the next command wakes it. Such
        a sandbox ignores `shutdown_after_seconds`, and is not terminated when the client closes. It keeps `$HOME` in a
        workspace of `home_size`, by default 1Gi, unless it has a root, a mount at "agent", or `keep_home=False`. A
        call that passes neither keeps the sandbox's setting.

        Raises `MountError` if a mount fails. The controller cleans up after a failed or canceled call.
        """
        options |= {"user": user, "mounts": mounts, "workdir": workdir, "idle_timeout": idle_timeout}
        options |= {"keep_home": keep_home, "home_size": home_size}
        timeout = sandbox_ready_timeout if timeout is None else timeout
        creation = self._claims.create(warmpool, namespace, to_seconds(timeout), labels, may_replace=replace, **options)
        sandbox: AsyncSandbox = await run_async(creation)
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
        """Returns an existing sandbox with its mounts, even if another process created it, and does not wake it.

        If the call or the client sets `user`, another user's sandbox raises `PolicyDeniedError`. Raises the SDK's
        `SandboxNotFoundError` if the sandbox does not exist or has ended. `resolve_timeout` is in seconds.
        """
        sandbox: AsyncSandbox = await run_async(
            self._claims.get(claim_name, namespace, user, to_seconds(resolve_timeout), warmpool_name)
        )
        return sandbox

    async def list_all_sandboxes(
        self,
        namespace: str | None = None,
        label_selector: str | None = None,
        *,
        user: str | None = None,
        include_asleep: bool = False,
    ) -> list[str]:
        """Lists the claim names of the sandboxes that are awake, or of all with `include_asleep`. Forks are included.

        If the call or the client sets `user`, only that user's sandboxes are listed.
        """
        return [r.name for r in await run_async(self._claims.find(namespace, label_selector, user, include_asleep))]

    async def delete_sandbox(  # type: ignore[override]  # the SDK's method returns None
        self, claim_name: str, namespace: str | None = None, *, user: str | None = None
    ) -> bool:
        """Ends a sandbox by its claim name, waits for the final saves, and purges its temporary workspaces.

        If the call or the client sets `user`, the sandbox must belong to that user. Returns `False` with a warning if
        there is no such sandbox. After a failure it also returns `False`, and logs the error as the SDK does.
        """
        return await run_async(self._claims.delete(claim_name, namespace, user))

    async def delete_sandboxes(
        self,
        label_selector: str,
        namespace: str | None = None,
        *,
        user: str | None = None,
        timeout: Duration = END_TIMEOUT,
    ) -> list[str]:
        """Ends all sandboxes with these labels, awake or asleep, as `delete_sandbox` does, and returns their names.

        Forks have the labels of their parent. If the call or the client sets `user`, only that user's sandboxes end.
        """
        return await run_async(self._claims.delete_selected(label_selector, namespace, user, to_seconds(timeout)))

    async def delete_all(self) -> None:
        """Ends the sandboxes that this client has created, except for those with an `idle_timeout`."""
        await run_async(self._claims.end_own(including_named=True))

    async def __aexit__(self, *exception: Any) -> None:
        try:
            await run_async(self._claims.end_own(including_named=False))
        finally:
            await super().__aexit__(*exception)

    async def close(self) -> None:
        """Closes the connections to the sandboxes and to the Kubernetes API."""
        await run_async(self._claims.close())
        await super().close()  # async only
        await self._client.close()
