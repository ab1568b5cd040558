"""A workspace backend for Pydantic AI. It needs the extra `pydantic-ai`.

The backend only runs commands. Pydantic AI derives its file operations from them, so they have a command's permissions,
and reach what a command reaches.
"""

import shlex
from collections.abc import Mapping

from k8s_agent_sandbox.exceptions import SandboxNotReadyError
from pydantic_ai.workspaces import (
    CommandResult,
    WorkspaceCommand,
    WorkspaceOutputLimitError,
    WorkspaceRef,
    WorkspaceTimeoutError,
    WorkspaceUnavailableError,
)
from pydantic_ai.workspaces.protocol import validate_timeout

from ._errors import MountError, invalid_argument
from .sandboxes import AsyncSandbox
from .sandboxes._report import MAX_OUTPUT_BYTES, is_truncated

__all__ = ["NodeMountsBackend"]

# Pydantic AI's commands have no timeout by default, but ours need one, in seconds.
NO_TIMEOUT = 7 * 24 * 3600


class NodeMountsBackend:
    """Runs an agent's tools in a sandbox from `AsyncSandboxClient`, and never ends that sandbox.

    Pass it to each run, as `agent.run(..., workspace=NodeMountsBackend(sandbox))`.
    """

    def __init__(self, sandbox: AsyncSandbox) -> None:
        if not isinstance(sandbox, AsyncSandbox):
            remedy = "Pass the awaited result of AsyncSandboxClient.create_sandbox()."
            raise invalid_argument("sandbox", f"{type(sandbox).__name__} is no AsyncSandbox", remedy=remedy)
        self._sandbox = sandbox
        self._ref = WorkspaceRef(provider="node-mounts", id=f"{sandbox.namespace}/{sandbox.claim_name}")
        self._working_dir: str | None = None

    @property
    def ref(self) -> WorkspaceRef:
        """Identifies the sandbox. No backend is built from it, so a stored history cannot lead to another user's."""
        return self._ref

    async def working_dir(self) -> str:
        """Returns the directory in which commands start."""
        if self._working_dir is None:
            result = await self.run("pwd -P", shell=True)
            if result.exit_code != 0:
                raise WorkspaceUnavailableError(result.stderr)
            self._working_dir = result.stdout.removesuffix("\n")
        return self._working_dir

    async def run(
        self,
        command: WorkspaceCommand,
        *,
        shell: bool = False,
        env: Mapping[str, str] | None = None,
        timeout: float | None = None,
    ) -> CommandResult:
        """Runs a command at most once, and wakes the sandbox if it sleeps."""
        validate_timeout(timeout)
        if isinstance(command, str) != shell:
            raise TypeError("a string needs shell=True, and a sequence of arguments shell=False")
        script = command if isinstance(command, str) else f"exec {shlex.join(command)}"
        try:
            result = await self._sandbox.commands.run(
                script, command_timeout=timeout or NO_TIMEOUT, env=dict(env or {})
            )
        except (SandboxNotReadyError, MountError) as error:
            # A durable engine would repeat the command after any other error, although it may have had effects.
            raise WorkspaceUnavailableError(str(error)) from error
        stdout, stderr = result.stdout, result.stderr
        if result.timed_out:
            raise WorkspaceTimeoutError(f"the command has exceeded {timeout} seconds", stdout=stdout, stderr=stderr)
        if is_truncated(result):
            message = "the command's output is too long: redirect it to a file"
            raise WorkspaceOutputLimitError(message, limit=MAX_OUTPUT_BYTES, stdout=stdout, stderr=stderr)
        return CommandResult(exit_code=result.exit_code, stdout=stdout, stderr=stderr)
