"""Connects to a server in a sandbox, through sandboxd. internal/sandbox/runtime_connect.go is the other side."""

from typing import Any, Self

from .._errors import invalid_argument, plain_text
from .._sync import run_blocking
from ._tools import Tool, ToolError

MAX_PORT = 65535


class AsyncConnection:
    """A TCP connection to a server in a sandbox, for asyncio. `Connection` documents the methods."""

    def __init__(self, tool: Tool, received: bytes) -> None:
        self._tool = tool
        self._received = received

    async def read(self) -> bytes:
        """Waits for the next bytes, and returns `b""` once the server has closed the connection."""
        received, self._received = self._received, b""
        try:
            return received or await self._tool.read()
        except ToolError as error:
            raise ConnectionResetError(plain_text(str(error))) from None

    async def write(self, data: bytes, timeout: float = 60) -> None:
        """Sends all bytes."""
        await self._tool.write(data, timeout)

    async def close(self) -> None:
        """Closes the connection, and discards the bytes that are still on their way."""
        await self._tool.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Connection:
    """A TCP connection to a server in a sandbox. It comes from `Sandbox.connect`, and keeps the sandbox awake.

    One thread may read while another writes.
    """

    def __init__(self, connection: AsyncConnection) -> None:
        self._connection = connection

    def read(self) -> bytes:
        """Waits for the next bytes, and returns `b""` once the server has closed the connection."""
        return run_blocking(self._connection.read())

    def write(self, data: bytes, timeout: float = 60) -> None:
        """Sends all bytes. Raises `BrokenPipeError` if the server has closed the connection."""
        run_blocking(self._connection.write(data, timeout))

    def close(self) -> None:
        """Closes the connection, and discards the bytes that are still on their way."""
        run_blocking(self._connection.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


async def connect(commands: Any, port: int, timeout: float) -> AsyncConnection:
    if type(port) is not int or not 0 < port <= MAX_PORT:
        raise invalid_argument("port", f"{port!r} is not a number from 1 to {MAX_PORT}")
    tool = await Tool.start(commands, timeout, "connect", str(port))
    try:
        return AsyncConnection(tool, (await tool.read())[1:])  # the first byte shows that it is connected
    except BaseException as error:
        await tool.close()
        if not isinstance(error, ToolError):
            raise
        kind = ConnectionRefusedError if str(error).endswith("refused") else ConnectionError
        raise kind(f"cannot connect to the sandbox's port {port}: {plain_text(str(error))}") from None
