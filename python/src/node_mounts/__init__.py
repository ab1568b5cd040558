"""Mount folders into running Kubernetes Pods and sandboxes.

`Client` blocks, and `node_mounts.aio.AsyncClient` has the same methods for asyncio.
"""

from ._errors import ApiError, MountError, NodeMountsError, WaitTimeoutError
from ._sync import Client, Mounted
from ._types import Claim, Mount, Pod, Sandbox, Snapshot

__all__ = [
    "ApiError",
    "Claim",
    "Client",
    "Mount",
    "MountError",
    "Mounted",
    "NodeMountsError",
    "Pod",
    "Sandbox",
    "Snapshot",
    "WaitTimeoutError",
]
