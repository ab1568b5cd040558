"""Reads and replaces the paths in a request to sandboxd's REST API, which needs other paths than a root's commands."""

from collections.abc import Sequence
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit, urlunsplit

# The path of a file follows this.
FILES_ENDPOINT = "v1/files/"
# In a POST, one of these follows the path.
COPY, MOVE = ":copy", ":move"


class FilesCall:
    """A request whose endpoint starts with FILES_ENDPOINT. internal/sandbox/runtime_files.go has the other side."""

    def __init__(self, method: str, endpoint: str) -> None:
        self._url = urlsplit(endpoint)
        self._query = dict(parse_qsl(self._url.query))
        encoded = self._url.path.removeprefix(FILES_ENDPOINT)
        self._action = next((action for action in (COPY, MOVE) if encoded.endswith(action)), "")  # a name's is encoded
        self.paths = [unquote(encoded.removesuffix(self._action))]
        if "destination" in self._query:
            self.paths.append(self._query["destination"])
        self.follows_symlink = method not in ("POST", "DELETE")
        self._is_upload = method == "PUT"
        self.creates_files = method == "PUT" or self._action == COPY

    def endpoint_with(self, paths: Sequence[str], mode: str | None = None) -> str:
        """`paths` are either those of the call, or absolute. `mode` is that of the file which an upload replaces."""
        url, query = self._url, dict(self._query)
        if paths != self.paths:
            url = url._replace(path=FILES_ENDPOINT + "%2F" + quote(paths[0].removeprefix("/")) + self._action)
        if len(paths) > 1:
            query["destination"] = paths[1]
        if mode and self._is_upload:
            query.setdefault("mode", mode)
        return urlunsplit(url._replace(query=urlencode(query)))
