"""A sandbox backend for LangChain's deepagents. It needs the extra `deepagents`.

deepagents runs most of its tools as Python programs in the sandbox, and passes large edits through /tmp. Uploads and
downloads are therefore commands too: unlike `files`, they reach every path that the other tools reach.
"""

import shlex

from deepagents.backends.protocol import (
    ExecuteResponse,
    FileDownloadResponse,
    FileOperationError,
    FileUploadResponse,
)
from deepagents.backends.sandbox import BaseSandbox

from ._errors import invalid_argument
from .sandboxes import Sandbox
from .sandboxes._report import is_truncated

__all__ = ["NodeMountsBackend"]

# The sandbox chooses the size of a file, and the result is in the caller's memory.
MAX_FILE_BYTES = 256 << 20
# The scripts below exit with these codes, which none of their programs uses.
ERRORS: dict[int | None, FileOperationError] = {102: "file_not_found", 113: "permission_denied", 121: "is_directory"}

DOWNLOAD = """
test -e "$1" || exit 102
test -d "$1" && exit 121
test -f "$1" && test -r "$1" || exit 113
exec cat "$1"
"""
# The file is replaced whole, and keeps its mode. $2 is its size, which reveals an input that was cut off.
UPLOAD = """
test -d "$1" && exit 121
mkdir -p "${1%/*}/" && file=$(readlink -f "$1") || exit 113
temporary=${file%/*}/.upload-$$
trap 'rm -f "$temporary"' EXIT
true >"$temporary" || exit 113
if test -e "$file"; then
  test -f "$file" && test -w "$file" && chmod "$(stat -c %a "$file")" "$temporary" || exit 113
  chown "$(stat -c %u:%g "$file")" "$temporary" 2>/dev/null
fi
cat >"$temporary" && test $(wc -c <"$temporary") = "$2" && mv -f "$temporary" "$file"
"""


class NodeMountsBackend(BaseSandbox):
    """Runs an agent's tools in a sandbox from `SandboxClient`, and never ends that sandbox. The image needs `python3`.

    Pass `CompositeBackend(NodeMountsBackend(sandbox), routes={}, artifacts_root="/tmp")` to `create_deep_agent` as its
    `backend`. `timeout` is each command's default, in seconds.
    """

    def __init__(self, sandbox: Sandbox, timeout: int = 1800) -> None:
        if not isinstance(sandbox, Sandbox):
            remedy = "Pass the result of SandboxClient.create_sandbox(). It also serves an agent's ainvoke()."
            raise invalid_argument("sandbox", f"{type(sandbox).__name__} is no Sandbox", remedy=remedy)
        self._sandbox = sandbox
        self._timeout = timeout

    @property
    def id(self) -> str:
        """Identifies the sandbox."""
        return f"{self._sandbox.namespace}/{self._sandbox.claim_name}"

    def execute(self, command: str, *, timeout: int | None = None) -> ExecuteResponse:
        """Runs a shell command at most once, and wakes the sandbox if it sleeps."""
        result = self._sandbox.commands.run(f"exec 2>&1; {command}", command_timeout=timeout or self._timeout)
        return ExecuteResponse(result.stdout + result.stderr, result.exit_code, is_truncated(result))

    def upload_files(self, files: list[tuple[str, bytes]]) -> list[FileUploadResponse]:
        """Writes each file whole or not at all, and creates its directory."""
        return [FileUploadResponse(path, self._upload(path, content)) for path, content in files]

    def download_files(self, paths: list[str]) -> list[FileDownloadResponse]:
        """Reads files of up to 256 MiB."""
        return [self._download(path) for path in paths]

    def _upload(self, path: str, content: bytes) -> str | None:
        if not _is_valid(path) or path.endswith(("/", "\n")):  # the script's $(...) would drop a final newline
            return "invalid_path"
        script = f"set -- {shlex.quote(path)} {len(content)}{UPLOAD}"
        result = self._sandbox.commands.run(script, command_timeout=self._timeout, stdin=content)
        return _error(result.exit_code, result.stderr)

    def _download(self, path: str) -> FileDownloadResponse:
        if not _is_valid(path):
            return FileDownloadResponse(path, error="invalid_path")
        output = {"stdout": bytearray(), "stderr": bytearray()}
        with self._sandbox.commands.start(f"set -- {shlex.quote(path)}{DOWNLOAD}") as process:
            for event in process.events():
                if event.type in output:
                    output[event.type] += event.data
                if sum(map(len, output.values())) > MAX_FILE_BYTES:
                    return FileDownloadResponse(path, error="the file is larger than 256 MiB")
        if error := _error(event.exit_code, output["stderr"].decode(errors="replace")):
            return FileDownloadResponse(path, error=error)
        return FileDownloadResponse(path, bytes(output["stdout"]))


def _is_valid(path: str) -> bool:
    return path.startswith("/") and "\0" not in path


def _error(exit_code: int | None, stderr: str) -> str | None:
    if exit_code == 0:
        return None
    return ERRORS.get(exit_code) or stderr.strip() or f"the transfer has exited with {exit_code}"
