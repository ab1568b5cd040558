"""Every call that needs a store, in a namespace whose release has none. Nothing runs there that could end a wait."""

import secrets
import subprocess
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
import yaml
from cluster import REPOSITORY, Cluster, asset, until
from test_hub_volumes import POLICIES

from node_mounts import Checkpoint, Client, MountError, SnapshotCopy, Workspace


@pytest.fixture(scope="module")
def storeless(kubeconfig: str) -> Iterator[Cluster]:
    """A namespace with the chart's policy, in which the guide's service has all rights."""
    cluster = Cluster(kubeconfig, f"storeless-{secrets.token_hex(4)}")
    cluster.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": cluster.namespace}})
    binding = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": "service"}}
    role = {"kind": "ClusterRole", "name": "cluster-admin"}
    cluster.create(binding | {"roleRef": role, "subjects": [{"kind": "User", "name": "service"}]})
    cluster.call("POST", cluster.path("workspaces"), workspace("earlier"))
    status = {"storeID": "earlier", "size": "1Gi", "base": {"empty": {}, "summary": "empty"}}
    earlier = cluster.call("GET", cluster.path("workspaces", "earlier"))
    cluster.call("PUT", cluster.path("workspaces", "earlier/status"), earlier | {"status": earlier["status"] | status})
    command = [
        *(f"{asset('helm')}/bin/helm", "template", "node-mounts", str(REPOSITORY / "charts/node-mounts")),
        *("--namespace=node-mounts-system", "--api-versions=admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy"),
        f"--set=kinds.git.enabled=true,namespaces={{{cluster.namespace}}}",
        "--show-only=templates/admission-no-store.yaml",
    ]
    objects = list(yaml.safe_load_all(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout))
    for o in objects:
        cluster.call("POST", POLICIES[o["kind"]], o)
    until(lambda: cluster.http("POST", cluster.path("workspaces") + "?dryRun=All", workspace("new")).status == 403)
    yield cluster
    for o in objects:
        cluster.call("DELETE", f"{POLICIES[o['kind']]}/{o['metadata']['name']}")


def workspace(name: str) -> dict[str, object]:
    return {"apiVersion": "mounts.datalayer.io/v1alpha1", "kind": "Workspace", "metadata": {"name": name}, "spec": {}}


def test_each_call_fails_at_once_and_leaves_nothing(storeless: Cluster, either: Client, tmp_path: Path) -> None:
    namespace = storeless.namespace
    pod = f"{namespace}/{storeless.add_pod()['metadata']['name']}"
    app, deps, earlier = (f"{namespace}/{name}" for name in ("app", "deps", "earlier"))
    checkpoint = Checkpoint("app", namespace, 1, "sha256:" + "0" * 64, datetime.now(UTC), None, 0, None)
    calls: list[Callable[[], object]] = [
        lambda: either.mount(pod, Workspace("work", "app", size="64Mi"), user="ada"),
        lambda: either.mount(pod, Workspace("work", "app"), user="ada"),
        lambda: either.snapshot(pod, "work", user="ada"),
        lambda: either.snapshot_workspace(app, user="ada"),
        lambda: either.fork(app, pod, user="ada"),
        lambda: either.mount(pod, SnapshotCopy("work", "deps"), user="ada"),
        lambda: either.fork(checkpoint, pod, user="ada"),
        lambda: either.workspace(app),
        lambda: either.save_workspace(app),
        lambda: either.rewind(app, 1),
        lambda: either.drop_history(app),
        lambda: either.checkpoints(app, user="ada"),
        lambda: either.listdir("", workspace=app, user="ada"),
        lambda: either.diff(snapshot=deps, user="ada"),
        lambda: either.export(tmp_path / "changes.tar", snapshot=deps, user="ada"),
        lambda: either.save_workspace(earlier),
        lambda: either.pin(earlier, 1),
        lambda: either.promote(earlier, checkpoint),
        lambda: either.rewind(earlier, 1),
        lambda: either.drop_history(earlier, before=1),
        lambda: either.delete_workspace(earlier),
    ]
    for call in calls:
        with pytest.raises(MountError) as raised:
            call()
        assert raised.value.reason == "KindDisabled"
        assert "can set copyOnWrite.enabled=true, and store.url or sharedVolume.claimName in" in raised.value.message
        assert "administrator" in raised.value.remedy
        assert not hasattr(raised.value, "__notes__")

    assert not any(storeless.objects(plural) for plural in ("mountbindings", "mountsnapshots", "mountexports"))
    assert [(o["metadata"]["name"], o["metadata"]["generation"]) for o in storeless.objects("workspaces")] == [
        ("earlier", 1)
    ]
    assert not list(tmp_path.iterdir())
