import secrets
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from cluster import Cluster, until

from node_mounts import Client, InvalidArgumentError, Workspace


def new_workspace(target: str) -> Workspace:
    return Workspace(target, "ws-" + secrets.token_hex(4), size="16Mi")


def test_a_listing_has_the_workspaces_of_one_user(either: Client, pod: str) -> None:
    prefix = secrets.token_hex(4)
    users = [prefix, f"{prefix},spec.user={prefix}", f"{prefix}\\ è=&"]
    workspaces = [replace(new_workspace(f"work{i}"), idle_ttl=timedelta(days=30)) for i in range(len(users))]
    start = datetime.now(UTC).replace(microsecond=0)
    for user, workspace in zip(users, workspaces, strict=True):
        either.mount(pod, workspace, user=user)
        either.unmount(pod, workspace.target, user=user)
    for user, workspace in zip(users, workspaces, strict=True):
        [found] = either.workspaces(user=user)
        assert (found.name, found.user, found.idle_ttl) == (workspace.name, user, timedelta(days=30))
        assert found.last_used_at
        assert found.last_used_at >= start
    assert either.workspaces(author=prefix) == []
    assert {workspace.name for workspace in workspaces} <= {found.name for found in either.workspaces()}
    with pytest.raises(InvalidArgumentError):
        either.workspaces(user="")


def test_deleting_a_user_leaves_only_the_others(either: Client, served: Cluster, pod: str) -> None:
    user = secrets.token_hex(4)
    mounted, deleted, others = (new_workspace(target) for target in ("mounted", "deleted", "others"))
    either.mount(pod, others, user=user + "2")
    either.mount(pod, mounted, user=user)
    either.mount(pod, deleted, user=user)
    either.unmount(pod, "deleted", user=user)
    snapshot = either.snapshot_workspace(mounted.name, user=user)
    either.fork(mounted.name, pod, target="fork", user=user)
    either.delete_workspace(deleted.name, retain=True, user=user)
    until(lambda: either.retained(user=user))

    with pytest.raises(InvalidArgumentError):
        either.delete_user("")
    either.delete_user(user)
    assert (either.workspaces(user=user), either.retained(user=user)) == ([], [])
    assert served.http("GET", f"{served.path('mountsnapshots')}/{snapshot.object_name}").status == 404
    assert [found.pod for found in either.workspaces(user=user + "2")] == [pod]
