"""A name gives no ownership, and each user of a service has their own names."""

import io
import json
import secrets
import textwrap
import uuid
from collections.abc import Callable
from typing import Any

import pytest
from agent import save_files
from cluster import NAMESPACE, REPOSITORY, Cluster, adas, until
from kubernetes import config

from node_mounts import (
    Client,
    MountError,
    ObjectName,
    PolicyDeniedError,
    SnapshotCopy,
    SnapshotNotFoundError,
    Workspace,
    object_name,
)
from node_mounts._object_names import Names


@pytest.fixture
def rival(served: Cluster) -> Client:
    """A second service. Its policy shares the snapshot "base", and its account may change every object."""
    name = "rival-" + secrets.token_hex(4)
    policies = "/apis/mounts.datalayer.io/v1alpha1/mountpolicies"
    policy = served.call("GET", f"{policies}/assistants")
    policy["spec"]["allow"] = [{"empty": {}, "copyOnWrite": {"maxSize": "1Gi", "snapshotNames": ["base"]}}]
    served.create(policy | {"metadata": {"name": name}})
    until(lambda: served.call("GET", f"{policies}/{name}").get("status", {}).get("namespaces"))
    return Client(policy=name, namespace=NAMESPACE, api_client=config.new_client_from_config(served.kubeconfig))


def test_names_match_the_vectors_of_all_languages() -> None:
    for vector in json.loads((REPOSITORY / "internal/contract/objectname/testdata/vectors.json").read_text()):
        assert object_name(vector["policy"], vector["user"], vector["name"]) == vector["object"]
        assert Names(vector["policy"], vector["user"]).to_plain(vector["object"]) == vector["name"]


@pytest.mark.parametrize("name", ["thread_Abc123", "01ARZ3NDEKTSV4RRFFQ69G5FAV", uuid.UUID(int=7)])
def test_an_identifier_names_a_workspace(name: Any, served: Cluster, mounts: Client, pod: str) -> None:
    user = f"user-{secrets.token_hex(4)}"
    assert mounts.mount(pod, Workspace("work", name, size="16Mi"), user=user).workspaces == {"work": str(name)}
    save_files(served, object_name("assistants", user, name), plan="first")
    assert mounts.read("plan", workspace=name, user=user) == b"first"
    assert mounts.snapshot_workspace(name, user=user).name.startswith(str(name))
    mounts.fork(name, pod, name="Fork_1", target="fork", user=user)
    assert {(w.name, w.parent) for w in mounts.workspaces(user=user)} == {(str(name), None), ("Fork_1", str(name))}
    with pytest.raises(MountError, match="the Workspace Typo_1 does not exist"):
        mounts.checkpoints("Typo_1", user=user)


def test_no_user_can_take_another_users_name(served: Cluster, mounts: Client, pod: str) -> None:
    eves = str(object_name("assistants", "eve", "app"))  # a user can choose any string, but not its type
    for target, (user, name) in enumerate([("mallory", eves), ("mallory", "app"), ("eve", "app")]):
        mounted = mounts.mount(pod, Workspace(str(target), name, size="16Mi"), user=user)
        assert mounted.workspaces == {str(target): name}
    for user in ("mallory", "eve"):
        save_files(served, object_name("assistants", user, "app"), owner=user)
        assert mounts.snapshot_workspace("app", name="best", user=user).name == "best"
        assert mounts.read("owner", snapshot="best", user=user) == user.encode()
        mounts.fork("app", pod, name="attempt", target=user, user=user)
    assert [(w.name, w.parent) for w in mounts.workspaces(user="eve")] == [("app", None), ("attempt", "app")]
    with pytest.raises(MountError, match="the Workspace typo does not exist"):
        mounts.checkpoints("typo", user="eve")


def test_a_second_service_cannot_use_the_first_ones_workspaces(
    served: Cluster, mounts: Client, rival: Client, pod: str
) -> None:
    name = adas("ws-" + secrets.token_hex(4))
    with mounts.mount(pod, Workspace("work", name, size="16Mi"), user="ada"):
        save_files(served, name, diary="private")
        saved = mounts.save_workspace(name, user="ada")
        snapshot = mounts.snapshot_workspace(name, user="ada")
    attacks: list[Callable[[], object]] = [
        lambda: rival.read("diary", workspace=name, user="ada"),
        lambda: rival.diff(workspace=name, user="ada"),
        lambda: rival.export(io.BytesIO(), snapshot=snapshot, user="ada"),
        lambda: rival.snapshot_workspace(name, checkpoint=saved, user="ada"),
        lambda: rival.mount(pod, Workspace("a", name), user="ada"),
        lambda: rival.mount(pod, Workspace("b", "own", snapshot=snapshot.object_name), user="ada"),
        lambda: rival.fork(name, pod, user="ada"),
        lambda: rival.promote(name, saved, user="ada"),
        lambda: rival.delete_workspace(name, user="ada"),
        lambda: rival.delete_snapshot(snapshot, user="ada"),
    ]
    for attack in attacks:
        with pytest.raises(PolicyDeniedError):
            attack()
    assert rival.workspaces(user="ada") == []
    rival.delete_user("ada")
    assert mounts.read("diary", snapshot=snapshot, user="ada") == b"private"


def test_a_shared_snapshot_is_named_by_its_object(rival: Client, pod: str) -> None:
    rival.mount(pod, Workspace("work", size="16Mi", temporary=True))
    rival.snapshot(pod, "work", name="base")
    with pytest.raises(SnapshotNotFoundError):
        rival.mount(pod, SnapshotCopy("copy", "base"), user="ada")
    rival.mount(pod, SnapshotCopy("copy", ObjectName("base")), user="ada")


def test_a_call_without_a_user_takes_no_users_name_for_an_objects(mounts: Client, pod: str) -> None:
    name = "ws-" + secrets.token_hex(4)
    with mounts.mount(pod, Workspace("work", name, size="16Mi"), user="ada"):
        mounts.snapshot_workspace(name, name=name, user="ada")
    mallorys = str(adas(name))  # workspaces() returns this if Mallory chooses it as a name
    for call in (mounts.delete_snapshot, mounts.delete_workspace, mounts.drop_history, mounts.save_workspace):
        with pytest.raises(ValueError, match="belongs to a user"):
            call(mallorys)
    for delete in (mounts.delete_snapshot, mounts.delete_workspace):
        with pytest.warns(UserWarning, match="pass user="):
            delete(name)
        delete(adas(name))
    assert name not in [w.name for w in mounts.workspaces(user="ada")]


def test_the_changelogs_step_continues_a_workspace_with_a_plain_name(served: Cluster, mounts: Client, pod: str) -> None:
    blocks = (REPOSITORY / "CHANGELOG.md").read_text().split("```")
    step: dict[str, Any] = {}
    exec(textwrap.dedent(next(b for b in blocks if "def stored_name" in b).removeprefix("python")), step)
    name = "ws-" + secrets.token_hex(4)
    old = ObjectName(name)
    with mounts.mount(pod, Workspace("work", old, size="16Mi"), user="ada"):
        save_files(served, old, diary="first")
        save_files(served, old, diary="second")
        snapshot = mounts.snapshot_workspace(old, name=old, user="ada")
    history = mounts.checkpoints(old, user="ada")
    with mounts.mount(pod, Workspace("work", name, size="16Mi"), user="ada"):  # without the step
        save_files(served, name, diary="hides the old one")

    stored = step["stored_name"](mounts, name, "ada")
    with mounts.mount(pod, Workspace("work", stored, size="16Mi"), user="ada"):
        assert served.call("GET", served.path("workspaces", name))["status"]["podName"] == pod
        assert mounts.read("diary", workspace=stored, user="ada") == b"second"
        assert mounts.checkpoints(stored, user="ada") == history
    assert mounts.read("diary", snapshot=ObjectName(snapshot.name), user="ada") == b"second"
    for other, user in [("another", "ada"), (name, "eve")]:
        assert not isinstance(step["stored_name"](mounts, other, user), ObjectName)
