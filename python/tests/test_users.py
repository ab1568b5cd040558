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
from node_mounts._api import CLAIMS
from node_mounts._object_names import Names
from node_mounts._users import USER_LABEL, user_digest
from node_mounts.sandboxes import SandboxClient

CLAIMS_PATH = f"/apis/{CLAIMS.api_version}/namespaces/{NAMESPACE}/{CLAIMS.plural}"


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
    metadata |= {"generateName": "sandbox-", "labels": {USER_LABEL: user_digest(policy, user)}}
    claim = cluster.create({"apiVersion": CLAIMS.api_version, "kind": CLAIMS.kind, "metadata": metadata})
    return str(claim["metadata"]["name"])


def claims(cluster: Cluster) -> dict[str, Json]:
    return {claim["metadata"]["name"]: claim for claim in cluster.call("GET", CLAIMS_PATH)["items"]}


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
        until(lambda: "deletionTimestamp" in claims(served)[slow]["metadata"])
        late = add_sandbox(served, user)
        until(lambda: late not in claims(served))
        assert not deletion.done()
        claim = claims(served)[slow]
        claim["metadata"]["finalizers"] = []
        served.call("PUT", f"{CLAIMS_PATH}/{slow}", claim)
        deletion.result()
        assert others <= claims(served).keys()

    def cli(user: str) -> None:
        delete_with_cli(served, user, "--policy=assistants").check_returncode()

    list(pool.map(check, (mounts.delete_user, cli)))


def test_the_cli_does_not_choose_between_the_sandboxes_of_two_services(served: Cluster) -> None:
    user = secrets.token_hex(4)
    names = {add_sandbox(served, user), add_sandbox(served, user, "rival")}
    assert "several MountPolicies" in delete_with_cli(served, user).stderr
    assert "has no objects" in delete_with_cli(served, user, "--author", "--dry-run").stdout
    assert names <= claims(served).keys()
    assert "2 objects" in delete_with_cli(served, user, "--all-policies").stdout
    assert names.isdisjoint(claims(served))


def test_a_deletion_needs_neither_agent_sandbox_nor_a_right_to_its_claims(
    served: Cluster, monkeypatch: pytest.MonkeyPatch, recwarn: pytest.WarningsRecorder
) -> None:
    def delete_as(account: str) -> None:
        api_client = config.new_client_from_config(served.kubeconfig_of(account))
        Client(policy="assistants", namespace=NAMESPACE, api_client=api_client).delete_user("absent")

    monkeypatch.setattr("node_mounts._users.SETTLE_TIME", 0)
    assert "their sandboxes, which you may not" in delete_with_cli(served, "absent", "--dry-run", account="ada").stdout
    with pytest.warns(UserWarning, match="sandboxes, if any, keep running"):
        delete_as("ada")
    monkeypatch.setattr("node_mounts._users.CLAIMS", replace(CLAIMS, group="absent.example.org"))
    delete_as("ada")
    delete_as("admin")
    assert [warning for warning in recwarn if "keep running" in str(warning.message)] == []


def test_the_cli_ends_the_sandbox_of_a_workspace_that_it_deletes(served: Cluster, mounts: Client, pod: str) -> None:
    workspace = new_workspace("work")
    mounts.mount(pod, workspace, user="è").unmount()
    name = add_sandbox(served, "è", name=Names("assistants", "è").to_claim(workspace.name))
    arguments = ["delete", "workspace", workspace.name, "--user=è", "--policy=assistants"]
    subprocess.run([built("node-mounts"), *arguments, "--kubeconfig", served.kubeconfig], check=True)
    assert name not in claims(served)
