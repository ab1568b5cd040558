"""Opens the sandbox of a conversation, for the API, the terminal and the preview."""

import os
from typing import Any

from node_mounts import Secret, Workspace
from node_mounts.aio import AsyncClient
from node_mounts.sandboxes import AsyncSandbox, AsyncSandboxClient

POOL = os.environ.get("POOL", "assistants")
LABELS = {"service-version": os.environ.get("VERSION", "dev")}
IDLE_TIMEOUT = int(os.environ.get("IDLE_TIMEOUT", "300"))
PREFIX = "chat-"  # distinguishes conversations from the user's other workspaces

sandboxes = AsyncSandboxClient(policy="coding-agent", namespace="datalayer-runtimes", idle_timeout=IDLE_TIMEOUT)
store = AsyncClient(policy="coding-agent", namespace="datalayer-runtimes")  # its calls wake no sandbox


def home_of(name: str) -> str:
    """Returns the name of the workspace that is the conversation's $HOME. An undo does not change it."""
    return f"home-{name}"


async def open_sandbox(user: str, name: str, home: dict[str, Any] | None = None, **base: Any) -> AsyncSandbox:
    """Joins the conversation's sandbox, or wakes it. Only a call with bases creates the workspaces."""
    mounts = [
        Secret("keys", "$(user)-keys", optional=True),
        Workspace("agent", home_of(name), **(home or {})),
        Workspace("app", name, **base),
    ]
    return await sandboxes.create_sandbox(POOL, user=user, mounts=mounts, labels=LABELS)
