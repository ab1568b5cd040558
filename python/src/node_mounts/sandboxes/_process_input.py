"""Drives a process of either client: its input, which the SDK's handles do not offer, its events and its timeout."""

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import grpc
from k8s_agent_sandbox.models import ExecutionResult, PtySize

from .._api import Repeated
from .._errors import invalid_argument
from ._failures import is_closed_locally
from ._report import TIMED_OUT
from ._sdk import result_of

# A gRPC message may have 4 MiB.
CHUNK_BYTES = 1 << 20
# A terminal stores its size in 16 bits, and sandboxd would truncate a larger number.
MAX_TERMINAL_SIZE = 65535

Repeat = Callable[[float, Repeated], Callable[[], object]]  # that of the transport


def input_bytes(argument: str, data: str | bytes) -> bytes:
    if not isinstance(data, str | bytes):
        raise invalid_argument(argument, f"the input is of the type {type(data).__name__}", remedy="Pass str or bytes.")
    return data.encode() if isinstance(data, str) else data


class ProcessInput:
    """The input of one of the SDK's process handles, blocking or not. Timeouts are in seconds."""

    def __init__(self, handle: Any) -> None:
        self._stub, self._messages, self._id = handle._stub, handle._proto, handle.process_id

    async def write(self, data: bytes, timeout: float) -> None:
        for start in range(0, len(data), CHUNK_BYTES):
            await self._call("WriteStdin", timeout, input=data[start : start + CHUNK_BYTES])

    async def close(self, timeout: float) -> None:
        await self._call("WriteStdin", timeout, eof={})

    async def resize(self, size: PtySize, timeout: float) -> None:
        if not all(0 < length <= MAX_TERMINAL_SIZE for length in (size.cols, size.rows)):
            raise invalid_argument("size", f"a terminal has from 1 to {MAX_TERMINAL_SIZE} columns and rows")
        await self._call("ResizeTTY", timeout, cols=size.cols, rows=size.rows)

    async def _call(self, method: str, timeout: float, **fields: Any) -> None:
        """Raises RuntimeError, like the SDK, if the connection fails."""
        request = getattr(self._messages, f"{method}Request")(process_id=self._id, **fields)
        try:
            await result_of(getattr(self._stub, method)(request, timeout=timeout))
        except grpc.RpcError as error:
            code, details = error.code(), error.details()
            if code in (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.INTERNAL):
                raise BrokenPipeError(f"the process has ended, or its input is closed: {details}") from error
            if code == grpc.StatusCode.DEADLINE_EXCEEDED:
                message = (
                    f"the process has not read its input within {timeout:g} seconds, and may get a part of it later"
                )
                raise TimeoutError(f"{message}: do not send it again") from error
            if code == grpc.StatusCode.FAILED_PRECONDITION:
                remedy = "Only a process with pty= has a size, and only one without it has an input to close."
                raise invalid_argument("pty", str(details), remedy=remedy) from error
            raise RuntimeError(f"sandboxd {method} failed ({code}): {details}") from error


async def each_event(handle: Any) -> AsyncIterator[Any]:
    events = handle.events()
    if inspect.isasyncgen(events):
        async for event in events:
            yield event
    else:
        for event in events:
            yield event


class OverdueError(Exception):
    """`closing_after` has closed the process."""


@contextmanager
def closing_after(timeout: float, close: Callable[[], Any], repeat: Repeat) -> Iterator[None]:
    """Closes a process at the timeout, because its stream has none. The block then raises OverdueError."""
    is_overdue = False

    async def expire() -> bool:
        nonlocal is_overdue
        is_overdue = True
        await result_of(close())
        return False

    stop = repeat(timeout, expire)
    try:
        yield
    except (RuntimeError, OSError, asyncio.CancelledError) as error:
        if is_overdue and (isinstance(error, OSError) or is_closed_locally(error)):
            raise OverdueError from error
        raise
    finally:
        stop()


async def communicate(handle: Any, data: bytes, timeout: float, repeat: Repeat) -> ExecutionResult:
    """Returns what the SDK's `run` would for a process with this input."""

    async def feed() -> bool:
        # A process need not read its input. After any failure it gets no end of file, so it cannot take a part for all.
        with suppress(OSError, RuntimeError, ValueError):
            process_input = ProcessInput(handle)
            await process_input.write(data, timeout)
            await process_input.close(timeout)
        return False

    # The input is written in the background, because the process stops reading when its output is not read.
    stop_feeding = repeat(0, feed)
    try:
        with closing_after(timeout, handle.close, repeat):
            events = [event async for event in each_event(handle)]
    except OverdueError:
        return ExecutionResult(exit_code=TIMED_OUT, timed_out=True)
    finally:
        stop_feeding()
        await result_of(handle.close())

    def text(name: str) -> str:
        return b"".join(event.data for event in events if event.type == name).decode(errors="replace")

    return ExecutionResult(stdout=text("stdout"), stderr=text("stderr"), exit_code=events[-1].exit_code)
