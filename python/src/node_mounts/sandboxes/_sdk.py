"""Hides whether a call goes to the SDK's blocking classes or to those for asyncio."""

import inspect
import os
from typing import Any

from k8s_agent_sandbox.models import (
    SandboxConnectionConfig,
    SandboxdInClusterConnectionConfig,
    SandboxdPodTunnelConnectionConfig,
)

from .._types import Json

# The fields of a connection's configuration, by the names of the containerPorts that override them.
PORT_FIELDS = {"sandboxd-rest": "rest_port", "sandboxd-grpc": "grpc_port"}


async def result_of(call: Any) -> Any:
    """Returns the result of a method that either has blocked, or has returned an awaitable."""
    return await call if inspect.isawaitable(call) else call


def default_connection() -> SandboxConnectionConfig:
    """Reaches sandboxd at its Pod's address from inside a cluster, and with kubectl port-forward from outside."""
    if "KUBERNETES_SERVICE_HOST" in os.environ:
        return SandboxdInClusterConnectionConfig(mode="in-cluster-pod-ip")
    return SandboxdPodTunnelConnectionConfig()


def ports_of(pod: Json) -> dict[str, int]:
    """Returns the ports that a Pod declares for its sandboxd, as fields of a connection's configuration."""
    ports = [port for container in pod["spec"]["containers"] for port in container.get("ports", [])]
    return {PORT_FIELDS[port["name"]]: port["containerPort"] for port in ports if port.get("name") in PORT_FIELDS}
