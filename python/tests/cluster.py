import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import urllib3

from node_mounts import Pod

Json = dict[str, Any]


class Cluster:
    """One test's namespace, as an administrator and the controller see it."""

    def __init__(self, kubeconfig: str, namespace: str) -> None:
        self.kubeconfig = kubeconfig
        self.namespace = namespace
        settings = json.loads(Path(kubeconfig).read_text())
        server, user = settings["clusters"][0]["cluster"], settings["users"][0]["user"]
        self._url = server["server"]
        headers = {"Authorization": f"Bearer {user['token']}"}
        self._pool = urllib3.PoolManager(
            headers=headers, ca_certs=server["certificate-authority"], timeout=60, retries=0
        )

    def http(self, method: str, path: str, body: Json | None = None) -> urllib3.BaseHTTPResponse:
        return self._pool.request(method, self._url + path, json=body)

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        response = self.http(method, path, body)
        assert response.status < 300, response.data
        return dict(response.json())

    def path(self, plural: str, name: str = "") -> str:
        return f"/apis/mounts.datalayer.io/v1alpha1/namespaces/{self.namespace}/{plural}/{name}".rstrip("/")

    def add_pod(self, name: str = "sandbox") -> Pod:
        pod = {"metadata": {"name": name}, "spec": {"containers": [{"name": "main", "image": "busybox"}]}}
        self.call("POST", f"/api/v1/namespaces/{self.namespace}/pods", pod)
        return Pod(name, self.namespace)

    def objects(self, plural: str = "podmounts") -> list[Json]:
        return list(self.call("GET", self.path(plural))["items"])

    def wait_for(self, accept: Callable[[Json], bool], plural: str = "podmounts") -> Json:
        deadline = time.monotonic() + 60
        while not (found := [o for o in self.objects(plural) if accept(o)]):
            assert time.monotonic() < deadline, f"the expected object is not among the {plural}"
        return found[0]

    def report(self, reason: str, plural: str = "podmounts", **status: Any) -> Json:
        """Waits for an object whose spec has no status yet, and gives it one."""

        def is_unreported(o: Json) -> bool:
            conditions = o.get("status", {}).get("conditions", [{}])
            return bool(conditions[0].get("observedGeneration") != o["metadata"]["generation"])

        return self.set_status(self.wait_for(is_unreported, plural), reason, plural, **status)

    def set_status(self, o: Json, reason: str, plural: str = "podmounts", **status: Any) -> Json:
        ready = {
            "type": "Ready",
            "status": str(reason in ("Mounted", "Stored")),
            "reason": reason,
            "message": "the details",
            "observedGeneration": o["metadata"]["generation"],
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }
        path = self.path(plural, o["metadata"]["name"]) + "/status"
        return self.call("PUT", path, o | {"status": status | {"conditions": [ready]}})
