import asyncio
import json
import logging
import re
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from agent import Agent
from cluster import Cluster, until
from jupyterhub import orm
from jupyterhub.user import UserDict
from traitlets.config import Config
from transports import LosesResponse

from node_mounts import ApiError, Bucket, Client, Git, Home, Workspace, object_name
from node_mounts._api import Api
from node_mounts._deleted_users import check_name
from node_mounts._held_servers import HeldServers
from node_mounts._servers import Server, ServerMounts
from node_mounts._sync_transport import run_blocking
from node_mounts.jupyterhub import GroupFolders, _pod_uid, check_pods, folder_name, server_pod

FOLDERS = GroupFolders(policy="hub")
NAMES = [
    *("lab", "Lab", "LAB", "lab ", "lab\n", "lab/", "lab/a", "lab-a", "lab--a", "lab_a", "lab.a", "-lab"),
    *("", ".", "..", "../home", "/", "\0", "{user}", "$(user)", "%s", ":user", "metadata.labels"),
    *("\u00e9", "e\u0301", "物理", "化学", "\ud800", "a" * 255, "a" * 254 + "b", folder_name("Lab")),
]


def server(cluster: Cluster, *groups: str) -> Server:
    return Server(cluster.namespace, "jupyter-ada", "uid-1", "ada", [m.to_dict() for m in FOLDERS.mounts_of(groups)])


def start_hub(cluster: Cluster, max_mounts: int = 32, loses: str = "nothing") -> ServerMounts:
    return ServerMounts(Api(LosesResponse(cluster, loses)), "hub", max_mounts, logging.getLogger())


def targets(cluster: Cluster) -> list[str]:
    return sorted(o["spec"]["mounts"][0]["target"].removeprefix("groups/") for o in cluster.objects())


def test_every_group_gets_a_valid_folder_of_its_own(cluster: Cluster) -> None:
    run_blocking(start_hub(cluster).reconcile([server(cluster, *NAMES)]))
    assert len(set(targets(cluster))) == len(NAMES)
    assert all(re.fullmatch(r"[a-z0-9][a-z0-9_-]{0,126}", target) for target in targets(cluster))


def test_folder_names_never_change() -> None:
    assert folder_name("physics_2026") == "physics_2026"
    assert folder_name("Lab 7/Optics") == "lab-7-optics--54260dc4c8a6e8921757"
    assert folder_name("物理") == "x--a454f17872a14b8ae11e"


def test_the_options_select_groups_modes_and_further_mounts() -> None:
    bucket = Bucket("data", "data")
    folders = replace(FOLDERS, include=lambda g: g != "c", modes={"b": "ro"}, mounts={"b": [bucket], "c": [bucket]})
    a, b = Home("groups/a", "groups/a", read_only=False), Home("groups/b", "groups/b", read_only=True)
    assert folders.mounts_of("cba") == [a, b, bucket]


def test_no_option_can_stop_the_loop_of_all_users() -> None:
    by_prefix = replace(FOLDERS, include=lambda g: g.split(":")[1] == "lab")
    assert len(by_prefix.mounts_of(["odd", "team:lab"])) == 1
    wrong: list[dict[str, Any]] = [
        {"include": ["lab"]},
        {"modes": {"lab": "readonly"}},
        {"mounts": {"lab": Bucket("data", "data")}},
        {"mounts": {"lab": [Git("app", "https://example.org/app", "main")]}},
    ]
    for options in wrong:
        with pytest.raises((TypeError, ValueError)):
            replace(FOLDERS, **options)


def test_start_does_nothing_outside_a_running_hub() -> None:
    FOLDERS.start()


def test_a_restarted_hub_revokes_but_does_not_remount_before_it_knows_the_pod(cluster: Cluster) -> None:
    run_blocking(start_hub(cluster).reconcile([server(cluster, "a", "b")]))
    before = cluster.objects()
    hub = start_hub(cluster)
    run_blocking(hub.reconcile([replace(server(cluster, "a", "c"), uid=None)]))
    run_blocking(hub.reconcile([replace(server(cluster, "a", "c"), uid=None)]))
    assert targets(cluster) == ["a"]
    run_blocking(hub.reconcile([server(cluster, "a", "c")]))
    assert targets(cluster) == ["a", "c"]
    assert sum(o in before for o in cluster.objects()) == 1
    run_blocking(hub.reconcile([]))
    assert targets(cluster) == []


def test_a_later_pod_of_the_same_name_inherits_nothing(cluster: Cluster) -> None:
    hub = start_hub(cluster)
    run_blocking(hub.reconcile([server(cluster, "a")]))
    run_blocking(hub.reconcile([replace(server(cluster, "b"), uid="uid-2", user="bob")]))
    assert [(o["spec"]["user"], o["spec"]["pods"]["uid"]) for o in cluster.objects()] == [("bob", "uid-2")]


@pytest.mark.parametrize(("user", "uid"), [("ada", "uid-1"), ("bob", None)])
def test_only_the_users_own_pod_gets_mounts(user: str, uid: str | None) -> None:
    pod = {"metadata": {"uid": "uid-1", "annotations": {"hub.jupyter.org/username": "ada"}}}
    reflector = SimpleNamespace(pods={"hub/pod": pod})
    spawner = SimpleNamespace(namespace="hub", pod_name="pod", user=SimpleNamespace(name=user), pod_reflector=reflector)
    spawner.pending = None
    assert _pod_uid(spawner) == uid
    spawner.pending = "spawn"
    assert _pod_uid(spawner) is None
    spawner.pod_id = "uid-1"
    assert _pod_uid(spawner) == uid


def test_users_with_one_pod_name_share_no_workspace(served: Cluster, mounts: Client, agent: Agent, pod: str) -> None:
    def mount_home(user: str, metadata: dict[str, Any]) -> None:
        spawner = SimpleNamespace(user=SimpleNamespace(name=user))
        mounts.mount(server_pod(spawner, {"metadata": metadata}), Workspace("jovyan", pod, size="1Gi"), user=user)

    metadata = served.call("GET", f"/api/v1/namespaces/{served.namespace}/pods/{pod}")["metadata"]
    adas, bobs = (metadata | {"annotations": {"hub.jupyter.org/username": user}} for user in ("ada", "bob"))
    with pytest.raises(ApiError, match="another user's"):
        mount_home("ada", bobs)
    with pytest.raises(ApiError, match="replaced"):
        mount_home("ada", adas | {"uid": "of-the-previous-pod"})
    assert not served.objects()

    mount_home("ada", adas)
    mounts.unmount(pod, "jovyan")
    mount_home("bob", bobs)
    assert sorted(str(w.user) for w in mounts.workspaces() if w.name == pod) == ["ada", "bob"]
    assert [m["workspace"].partition("@")[0] for m in agent.granted().values()] == [
        object_name("assistants", "bob", pod)
    ]


def test_at_the_limit_a_new_group_displaces_no_folder(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    hub = start_hub(cluster, max_mounts=2)
    run_blocking(hub.reconcile([server(cluster, "b", "c")]))
    run_blocking(hub.reconcile([server(cluster, "a", "b", "c")]))
    assert targets(cluster) == ["b", "c"]
    assert "max_mounts" in caplog.text


def test_a_refused_mount_does_not_block_the_others(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    ada = server(cluster, "a")
    run_blocking(
        start_hub(cluster).reconcile([replace(ada, mounts=[Home("escapes", "../etc").to_dict(), *ada.mounts])])
    )
    assert targets(cluster) == ["a"]
    assert "must not have a . or .. segment" in caplog.text


def test_a_mount_whose_response_was_lost_is_still_revoked(cluster: Cluster) -> None:
    hub = start_hub(cluster, loses="create")
    with pytest.raises(ApiError):
        run_blocking(hub.reconcile([server(cluster, "a")]))
    hub.resync()
    run_blocking(hub.reconcile([server(cluster)]))
    assert targets(cluster) == []


def test_a_resync_restores_a_deleted_object(cluster: Cluster) -> None:
    hub = start_hub(cluster)
    run_blocking(hub.reconcile([server(cluster, "a")]))
    cluster.call("DELETE", cluster.path("mountbindings"))
    hub.resync()
    run_blocking(hub.reconcile([server(cluster, "a")]))
    assert targets(cluster) == ["a"]


def test_a_failed_mount_is_logged(served: Cluster, agent: Agent, caplog: pytest.LogCaptureFixture) -> None:
    hub = start_hub(served)  # its policy does not exist
    ada = replace(server(served, "a"), pod=agent.pod, uid=agent.uid)
    run_blocking(hub.reconcile([ada]))
    until(lambda: served.objects()[0]["status"].get("mounts"))
    hub.resync()
    run_blocking(hub.reconcile([ada]))
    assert f"groups/a in {agent.pod}: PolicyDenied: " in caplog.text


def test_only_a_server_that_keeps_using_a_groups_mount_is_stopped() -> None:
    folders = replace(FOLDERS, mounts={"b": [Bucket("data", "data")]})
    stopped = []

    async def stop(name: str) -> None:
        stopped.append(name)

    def spawner(target: str, code: str = "HELD") -> Any:
        status = json.dumps({"failed": {target: f"NODE_MOUNT_GATEWAY_{code}"}})
        pod = {"metadata": {"annotations": {"example.org/node-mount-gateway-ready": status}}}
        fields: dict[str, Any] = {"name": target, "namespace": "hub", "pod_name": "pod", "pending": None}
        fields |= {"pod_reflector": SimpleNamespace(pods={"hub/pod": pod}), "user": SimpleNamespace(stop=stop)}
        return type("Spawner", (), fields | {"stop": lambda _: asyncio.sleep(0)})()

    async def run(grace_seconds: float) -> None:
        hub = SimpleNamespace(log=logging.getLogger(), proxy=SimpleNamespace(delete_user=lambda *_: asyncio.sleep(0)))
        spawners = [*map(spawner, ["groups/b", "data", "own"]), spawner("groups/c", "MOUNT_FAILED")]
        held_servers = HeldServers(hub, grace_seconds)
        held_servers.reconcile({s: folders._held(s) for s in spawners})
        await asyncio.gather(*held_servers._stops)

    asyncio.run(run(3600))
    assert not stopped
    asyncio.run(run(0))
    assert sorted(stopped) == ["data", "groups/b"]


@pytest.mark.parametrize("is_renamed", [False, True])
def test_a_freed_name_is_refused_until_its_group_is_deleted(is_renamed: bool) -> None:
    check_pods(Config())
    db = orm.new_session_factory("sqlite://")()
    old = orm.User(name="Ada@example.org")
    db.add_all([old, orm.User(name="bob")])
    db.commit()
    users = UserDict(lambda: db, {})
    new = SimpleNamespace(name=old.name, db=users[old].db)
    check_name(new)
    if is_renamed:
        users[old].name = "lovelace"
    else:
        users.delete(old)
    db.commit()

    [group] = db.query(orm.Group)
    with pytest.raises(ApiError, match=group.name):
        check_name(new)
    db.delete(group)
    db.commit()
    check_name(new)
    db.close()
    db.get_bind().dispose()
