# Code generated from _async_parts.py by `make generate`. DO NOT EDIT.

"""The commands, files and watcher of a sandbox. They pass the SDK's calls on to a Runtime."""

import asyncio
import weakref
from collections.abc import Iterator
from contextlib import closing
from typing import Any

from k8s_agent_sandbox.commands._process_handle import ProcessHandle
from k8s_agent_sandbox.commands.command_executor import CommandExecutor
from k8s_agent_sandbox.files.filesystem import Filesystem
from k8s_agent_sandbox.models import (
    ExecutionResult,
    FileEntry,
    FileEvent,
    ProcessEvent,
    PtySize,
)
from k8s_agent_sandbox.sandbox import Sandbox as SdkSandbox
from k8s_agent_sandbox.watcher.file_watcher import FileWatcher

from .._input import Duration, to_seconds, whole_seconds
from .._sync_transport import close_when_dropped, run_blocking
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

    def connect(self) -> Any:
        run_blocking(self._runtime.prepare())
        return self._runtime.connector.connect()

    def send_request(self, method: str, endpoint: str, *args: Any, **options: Any) -> Any:
        response = run_blocking(self._runtime.send_request(method, endpoint, *args, **options))
        if options.get("stream"):  # the download continues until the SDK closes the response
            release, close = self._runtime.session.hold(), response.close

            def release_and_close() -> None:
                release()
                close()

            response.close = release_and_close
        return response

    def close(self) -> None:
        run_blocking(self._runtime.close())


class Files(Filesystem):
    def write(self, path: str, *args: Any, **options: Any) -> None:
        """Writes a file. It takes the SDK's arguments."""
        check_names_file(path)
        super().write(path, *args, **options)

    def list(self, path: str, timeout: Duration = 60) -> list[FileEntry]:
        """Lists a directory."""
        connector: Any = ListingConnector(self.connector, path)
        entries: list[FileEntry] = Filesystem(connector, self.tracer, self.trace_service_name).list(
            path, whole_seconds(timeout, "timeout")
        )
        return entries

    def upload_dir(self, source: LocalPath, path: str = ".", timeout: Duration = 600) -> None:
        """Copies the contents of a local directory into the directory `path`, which keeps its other files.

        Each file appears whole or not at all. After a failure, some files may have arrived.
        """
        run_blocking(upload_dir(self._commands(), source, path, to_seconds(timeout)))

    def download_dir(
        self, path: str, destination: LocalPath, timeout: Duration = 600, *, max_bytes: int = MAX_DOWNLOAD_BYTES
    ) -> None:
        """Copies the directory `path` to a local one, which must be new or empty, and stays so after a failure.

        Special files, other mounts, and symlinks that could lead outside are omitted with a `WorkspaceWarning`.
        """
        run_blocking(download_dir(self._commands(), path, destination, max_bytes, to_seconds(timeout)))

    def _commands(self) -> "Commands":
        connector: Any = self.connector
        return Commands(self, connector._runtime)


class Watcher(FileWatcher):
    def watch(self, path: str = ".", recursive: bool = False) -> Iterator[FileEvent]:
        """Yields the changes in a directory."""
        connector: Any = self.connector
        events: Any = super().watch(run_blocking(connector._runtime.resolve(path)), recursive)
        with closing(events):
            with with_watch_errors(path):
                for event in events:
                    yield event


class _Process(ProcessHandle):
    """Keeps the sandbox awake until the process's exit has been read, or the handle is closed or dropped."""

    def __init__(self, started: ProcessHandle, commands: "Commands") -> None:
        vars(self).update(vars(started))
        self._commands = commands  # which keeps the connection open
        self._release = weakref.finalize(self, commands._runtime.session.hold())
        self._monitor = commands._runtime.monitor_container()
        self._input = ProcessInput(started)

    def write(self, data: str | bytes, timeout: Duration = 60) -> None:
        """Waits until the input is in the process's pipe or terminal. Raises `BrokenPipeError` after the exit."""
        run_blocking(self._monitor.send(self._input.write(input_bytes("data", data), to_seconds(timeout))))

    def close_stdin(self, timeout: Duration = 60) -> None:
        """Ends the input of a process that has no terminal."""
        run_blocking(self._monitor.send(self._input.close(to_seconds(timeout))))

    def resize(self, size: PtySize, timeout: Duration = 60) -> None:
        """Changes the size of the process's terminal."""
        run_blocking(self._monitor.send(self._input.resize(size, to_seconds(timeout))))

    def events(self) -> Iterator[ProcessEvent]:
        stop_monitor = self._monitor.on_loss(self.close)
        try:
            for event in super().events():
                if event.type == "exit":
                    self._release()
                    run_blocking(self._monitor.check_exit(event.exit_code))
                yield event
        except RuntimeError as error:
            self._release()
            run_blocking(self._monitor.raise_if_interrupted(error))
            raise
        except asyncio.CancelledError as error:
            if is_closed_locally(error):
                self._release()
                run_blocking(self._monitor.raise_if_interrupted(error))
            raise
        finally:
            stop_monitor()

    def close(self) -> None:
        self._release()
        super().close()


class Commands(CommandExecutor):
    """Runs commands in the sandbox's working directory, and wakes the sandbox if it sleeps."""

    def __init__(self, owner: SdkSandbox | Files, runtime: Runtime) -> None:
        connector: Any = owner.connector
        super().__init__(connector, owner.tracer, owner.trace_service_name)
        self._runtime = runtime

    def run(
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
        return run_blocking(self._runtime.run(command, timeout, command_timeout, env, command_flags(cwd, run_as), data))

    def start(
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
        started = run_blocking(
            self._runtime.start(command, to_seconds(timeout), env, command_flags(cwd, run_as), pty=pty)
        )
        return _Process(started, self)
