"""Finds the settings of KubeSpawner with which the chart's admission policy would refuse a server's Pod."""

import copy
import posixpath
from collections.abc import Iterable
from pathlib import PurePosixPath
from typing import Any

from kubernetes_asyncio.client import V1VolumeMount
from kubespawner.utils import get_k8s_model
from traitlets.config.loader import LazyConfigValue

from ._api import Api
from ._async_transport import AsyncTransport
from ._errors import ApiError, invalid_argument


def configured_volume_mounts(config: Any) -> list[Any]:
    """Returns KubeSpawner.volume_mounts, which may be a list, a dictionary, or calls of `extend` or `update`."""
    value = config.KubeSpawner.get("volume_mounts", [])
    if isinstance(value, LazyConfigValue):
        # get_value remembers its first result, so the hub's own object must not be evaluated here.
        value = copy.deepcopy(value).get_value([]) or copy.deepcopy(value).get_value({})
    return list(value.values() if isinstance(value, dict) else value)


def check_overlap(volume_mounts: Iterable[Any], mount_volume: str) -> None:
    """Raises InvalidArgumentError if a container has another volume inside or above the mount volume."""
    mounts = [get_k8s_model(V1VolumeMount, mount) for mount in volume_mounts]
    ours = [_path(mount) for mount in mounts if mount.name == mount_volume]
    others = [mount for mount in mounts if mount.name != mount_volume]
    for directory in ours:
        for other in others:
            if _path(other).is_relative_to(directory) or directory.is_relative_to(_path(other)):
                message = f"the volume {other.name} at {other.mount_path} overlaps the users' mounts in {directory}"
                remedy = (
                    f"Mount it outside {directory}: Jupyter's settings in /etc/jupyter, and other files in /srv. "
                    f"For a directory in {directory}, add a mount to a MountBinding instead. "
                    "See docs/guides/jupyterhub.md#other-files-and-volumes."
                )
                raise invalid_argument("volume_mounts", message, remedy=remedy)


def _path(mount: Any) -> PurePosixPath:
    return PurePosixPath(posixpath.normpath(posixpath.join("/", mount.mount_path)))


async def check_admission(spawner: Any, pod: Any) -> None:
    """Raises ApiError if an admission policy refuses the Pod. KubeSpawner would show users the whole HTTP response."""
    api = Api(AsyncTransport(spawner.api.api_client))
    try:
        await api.request("CoreV1Api", "create_namespaced_pod", spawner.namespace, pod, dry_run="All")
    except ApiError as error:
        # KubeSpawner handles the other errors when it creates the Pod: it replaces an old one, for example.
        if "ValidatingAdmissionPolicy" in error.message:
            error.remedy = "Ask the hub's admin to correct this profile."
            raise error from None
