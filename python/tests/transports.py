from typing import Any

from cluster import Cluster, Json
from kubernetes import config

from node_mounts._errors import api_error
from node_mounts._sync_transport import SyncTransport


class LosesResponse(SyncTransport):
    """Loses the first response to one verb, or to every method if that is "all"."""

    def __init__(self, cluster: Cluster, verb: str) -> None:
        super().__init__(config.new_client_from_config(cluster.kubeconfig))
        self._verb = verb
        self._lost: set[str] = set()

    async def request(self, api: str, method: str, *args: Any, **options: Any) -> Json:
        response = await super().request(api, method, *args, **options)
        if method not in self._lost and (self._verb == "all" or method.startswith(self._verb)):
            self._lost.add(method)
            raise api_error("Unavailable", "connection reset")
        return response

    async def sleep(self, seconds: float) -> None:
        pass
