import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, overload

from k8s_agent_sandbox.commands._process_handle import ProcessHandle
from k8s_agent_sandbox.commands.command_executor import CommandExecutor
from k8s_agent_sandbox.models import ExecutionResult, ProcessEvent, PtySize, SandboxConnectionConfig
from k8s_agent_sandbox.sandbox import Sandbox as SdkSandbox
from k8s_agent_sandbox.sandbox_client import SandboxClient as SdkClient

from .._mounts import Mount
from .._sync import Client, run_blocking
from .._types import Checkpoint, Diff, Loss, Output, PatchSummary, Progress, Rewound
from .._workspaces import log_progress
from ._claims import END_TIMEOUT, Claims
from ._request import DEFAULT_LIFETIME
from ._root import check_root
from ._runtime import Environment, Runtime, command_flags
from ._sdk import default_connection
from ._session import Session


class _Connector:
    """Stands in for the SDK's connector, so that every call for files reaches the current Pod and its workdir."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        # Callers drop a sandbox that can sleep, and do not close it.
        weakref.finalize(self, lambda: run_blocking(runtime.close()))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._runtime.connector, name)

    def connect(self) -> Any:
        run_blocking(self._runtime.prepare())
        return self._runtime.connector.connect()

    def send_request(self, method: str, endpoint: str, *args: Any, **options: Any) -> Any:
        response = run_blocking(self._runtime.send_request(method, endpoint, *args, **options))
        if options.get("stream"):  # the download continues until the SDK closes the response
            release, close = self._runtime.session.lease.hold(), response.close

            def release_and_close() -> None:
                release()
                close()

            response.close = release_and_close
        return response

    def close(self) -> None:
        run_blocking(self._runtime.close())


class _Process(ProcessHandle):
    """Keeps the sandbox awake until its exit has been read, or it is closed or dropped."""

    def __init__(self, started: ProcessHandle, commands: "_Commands") -> None:
        vars(self).update(vars(started))
        self._commands = commands  # which keeps the connection open
        self._release = weakref.finalize(self, commands._runtime.session.lease.hold())

    def events(self) -> Iterator[ProcessEvent]:
        try:
            for event in super().events():
                if event.type == "exit":
                    self._release()
                    run_blocking(self._commands._runtime.check_exit(event.exit_code))
                yield event
        except RuntimeError as error:
            self._release()
            run_blocking(self._commands._runtime.raise_if_interrupted(error))
            raise

    def close(self) -> None:
        self._release()
        super().close()


class _Commands(CommandExecutor):
    def __init__(self, sandbox: "Sandbox", runtime: Runtime) -> None:
        super().__init__(sandbox.connector, sandbox.tracer, sandbox.trace_service_name)
        self._runtime = runtime

    def run(
        self,
        command: str,
        timeout: int = 60,
        command_timeout: float | None = None,
        *,
        env: Environment = None,
        cwd: str | None = None,
        run_as: str | int | None = None,
    ) -> ExecutionResult:
        return run_blocking(self._runtime.run(command, timeout, command_timeout, env, command_flags(cwd, run_as)))

    def start(
        self,
        command: str,
        timeout: float = 60,
        *,
        env: Environment = None,
        cwd: str | None = None,
        run_as: str | int | None = None,
        pty: PtySize | None = None,
    ) -> Any:
        started = run_blocking(self._runtime.start(command, timeout, env, command_flags(cwd, run_as), pty=pty))
        return _Process(started, self)


class Sandbox(SdkSandbox):
    """The SDK's Sandbox, with mounts. Timeouts are in seconds.

    Commands start in the workdir, with the keys of all mounted Secrets in their environment, and `files` is confined
    to it. It is also the default `target` of the methods, unless their Checkpoint is of another workspace.
    """

    def __init__(self, claims: Claims, session: Session, **options: Any) -> None:
        self._claims = claims
        self._session = session
        super().__init__(session.claim.name, session.sandbox_name, session.claim.namespace, **options)
        self._runtime = claims.new_runtime(session)
        connector: Any = _Connector(self._runtime)
        for part in (self, self._commands, self.files, self.watcher):
            assert part is not None
            part.connector = connector

    @property
    def sandbox_id(self) -> str:
        """The name of the claim's Sandbox, which a wake changes."""
        return self._session.sandbox_name

    @sandbox_id.setter
    def sandbox_id(self, name: str) -> None:
        """The SDK's constructor assigns the name that the session has."""

    def get_pod_name(self) -> str:
        self._pod_name = None  # the SDK's cache, from before a wake
        return super().get_pod_name()

    def get_sandbox_name_hash(self) -> str | None:
        self._sandbox_name_hash = None
        return super().get_sandbox_name_hash()

    @property
    def commands(self) -> _Commands:
        return _Commands(self, self._runtime)

    @property
    def workspaces(self) -> Mapping[str, str]:
        """The names of its workspaces, by target, for the calls of `Client`."""
        return self._session.workspaces()

    @property
    def changes_lost(self) -> Mapping[str, Loss]:
        """The workspaces that were resumed without their last changes, by target."""
        return self._session.changes_lost

    def mount(self, *mounts: Mount, timeout: float = 120) -> None:
        """Adds mounts, and waits. After a failure, repeat the corrected call, or unmount the target."""
        run_blocking(self._session.mount(mounts, timeout))
        run_blocking(check_root(self._runtime))

    def unmount(self, *targets: str, timeout: float = 120) -> None:
        """Unmounts any targets but the workdir and the root, and waits."""
        run_blocking(self._session.unmount(targets, timeout))

    def checkpoint(self, note: str | None = None, *, target: str | None = None, timeout: float = 600) -> Checkpoint:
        """Saves a workspace now. See `Client.save_workspace`."""
        return run_blocking(self._session.checkpoint(note, target, timeout))

    def checkpoints(self, *, target: str | None = None, timeout: float = 120) -> list[Checkpoint]:
        """Lists the checkpoints that a workspace keeps, oldest first."""
        return run_blocking(self._session.checkpoints(target, timeout))

    def rewind(
        self,
        checkpoint: Checkpoint | int,
        *,
        target: str | None = None,
        stop_processes: bool = False,
        timeout: float = 600,
    ) -> Rewound:
        """Gives a workspace the content of a checkpoint. See `Client.rewind`.

        If processes use the workspace, it raises WorkspaceBusyError. With `stop_processes`, it ends them instead, and
        lists them in the result's `stopped`.
        """
        rewind = self._claims.rewind(self._runtime, stop_processes, timeout)
        return run_blocking(rewind.to_checkpoint(checkpoint, target))

    @overload
    def fork(self, checkpoint: Checkpoint | int | None = None, *, timeout: float = 600) -> "Sandbox": ...

    @overload
    def fork(
        self, checkpoint: Checkpoint | int | None = None, *, count: int, timeout: float = 600
    ) -> list["Sandbox"]: ...

    def fork(
        self, checkpoint: Checkpoint | int | None = None, *, count: int | None = None, timeout: float = 600
    ) -> Any:
        """Returns another sandbox, or a list of `count`, with the same pool and mounts, and a fork of each workspace.

        Each workspace is saved once, unless `checkpoint` is one of its own. A plain copy raises WorkspaceRequiredError.
        If the call fails or is interrupted, it deletes all sandboxes and forks that it has created.
        """
        return run_blocking(self._claims.fork(self, checkpoint, count, timeout))

    def promote(
        self, winner: "Sandbox", *, target: str | None = None, stop_processes: bool = False, timeout: float = 600
    ) -> Rewound:
        """Replaces the files of one workspace with those of its fork in `winner`, which it saves first.

        Nothing is merged, and `winner` keeps running. A promotion treats processes, and is undone, as a `rewind`.
        """
        rewind = self._claims.rewind(self._runtime, stop_processes, timeout)
        return run_blocking(rewind.to_fork(winner, target))

    def pin(self, checkpoint: Checkpoint | int, *, target: str | None = None, timeout: float = 120) -> None:
        """Keeps a checkpoint until `unpin`. See `Client.pin`."""
        run_blocking(self._session.pin(checkpoint, target, timeout))

    def unpin(self, checkpoint: Checkpoint | int, *, target: str | None = None, timeout: float = 120) -> None:
        """Removes a checkpoint's pin, if it has one."""
        run_blocking(self._session.unpin(checkpoint, target, timeout))

    def diff(
        self,
        since: Checkpoint | int | None = None,
        *,
        target: str | None = None,
        ignored: bool = False,
        timeout: float = 600,
    ) -> Diff:
        """Lists the changes until now, `since` a checkpoint or else the fork, commit or image. See `Client.diff`."""
        return run_blocking(self._session.diff(since, target, ignored, timeout))

    def patch(
        self,
        to: Output,
        since: Checkpoint | int | None = None,
        *,
        target: str | None = None,
        ignored: bool = False,
        timeout: float = 1800,
    ) -> PatchSummary:
        """Writes the changes that `diff` lists as a patch for `git apply`. See `Client.patch`."""
        return run_blocking(self._session.patch(to, since, target, ignored, timeout))

    def extend(self, seconds: int, *, timeout: float = 120) -> None:
        """Makes the sandbox last for at least so many seconds from now."""
        run_blocking(self._session.extend(seconds, timeout))

    def instance_id(self, *, timeout: float = 120) -> str | None:
        """Identifies the running container, alike in all clients. It never wakes the sandbox.

        Another value means that all earlier processes are gone, as after sleep, an eviction or a restart. None means
        that no container runs.
        """
        return run_blocking(self._session.instance_id(timeout))

    def suspend(self, *, timeout: float = END_TIMEOUT) -> None:
        """Puts the sandbox to sleep now, and waits for the final saves. `resume` or the next command wakes it."""
        run_blocking(self._session.suspend(timeout))

    def resume(self, *, timeout: float = 180) -> None:
        """Wakes the sandbox in a Pod of its pool, unless it is awake."""
        run_blocking(self._runtime.resume(timeout))

    def is_suspended(self, *, timeout: float = 120) -> bool:
        """Reports whether the sandbox sleeps, or has ended."""
        return run_blocking(self._session.running_claim(timeout)) is None

    def terminate(self, *, timeout: float = END_TIMEOUT) -> None:
        """Deletes the claim, waits for the final saves, and purges the sandbox's forks and other temporary workspaces.

        This object never wakes again. Its forks keep running. After a timeout, repeat the call to keep waiting.
        """
        run_blocking(self._claims.terminate(self, timeout))


class SandboxClient(SdkClient[Sandbox]):
    """The SDK's SandboxClient, with mounts. It takes the SDK's arguments too.

    `policy`, `namespace` and `progress` are as for `Client`. Every sandbox gets `mounts`, and has `user`,
    `shutdown_after_seconds` and `idle_timeout` unless its call names others.
    `token_key` is the service's private key in the PEM format, by default $NODE_MOUNTS_TOKEN_KEY.
    The default connection is to the Pod's address inside a cluster, and through kubectl port-forward outside.
    """

    sandbox_class = Sandbox
    _plain_class = SdkSandbox
    _executor_class = CommandExecutor

    def __init__(
        self,
        connection_config: SandboxConnectionConfig | None = None,
        *args: Any,
        policy: str = "default",
        namespace: str | None = None,
        user: str | None = None,
        mounts: Sequence[Mount] = (),
        shutdown_after_seconds: int = DEFAULT_LIFETIME,
        idle_timeout: int | None = None,
        token_key: str | None = None,
        progress: Callable[[Progress], object] = log_progress,
        **options: Any,
    ) -> None:
        super().__init__(connection_config or default_connection(), *args, **options)
        api_client = self.k8s_helper.injected_api_client
        self._client = Client(policy=policy, namespace=namespace, api_client=api_client, progress=progress)
        self._claims = Claims(
            self,
            self._client._call,
            user=user,
            mounts=mounts,
            lifetime=shutdown_after_seconds,
            idle_timeout=idle_timeout,
            token_key=token_key,
        )

    def create_sandbox(
        self,
        warmpool: str,
        namespace: str | None = None,
        sandbox_ready_timeout: int = 180,
        labels: dict[str, str] | None = None,
        *,
        user: str | None = None,
        mounts: Sequence[Mount] = (),
        workdir: str | None = None,
        idle_timeout: int | None = None,
        **options: Any,
    ) -> Sandbox:
        """Claims a sandbox, and waits until it has the client's mounts and these. If that fails, it releases the claim.

        `workdir` is a target: by default that of the last workspace, or else of the last copy or other directory.
        All calls whose workdir is the same workspace get the same sandbox. It gets a call's mounts at once, and the
        other arguments with its next Pod.

        With `idle_timeout`, the sandbox sleeps after so many seconds without use, and the next command wakes it. It
        then ignores `shutdown_after_seconds`, and does not end with the client.
        """
        options |= {"user": user, "mounts": mounts, "workdir": workdir, "idle_timeout": idle_timeout}
        creation = self._claims.create(warmpool, namespace, sandbox_ready_timeout, labels, **options)
        sandbox: Sandbox = run_blocking(creation)
        return sandbox

    def get_sandbox(
        self, claim_name: str, namespace: str | None = None, resolve_timeout: int = 30, *, user: str | None = None
    ) -> Sandbox:
        """Returns a sandbox of any process, with its mounts. If the call or the client has a `user`, only theirs."""
        sandbox: Sandbox = run_blocking(self._claims.get(claim_name, namespace, user, resolve_timeout))
        return sandbox

    def list_all_sandboxes(
        self, namespace: str | None = None, label_selector: str | None = None, *, user: str | None = None
    ) -> list[str]:
        """Lists the names of claims, forks included. If the call or the client has a `user`, only that user's."""
        return run_blocking(self._claims.names(namespace, label_selector, user))

    def delete_sandbox(self, claim_name: str, namespace: str | None = None, *, user: str | None = None) -> None:
        """Is `Sandbox.terminate` by name, with `user` as in get_sandbox. Like the SDK, it only logs a failure."""
        run_blocking(self._claims.delete(claim_name, namespace, user))
