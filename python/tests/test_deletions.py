"""Deletions that find nothing, deletions of mounted workspaces, and saves that omit files."""

import secrets
import subprocess
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import pytest
from agent import Agent, commit, read_head, save_files, workspace_directory
from cluster import NAMESPACE, Cluster, adas, built, until
from test_client import add_claim

from node_mounts import (
    Claim,
    Client,
    Empty,
    MountError,
    PolicyDeniedError,
    WaitTimeoutError,
    Workspace,
    WorkspaceWarning,
)
from node_mounts._api import CLAIMS

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

CLAIMS_PATH = f"/apis/{CLAIMS.api_version}/namespaces/{NAMESPACE}/{CLAIMS.plural}"
DEVICE = '"dev/null" was omitted because it is a device'


@pytest.fixture
def work() -> Workspace:
    return Workspace("work", "ws-" + secrets.token_hex(4), size="16Mi")


def finds_nothing(delete: Callable[[], object]) -> None:
    with pytest.warns(UserWarning, match="nothing was deleted"):
        assert delete() in (False, [])


def cli(cluster: Cluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [built("node-mounts"), *arguments, "--policy=assistants", "--kubeconfig", cluster.kubeconfig]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_a_deletion_reports_whether_it_has_found_anything(
    either: Client, pod: str, work: Workspace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node_mounts._users.SETTLE_TIME", 0)
    user, name = secrets.token_hex(4), work.name
    either.mount(pod, work, Empty("copy", size="16Mi"), user=user)
    either.snapshot_workspace(name, name=name, user=user)
    either.unmount(pod, "work", user=user)
    finds_nothing(partial(either.discard_recovered, name, "0123456789abcdef", user=user))

    for delete in (
        partial(either.discard, pod, "copy"),
        partial(either.delete_snapshot, name),
        partial(either.delete_workspace, name, retain=True),
    ):
        finds_nothing(delete)
        finds_nothing(partial(delete, user="another"))
        assert delete(user=user)
        finds_nothing(partial(delete, user=user))

    until(lambda: either.retained(user=user))
    [data] = either.retained(user=user)
    assert either.purge(data) is True
    finds_nothing(partial(either.purge, data))

    either.mount(pod, Empty("copy", size="16Mi"), user=user)
    assert either.delete_user(user) is True
    finds_nothing(partial(either.delete_user, user))


def test_the_cli_warns_of_a_user_without_objects(served: Cluster) -> None:
    result = cli(served, "delete-user", "mistyped")
    assert result.returncode == 0
    assert "warning: nothing was deleted" in result.stderr


def test_a_mounted_workspace_is_deleted_only_by_force(
    served: Cluster, either: Client, pod: str, work: Workspace
) -> None:
    either.mount(pod, work, user="ada")
    for retain in (False, True):
        with pytest.raises(MountError, match=f"(?s)WorkspaceInUse: .*{pod}.*force=True"):
            either.delete_workspace(work.name, retain=retain, user="ada")
    assert "--force" in cli(served, "delete", "workspace", work.name, "--user=ada").stderr
    metadata = served.call("GET", served.path("workspaces", adas(work.name)))["metadata"]
    assert "deletionTimestamp" not in metadata
    assert "mounts.datalayer.io/purge" not in metadata.get("annotations", {})

    until(lambda: served.call("GET", served.path("workspaces", adas(work.name)))["metadata"].get("finalizers"))
    for force in (True, False):  # a retry needs no force
        with pytest.raises(WaitTimeoutError):
            either.delete_workspace(work.name, force=force, user="ada", timeout=0)
    assert cli(served, "delete", "workspace", work.name, "--user=ada", "--wait=false").returncode == 0


def test_a_final_save_or_a_refused_request_needs_no_force(
    served: Cluster, mounts: Client, agent: Agent, work: Workspace
) -> None:
    mounts.mount(agent.pod, work, user="ada")
    with pytest.raises(PolicyDeniedError):
        mounts.mount(agent.pod, Workspace("other", adas(work.name)), user="bob")
    agent.save_report = {"progress": {"written": 1, "total": 2}}
    until(lambda: mounts.workspace(work.name, user="ada").pod)
    with pytest.raises(WaitTimeoutError):
        mounts.unmount(agent.pod, "work", user="ada", timeout=0)
    with pytest.raises(WaitTimeoutError, match="Terminating"):
        mounts.delete_workspace(work.name, user="ada", timeout=0)


@pytest.mark.parametrize("client", ["python", "cli"])
@pytest.mark.parametrize("deleted", ["pod", "claim"])
def test_a_sandbox_that_is_being_deleted_needs_no_force(
    served: Cluster, mounts: Client, work: Workspace, deleted: str, client: str
) -> None:
    claim, owner = add_claim(served)
    name = claim["name"]
    pod = served.add_pod(name=name, labels={"agents.x-k8s.io/claim-uid": claim["uid"]}, ownerReferences=[owner])
    with Agent(served, pod):
        mounts.mount(Claim(name, NAMESPACE) if deleted == "claim" else name, work, user="ada")
        with pytest.raises(MountError, match="WorkspaceInUse"):
            mounts.delete_workspace(work.name, user="ada")
    path = f"{CLAIMS_PATH}/{name}" if deleted == "claim" else f"/api/v1/namespaces/{NAMESPACE}/pods/{name}"
    held = served.call("GET", path)
    served.call("PUT", path, held | {"metadata": held["metadata"] | {"finalizers": ["example.org/slow"]}})
    served.call("DELETE", path)

    if client == "cli":
        assert cli(served, "delete", "workspace", work.name, "--user=ada", "--wait=false").returncode == 0
    else:
        with suppress(WaitTimeoutError):
            mounts.delete_workspace(work.name, user="ada", timeout=0)
    held = served.call("GET", path)
    served.call("PUT", path, held | {"metadata": held["metadata"] | {"finalizers": []}})


def test_calls_that_save_report_omitted_files(served: Cluster, either: Client, pod: str, work: Workspace) -> None:
    either.mount(pod, work, user="ada")
    assert either.save_workspace(work.name, user="ada").omitted is None
    directory = workspace_directory(served, work.name)

    def add_checkpoint() -> bool:
        head = read_head(directory)
        added = head["checkpoints"][-1] | {"number": head["number"] + 1, "omitted": DEVICE}
        return commit(directory, head | {"checkpoints": [*head["checkpoints"], added]})

    until(add_checkpoint)
    with pytest.warns(WorkspaceWarning, match=f"FilesOmitted: workspace {work.name}: {DEVICE}"):
        assert either.save_workspace(work.name, user="ada").omitted == DEVICE
    assert either.workspace(work.name, user="ada").omitted == DEVICE
    saved = cli(served, "save", work.name, "--user=ada", "--output=json")
    assert f"warning: FilesOmitted: workspace {work.name}: {DEVICE}" in saved.stderr
    assert '"omitted"' in saved.stdout
    with pytest.warns(WorkspaceWarning, match="FilesOmitted"):
        either.unmount(pod, "work", user="ada")

    save_files(served, work.name, notes="no device")
    assert either.save_workspace(work.name, user="ada").omitted is None
