"""The commands, files and watcher of a sandbox. They pass the SDK's calls on to a Runtime."""

import asyncio
import weakref
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

from k8s_agent_sandbox.async_sandbox import AsyncSandbox as SdkSandbox
from k8s_agent_sandbox.commands._process_handle import AsyncProcessHandle
from k8s_agent_sandbox.commands.async_command_executor import AsyncCommandExecutor
from k8s_agent_sandbox.files.async_filesystem import AsyncFilesystem
from k8s_agent_sandbox.models import (
    ExecutionResult,
    FileEntry,
    FileEvent,
    ProcessEvent,
    PtySize,
)
from k8s_agent_sandbox.watcher.async_file_watcher import AsyncFileWatcher

from .._async_transport import close_when_dropped, run_async
from .._input import Duration, to_seconds, whole_seconds
from ._directories import MAX_DOWNLOAD_BYTES, LocalPath, download_dir, upload_dir
from ._failures import is_closed_locally
from ._file_errors import with_watch_errors
from ._paths import ListingConnector, check_names_file
from ._process_input import ProcessInput, input_bytes
from ._runtime import Environment, Runtime, command_flags


class Connector:
    """Replaces the SDK's connector, so that every call for files reaches the current Pod and its workdir."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        close_when_dropped(self, runtime.close)  # callers drop a sandbox that can sleep, and do not close it

    def __getattr__(self, name: str) -> Any:
        return getattr(self._runtime.connector, name)

    async def connect(self) -> Any:
        await run_async(self._runtime.prepare())
        return await self._runtime.connector.connect()

    async def send_request(self, method: str, endpoint: str, *args: Any, **options: Any) -> Any:
        response = await run_async(self._runtime.send_request(method, endpoint, *args, **options))
        if options.get("stream"):  # the download continues until the SDK closes the response
            release, close = self._runtime.session.hold(), response.aclose

            async def release_and_close() -> None:
                release()
                await close()

            response.aclose = release_and_close
        return response

    async def close(self) -> None:
        await run_async(self._runtime.close())


class Files(AsyncFilesystem):
    async def write(self, path: str, *args: Any, **options: Any) -> None:
        """Writes a file. It takes the SDK's arguments."""
        check_names_file(path)
        await super().write(path, *args, **options)

    async def list(self, path: str, timeout: Duration = 60) -> list[FileEntry]:
        """Lists a directory."""
        connector: Any = ListingConnector(self.connector, path)
        entries: list[FileEntry] = await AsyncFilesystem(connector, self.tracer, self.trace_service_name).list(
            path, whole_seconds(timeout, "timeout")
        )
        return entries

    async def upload_dir(self, source: LocalPath, path: str = ".", timeout: Duration = 600) -> None:
        """Copies the contents of a local directory into the directory `path`, which keeps its other files.

        Each file appears whole or not at all. After a failure, some files may have arrived.
        """
        await run_async(upload_dir(self._commands(), source, path, to_seconds(timeout)))

    async def download_dir(
        self, path: str, destination: LocalPath, timeout: Duration = 600, *, max_bytes: int = MAX_DOWNLOAD_BYTES
    ) -> None:
        """Copies the directory `path` to a local one, which must be new or empty, and stays so after a failure.

        Special files, other mounts, and symlinks that could lead outside are omitted with a `WorkspaceWarning`.
        """
        await run_async(download_dir(self._commands(), path, destination, max_bytes, to_seconds(timeout)))

    def _commands(self) -> "Commands":
        connector: Any = self.connector
        return Commands(self, connector._runtime)


class Watcher(AsyncFileWatcher):
    async def watch(self, path: str = ".", recursive: bool = False) -> AsyncIterator[FileEvent]:
        """Yields the changes in a directory."""
        connector: Any = self.connector
        events: Any = super().watch(await run_async(connector._runtime.resolve(path)), recursive)
        async with aclosing(events):
            with with_watch_errors(path):
                async for event in events:
                    yield event


class _Process(AsyncProcessHandle):
    """Keeps the sandbox awake until the process's exit has been read, or the handle is closed or dropped."""

    def __init__(self, started: AsyncProcessHandle, commands: "Commands") -> None:
        vars(self).update(vars(started))
        self._commands = commands  # which keeps the connection open
        self._release = weakref.finalize(self, commands._runtime.session.hold())
        self._monitor = commands._runtime.monitor_container()
        self._input = ProcessInput(started)

    async def write(self, data: str | bytes, timeout: Duration = 60) -> None:
        """Waits until the input is in the process's pipe or terminal. Raises `BrokenPipeError` after the exit."""
        await run_async(self._monitor.send(self._input.write(input_bytes("data", data), to_seconds(timeout))))

    async def close_stdin(self, timeout: Duration = 60) -> None:
        """Ends the input of a process that has no terminal."""
        await run_async(self._monitor.send(self._input.close(to_seconds(timeout))))

    async def resize(self, size: PtySize, timeout: Duration = 60) -> None:
        """Changes the size of the process's terminal."""
        await run_async(self._monitor.send(self._input.resize(size, to_seconds(timeout))))

    async def events(self) -> AsyncIterator[ProcessEvent]:
        stop_monitor = self._monitor.on_loss(self.close)
        try:
            async for event in super().events():
                if event.type == "exit":
                    self._release()
                    await run_async(self._monitor.check_exit(event.exit_code))
                yield event
        except RuntimeError as error:
            self._release()
            await run_async(self._monitor.raise_if_interrupted(error))
            raise
        except asyncio.CancelledError as error:
            if is_closed_locally(error):
                self._release()
                await run_async(self._monitor.raise_if_interrupted(error))
            raise
        finally:
            stop_monitor()

    async def close(self) -> None:
        self._release()
        await super().close()


class Commands(AsyncCommandExecutor):
    """Runs commands in the sandbox's working directory, and wakes the sandbox if it sleeps."""

    def __init__(self, owner: SdkSandbox | Files, runtime: Runtime) -> None:
        connector: Any = owner.connector
        super().__init__(connector, owner.tracer, owner.trace_service_name)
        self._runtime = runtime

    async def run(
        self,
        command: str,
        timeout: Duration = 60,
        command_timeout: Duration | None = None,
        *,
        env: Environment = None,
        cwd: str | None = None,
        run_as: str | int | None = None,
        stdin: str | bytes | None = None,
    ) -> ExecutionResult:
        """Runs a shell command at most once, and returns its output and exit code. Timeouts are in seconds."""
        data = None if stdin is None else input_bytes("stdin", stdin)
        return await run_async(
            self._runtime.run(command, timeout, command_timeout, env, command_flags(cwd, run_as), data)
        )

    async def start(
        self,
        command: str,
        timeout: Duration = 60,
        *,
        env: Environment = None,
        cwd: str | None = None,
        run_as: str | int | None = None,
        pty: PtySize | None = None,
    ) -> Any:
        """Starts a shell command, and returns a handle that keeps the sandbox awake while the command runs."""
        started = await run_async(
            self._runtime.start(command, to_seconds(timeout), env, command_flags(cwd, run_as), pty=pty)
        )
        return _Process(started, self)
