"""Reads and replaces the paths in a request to sandboxd's REST API, so that they mean what they mean to a command."""

import re
from collections.abc import Sequence
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit, urlunsplit

from .._errors import invalid_argument

# The path of a file follows this.
FILES_ENDPOINT = "v1/files/"
# In a POST, one of these follows the path.
COPY, MOVE = ":copy", ":move"
# This tells internal/sandbox/runtime_access.go which permissions a call needs.
OPERATION_VARIABLE = "NODE_MOUNTS_FILES_OPERATION"
_OPERATIONS = {"HEAD": "stat", "GET": "read", "PUT": "write", "DELETE": "delete", COPY: "copy", MOVE: "move"}

# The start of a path that a shell would expand. It spares real names such as "~$report.docx" and "$id.tsx".
_EXPANSION = re.compile(r"~([a-z_][-\w]*)?/|~\Z|\$([A-Z_][A-Z0-9_]*|\{\w+\})(/|\Z)")


def check_path(path: str) -> None:
    if "\0" in path:
        raise invalid_argument("path", f"{path!r} contains a NUL character")
    if _EXPANSION.match(path):
        raise invalid_argument(
            "path", f"only a shell expands {path!r}", remedy="Pass a path in the workdir, or use a command."
        )


def check_names_file(path: str) -> None:
    """The SDK drops a final slash, and would write a file with the directory's name."""
    if path.endswith(("/", "/.")):
        remedy = "Add the file's name, or call files.mkdir()."
        raise invalid_argument("path", f"{path!r} names a directory", remedy=remedy)


class FilesCall:
    """A request whose endpoint starts with FILES_ENDPOINT. internal/sandbox/runtime_files.go has the other side."""

    def __init__(self, method: str, endpoint: str) -> None:
        self._url = urlsplit(endpoint)
        self._query = dict(parse_qsl(self._url.query))
        if method == "GET":  # otherwise sandboxd responds to the read of a directory with its listing
            self._query.setdefault("type", "file")
        encoded = self._url.path.removeprefix(FILES_ENDPOINT)
        self._action = next((action for action in (COPY, MOVE) if encoded.endswith(action)), "")  # a name's is encoded
        self.paths = [unquote(encoded.removesuffix(self._action))]
        if "destination" in self._query:
            self.paths.append(self._query["destination"])
        self.follows_symlink = method not in ("POST", "DELETE")
        self.operation = _OPERATIONS.get(self._action or method, "")
        if method == "DELETE" and self._query.get("recursive") != "true":
            self.operation = "unlink"
        self._is_upload = method == "PUT"
        self.creates_files = method == "PUT" or self._action == COPY

    def endpoint_with(self, paths: Sequence[str], mode: str | None = None) -> str:
        """`paths` are either those of the call, or absolute. `mode` is that of the file which an upload replaces."""
        url, query = self._url, dict(self._query)
        if paths != self.paths:
            url = url._replace(path=_endpoint_of(paths[0]) + self._action)
        if len(paths) > 1:
            query["destination"] = paths[1]
        if mode and self._is_upload:
            query.setdefault("mode", mode)
        return urlunsplit(url._replace(query=urlencode(query)))


def _endpoint_of(path: str) -> str:
    """An HTTP client or server would remove a leading slash that is not encoded."""
    return FILES_ENDPOINT + re.sub("^/", "%2F", quote(path))


class ListingConnector:
    """Makes the request of one `files.list`. The SDK's own is that of a read, and for "/" it is that of "."."""

    def __init__(self, connector: Any, path: str) -> None:
        self._connector = connector
        self._endpoint = f"{_endpoint_of(path)}?type=directory"
        self.is_sandboxd = connector.is_sandboxd

    def send_request(self, method: str, _endpoint: str, **options: Any) -> Any:
        return self._connector.send_request(method, self._endpoint, **options)
