"""Turns sandboxd's refusals into Python's own errors for files, which stay instances of the SDK's class too."""

import errno
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from http import HTTPStatus
from typing import Any

import grpc
from k8s_agent_sandbox.exceptions import SandboxRequestError

from .._errors import InvalidArgumentError, MountError, NoSpaceError, PathError, PathNotFoundError
from .._pods import _quote
from .._reasons import REMEDIES, Reason
from ._report import FULL_REMEDY

# Linux's NAME_MAX, and its PATH_MAX without the NUL, in bytes.
MAX_NAME, MAX_PATH = 255, 4095


class _RefusalError(PathError, SandboxRequestError):
    """The SDK's adapters catch its class, and read status_code."""

    status_code: int | None = None
    response: Any = None


class SandboxFileError(MountError, _RefusalError):
    pass


class SandboxFileNotFoundError(PathNotFoundError, _RefusalError):
    pass


class SandboxFileExistsError(SandboxFileError, FileExistsError):
    pass


class SandboxPermissionError(SandboxFileError, PermissionError):
    pass


class SandboxNoSpaceError(NoSpaceError, PathError):
    pass


class SandboxPathError(InvalidArgumentError, _RefusalError):
    argument = "path"


class SandboxIsADirectoryError(SandboxPathError, IsADirectoryError):
    pass


class SandboxNotADirectoryError(SandboxPathError, NotADirectoryError):
    pass


_WRONG_TYPE = "Call files.read() for a file, and files.list() for a directory."
_NO_PERMISSION = "files has the permissions of a command. Change the mode with a command, or use one with run_as=."
_TOO_LONG = f"Pass a path of at most {MAX_PATH} bytes, with at most {MAX_NAME} in each name."

# The class, the reason, what is wrong with the path, and the remedy unless it is that of the reason.
_ERRORS: dict[int, tuple[type[PathError], Reason, str, str | None]] = {
    errno.ENOENT: (
        SandboxFileNotFoundError,
        "FileNotFound",
        "does not exist, or its directory does not",
        "Pass a path that files.list() shows. A relative path starts in the workdir.",
    ),
    errno.EEXIST: (SandboxFileExistsError, "FileExists", "exists already", None),
    errno.ENOTEMPTY: (SandboxFileError, "FileFailed", "is not empty", "To delete all its files, pass recursive=True."),
    errno.EACCES: (SandboxPermissionError, "FileFailed", "is not accessible", _NO_PERMISSION),
    errno.EROFS: (SandboxFileError, "FileFailed", "is in a read-only mount", "Pass a writable mount as workdir=."),
    errno.ENOSPC: (SandboxNoSpaceError, "NoSpace", "was not written, because its mount is full", FULL_REMEDY),
    errno.EISDIR: (SandboxIsADirectoryError, "Invalid", "is not a file", _WRONG_TYPE),
    errno.ENOTDIR: (SandboxNotADirectoryError, "Invalid", "is not a directory", _WRONG_TYPE),
    errno.ENAMETOOLONG: (SandboxPathError, "Invalid", "is too long", _TOO_LONG),
    errno.EINVAL: (SandboxPathError, "Invalid", "was refused", None),
    errno.EIO: (SandboxFileError, "FileFailed", "cannot be used", None),
}

_BY_STATUS: dict[int | None, int] = {
    HTTPStatus.BAD_REQUEST: errno.EINVAL,
    HTTPStatus.FORBIDDEN: errno.EACCES,
    HTTPStatus.NOT_FOUND: errno.ENOENT,
    HTTPStatus.CONFLICT: errno.EEXIST,
    HTTPStatus.PRECONDITION_FAILED: errno.EEXIST,
    HTTPStatus.INTERNAL_SERVER_ERROR: errno.EIO,
    HTTPStatus.INSUFFICIENT_STORAGE: errno.ENOSPC,
}
# Several causes share a status. These are the ends of sandboxd's messages, whose beginnings can quote a path.
_BY_MESSAGE = {
    "is a directory": errno.EISDIR,
    "is a directory, not a file": errno.EISDIR,
    "is a file, not a directory": errno.ENOTDIR,
    ": not a directory": errno.ENOTDIR,
    "pass recursive=true to remove it": errno.ENOTEMPTY,
    "too long for the sandbox filesystem": errno.ENAMETOOLONG,
    "read-only file system": errno.EROFS,
    "permission denied": errno.EACCES,
}
_BY_WATCH_STATUS = {
    grpc.StatusCode.NOT_FOUND: errno.ENOENT,
    grpc.StatusCode.PERMISSION_DENIED: errno.EACCES,
    grpc.StatusCode.INVALID_ARGUMENT: errno.ENOTDIR,
}


def _error(number: int, paths: Sequence[str], status: int | None = None, detail: str = "") -> PathError:
    kind, reason, problem, remedy = _ERRORS[number]
    named = " or ".join(_quote(repr(path)) for path in paths)
    message = f"{named} {problem}" + (f" ({_quote(detail)})" if detail else "")
    error = kind(reason, message, remedy or REMEDIES[reason])
    error.set_errno(number, *paths)
    if isinstance(error, _RefusalError):
        error.status_code = status
    return error


def permission_error(path: str) -> PathError:
    return _error(errno.EACCES, [path], HTTPStatus.FORBIDDEN)


def transfer_error(path: str, message: str) -> PathError:
    """Translates the failure of a directory's transfer. The message names the file, and ends as strerror(3) does."""
    number = next((n for n in _ERRORS if message.endswith(os.strerror(n).lower())), errno.EIO)
    return _error(number, [path], detail=message)


def check_length(path: str) -> None:
    """sandboxd gives no cause in its response to HEAD, and a longer path may not even fit into a command."""
    encoded = os.fsencode(path)
    if len(encoded) > MAX_PATH or any(len(name) > MAX_NAME for name in encoded.split(b"/")):
        raise _error(errno.ENAMETOOLONG, [path], HTTPStatus.BAD_REQUEST)


@contextmanager
def with_file_errors(paths: Sequence[str]) -> Iterator[None]:
    """Translates the refusal of a request. `paths` are its path, and the destination of a move or a copy."""
    try:
        yield
    except SandboxRequestError as cause:
        if cause.status_code not in _BY_STATUS:
            raise
        message = ""
        with suppress(AttributeError, LookupError, TypeError, ValueError):  # HEAD has no body
            message = str(cause.response.json()["message"])
        number = next((n for end, n in _BY_MESSAGE.items() if message.endswith(end)), _BY_STATUS[cause.status_code])
        # For the other causes, sandboxd does not report which of two paths is at fault.
        suspects = paths[-1:] if number in (errno.EEXIST, errno.ENOSPC) else paths
        detail = message if number in (errno.EINVAL, errno.EIO) else ""
        error = _error(number, suspects, cause.status_code, detail)
        if isinstance(error, _RefusalError):
            error.response = cause.response
        raise error from cause


@contextmanager
def with_watch_errors(path: str) -> Iterator[None]:
    """Translates the refusal of a watch."""
    try:
        yield
    except RuntimeError as error:
        if isinstance(cause := error.__cause__, grpc.RpcError) and cause.code() in _BY_WATCH_STATUS:
            raise _error(_BY_WATCH_STATUS[cause.code()], [path]) from error
        raise
