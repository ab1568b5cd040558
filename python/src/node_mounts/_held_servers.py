"""Stops the JupyterHub servers in which a process keeps using a revoked mount."""

import asyncio
import json
import time
from collections.abc import Mapping, Sequence
from typing import Any

from ._types import Json

# The domain before it is a setting of the chart.
STATUS_ANNOTATION = "/node-mount-gateway-ready"
HELD = "NODE_MOUNT_GATEWAY_HELD"


def held_targets(metadata: Json) -> list[str]:
    """Returns the targets that the node agent has unmounted from a Pod, and that a process may still use."""
    annotations = metadata.get("annotations", {})
    statuses = [json.loads(value) for key, value in annotations.items() if key.endswith(STATUS_ANNOTATION)]
    return [target for status in statuses for target, code in status.get("failed", {}).items() if code == HELD]


class HeldServers:
    """An unmount cannot close a process's files or leave its working directory. Only the end of its Pod is certain."""

    def __init__(self, hub: Any, grace_seconds: float) -> None:
        self._hub = hub
        self._grace_seconds = grace_seconds
        self._held_since: dict[Any, float] = {}  # by spawner
        self._stops: set[asyncio.Task[None]] = set()  # the loop keeps only weak references

    def reconcile(self, held: Mapping[Any, Sequence[str]]) -> None:
        """Takes the revoked targets that each spawner's server holds now."""
        now = time.monotonic()
        self._held_since = {spawner: self._held_since.get(spawner, now) for spawner in held if held[spawner]}
        for spawner, since in list(self._held_since.items()):
            if now - since >= self._grace_seconds and not spawner.pending:
                del self._held_since[spawner]  # a stop that fails is repeated after another period
                targets = ", ".join(held[spawner])
                self._hub.log.warning("Node Mounts: stopping %s, which still uses %s", spawner.pod_name, targets)
                task = asyncio.create_task(self._stop(spawner))
                self._stops.add(task)
                task.add_done_callback(self._stops.discard)

    async def _stop(self, spawner: Any) -> None:
        try:
            await spawner.stop()  # first, because the hub would forget the server even if its Pod stays
            await spawner.user.stop(spawner.name)
            await self._hub.proxy.delete_user(spawner.user, spawner.name)
        except Exception:
            self._hub.log.exception("Node Mounts: cannot stop %s", spawner.pod_name)
