import json
import os
import subprocess
import time
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

import urllib3

from node_mounts import ObjectName, object_name

Json = dict[str, Any]

REPOSITORY = Path(__file__).parents[2]
GUIDE = (REPOSITORY / "docs/guides/python.md").read_text()
NAMESPACE = "datalayer-runtimes"  # the only one that the controllers serve
GATEWAY = "runtime-pools.datalayer.io/node-mount-gateway"
ENVIRONMENT = dict(os.environ)  # before any test changes it


@cache
def asset(name: str) -> Path:
    """Returns the directory of an asset of tools/assets.txt, which is installed or built first if necessary."""
    return Path(subprocess.check_output([REPOSITORY / "tools/asset", name], env=ENVIRONMENT, text=True).strip())


def built(command: str) -> str:
    """Returns the path of one of this checkout's Go programs."""
    return str(asset("commands") / "bin" / command)


def adas(name: str) -> ObjectName:
    """Returns the object of a workspace or a snapshot that the guide's service has created for Ada."""
    return object_name("assistants", "ada", name)


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition did not come true"
        time.sleep(0.02)


class Cluster:
    """One namespace, as an administrator sees it."""

    def __init__(self, kubeconfig: str, namespace: str) -> None:
        self.kubeconfig = kubeconfig
        self.namespace = namespace
        settings = json.loads(Path(kubeconfig).read_text())
        server, user = settings["clusters"][0]["cluster"], settings["users"][0]["user"]
        self._url = server["server"]
        headers = {"Authorization": f"Bearer {user['token']}"}
        self._pool = urllib3.PoolManager(
            headers=headers, ca_certs=server["certificate-authority"], timeout=60, retries=0, maxsize=8
        )

    def http(self, method: str, path: str, body: Json | None = None) -> urllib3.BaseHTTPResponse:
        headers = dict(self._pool.headers)
        if method == "PATCH":
            headers["Content-Type"] = "application/merge-patch+json"
        return self._pool.request(method, self._url + path, json=body, headers=headers)

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        response = self.http(method, path, body)
        assert response.status < 300, response.data
        return dict(response.json())

    def path(self, plural: str, name: str = "") -> str:
        return f"/apis/mounts.datalayer.io/v1alpha1/namespaces/{self.namespace}/{plural}/{name}".rstrip("/")

    def create(self, o: Json) -> Json:
        prefix = "/api/v1" if o["apiVersion"] == "v1" else f"/apis/{o['apiVersion']}"
        plural = (o["kind"].lower() + "s").replace("policys", "policies").replace("boxs", "boxes")
        cluster_wide = o["kind"].startswith(("MountPolicy", "Namespace", "ClusterRole", "ValidatingAdmissionPolicy"))
        scope = "" if cluster_wide else f"/namespaces/{self.namespace}"
        return self.call("POST", f"{prefix}{scope}/{plural}", o)

    def add_pod(self, prepared: bool = True, spec: Json | None = None, **metadata: Any) -> Json:
        labels = metadata.get("labels", {}) | ({GATEWAY: "true"} if prepared else {})
        metadata |= {"generateName": "pod-", "labels": labels}
        spec = {"containers": [{"name": "main", "image": "busybox"}]} | (spec or {})
        return self.create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})

    def add_secret(self, name: str, user: str) -> None:
        metadata = {"name": name, "labels": {"mounts.datalayer.io/mountable": "true"}}
        metadata["annotations"] = {"mounts.datalayer.io/user": user, "mounts.datalayer.io/policy": "assistants"}
        self.create({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"KEY": "value"}})

    def objects(self, plural: str = "mountbindings") -> list[Json]:
        return list(self.call("GET", self.path(plural))["items"])

    def requests(self) -> list[list[str]]:
        """Returns the targets of each MountBinding."""
        return sorted([entry["target"] for entry in o["spec"].get("mounts", [])] for o in self.objects())

    @property
    def store(self) -> Path:
        """The workspace controller's part of the shared volume."""
        return Path(self.kubeconfig).with_name("store")

    def kubeconfig_of(self, user: str) -> str:
        return str(Path(self.kubeconfig).with_name(f"{user}.kubeconfig"))
