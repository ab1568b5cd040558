import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any, overload

from k8s_agent_sandbox.commands.command_executor import CommandExecutor
from k8s_agent_sandbox.connector import SandboxConnector
from k8s_agent_sandbox.models import ExecutionResult, PtySize, SandboxConnectionConfig
from k8s_agent_sandbox.sandbox import Sandbox as SdkSandbox
from k8s_agent_sandbox.sandbox_client import SandboxClient as SdkClient

from .._mounts import Mount
from .._sync import Client, run_blocking
from .._types import Checkpoint, Diff, Loss, Output, PatchSummary, Progress, Rewound
from .._workspaces import log_progress
from ._claims import DEFAULT_LIFETIME, END_TIMEOUT, Claims
from ._root import check_root
from ._runtime import Environment, Runtime, command_flags
from ._sdk import default_connection
from ._session import Session


class _Connector:
    """Stands in for the SDK's connector, so that every call for files reaches the current Pod and its workdir."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    def __getattr__(self, name: str) -> Any:
        return getattr(self._runtime.connector, name)

    def connect(self) -> Any:
        run_blocking(self._runtime.prepare())
        return self._runtime.connector.connect()

    def send_request(self, method: str, endpoint: str, *args: Any, **options: Any) -> Any:
        return run_blocking(self._runtime.send_request(method, endpoint, *args, **options))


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
        return run_blocking(self._runtime.start(command, timeout, env, command_flags(cwd, run_as), pty=pty))


class Sandbox(SdkSandbox):
    """The SDK's Sandbox, with mounts. Timeouts are in seconds.

    Commands start in the workdir, with the keys of all mounted Secrets in their environment, and `files` is confined
    to it. It is also the default `target` of the methods, unless their Checkpoint is of another workspace.
    """

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._runtime = Runtime(self, SandboxConnector, CommandExecutor)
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

    def terminate(self, *, timeout: float = END_TIMEOUT) -> None:
        """Deletes the claim, waits for the final saves, and purges the sandbox's forks and other temporary workspaces.

        Forks of this sandbox keep running. After a timeout, repeat the call to keep waiting.
        """
        if self._is_bound and self.claim_name and not run_blocking(self._session.delete_claim(timeout)):
            self.claim_name = None  # the SDK deletes by name, which is now another claim's
        super().terminate()
        if self._is_bound:
            run_blocking(self._session.finish(timeout))


class SandboxClient(SdkClient[Sandbox]):
    """The SDK's SandboxClient, with mounts. It takes the SDK's arguments too.

    `policy`, `namespace` and `progress` are as for `Client`. Every sandbox gets `mounts`, and has `user` and
    `shutdown_after_seconds` unless its call names others.
    `token_key` is the service's private key in the PEM format, by default $NODE_MOUNTS_TOKEN_KEY.
    The default connection is to the Pod's address inside a cluster, and through kubectl port-forward outside.
    """

    sandbox_class = Sandbox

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
        self._client = Client(policy=policy, namespace=namespace, api_client=api_client, progress=progress)
        self._claims = Claims(
            super(),
            threading.Lock,
            self._client._call,
            user=user,
            mounts=mounts,
            lifetime=shutdown_after_seconds,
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
        **options: Any,
    ) -> Sandbox:
        """Claims a sandbox, and waits until it has the client's mounts and these. If that fails, it releases the claim.

        `workdir` is a target: by default that of the last workspace, or else of the last copy or other directory.
        One sandbox has a workspace at a time, so an equal call returns the one that has it, and extends that.
        """
        options["labels"] = labels
        request = self._claims.request(warmpool, namespace, user, mounts, workdir, sandbox_ready_timeout, options)
        sandbox: Sandbox = run_blocking(self._claims.create(request))
        return sandbox

    def get_sandbox(
        self, claim_name: str, namespace: str | None = None, resolve_timeout: int = 30, *, user: str | None = None
    ) -> Sandbox:
        """Returns a sandbox of any process, with its mounts. If the call or the client has a `user`, only theirs."""
        sandbox: Sandbox = run_blocking(self._claims.get(claim_name, namespace, user, resolve_timeout, {}))
        return sandbox

    def list_all_sandboxes(
        self, namespace: str | None = None, label_selector: str | None = None, *, user: str | None = None
    ) -> list[str]:
        """Lists the names of claims, forks included. If the call or the client has a `user`, only that user's."""
        return run_blocking(self._claims.names(namespace, label_selector, user))

    def delete_sandbox(self, claim_name: str, namespace: str | None = None, *, user: str | None = None) -> None:
        """Is `Sandbox.terminate` by name, with `user` as in get_sandbox. Like the SDK, it only logs a failure."""
        run_blocking(self._claims.delete(claim_name, namespace, user))
