"""Mount folders into running Kubernetes Pods and sandboxes.

`Client` blocks, and `node_mounts.aio.AsyncClient` has the same methods for asyncio.
"""

from ._errors import (
    ApiError,
    GitError,
    HeldError,
    InvalidArgumentError,
    LimitExceededError,
    MountError,
    NodeMountsError,
    NoSpaceError,
    PolicyDeniedError,
    SnapshotNotFoundError,
    TargetTakenError,
    WaitTimeoutError,
    WorkspaceWarning,
)
from ._mounts import NFS, Bridge, Bucket, Empty, Fork, Git, Home, Image, Mount, Secret, SharedFolder, Volume, Workspace
from ._sync import Client, Mounted
from ._types import Change, Claim, Copy, Loss, Pod, Progress, RetainedData, Sandbox, Snapshot, WorkspaceStatus

__all__ = [
    "NFS",
    "ApiError",
    "Bridge",
    "Bucket",
    "Change",
    "Claim",
    "Client",
    "Copy",
    "Empty",
    "Fork",
    "Git",
    "GitError",
    "HeldError",
    "Home",
    "Image",
    "InvalidArgumentError",
    "LimitExceededError",
    "Loss",
    "Mount",
    "MountError",
    "Mounted",
    "NoSpaceError",
    "NodeMountsError",
    "Pod",
    "PolicyDeniedError",
    "Progress",
    "RetainedData",
    "Sandbox",
    "Secret",
    "SharedFolder",
    "Snapshot",
    "SnapshotNotFoundError",
    "TargetTakenError",
    "Volume",
    "WaitTimeoutError",
    "Workspace",
    "WorkspaceStatus",
    "WorkspaceWarning",
]
