"""A sandbox client for OpenAI's Agents SDK. It needs the extra `openai-agents`.

That SDK assumes that it owns a sandbox, and that the files end with it: it restores a snapshot or writes the manifest's
entries at each start. Here the files are in a workspace, which outlives the session and which other callers change.
"""

import io
import shlex
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from http import HTTPStatus
from pathlib import Path, PurePosixPath
from typing import Any, Literal

from agents.sandbox import Manifest
from agents.sandbox.entries import BaseEntry, Dir, Mount, resolve_workspace_path
from agents.sandbox.errors import (
    WorkspaceArchiveReadError,
    WorkspaceArchiveWriteError,
    WorkspaceReadNotFoundError,
)
from agents.sandbox.materialization import MaterializationResult, MaterializedFile
from agents.sandbox.session import BaseSandboxClient, BaseSandboxSession, SandboxSession, SandboxSessionState
from agents.sandbox.snapshot import NoopSnapshot, SnapshotBase, SnapshotSpec
from agents.sandbox.types import ExecResult, User
from k8s_agent_sandbox.exceptions import SandboxRequestError

from ._errors import InvalidArgumentError, invalid_argument, mount_error
from ._manifest_entries import DIGEST_DIRECTORY, PlacedEntry
from .sandboxes import AsyncSandbox
from .sandboxes._paths import check_path

__all__ = ["NodeMountsSandboxClient"]

# The limit in seconds of a command for which the SDK sets none, such as the clone of a repository.
COMMAND_TIMEOUT = 3600
# Prints whether its argument is a directory, and whether it is in use: anything but missing or an empty directory.
PROBE = f"""
if [ -d "$1" ]; then
  echo directory
  names=$(ls -A "$1/") || exit
  if [ -n "$names" ] && [ "$names" != {DIGEST_DIRECTORY} ]; then echo used; fi
elif [ -e "$1" ] || [ -L "$1" ]; then
  echo used
fi
"""

Entries = Sequence[tuple[Path, BaseEntry]]  # by absolute path


class _State(SandboxSessionState):
    """It names no sandbox, so a stored state cannot lead to the files of another user."""

    type: Literal["node_mounts"] = "node_mounts"


class _KeepsFiles(BaseSandboxSession):
    """Applies entries without replacing edits. The SDK applies entries through both a session and its wrapper."""

    def _entries(self) -> Entries:
        manifest = self.state.manifest
        return [(resolve_workspace_path(manifest.root, path), e) for path, e in manifest.validated_entries().items()]

    async def _manifest_for_application(self) -> Manifest:
        manifest = self.state.manifest
        missing, _ = await self._split(self._entries())
        return manifest.model_copy(update={"entries": {path.relative_to(manifest.root): e for path, e in missing}})

    async def _apply_entry_batch(self, entries: Entries, *, base_dir: Path) -> list[MaterializedFile]:
        async with self._applying(entries, base_dir) as missing:
            return await super()._apply_entry_batch(missing, base_dir=base_dir)

    async def _apply_manifest(self, **options: Any) -> MaterializationResult:
        async with self._applying(self._entries(), self._manifest_base_dir()):
            return await super()._apply_manifest(**options)

    @asynccontextmanager
    async def _applying(self, entries: Entries, base_dir: Path) -> AsyncIterator[Entries]:
        """Updates the entries that are present, and provides the missing ones for the block to write."""
        missing, present = await self._split(entries)
        for path, entry in present:
            await PlacedEntry(self, path, entry, base_dir).update()
        try:
            yield missing
        except Exception:
            # The next run would skip an incomplete entry. The root stays, because other callers write there.
            root = Path(self.state.manifest.root)
            await self.exec("rm", "-rf", "--", *(path for path, _ in missing if path != root), shell=False)
            raise
        for path, entry in missing:
            if not isinstance(entry, Dir):  # a Dir applies its children as a batch
                await PlacedEntry(self, path, entry, base_dir).record()

    async def _split(self, entries: Entries) -> tuple[Entries, Entries]:
        """Returns the entries whose paths are free, and the others. An existing Dir stands for its children."""
        missing, present = [], []
        pending = deque(entries)
        while pending:
            path, entry = pending.popleft()
            if entry.ephemeral or isinstance(entry, Mount):
                message = f"{path} is ephemeral or a mount, but the workspace stores every entry"
                raise invalid_argument("manifest", message, remedy="Pass a Secret or a Bucket to create_sandbox().")
            found = (await self._exec_checked_nonzero("sh", "-c", PROBE, "sh", path)).stdout.split()
            if b"directory" in found and isinstance(entry, Dir):
                pending += [(resolve_workspace_path(path, name), child) for name, child in entry.children.items()]
            elif b"used" not in found:
                missing.append((path, entry))
            elif not isinstance(entry, Dir):
                present.append((path, entry))
        return missing, present


class _Wrapper(_KeepsFiles, SandboxSession):
    pass


class _Session(_KeepsFiles):
    def __init__(self, sandbox: AsyncSandbox, state: SandboxSessionState) -> None:
        assert sandbox.files is not None
        self.state = state
        self._sandbox = sandbox
        self._files = sandbox.files
        self._is_started = False

    def normalize_path(self, path: Path | str, *, for_write: bool = False) -> Path:
        """The SDK would turn "~/.npmrc" into a file of the workspace."""
        normalized = super().normalize_path(path, for_write=for_write)
        try:
            check_path(normalized.as_posix().removeprefix(f"{self.state.manifest.root}/"))
        except InvalidArgumentError as error:
            raise WorkspaceArchiveWriteError(path=normalized, cause=error) from error
        return normalized

    async def _after_start(self) -> None:
        self._is_started = True

    async def _after_shutdown(self) -> None:
        self._is_started = False

    async def running(self) -> bool:
        return self._is_started  # a sandbox that sleeps wakes by itself

    async def _exec_internal(self, *command: str | Path, timeout: float | None = None) -> ExecResult:
        script = "exec " + shlex.join(map(str, command))
        env = await self.state.manifest.environment.resolve()
        result = await self._sandbox.commands.run(script, command_timeout=timeout or COMMAND_TIMEOUT, env=env)
        # The SDK's error for a timeout would hide the output from the model. The result's stderr names the timeout.
        return ExecResult(stdout=result.stdout.encode(), stderr=result.stderr.encode(), exit_code=result.exit_code)

    async def read(self, path: Path, *, user: str | User | None = None) -> io.IOBase:
        _refuse_user(user)
        try:
            return io.BytesIO(await self._files.read(str(self.normalize_path(path))))
        except (SandboxRequestError, InvalidArgumentError) as error:
            if isinstance(error, SandboxRequestError) and error.status_code == HTTPStatus.NOT_FOUND:
                raise WorkspaceReadNotFoundError(path=path, cause=error) from error
            raise WorkspaceArchiveReadError(path=path, cause=error) from error

    async def write(self, path: Path, data: io.IOBase, *, user: str | User | None = None) -> None:
        _refuse_user(user)
        try:
            await self._files.write(str(self.normalize_path(path, for_write=True)), data.read())
        except (SandboxRequestError, InvalidArgumentError) as error:
            raise WorkspaceArchiveWriteError(path=path, cause=error) from error

    async def persist_workspace(self) -> io.IOBase:
        raise NotImplementedError("The workspace stores the files. Call the sandbox's checkpoint() or patch().")

    async def hydrate_workspace(self, data: io.IOBase) -> None:
        raise NotImplementedError("An archive would replace newer files. Call the sandbox's rewind().")


class NodeMountsSandboxClient(BaseSandboxClient[None]):
    """Runs the sessions of a `SandboxAgent` in a sandbox from `AsyncSandboxClient`.

    Pass it as `SandboxRunConfig(client=NodeMountsSandboxClient(sandbox))`. A session never ends the sandbox, and works
    on the files as they are: the SDK's snapshots have no effect, and an entry of the manifest never replaces an
    edited file. The manifest's `root` is the sandbox's workdir.
    """

    backend_id = "node_mounts"
    supports_default_options = True

    def __init__(self, sandbox: AsyncSandbox) -> None:
        if not isinstance(sandbox, AsyncSandbox):
            remedy = "Pass the awaited result of AsyncSandboxClient.create_sandbox()."
            raise invalid_argument("sandbox", f"{type(sandbox).__name__} is no AsyncSandbox", remedy=remedy)
        self._sandbox = sandbox

    async def create(
        self,
        *,
        snapshot: SnapshotSpec | SnapshotBase | None = None,
        manifest: Manifest | None = None,
        options: None = None,
    ) -> SandboxSession:
        """Returns a session in the sandbox. It ignores `snapshot`."""
        return await self.resume(_State(manifest=manifest or Manifest(), snapshot=NoopSnapshot(id="")))

    async def resume(self, state: SandboxSessionState) -> SandboxSession:
        """Continues a session in this client's sandbox, with the sandbox's current files."""
        manifest = self._validate_manifest_for_create(state.manifest)
        _refuse_user(manifest.users or manifest.groups)
        workdir = await self._workdir()
        if PurePosixPath(manifest.root) not in (PurePosixPath(workdir), PurePosixPath(Manifest().root)):
            message = f"the root {manifest.root} is not the sandbox's workdir, {workdir}"
            raise invalid_argument("manifest", message, remedy="Omit root=, or pass workdir= to create_sandbox().")
        manifest = manifest.model_copy(update={"root": workdir})
        state = state.model_copy(update={"manifest": manifest, "snapshot": NoopSnapshot(id=str(state.session_id))})
        return _Wrapper(_Session(self._sandbox, state), dependencies=self._resolve_dependencies())

    async def _workdir(self) -> str:
        result = await self._sandbox.commands.run("pwd")
        if result.exit_code != 0:
            raise mount_error("WorkdirUnusable", result.stderr)
        return result.stdout.removesuffix("\n")

    async def delete(self, session: SandboxSession) -> SandboxSession:
        """Leaves the sandbox running, because other callers may share it."""
        return session

    def deserialize_session_state(self, payload: dict[str, object]) -> SandboxSessionState:
        """Returns the state that `serialize_session_state` has converted."""
        return self._deserialize_session_state_payload(payload, _State)


def _refuse_user(user: object) -> None:
    if user:
        remedy = "Omit the agent's run_as, and the manifest's users and groups."
        raise invalid_argument(None, "a session can act only as the sandbox's own user", remedy=remedy)
