"""Hides whether a call goes to the SDK's blocking classes or to those for asyncio."""

import inspect
import os
from typing import Any

from k8s_agent_sandbox.models import (
    SandboxConnectionConfig,
    SandboxdInClusterConnectionConfig,
    SandboxdPodTunnelConnectionConfig,
)


async def result_of(call: Any) -> Any:
    """Returns the result of a method that either has blocked, or has returned an awaitable."""
    return await call if inspect.isawaitable(call) else call


def default_connection() -> SandboxConnectionConfig:
    """Reaches sandboxd at its Pod's address from inside a cluster, and with kubectl port-forward from outside."""
    if "KUBERNETES_SERVICE_HOST" in os.environ:
        return SandboxdInClusterConnectionConfig(mode="in-cluster-pod-ip")
    return SandboxdPodTunnelConnectionConfig()
