"""What differs for a sandbox whose root filesystem is a mount. internal/sandbox/root_commands.go has the other side."""

from .._mounts import ROOT_TARGET
from ._runtime import Runtime, launcher_error

# How long the check of a root that is mounted waits for its shell.
CHECK_TIMEOUT = 30


async def check_root(runtime: Runtime) -> None:
    """Raises an error if the sandbox has a root that it cannot use."""
    if ROOT_TARGET not in runtime.session.required:
        return
    result = await runtime.run_tool(["root", "check"], CHECK_TIMEOUT)
    if result.exit_code != 0:
        raise launcher_error("RootUnusable", result.stderr, ROOT_TARGET)
