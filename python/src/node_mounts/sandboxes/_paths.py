"""Gives the SDK's calls for files the paths of a root's image. sandboxd itself takes the top of that mount for "/"."""

import posixpath
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit, urlunsplit

from .._errors import invalid_argument
from .._types import Json

# In sandboxd's REST API, the path of a file follows this.
FILES_ENDPOINT = "v1/files/"
# In a POST, one of these follows the path.
ACTIONS = (":copy", ":move")


def in_root(endpoint: str, view: Json) -> str:
    """Returns the endpoint that means what a command would mean by its paths. `view` is the launcher's filesView."""
    url = urlsplit(endpoint)
    if not url.path.startswith(FILES_ENDPOINT):
        return endpoint
    encoded = url.path.removeprefix(FILES_ENDPOINT)
    action = next((action for action in ACTIONS if encoded.endswith(action)), "")  # a name's colon is encoded
    path = _absolute("path", unquote(encoded.removesuffix(action)), view)
    query = dict(parse_qsl(url.query))
    if "destination" in query:
        query["destination"] = _absolute("destination", query["destination"], view)
    encoded = "%2F" + quote(path.removeprefix("/"))
    return urlunsplit(url._replace(path=FILES_ENDPOINT + encoded + action, query=urlencode(query)))


def _absolute(argument: str, path: str, view: Json) -> str:
    """Refuses a path that sandboxd would create in the mount, where no command would find it under that name."""
    absolute = posixpath.normpath(posixpath.join(view["workingDir"], path))
    if any(f"{absolute}/".startswith(f"{top}/") for top in (view["workingDir"], *view["reachable"])):
        return absolute
    remedy = "Use a path in /tmp or another directory of the root. For /run and other mounts, use a command."
    raise invalid_argument(argument, f"{absolute} is outside the root's directories", remedy=remedy)
