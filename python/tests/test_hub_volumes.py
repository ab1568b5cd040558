"""Starts servers from the JupyterHub guide's values, with the real KubeSpawner and the chart's policy for Pods."""

import asyncio
import runpy
import secrets
import subprocess
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
import yaml
from cluster import GATEWAY, REPOSITORY, Cluster, Json, asset, until
from kubernetes_asyncio import client, config
from kubespawner import KubeSpawner
from test_guides import hub_values

from node_mounts import NodeMountsError

SHARED_VOLUME = {"name": "shared", "persistentVolumeClaim": {"claimName": "shared"}}
MOUNT_VOLUME = {"name": "node-mount-gateway", "mountPath": "/home", "mountPropagation": "HostToContainer"}
HOME_SHARED = {"name": "shared", "mountPath": "/home/shared"}
POLICIES = {
    "ValidatingAdmissionPolicy": "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies",
    "ValidatingAdmissionPolicyBinding": "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings",
}


@pytest.fixture(scope="module")
def jhub(kubeconfig: str) -> Iterator[Cluster]:
    """A namespace in which the chart's policy for Pods is in force."""
    cluster = Cluster(kubeconfig, f"jhub-{secrets.token_hex(4)}")
    cluster.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": cluster.namespace}})
    command = [
        *(f"{asset('helm')}/bin/helm", "template", "node-mounts", str(REPOSITORY / "charts/node-mounts")),
        *("--namespace=node-mounts-system", "--api-versions=admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy"),
        f"--set=profile=jupyterhub,sharedVolume.claimName=shared,namespaces={{{cluster.namespace}}}",
        "--show-only=templates/admission-pods.yaml",
    ]
    objects = list(yaml.safe_load_all(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout))
    for o in objects:
        cluster.call("POST", POLICIES[o["kind"]], o)
    without_volume = {
        "metadata": {"name": "probe", "labels": {GATEWAY: "true"}},
        "spec": {"containers": [{"name": "main", "image": "busybox"}]},
    }
    dry_run = f"/api/v1/namespaces/{cluster.namespace}/pods?dryRun=All"
    until(lambda: b"needs a volume" in cluster.http("POST", dry_run, without_volume).data)
    yield cluster
    for o in objects:
        cluster.call("DELETE", f"{POLICIES[o['kind']]}/{o['metadata']['name']}")


@pytest.fixture
def values(monkeypatch: pytest.MonkeyPatch) -> Json:
    """The guide's values, with a further volume that no container mounts yet."""
    monkeypatch.setattr("kubespawner.spawner.load_config", lambda **_: None)
    monkeypatch.setattr(client.Configuration, "_default", None)  # restores what `spawn` sets
    values: Json = yaml.safe_load(hub_values().replace("$REGISTRY", "registry.example.org"))
    values["singleuser"]["storage"]["extraVolumes"].append(SHARED_VOLUME)
    return values


def start_hub(values: Json) -> Any:
    """Returns the hub's configuration. An exception in it ends a hub."""
    chart = runpy.run_path(str(REPOSITORY / "test/e2e/testdata/z2jh.py"))
    return chart["spawner_config"](values, "jupyter", 1000)


class PodCreatedError(Exception):
    """Ends a spawn, because no kubelet would start the Pod."""


def spawn(cluster: Cluster, hub_config: Any) -> Json:
    """Returns the Pod that KubeSpawner has created."""

    def end_spawn(_: Any, pod: Json) -> None:
        raise PodCreatedError(pod)

    async def run() -> Json:
        await config.load_kube_config(cluster.kubeconfig)
        hub_config.KubeSpawner.update(namespace=cluster.namespace, after_pod_created_hook=end_spawn)
        user = SimpleNamespace(name="ada", id=1, url="/")
        hub = SimpleNamespace(public_host="", url="http://hub/", base_url="/hub/", api_url="http://hub/hub/api")
        try:
            with pytest.raises(PodCreatedError) as created:
                await KubeSpawner(_mock=True, config=hub_config, user=user, hub=hub).start()
        finally:
            await KubeSpawner._stop_all_reflectors()
        return dict(created.value.args[0])

    return asyncio.run(run())


def with_profile(values: Json, **override: Any) -> Json:
    values["hub"]["config"]["KubeSpawner"]["profile_list"] = [{"display_name": "a", "kubespawner_override": override}]
    return values


def test_volumes_and_files_outside_home_work(jhub: Cluster, values: Json) -> None:
    values["singleuser"]["extraFiles"] = {"settings": {"mountPath": "/etc/jupyter/jupyter_server_config.py"}}
    values["singleuser"]["storage"]["extraVolumeMounts"].append({"name": "shared", "mountPath": "/homework"})
    pod = spawn(jhub, start_hub(values))
    assert pod["metadata"]["labels"]["node-mounts/home"] == "ada"
    paths = {mount["mountPath"] for mount in pod["spec"]["containers"][0]["volumeMounts"]}
    assert paths >= {"/home", "/homework", "/etc/jupyter/jupyter_server_config.py"}


def test_a_file_in_the_home_stops_the_hubs_start(values: Json) -> None:
    values["singleuser"]["extraFiles"] = {"settings": {"mountPath": "/home/jovyan/.jupyter/jupyter_server_config.py"}}
    with pytest.raises(NodeMountsError, match=r"(?s)/home/jovyan/\.jupyter/jupyter_server_config\.py.*/etc/jupyter"):
        start_hub(values)


@pytest.mark.parametrize("path", ["/home/shared", "/home/jovyan/shared", "/home/", "/srv/../home/{username}", "/"])
def test_a_volume_that_overlaps_home_stops_the_hubs_start(values: Json, path: str) -> None:
    values["singleuser"]["storage"]["extraVolumeMounts"].append({"name": "shared", "mountPath": path})
    with pytest.raises(NodeMountsError, match=r"(?s)the volume shared .*outside /home.*MountBinding"):
        start_hub(values)


@pytest.mark.parametrize(
    "statement",
    [
        "c.KubeSpawner.volume_mounts = {'a': a, 'b': b}",
        "c.KubeSpawner.volume_mounts.update({'a': a, 'b': b})",
        "c.KubeSpawner.volume_mounts.extend([a, b])",
        "c.KubeSpawner.volume_mounts = [a, {'name': 'shared', 'mount_path': '/home/shared'}]",
    ],
)
def test_every_way_to_configure_a_volume_is_checked(values: Json, statement: str) -> None:
    code = f"del c.KubeSpawner['volume_mounts']; a, b = {MOUNT_VOLUME}, {HOME_SHARED}; {statement}"
    values["hub"]["extraConfig"]["own"] = code
    with pytest.raises(NodeMountsError, match="/home/shared"):
        start_hub(values)


def test_a_hub_that_keeps_its_users_volumes_may_mount_in_home(jhub: Cluster, values: Json) -> None:
    storage = values["singleuser"]["storage"]
    storage.update(type="dynamic", extraVolumeMounts=[MOUNT_VOLUME | {"mountPath": "/mnt/datalayer"}, HOME_SHARED])
    del values["hub"]["extraConfig"]["label"]
    spawn(jhub, start_hub(values))


def test_a_profiles_volume_in_home_fails_the_spawn_with_the_alternative(jhub: Cluster, values: Json) -> None:
    hub_config = start_hub(with_profile(values, volume_mounts=[MOUNT_VOLUME, HOME_SHARED]))
    with pytest.raises(NodeMountsError, match=r"(?s)/home/shared.*outside /home"):
        spawn(jhub, hub_config)


@pytest.mark.parametrize("section", ["KubeSpawner", "Spawner"])
def test_a_hooks_volume_in_home_fails_the_spawn_with_the_alternative(jhub: Cluster, values: Json, section: str) -> None:
    del values["hub"]["extraConfig"]["label"]
    values["hub"]["extraConfig"]["own"] = f"""
async def add_volume(spawner, pod):
    pod.spec.containers[0].volume_mounts.append({HOME_SHARED})
    return pod
c.{section}.modify_pod_hook = add_volume
"""
    with pytest.raises(NodeMountsError, match=r"(?s)/home/shared.*outside /home"):
        spawn(jhub, start_hub(values))


@pytest.mark.parametrize(
    ("override", "reason"),
    [
        ({"volume_mounts": [HOME_SHARED]}, "no container mounts the volume node-mount-gateway"),
        ({"privileged": True, "allow_privilege_escalation": True}, "container notebook is privileged"),
    ],
)
def test_other_refusals_are_shown_without_the_http_response(
    jhub: Cluster, values: Json, override: Json, reason: str
) -> None:
    with pytest.raises(NodeMountsError, match=reason) as refusal:
        spawn(jhub, start_hub(with_profile(values, **override)))
    assert "HTTP" not in str(refusal.value)
