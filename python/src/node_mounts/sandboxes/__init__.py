"""Subclasses of the k8s-agent-sandbox clients that add mounts, workspaces and sleep.

Install `node-mounts[sandboxes]` to use them.
"""

# _async subclasses the SDK and only passes the calls on, and _sync is generated from it. The rest is shared (see _api):
# _claims implements the calls of a client. _record is the object from which the controller runs a sandbox, and _start
# writes a _request into it. _session is one caller's view of a sandbox, and _runtime runs its commands. _rewind rewinds
# its workspaces, _root checks its root, and _upstream makes a patch after a pull. _directories and _connection stream
# data through the processes of _tools.

try:
    from ._async import AsyncSandbox, AsyncSandboxClient
    from ._connection import AsyncConnection, Connection
    from ._sync import Sandbox, SandboxClient
except ModuleNotFoundError as error:
    error.add_note("hint: install this package with its extra, as node-mounts[sandboxes].")
    raise

__all__ = ["AsyncConnection", "AsyncSandbox", "AsyncSandboxClient", "Connection", "Sandbox", "SandboxClient"]
