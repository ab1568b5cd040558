"""Finds the container of sandboxd in a Pod's status."""

from .._object_names import digest
from .._types import Json


def sandboxd_status(pod: Json) -> Json:
    """Returns the status of sandboxd's container, which is the first unless another one names its port, or {}."""
    containers = pod["spec"]["containers"]
    serving = [c for c in containers if any(port.get("name") == "sandboxd-grpc" for port in c.get("ports", ()))]
    name = (serving or containers)[0]["name"]
    return next((status for status in pod["status"].get("containerStatuses", ()) if status["name"] == name), {})


def instance_of(pod: Json) -> str | None:
    """Identifies the running container of sandboxd."""
    status = sandboxd_status(pod)
    if "running" in status.get("state", {}) and "deletionTimestamp" not in pod["metadata"]:
        return digest(status["containerID"])
    return None
