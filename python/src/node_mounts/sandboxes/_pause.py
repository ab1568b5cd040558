"""Keeps all clients' commands waiting during a rewind. internal/sandbox/runtime_pause.go is the other side."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc
from k8s_agent_sandbox.commands._process_stubs import process_pb2, process_pb2_grpc

from .._errors import NodeMountsError
from .._mounts import ROOT_TARGET
from .._types import Json, Process
from ._runtime import PREPARE_TIMEOUT, PROGRAM_VARIABLE, Runtime, launcher_error
from ._sdk import result_of

# The root image's own program. It works even if a command has deleted the root's shell, which the SDK's calls need.
ROOT_PROGRAM = "/.node-mounts/bin/node-mounts-sandbox"
# Code in the sandbox can write into the report.
MAX_REPORT_BYTES = 4 << 20
MAX_COMMAND = 200

Report = tuple[list[Process], list[Process]]


@asynccontextmanager
async def pause(runtime: Runtime, target: str, stop: bool, timeout: float) -> AsyncIterator[Report]:
    """Yields the processes that were ended for using a mount, and those that still use it.

    sandboxd ends the pause with its stream, so a client that dies blocks no commands.
    """
    is_root = ROOT_TARGET in runtime.session.required
    program = [ROOT_PROGRAM] if is_root else ["/bin/sh", "-c", f'exec "${PROGRAM_VARIABLE}" "$@"', "sh"]
    config = process_pb2.ProcessConfig(command=[*program, "runtime", "pause", f"--stop={stop}", target])
    stream = None

    async def start() -> Report:
        nonlocal stream
        connector = runtime.connector
        await result_of(connector.connect())
        channel = await result_of(connector.grpc_channel())
        request = process_pb2.StartRequest(config=config)
        stream = process_pb2_grpc.ProcessServiceStub(channel).Start(request, timeout=timeout)
        try:
            return await _read_report(stream)
        except grpc.RpcError as error:  # the SDK's own calls handle it in this way
            if error.code() == grpc.StatusCode.UNAVAILABLE:
                await result_of(connector.invalidate_sandboxd_transport(channel))
            raise RuntimeError(f"sandboxd did not list the processes: {error.details()}") from error

    try:
        try:
            report = await runtime.until_started(start, min(timeout, PREPARE_TIMEOUT))
        except NodeMountsError as error:
            if error.reason != "WorkdirUnusable":
                raise
            report = [], []  # no command can start, which the rewind may repair
        yield report
    finally:
        if stream is not None:
            stream.cancel()


async def _read_report(stream: Any) -> Report:
    stdout, stderr = bytearray(), bytearray()
    while not stdout.endswith(b"\n"):
        event = await stream.read() if hasattr(stream, "read") else next(stream, None)
        if not event or event.HasField("exit") or len(stdout) + len(stderr) > MAX_REPORT_BYTES:
            problem = stderr.decode(errors="replace") or "the sandbox did not list its processes"
            raise launcher_error("RuntimeUnsupported", problem)
        stdout += event.stdout
        stderr += event.stderr
    try:
        report = json.loads(stdout)
        return _processes(report.get("stopped", [])), _processes(report.get("running", []))
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError):
        raise launcher_error("RuntimeUnsupported", "the sandbox's list of its processes is malformed") from None


def _processes(listed: list[Json]) -> list[Process]:
    return [Process(int(process["pid"]), _printable(process["command"])) for process in listed]


def _printable(command: str) -> str:
    return " ".join("".join(c if c.isprintable() else " " for c in command[:MAX_COMMAND]).split())
