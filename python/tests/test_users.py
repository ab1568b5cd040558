import secrets
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from cluster import NAMESPACE, Cluster, Json, built, until
from kubernetes import config

from node_mounts import Client, InvalidArgumentError, Workspace
from node_mounts.sandboxes import SandboxClient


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


def add_sandbox(cluster: Cluster, user: str | None, policy: str = "assistants", **metadata: object) -> str:
    name = f"sandbox-{secrets.token_hex(4)}"
    sandbox = {"pool": "empty", "wakeRequest": 1, "awakeUntil": "2100-01-01T00:00:00Z"}
    spec = {"policy": policy, "user": user, "pods": {"sandboxClaim": name}, "sandbox": sandbox}
    o = {"apiVersion": "mounts.datalayer.io/v1alpha1", "kind": "MountBinding", "spec": spec}
    cluster.create(o | {"metadata": metadata | {"name": name}})
    return name


def bindings(cluster: Cluster) -> dict[str, Json]:
    return {o["metadata"]["name"]: o for o in cluster.objects()}


def delete_with_cli(cluster: Cluster, *arguments: str, account: str = "admin") -> subprocess.CompletedProcess[str]:
    command = [built("node-mounts"), "delete-user", "--kubeconfig", cluster.kubeconfig_of(account), *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_a_listing_has_the_sandboxes_of_one_user(served: Cluster) -> None:
    user = secrets.token_hex(4)
    own, other = add_sandbox(served, user), add_sandbox(served, user + "2")
    add_sandbox(served, user, "rival")
    api_client = config.new_client_from_config(served.kubeconfig_of("service"))
    sandboxes = SandboxClient(policy="assistants", namespace=NAMESPACE, user=user, api_client=api_client)
    assert sandboxes.list_all_sandboxes() == [own]
    assert sandboxes.list_all_sandboxes(user=user + "2") == [other]
    assert sandboxes.list_all_sandboxes(label_selector="absent") == []
    with pytest.raises(InvalidArgumentError):
        sandboxes.list_all_sandboxes(user="")


def test_deleting_a_user_ends_only_their_sandboxes_also_one_that_starts_meanwhile(
    served: Cluster, mounts: Client, pool: ThreadPoolExecutor
) -> None:
    def check(delete: Callable[[str], object]) -> None:
        user = "è," + secrets.token_hex(4)
        others = {add_sandbox(served, user + "2"), add_sandbox(served, user, "rival"), add_sandbox(served, None)}
        slow = add_sandbox(served, user, finalizers=["example.org/slow"])
        deletion = pool.submit(delete, user)
        until(lambda: "deletionTimestamp" in bindings(served)[slow]["metadata"])
        late = add_sandbox(served, user)
        until(lambda: late not in bindings(served))
        assert not deletion.done()
        served.call("PATCH", served.path("mountbindings", slow), {"metadata": {"finalizers": []}})
        deletion.result()
        assert others <= bindings(served).keys()

    def cli(user: str) -> None:
        delete_with_cli(served, user, "--policy=assistants").check_returncode()

    list(pool.map(check, (mounts.delete_user, cli)))


def test_the_cli_does_not_choose_between_the_sandboxes_of_two_services(served: Cluster) -> None:
    user = secrets.token_hex(4)
    names = {add_sandbox(served, user), add_sandbox(served, user, "rival")}
    assert "several MountPolicies" in delete_with_cli(served, user).stderr
    assert "has no objects" in delete_with_cli(served, user, "--author", "--dry-run").stdout
    assert names <= bindings(served).keys()
    assert "2 objects" in delete_with_cli(served, user, "--all-policies").stdout
    assert names.isdisjoint(bindings(served))
