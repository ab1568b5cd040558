"""Starts a command of node-mounts-sandbox that streams data, through either kind of `Commands`."""

import shlex
from typing import Any, Protocol

from .._errors import mount_error
from ._process_input import each_event
from ._runtime import PROGRAM_VARIABLE, USAGE_ERROR, Runtime, split_error
from ._sdk import result_of

# A tool's errors are one line, but code in the sandbox can write there too.
MAX_ERROR_BYTES = 8 << 10
# When a stream is closed, sandboxd kills the command's descendants and its group. An upload must outlive that to delete
# its partial file. So it leaves the group, and starts in a background subshell whose parent exits at once. The job
# gets its input as descriptor 3, because sh replaces its stdin, and it prints the exit status for $( ).
ORPHAN = 'exec 3<&0; status=$( ( ( {tool} <&3; echo $? ) & ) ); exit "${{status:-1}}"'


class AnyCommands(Protocol):
    """The `Commands` of either client."""

    _runtime: Runtime

    def start(self, command: str, timeout: float, *, cwd: str) -> Any:
        """Returns the handle of a process, or an awaitable for it."""


class ToolError(Exception):
    """The tool has exited with this message."""


class Tool:
    """A process that runs as a command does. It has no directory in the workdir, which would prevent a rewind."""

    def __init__(self, process: Any) -> None:
        self._process = process
        self._events = each_event(process)
        self._stderr = b""
        self._has_succeeded = False

    @classmethod
    async def start(cls, commands: AnyCommands, timeout: float, *arguments: str, as_orphan: bool = False) -> "Tool":
        tool = f'"${PROGRAM_VARIABLE}" runtime {shlex.join(arguments)}'
        command = ORPHAN.format(tool=tool) if as_orphan else f"exec {tool}"
        return cls(await result_of(commands.start(command, timeout, cwd="/")))

    async def read(self) -> bytes:
        """Returns the next output, or b"" after a successful exit."""
        async for event in self._events:
            if event.type == "stdout" and event.data:
                return bytes(event.data)
            if event.type == "stderr":
                self._stderr = (self._stderr + event.data)[:MAX_ERROR_BYTES]
            elif event.type == "exit" and event.exit_code == 0:
                self._has_succeeded = True
            elif event.type == "exit":
                message, _ = split_error(self._stderr.decode(errors="replace"))
                if event.exit_code == USAGE_ERROR:
                    problem = mount_error("RuntimeUnsupported", f"this Pod's image lacks a command: {message}")
                    problem.remedy = "Give the pool the node-mounts image of this client's version."
                    raise problem
                raise ToolError(message or f"its process has exited with {event.exit_code}")
        if not self._has_succeeded:
            raise ToolError("an earlier read has failed")
        return b""

    async def write(self, data: bytes, timeout: float) -> None:
        await result_of(self._process.write(data, timeout))

    async def close_stdin(self, timeout: float) -> None:
        await result_of(self._process.close_stdin(timeout))

    async def close(self) -> None:
        await result_of(self._process.close())
