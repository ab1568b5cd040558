"""Installs what the chart renders for a service."""

import json
import subprocess
from pathlib import Path

import yaml
from cluster import NAMESPACE, REPOSITORY, Cluster, Json, asset, until

SECRETS = f"/api/v1/namespaces/{NAMESPACE}/secrets"


def render(services: Json, *templates: str) -> list[Json]:
    command: list[str | Path] = [asset("helm") / "bin/helm", "template", REPOSITORY / "charts/node-mounts", "-f", "-"]
    command += ["--kube-version=1.34.0", *(f"--show-only=templates/{template}.yaml" for template in templates)]
    text = subprocess.check_output(command, input=json.dumps({"services": services}), text=True)
    return [o for o in yaml.safe_load_all(text) if o]


def install(served: Cluster, name: str, values: Json, kubeconfig: Path) -> None:
    """Writes the kubeconfig of the service's account, whose other rights come from the role "client"."""
    served.call("POST", "/api/v1/namespaces", {"metadata": {"name": name}})
    for o in render({name: values}, "service-secrets", "service-policies", "service-accounts"):
        if o.get("roleRef", {}).get("name") == "node-mounts-service":
            o["roleRef"] = {"kind": "Role", "name": "client"}
        Cluster(served.kubeconfig, o["metadata"].get("namespace", "")).create(o)
    token = served.call("POST", f"/api/v1/namespaces/{name}/serviceaccounts/{name}/token", {})["status"]["token"]
    settings = json.loads(Path(served.kubeconfig).read_text())
    settings["users"][0]["user"]["token"] = token
    kubeconfig.write_text(json.dumps(settings))

    policy = f"/apis/mounts.datalayer.io/v1alpha1/mountpolicies/{name}"
    until(lambda: served.call("GET", policy).get("status", {}).get("namespaces"))
    service, probe = Cluster(str(kubeconfig), NAMESPACE), {"metadata": {"name": "other"}}
    until(lambda: b"only Secrets named" in service.http("POST", f"{SECRETS}?dryRun=All", probe).data)
