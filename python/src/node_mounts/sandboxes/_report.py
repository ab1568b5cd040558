"""Learns of a command's timeout and of full copies. internal/sandbox/runtime_monitor.go is the other side."""

import json

from k8s_agent_sandbox.models import ExecutionResult

from .._bindings import HOME_TARGET, Entries
from .._errors import mount_error, warn
from ._request import is_copy

MONITOR_VARIABLE = "NODE_MOUNTS_MONITOR"
# How long after a command's timeout its output may arrive, in seconds.
REPORT_MARGIN = 5
# The exit code of a command that has timed out, as in the SDK and timeout(1).
TIMED_OUT = 124
# About so much of a command's output is kept.
MAX_OUTPUT_BYTES = 3840 << 10
# Not every node can grow a mounted filesystem.
FULL_REMEDY = "Delete some files. To enlarge a workspace, call suspend(), and create_sandbox() with a larger size=."


def monitor_environment(entries: Entries, timeout: float) -> dict[str, str]:
    copies = [target for target, entry in entries.items() if is_copy(entry)]
    return {MONITOR_VARIABLE: json.dumps({"timeoutSeconds": timeout, "copies": copies})}


def is_truncated(result: ExecutionResult) -> bool:
    """Reports whether the sandbox has omitted the middle of a command's output (internal/sandbox/runtime_output.go)."""
    output = result.stdout + result.stderr
    is_long = len(output.encode()) > MAX_OUTPUT_BYTES // 2  # so a short output may quote the notice
    return is_long and " bytes omitted: redirect the output to a file" in output


def apply_report(result: ExecutionResult, marker: str, sandbox: str, entries: Entries) -> ExecutionResult:
    """Removes the report from the end of a command's stderr, and warns of the copies that were full."""
    stderr, found, text = result.stderr.rpartition(marker + "{")
    if not found:
        return result
    try:
        report = json.loads("{" + text)
        full = [target for target in entries if target in report.get("full", ())]
    except (ValueError, TypeError, RecursionError):  # code in the sandbox can write there
        return result
    for target in full:
        problem = mount_error(
            "NoSpace", f"it was full during a command in {sandbox}, whose writes may have failed", target
        )
        problem.remedy = FULL_REMEDY + (" For a kept $HOME, pass home_size=." if target == HOME_TARGET else "")
        warn(problem)
    timeout = {"timed_out": True, "exit_code": TIMED_OUT} if report.get("timedOut") else {}
    return result.model_copy(update={"stderr": stderr} | timeout)
