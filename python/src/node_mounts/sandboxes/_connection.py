"""Connects to a server in a sandbox, through sandboxd. internal/sandbox/runtime_connect.go is the other side."""

import asyncio
from typing import Self

from .._errors import invalid_argument, plain_text
from .._input import Duration, to_seconds
from .._sync_transport import run_blocking
from ._tools import AnyCommands, Tool, ToolError

MAX_PORT = 65535


class _Stream:
    """What both kinds of connection do."""

    def __init__(self, tool: Tool, received: bytes) -> None:
        self.tool = tool
        self._received = received
        self._is_closed = False

    async def read(self) -> bytes:
        received, self._received = self._received, b""
        try:
            if not self._is_closed:
                return received or await self.tool.read()
        except ToolError as error:
            raise ConnectionResetError(plain_text(str(error))) from None
        except (RuntimeError, asyncio.CancelledError):
            if not self._is_closed:
                raise
        raise ConnectionAbortedError("the connection has been closed")

    async def close(self) -> None:
        self._is_closed = True
        await self.tool.close()


class AsyncConnection:
    """A TCP connection to a server in a sandbox, for asyncio. `Connection` documents the methods."""

    def __init__(self, stream: _Stream) -> None:
        self._stream = stream
        self._reading: asyncio.Task[bytes] | None = None

    async def read(self) -> bytes:
        """Waits for the next bytes, and returns `b""` at the server's end. Cancelling the call loses no bytes."""
        self._reading = self._reading or asyncio.create_task(self._stream.read())  # gRPC would cancel the whole stream
        await asyncio.wait([self._reading])
        done, self._reading = self._reading, None
        return done.result()

    async def write(self, data: bytes, timeout: Duration = 60) -> None:
        """Sends all bytes."""
        await self._stream.tool.write(data, to_seconds(timeout))

    async def close(self) -> None:
        """Closes the connection, and discards the bytes that are still on their way."""
        reading = self._reading
        await self._stream.close()
        if reading:
            await asyncio.gather(reading, return_exceptions=True)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Connection:
    """A TCP connection to a server in a sandbox. It comes from `Sandbox.connect`, and keeps the sandbox awake.

    One thread may read while another writes.
    """

    def __init__(self, stream: _Stream) -> None:
        self._stream = stream

    def read(self) -> bytes:
        """Waits for the next bytes, and returns `b""` once the server has closed the connection."""
        return run_blocking(self._stream.read())

    def write(self, data: bytes, timeout: Duration = 60) -> None:
        """Sends all bytes. Raises `BrokenPipeError` if the server has closed the connection."""
        run_blocking(self._stream.tool.write(data, to_seconds(timeout)))

    def close(self) -> None:
        """Closes the connection, and discards the bytes that are still on their way."""
        run_blocking(self._stream.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


async def connect(commands: AnyCommands, port: int, timeout: float) -> _Stream:
    if type(port) is not int or not 0 < port <= MAX_PORT:
        raise invalid_argument("port", f"{port!r} is not a number from 1 to {MAX_PORT}")
    tool = await Tool.start(commands, timeout, "connect", str(port))
    try:
        return _Stream(tool, (await tool.read())[1:])  # the first byte shows that it is connected
    except BaseException as error:
        await tool.close()
        if not isinstance(error, ToolError):
            raise
        kind = ConnectionRefusedError if str(error).endswith("refused") else ConnectionError
        raise kind(f"cannot connect to the sandbox's port {port}: {plain_text(str(error))}") from None
