"""An environment for Harbor, the harness of Terminal-Bench. It needs the extra `harbor`.

Each trial claims a warm sandbox, and mounts a copy of the task's image as its root. Tasks are written for Harbor's
Docker environment, so this one imitates it. Where it cannot, the trial must end with an error and without a reward.
"""

import asyncio
import gzip
import io
import json
import os
import shlex
import shutil
from collections.abc import AsyncIterator, Coroutine, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path, PurePosixPath
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Any, BinaryIO

from harbor.environments.base import BaseEnvironment, ExecResult
from harbor.environments.capabilities import EnvironmentCapabilities, EnvironmentResourceCapabilities
from harbor.environments.definition import COMPOSE_FILE_NAME, should_use_prebuilt_docker_image
from harbor.environments.options import EnvironmentOptions
from harbor.environments.tar_transfer import extract_dir, pack_dir, remote_unpack_command, tar_pack_succeeded
from harbor.models.task.config import NetworkMode, TaskOS
from harbor.models.trial.paths import EnvironmentPaths
from harbor.utils.path_filter import filter_paths_by_patterns
from kubernetes.utils.quantity import parse_quantity
from pydantic import Field

from ._errors import NodeMountsError
from ._mounts import Root
from ._types import Json
from .sandboxes import AsyncSandbox, AsyncSandboxClient
from .sandboxes._process_input import CHUNK_BYTES

__all__ = ["Environment", "RuntimeRequestError", "UnsupportedTaskError"]

# A claim expires so many seconds after its last renewal, in case Harbor is killed.
LIFETIME = 3600
RENEW_INTERVAL = 60
# How many seconds a call may wait for the API server, or for progress of an upload.
TIMEOUT = 300
# The root counts as full if less than this share of it is free.
FULL_BELOW = 0.01
# The node agent writes the image's configuration here (internal/contract/rootfs).
IMAGE_CONFIG = "/.node-mounts/root/.node-mounts/image.json"
# A file in the trial's directory. A verifier that runs in a sandbox of its own must find it too.
FAILURE_FILE = "sandbox-failure.txt"

# The command is not in this shell's arguments, where `pkill -f` would match it.
WRAPPER = """
exec </dev/null
set -- "$NODE_MOUNTS_SCRIPT"
unset NODE_MOUNTS_SCRIPT
"$0" -c "$1"
exit
"""


class UnsupportedTaskError(Exception):
    """The task needs something that the pool does not provide."""


class RuntimeRequestError(Exception):
    """The sandbox failed. Harbor recognizes this exception by its name, and does not grade the trial."""


class Options(EnvironmentOptions):
    """The settings that select the pool and the policy for a job's trials."""

    pool: str = Field(default="harbor", description="The SandboxWarmPool.")
    namespace: str | None = Field(default=None, description="The pool's namespace.")
    policy: str = Field(default="default", description="The MountPolicy that allows the tasks' images.")


class Environment(BaseEnvironment):
    """Runs each Harbor trial in a warm sandbox whose root is a writable copy of the task's image.

    Select it with `harbor run --env node_mounts.harbor:Environment`.
    """

    options_model = Options
    options: Options

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._client: AsyncSandboxClient | None = None
        self._sandbox: AsyncSandbox | None = None
        self._tasks: set[asyncio.Task[Any]] = set()
        self._pod: Json = {}  # as it was at the start
        self._shell = "sh"
        self._free_at_start = 1.0
        self._is_verifying = False  # from the upload of the tests to the download of their results

    @staticmethod
    def type() -> str:
        """Returns the environment's name, "node-mounts"."""
        return "node-mounts"

    @property
    def capabilities(self) -> EnvironmentCapabilities:
        """Declares every capability that a task can require.

        Harbor aborts the whole job if one task needs a missing capability, so `start` refuses such tasks instead.
        """
        of_tasks = EnvironmentCapabilities.model_fields.keys() - {"mounted", "ssh", "stream"}  # ssh replaces stream
        return EnvironmentCapabilities(**dict.fromkeys(of_tasks, True))

    @classmethod
    def resource_capabilities(cls) -> EnvironmentResourceCapabilities:
        """Declares that tasks may request fractions of a CPU."""
        return EnvironmentResourceCapabilities(fractional_cpus=True)

    def _validate_definition(self) -> None:
        # This name came with the fix of CVE-2025-4517, also in the backports of distributions.
        if not hasattr(os.path, "ALLOW_MISSING"):
            raise RuntimeError("This Python's tarfile lets a sandbox overwrite your files. Install its latest patch.")

    def _check_task(self, force_build: bool) -> None:
        task, directory = self.task_env_config, self.environment_dir
        prebuilt = should_use_prebuilt_docker_image(directory, docker_image=task.docker_image, force_build=force_build)
        policies = [self.network_policy, *self._phase_network_policies]
        needs = {
            "an image build (push the image, and set docker_image in task.toml)": not prebuilt,
            "Docker Compose": (directory / COMPOSE_FILE_NAME).exists() or self.extra_docker_compose_paths,
            "a GPU or TPU": task.gpus or task.tpu,
            "Windows": task.os == TaskOS.WINDOWS,
            "a restricted network": any(policy.network_mode != NetworkMode.PUBLIC for policy in policies),
            "directories of the host": self._host_mounts,
        }
        if missing := [need for need, is_needed in needs.items() if is_needed]:
            raise UnsupportedTaskError(f"The task needs {' and '.join(missing)}. Run it in another environment.")

    def _check_limits(self, pod: Json) -> None:
        limits = pod["spec"]["containers"][0].get("resources", {}).get("limits", {})
        needs = {"cpu": str(self._effective_cpus or 0), "memory": f"{self._effective_memory_mb or 0}Mi"}
        for name, need in needs.items():
            if name in limits and parse_quantity(need) > parse_quantity(limits[name]):
                raise UnsupportedTaskError(f"The task needs {name} {need}. Raise the pool's limit of {limits[name]}.")

    async def start(self, force_build: bool) -> None:
        """Claims a sandbox, and mounts the task's image as its root.

        Raises `UnsupportedTaskError` if the pool cannot run the task, and `RuntimeRequestError` if the sandbox fails.
        Harbor limits the duration of this call, and calls `stop` even after a failure.
        """
        self._check_task(force_build)
        task = self.task_env_config
        # The filesystem's own structures take a part of the size.
        root = Root(image=task.docker_image, size=f"{task.storage_mb * 5 // 4}Mi" if task.storage_mb else None)
        with self._failing_trial():
            # The mounts have no user, so a policy's limits for each user do not restrict the concurrent trials.
            self._client = AsyncSandboxClient(
                policy=self.options.policy,
                namespace=self.options.namespace,
                shutdown_after_seconds=LIFETIME,
            )
            self._sandbox = await self._client.create_sandbox(self.options.pool, None, LIFETIME, mounts=[root])
            self._spawn(self._renew(self._sandbox))
            pod = await self._sandbox._session.read_pod(TIMEOUT)
        self._check_limits(pod)
        self._pod = pod
        with self._failing_trial():
            await self._as_root("for tool in cat gzip stat tar; do type $tool >&2 || exit; done")
            self._shell = (await self._as_root("command -v bash || command -v sh")).strip()
            await self._as_root(shlex.join(["mkdir", "-p", task.workdir or "/"]))
            created = await self.ensure_dirs(self._mount_targets(writable_only=True))
            if created and created.return_code != 0:
                raise RuntimeError(f"cannot prepare the image, which needs bash or BusyBox: {created.stderr}")
            entrypoint = json.loads(await self._as_root(f"cat {IMAGE_CONFIG}")).get("Entrypoint", [])
            if any(entrypoint):  # [""] resets that of a base image
                self._spawn(self._run_entrypoint(entrypoint))
            try:
                await self._upload_environment_dir_after_start()
            finally:
                await self._check_space()
            self._free_at_start = await self._free_share()

    async def stop(self, delete: bool) -> None:
        """Terminates the sandbox, even if `delete` is false, because the root cannot outlive the sandbox."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._sandbox:
            await self._sandbox.terminate()  # if this is interrupted, the open client deletes the claim at exit
        if self._client:
            await self._client.close()
        self._sandbox = self._client = None

    def _spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Runs `work` until it returns, or until `stop`."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        return task

    async def _renew(self, sandbox: AsyncSandbox) -> None:
        while True:
            try:
                await sandbox.extend(LIFETIME)
            except NodeMountsError as error:
                self.logger.warning("Failed to renew the sandbox's claim: %s", error)
            await asyncio.sleep(RENEW_INTERVAL)

    async def _run_entrypoint(self, entrypoint: list[str]) -> None:
        command = shlex.join([*entrypoint, "sh", "-c", "sleep infinity"])
        with self._failing_trial(), (self.trial_paths.trial_dir / "entrypoint.txt").open("ab") as log:
            if code := await self._run(command, log, log, env=self._startup_env()):
                raise RuntimeError(f"the image's ENTRYPOINT has exited with {code}: see {log.name}")

    @contextmanager
    def _failing_trial(self) -> Iterator[None]:
        """Makes an error in the block fail all later calls too, because Harbor and its agents ignore many errors."""
        failure = self.trial_paths.trial_dir / FAILURE_FILE
        if failure.exists():
            raise RuntimeRequestError(failure.read_text())
        try:
            yield
        except Exception as error:
            if not failure.exists():
                failure.write_text(f"The sandbox has failed: {str(error) or repr(error)}")
            raise RuntimeRequestError(failure.read_text()) from error

    def _started(self) -> AsyncSandbox:
        if not self._sandbox:
            raise RuntimeError("The environment is not running.")
        return self._sandbox

    async def _run(
        self, script: str, stdout: BinaryIO, stderr: BinaryIO, stdin: BinaryIO | None = None, **options: Any
    ) -> int:
        """Returns a script's exit code. Unlike `commands.run`, it limits neither the time nor the output."""
        sandbox = self._started()
        with self._failing_trial():
            async with await sandbox.commands.start(script, **options) as process:
                if stdin:
                    await _feed(process, stdin)
                async for event in process.events():
                    if event.type == "exit":
                        code: int = event.exit_code
                    elif not stdout.closed:  # the caller is still waiting
                        (stdout if event.type == "stdout" else stderr).write(event.data)
            if _incarnation(await sandbox._session.read_pod(TIMEOUT)) != _incarnation(self._pod):
                raise RuntimeError("its Pod was deleted or has restarted. Repeat the trial.")
            return code

    async def _as_root(self, script: str, stdin: BinaryIO | None = None) -> str:
        stdout, stderr = io.BytesIO(), io.BytesIO()
        if await self._run(script, stdout, stderr, stdin, cwd="/", run_as="0:0") != 0:
            raise RuntimeError(f"`{script}` has failed: {_text(stderr)}")
        return _text(stdout)

    async def _free_share(self) -> float:
        """Returns how much of the root's blocks or inodes is free, whichever is less."""
        usage = await self._as_root("stat -f -c '%a %b %d %c' /")
        free_blocks, blocks, free_inodes, inodes = map(int, usage.split())
        return min(free_blocks / blocks, free_inodes / inodes if inodes else 1)

    async def _is_full(self) -> bool:
        return await self._free_share() < FULL_BELOW

    async def _check_space(self) -> None:
        """Ends the trial with an error if the root is full. Call it only where the agent is not to blame."""
        with self._failing_trial():
            if await self._is_full():
                raise RuntimeError("its root is full. Raise the task's storage_mb, or pass --override-storage-mb.")

    async def exec(
        self,
        command: str,
        cwd: str | None = None,
        env: dict[str, str] | None = None,
        timeout_sec: int | None = None,
        user: str | int | None = None,
    ) -> ExecResult:
        """Runs a shell command in the sandbox, and returns its output and exit code.

        Raises `RuntimeError` after `timeout_sec` seconds, and leaves the command running. Raises `RuntimeRequestError`
        if the sandbox fails, or if the verifier fills its root.
        """
        user = self._resolve_user(user)
        options: dict[str, Any] = {
            "cwd": cwd or self.task_env_config.workdir,
            "env": (self._merge_env(env) or {}) | {"NODE_MOUNTS_SCRIPT": command},
            "run_as": None if user is None else str(user),
        }
        script = shlex.join(["exec", self._shell, "-c", WRAPPER, self._shell])
        with io.BytesIO() as stdout, io.BytesIO() as stderr:
            # As in Docker, a command outlives a timeout. Killing it would kill the servers that the verifier tests.
            running = self._spawn(self._run(script, stdout, stderr, **options))
            await asyncio.wait([running], timeout=timeout_sec or None)
            if not running.done():
                raise RuntimeError(f"Command timed out after {timeout_sec} seconds")
            self._tasks.discard(running)
            result = ExecResult(stdout=_text(stdout), stderr=_text(stderr), return_code=running.result())
        if self._is_verifying:
            await self._check_space()
        return result

    async def upload_file(self, source_path: Path | str, target_path: str) -> None:
        """Copies a local file into the sandbox, with its permission bits."""
        target, parent = shlex.quote(target_path), shlex.quote(str(PurePosixPath(target_path).parent))
        with await asyncio.to_thread(lambda: open(source_path, "rb")) as source:
            mode = os.fstat(source.fileno()).st_mode & 0o777
            await self._as_root(f"mkdir -p {parent} && cat >{target} && chmod {mode:o} {target}", source)

    async def upload_dir(self, source_dir: Path | str, target_dir: str) -> None:
        """Copies the contents of a local directory into the sandbox."""
        with TemporaryFile() as archive:
            await asyncio.to_thread(pack_dir, source_dir, archive, include_root=False)
            archive.seek(0)
            upload = self._upload_tests if PurePosixPath(target_dir) == EnvironmentPaths.tests_dir else self._as_root
            await upload(remote_unpack_command("-", target_dir, no_same_owner=True), archive)

    async def _upload_tests(self, script: str, archive: BinaryIO) -> None:
        """Gives the reward 0 if the agent has left no room to verify. Harbor would leave an error out of the mean."""
        has_agent_used_most = await self._free_share() < self._free_at_start / 2
        try:
            await self._as_root(script, archive)
        except RuntimeError:
            if not await self._is_full():
                raise
        self._is_verifying = not (has_agent_used_most and await self._is_full())
        if not self._is_verifying:
            self.logger.warning("The agent has filled the sandbox's root, so the trial gets the reward 0.")
            await self._as_root(f"rm -rf {EnvironmentPaths.tests_dir}")  # incomplete tests must not give a reward
            self.trial_paths.reward_text_path.write_text("0")

    async def download_dir_filtered(self, *, source_dir: str, target_dir: Path | str, **filters: Any) -> None:
        """Copies the selected files of a directory. For a full root it selects on the host, which needs no space."""
        self._is_verifying = False
        if not await self._is_full():
            await super().download_dir_filtered(source_dir=source_dir, target_dir=target_dir, **filters)
            return
        with TemporaryDirectory() as staged:
            await self.download_dir(source_dir, staged)
            await asyncio.to_thread(_move_selected, Path(staged), Path(target_dir), **filters)

    async def download_file(self, source_path: str, target_path: Path | str) -> None:
        """Copies a file from the sandbox to a local path."""
        source = shlex.quote(source_path)
        # A verifier in a sandbox of its own may run the file, so the first line reports its mode.
        async with self._packed(f"test -f {source} && stat -L -c %a {source} && gzip -1 <{source}") as packed:
            await asyncio.to_thread(_unpack_file, packed, Path(target_path))

    async def download_dir(self, source_dir: str, target_dir: Path | str) -> None:
        """Copies a directory's contents from the sandbox. Unsafe entries are skipped with a warning."""
        if not self._pod:  # Harbor collects the logs even of a refused task, and would print a second error
            return
        self._is_verifying = False
        async with self._packed(f"tar -czf - -C {shlex.quote(source_dir)} .") as packed:
            for refusal in await asyncio.to_thread(extract_dir, packed, target_dir):
                self.logger.warning("Skipped a file of %s: %s", source_dir, refusal)

    @asynccontextmanager
    async def _packed(self, script: str) -> AsyncIterator[BinaryIO]:
        """Provides a script's output, which the sandbox controls. gzip's format reveals a truncation."""
        with TemporaryFile() as stdout, io.BytesIO() as stderr:
            code = await self._run(script, stdout, stderr, cwd="/", run_as="0:0")
            if not tar_pack_succeeded(code, stderr=_text(stderr)):
                raise RuntimeError(f"`{script}` has failed: {_text(stderr)}")
            stdout.seek(0)
            yield stdout


async def _feed(process: Any, content: BinaryIO) -> None:
    with suppress(BrokenPipeError):  # the exit code shows why the process has stopped reading
        while chunk := await asyncio.to_thread(content.read, CHUNK_BYTES):
            await process.write(chunk, TIMEOUT)
        await process.close_stdin(TIMEOUT)


def _move_selected(source: Path, target: Path, *, protect: Sequence[str] | None = None, **patterns: Any) -> None:
    files = [str(path.relative_to(source)) for path in source.rglob("*") if path.is_file() and not path.is_symlink()]
    for name in set(files).intersection([*filter_paths_by_patterns(files, **patterns), *(protect or ())]):
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.move(source / name, target / name)


def _incarnation(pod: Json) -> object:
    """Returns a value that changes when the sandbox loses its files or its processes."""
    metadata = pod.get("metadata", {})
    restarts = [container["restartCount"] for container in pod.get("status", {}).get("containerStatuses", [])]
    return metadata.get("uid"), metadata.get("deletionTimestamp"), restarts


def _text(output: io.BytesIO) -> str:
    return output.getvalue().decode(errors="replace")


def _unpack_file(packed: BinaryIO, target: Path) -> None:
    mode = int(packed.readline(8), 8)
    target.parent.mkdir(parents=True, exist_ok=True)
    if target.is_symlink():  # an earlier download may have created it
        target.unlink()
    with gzip.open(packed, "rb") as content, target.open("wb") as file:
        shutil.copyfileobj(content, file)
    target.chmod(mode & 0o755 | 0o600)
