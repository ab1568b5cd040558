"""Uploads and downloads a directory as one tar stream. internal/sandbox/runtime_archive.go is the other side."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile

from .._errors import mount_error, timeout_error, warn
from ._archive import check_vacant, pack, too_large, unpack
from ._file_errors import transfer_error
from ._process_input import CHUNK_BYTES, OverdueError, closing_after
from ._runtime import PREPARE_TIMEOUT
from ._tools import AnyCommands, Tool, ToolError

# The default limit of a download. A sandbox chooses the size of its files, and the result is on the caller's disk.
MAX_DOWNLOAD_BYTES = 1 << 30

LocalPath = str | os.PathLike[str]


@asynccontextmanager
async def _transfer(
    commands: AnyCommands, name: str, path: str, timeout: float, *, as_orphan: bool = False
) -> AsyncIterator[Tool]:
    runtime = commands._runtime
    tool = await Tool.start(commands, PREPARE_TIMEOUT, name, "--", await runtime.resolve(path), as_orphan=as_orphan)
    try:
        with closing_after(timeout, tool.close, runtime.session.transport.repeat):
            yield tool
    except ToolError as error:
        raise transfer_error(path, str(error)) from None
    except OverdueError as error:
        raise timeout_error("InProgress", f"the transfer of {path!r} is incomplete") from error
    finally:
        await tool.close()


async def upload_dir(commands: AnyCommands, source: LocalPath, path: str, timeout: float) -> None:
    blocking = commands._runtime.session.transport.blocking
    with TemporaryFile() as archive:
        await blocking(partial(pack, Path(source), archive))  # a local problem then changes nothing in the sandbox
        archive.seek(0)
        async with _transfer(commands, "unpack", path, timeout, as_orphan=True) as tool:
            with suppress(BrokenPipeError):  # the tool's exit shows why it has stopped reading
                while chunk := await blocking(partial(archive.read, CHUNK_BYTES)):
                    await tool.write(chunk, timeout)
                await tool.close_stdin(timeout)
            while await tool.read():
                pass


async def download_dir(
    commands: AnyCommands, path: str, destination: LocalPath, max_bytes: int, timeout: float
) -> None:
    blocking = commands._runtime.session.transport.blocking
    await blocking(partial(check_vacant, Path(destination)))
    with TemporaryFile() as archive:
        async with _transfer(commands, "pack", path, timeout) as tool:
            while chunk := await tool.read():
                if archive.tell() + len(chunk) > max_bytes:
                    raise too_large(max_bytes)
                await blocking(partial(archive.write, chunk))
        archive.seek(0)
        omitted = await blocking(partial(unpack, archive, Path(destination), max_bytes))
    if omitted:
        what = ", ".join(map(repr, omitted[:5])) + (f" and {len(omitted) - 5} more" if omitted[5:] else "")
        problem = mount_error("ResultIncomplete", f"the download of {path!r} omits {what}")
        problem.remedy = (
            "These are special files, other mounts, symlinks that could lead outside the directory, "
            "or were renamed or deleted during the download."
        )
        warn(problem)
