"""Gives the servers of a JupyterHub with KubeSpawner the folders of their users' groups.

In the hub's configuration:

    from node_mounts.jupyterhub import GroupFolders

    GroupFolders(policy="jupyterhub").start()
"""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

from jupyterhub.app import JupyterHub
from jupyterhub.utils import maybe_future
from kubespawner import KubeSpawner
from kubespawner.clients import shared_client

from ._api import Api
from ._async_transport import AsyncTransport
from ._deleted_users import check_name, mark_freed_names
from ._errors import ApiError, api_error
from ._held_servers import HeldServers, held_targets
from ._input import Duration, to_seconds
from ._mounts import COMMIT, Git, Home, Mount, Workspace
from ._servers import Server, ServerMounts, folder_name
from ._spawns import check_admission, check_overlap, configured_volume_mounts
from ._types import Json, Pod

__all__ = ["GroupFolders", "check_pods", "folder_name", "server_pod"]

# The hub has no hook for changes of membership. It keeps the groups in memory, so polling them is cheap.
POLL_INTERVAL = 1
RESYNC_INTERVAL = 30
RETRY_INTERVAL = 3


def server_pod(spawner: Any, pod: Json) -> Pod:
    """Returns the Pod to mount into, given the arguments of KubeSpawner's `after_pod_created_hook`.

    KubeSpawner finds Pods by name, and two users can get the same Pod name. Raises `ApiError` if the Pod belongs to
    another user or is being deleted.
    """
    metadata = pod["metadata"]
    if not _belongs_to(spawner, metadata):
        message = f"the Pod {metadata['name']} is another user's, or is being deleted"
        raise api_error("NotFound", message, "Start the server again.")
    return Pod(metadata["name"], metadata["namespace"], metadata["uid"])


def check_pods(config: Any, *, volume: str = "node-mount-gateway", reuse_names: bool = False) -> None:
    """Checks that the servers' Pods can receive mounts. Call `check_pods(c)` last in the hub's configuration.

    `volume` is the name of the volume that receives the mounts. If another volume overlaps it, the call raises
    `InvalidArgumentError`, which stops the hub from starting. Profiles and hooks can still change a Pod when it is
    spawned, so the call also adds a check to `modify_pod_hook`.

    After an account is deleted or renamed, no server starts under its name until an administrator deletes the hub's
    group `deleted-user-NAME`. Pass `reuse_names=True` if a name always means the same person.
    """
    if not reuse_names:
        mark_freed_names()
    check_overlap(configured_volume_mounts(config), volume)
    configured_hook = config.KubeSpawner.get("modify_pod_hook", config.Spawner.get("modify_pod_hook"))

    async def modify_and_check(spawner: Any, pod: Any) -> Any:
        if not reuse_names:
            check_name(spawner.user)
        modify_pod = configured_hook or spawner.trait_defaults("modify_pod_hook")  # a subclass may have a default
        if modify_pod:
            pod = await maybe_future(modify_pod(spawner, pod))
        check_overlap(pod.spec.containers[0].volume_mounts or [], volume)
        await check_admission(spawner, pod)
        return pod

    config.KubeSpawner.modify_pod_hook = modify_and_check


@dataclass(frozen=True, kw_only=True)
class GroupFolders:
    """Mounts each JupyterHub group's folder into the servers of the group's members."""

    policy: str
    """The MountPolicy to use. The hub's service account needs the RBAC verb `delegate` on it."""
    source: str = "groups"
    """The directory of the shared volume that contains one folder per group."""
    target: str = "groups"
    """The directory, relative to the Pod's gateway volume, in which the folders appear."""
    mode: Literal["ro", "rw"] = "rw"
    """Whether the folders are read-only ("ro") or writable ("rw")."""
    modes: Mapping[str, Literal["ro", "rw"]] = field(default_factory=dict)
    """Overrides `mode`, by group."""
    include: Callable[[str], bool] | None = None
    """Decides by name whether a group gets a folder. By default all groups do. An exception counts as false."""
    mounts: Mapping[str, Sequence[Mount]] = field(default_factory=dict)
    """Further mounts, such as buckets, by group."""
    max_mounts: int = 24
    """The maximum number of mounts per server. The default leaves room for others within `agent.maxMountsPerPod`."""
    stop_after: Duration = 30
    """How long a process may keep using a mount that its user has lost. Then the hub stops the server."""

    def __post_init__(self) -> None:
        to_seconds(self.stop_after, "stop_after")
        if not {self.mode, *self.modes.values()} <= {"ro", "rw"}:
            raise ValueError('mode and the values of modes must be "ro" or "rw"')
        if self.include is not None and not callable(self.include):
            raise TypeError("include must be a function of the group's name")
        for group, mounts in self.mounts.items():
            if not isinstance(mounts, Sequence) or not all(isinstance(mount, Mount) for mount in mounts):
                raise TypeError(f"mounts[{group!r}] must be a list of Mount")
            if any(isinstance(mount, Workspace) for mount in mounts):
                raise ValueError(f"mounts[{group!r}]: a group cannot share a Workspace, which one Pod has at a time")
            if any(isinstance(mount, Git) and not COMMIT.fullmatch(mount.ref) for mount in mounts):
                raise ValueError(f"mounts[{group!r}]: the hub resolves no branch or tag, so pass a commit ID as ref=")

    def _includes(self, group: str) -> bool:
        try:
            return self.include is None or self.include(group)
        except Exception:  # one odd name must not stop the revocations of all users
            logging.getLogger("JupyterHub").debug("Node Mounts: include failed for %r", group, exc_info=True)
            return False

    def mounts_of(self, groups: Iterable[str]) -> list[Mount]:
        """Returns the mounts for a member of `groups`. If two mounts share a target, the first group by name wins."""
        by_target: dict[str, Mount] = {}
        for group in sorted(groups):
            if self._includes(group):
                name = folder_name(group)
                source = f"{self.source}/{name}"
                target = f"{self.target}/{name}"
                read_only = self.modes.get(group, self.mode) == "ro"
                by_target.setdefault(target, Home(target, source, read_only=read_only))
            for mount in self.mounts.get(group, ()):
                by_target.setdefault(mount.target, mount)
        return list(by_target.values())

    def start(self) -> None:
        """Starts a background task that keeps the mounts in sync with group membership until the hub stops.

        The task runs in the hub's event loop, and does not delay spawns.
        """
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:  # `jupyterhub upgrade-db` and `jupyterhub token` load the configuration too
            return
        hub = JupyterHub.instance()
        hub.node_mounts_task = loop.create_task(self._run(hub))  # the loop keeps only a weak reference

    async def _run(self, hub: Any) -> None:
        server_mounts = None
        held_servers = HeldServers(hub, to_seconds(self.stop_after, "stop_after"))
        resync_at = 0.0
        while True:
            await asyncio.sleep(POLL_INTERVAL)
            # Until the hub serves requests, it may not have loaded its running servers, which would lose their mounts.
            if not getattr(hub, "http_server", None):
                continue
            try:
                by_spawner = await self._servers(hub)
                held_servers.reconcile({s: self._held(s) for s, server in by_spawner.items() if server.uid})
                servers = list(by_spawner.values())
                if server_mounts is None:
                    if not servers:  # the first KubeSpawner configures the Kubernetes client
                        continue
                    api = Api(AsyncTransport(shared_client("CustomObjectsApi").api_client))
                    server_mounts = ServerMounts(api, self.policy, self.max_mounts, hub.log)
                if time.monotonic() >= resync_at:
                    server_mounts.resync()
                    resync_at = time.monotonic() + RESYNC_INTERVAL
                await server_mounts.reconcile(servers)
            except Exception as error:
                hub.log.error("Node Mounts: retrying after: %s", error, exc_info=not isinstance(error, ApiError))
                resync_at = 0
                await asyncio.sleep(RETRY_INTERVAL)

    async def _servers(self, hub: Any) -> dict[Any, Server]:
        """Returns the active servers, by their spawners."""
        servers: dict[Any, Server] = {}
        for user in list(hub.users.values()):
            spawners = [s for s in user.spawners.values() if s.active and isinstance(s, KubeSpawner)]
            if spawners:
                mounts = [mount.to_dict() for mount in self.mounts_of(group.name for group in user.groups)]
                servers |= {s: Server(s.namespace, s.pod_name, _pod_uid(s), user.name, mounts) for s in spawners}
                await asyncio.sleep(0)  # the first access to a user's groups queries the database
        return servers

    def _held(self, spawner: Any) -> list[str]:
        """Returns the targets of groups at which a server still uses a mount that was revoked or made read-only."""
        further = {mount.target for mounts in self.mounts.values() for mount in mounts}
        revoked = held_targets(_pod_metadata(spawner))
        return [target for target in revoked if target in further or target.startswith(f"{self.target}/")]


def _pod_metadata(spawner: Any) -> Json:
    """Returns the metadata of the Pod with the spawner's Pod name, or an empty object."""
    reflector = spawner.pod_reflector
    pod = reflector.pods.get(f"{spawner.namespace}/{spawner.pod_name}") if reflector else None
    return pod["metadata"] if pod else {}


def _pod_uid(spawner: Any) -> str | None:
    """Returns the UID of the spawner's Pod. A Pod of that name may still belong to another user."""
    metadata = _pod_metadata(spawner)
    # Until the spawn has its own Pod, one with the user's name may be that of a user who was renamed.
    if spawner.pending == "spawn" and metadata.get("uid") != getattr(spawner, "pod_id", None):
        return None
    return metadata["uid"] if _belongs_to(spawner, metadata) else None


def _belongs_to(spawner: Any, metadata: Json) -> bool:
    owner = metadata.get("annotations", {}).get("hub.jupyter.org/username")
    return owner == spawner.user.name and not metadata.get("deletionTimestamp")
