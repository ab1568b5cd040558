"""The life of sandboxes, with the real controller and a service's rights, on simulated nodes without sandboxd.

internal/controller/sandboxes/testdata/scenarios has the controller's decisions.
"""

import asyncio
import json
import secrets
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from agent import read_head, save_files, workspace_directory
from cluster import NAMESPACE, Cluster, Json, adas, built, until
from k8s_agent_sandbox.models import SandboxdInClusterConnectionConfig
from kubernetes import config
from kubernetes_asyncio import config as async_config
from repository import URL, Repository
from service import render
from warm_pool import NODES, READY, WarmPool

from node_mounts import (
    Client,
    Empty,
    Git,
    Home,
    NodeMountsError,
    NoSpaceError,
    PolicyDeniedError,
    Secret,
    WaitTimeoutError,
    Workspace,
    WorkspaceRequiredError,
)
from node_mounts._api import ASLEEP_LABEL, SANDBOXES
from node_mounts._sync_transport import run_blocking
from node_mounts.sandboxes import AsyncSandboxClient, SandboxClient

RBAC = "rbac.authorization.k8s.io"
OPTIONS: Json = {"policy": "assistants", "namespace": NAMESPACE, "user": "ada", "cleanup": False}
CONNECTION = SandboxdInClusterConnectionConfig(mode="in-cluster-pod-ip")


def add_account(cluster: Cluster) -> str:
    """Returns a user with a service's rights."""
    name = f"replica-{secrets.token_hex(4)}"
    rules = [rule for o in render({"example": {}}, "service-accounts") for rule in o.get("rules", ())]
    cluster.create({"apiVersion": f"{RBAC}/v1", "kind": "ClusterRole", "metadata": {"name": name}, "rules": rules})
    for scope, role in (("", "client"), ("Cluster", "delegate-assistants"), ("Cluster", name)):
        binding = {"apiVersion": f"{RBAC}/v1", "kind": f"{scope}RoleBinding", "metadata": {"generateName": "replica-"}}
        subjects = [{"kind": "User", "name": name}]
        cluster.create(binding | {"roleRef": {"kind": f"{scope}Role", "name": role}, "subjects": subjects})
    for group, resource in (("mounts.datalayer.io", "workspaces"), (SANDBOXES.group, SANDBOXES.plural)):
        attributes = {"namespace": NAMESPACE, "group": group, "resource": resource, "verb": "get"}
        until_allowed(cluster, {"user": name, "resourceAttributes": attributes})
    return name


def until_allowed(cluster: Cluster, spec: Json) -> None:
    path = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
    until(lambda: cluster.call("POST", path, {"spec": spec})["status"]["allowed"])


def new_client(cluster: Cluster, account: str) -> SandboxClient:
    api_client = config.new_client_from_config(cluster.kubeconfig)
    api_client.set_default_header("Impersonate-User", account)
    return SandboxClient(CONNECTION, api_client=api_client, **OPTIONS)


@pytest.fixture(scope="module")
def account(kubeconfig: str, controllers: None) -> str:
    cluster = Cluster(kubeconfig, NAMESPACE)
    for node in NODES:
        cluster.call("POST", "/api/v1/nodes", {"metadata": {"name": node}, "status": READY})
    return add_account(cluster)


@pytest.fixture
def warm(served: Cluster, account: str) -> Iterator[WarmPool]:
    with WarmPool(served) as pool:
        yield pool


@pytest.fixture
def sandboxes(served: Cluster, account: str) -> SandboxClient:
    return new_client(served, account)


def start(client: Any, warm: WarmPool, name: str = "", **options: Any) -> Any:
    """Each pool has its own workspaces, because those of the previous test may be retained."""
    return client.create_sandbox(warm.name, mounts=[Workspace("app", warm.name + name, size="16Mi")], **options)


def node_of(sandbox: Any, warm: WarmPool) -> str:
    return warm.nodes[sandbox.sandbox_id]


def asleep(client: SandboxClient, warm: WarmPool, name: str = "") -> Any:
    sandbox = start(client, warm, name)
    sandbox.suspend()
    return sandbox


def wake(sandbox: Any) -> None:
    """Is resume() without its command, which needs sandboxd."""
    run_blocking(sandbox._session.resume(60))


def cli(cluster: Cluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    flags = ["--user=ada", "--policy=assistants", "--output=json", "--kubeconfig", cluster.kubeconfig_of("service")]
    command = [built("node-mounts"), "sandbox", *arguments, *flags]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def workspaces_of(cluster: Cluster, warm: WarmPool) -> list[str]:
    return [
        o["metadata"]["name"]
        for o in cluster.objects("workspaces")
        if warm.name in json.dumps(o["spec"]) + o["metadata"]["name"]
    ]


def test_wakes_and_resumes_stay_on_their_node(served: Cluster, account: str, warm: WarmPool) -> None:
    sandbox = asleep(new_client(served, account), warm)
    for _ in range(2):
        wake(sandbox)
        sandbox.suspend()

    async def resume_in_another_replica() -> None:
        async with await async_config.new_client_from_config(served.kubeconfig) as api_client:
            api_client.set_default_header("Impersonate-User", account)
            async with AsyncSandboxClient(CONNECTION, api_client=api_client, **OPTIONS) as client:
                for _ in range(2):
                    await (await start(client, warm)).terminate()

    asyncio.run(resume_in_another_replica())
    assert [warm.nodes[name] for name in warm.assigned] == [node_of(sandbox, warm)] * 5


def test_replicas_that_call_at_once_take_one_pod(
    served: Cluster, account: str, warm: WarmPool, pool: ThreadPoolExecutor
) -> None:
    for wakes in (1, 2):
        both = list(pool.map(lambda _: start(new_client(served, account), warm), range(4)))
        assert ({sandbox.sandbox_id for sandbox in both}, len(warm.assigned)) == ({warm.assigned[-1]}, wakes)
        both[0].suspend()


def test_the_forks_of_a_crashed_run_are_deleted_by_their_label(
    served: Cluster, account: str, sandboxes: Any, warm: WarmPool
) -> None:
    parent = start(sandboxes, warm, labels={"run": warm.name}, idle_timeout=3600)
    bystander = start(sandboxes, warm, "-other", labels={"run": "other"})
    awake, sleeping = parent.fork(count=2)
    assert node_of(parent, warm) in (node_of(awake, warm), node_of(sleeping, warm))
    sleeping.suspend()
    names = sorted(sandbox.claim_name for sandbox in (parent, awake, sleeping))

    successor = new_client(served, account)
    assert sorted(successor.list_all_sandboxes(label_selector=f"run={warm.name}", include_asleep=True)) == names
    assert sorted(successor.delete_sandboxes(f"run={warm.name}")) == names
    assert successor.list_all_sandboxes(include_asleep=True) == [bystander.claim_name]
    kept = [warm.name, parent.home, f"{warm.name}-other"]
    assert sorted(workspaces_of(served, warm)) == sorted(map(adas, kept))


def test_forks_wait_for_a_mount_that_a_node_retries(
    served: Cluster, sandboxes: Any, warm: WarmPool, pool: ThreadPoolExecutor
) -> None:
    parent = start(sandboxes, warm)
    warm.failures = dict.fromkeys(NODES, "MOUNT_FAILED")
    forks = pool.submit(parent.fork, count=2)
    until(lambda: sum("failure" in o["status"].get("sandbox", {}) for o in served.objects()) == 2)
    warm.failures = {}
    for agent in list(warm.agents.values()):
        agent.failures = {}
    assert len(forks.result()) == 2


def test_a_start_leaves_a_full_node(sandboxes: SandboxClient, warm: WarmPool) -> None:
    sandbox = asleep(sandboxes, warm)
    full = node_of(sandbox, warm)
    warm.failures = {full: "NO_SPACE"}
    wake(sandbox)
    assert warm.nodes[warm.assigned[1]] == full != node_of(sandbox, warm)


def test_a_sleeping_sandbox_keeps_no_workspace_from_expiry(served: Cluster, sandboxes: Any, warm: WarmPool) -> None:
    sandbox = start(sandboxes, warm, idle_timeout=3600)
    path = served.path("workspaces", adas(warm.name))
    workspace = served.call("GET", path)
    sandbox.suspend()
    until(lambda: ASLEEP_LABEL in served.objects()[0]["metadata"]["labels"])
    [owner] = served.objects()[0]["metadata"]["ownerReferences"]  # with which the garbage collector deletes it
    assert owner["uid"] == workspace["metadata"]["uid"]
    served.call("PATCH", path, {"spec": {"idleTTLSeconds": 1}})
    until(lambda: served.http("GET", path).status == 404)


def test_the_hints_of_create_sandbox_name_what_to_change(sandboxes: SandboxClient, warm: WarmPool) -> None:
    with pytest.raises(PolicyDeniedError, match=r"(?s)needs a larger copyOnWrite.maxSize.*hint: .* value maxSize"):
        sandboxes.create_sandbox(warm.name, mounts=[Workspace("app", warm.name, size="4Ti")])
    warm.hung = set(NODES)
    with pytest.raises(WaitTimeoutError):  # the hint of most timeouts names this argument
        start(sandboxes, warm, timeout=1)


def test_a_mount_that_fails_in_a_running_sandbox_does_not_move_it(sandboxes: SandboxClient, warm: WarmPool) -> None:
    start(sandboxes, warm)
    for agent in warm.agents.values():
        agent.failures = {"data": "NO_SPACE"}
    mounts = [Workspace("data", f"{warm.name}-data", size="16Mi"), Workspace("app", warm.name)]
    with pytest.raises(NoSpaceError):
        sandboxes.create_sandbox(warm.name, mounts=mounts)
    assert (len(warm.assigned), len(warm.claims())) == (1, 1)


def test_a_mistake_takes_no_warm_pod(sandboxes: Any, warm: WarmPool, repository: Repository) -> None:
    app = Workspace("app", warm.name, size="16Mi")
    for reason, mounts in (
        ("RefNotFound", [app, Git("code", URL, "no-such-branch")]),
        ("WorkspaceNotFound", [Workspace("app", "absent")]),
        ("PolicyDenied", [app, Home("other", "home/users/bob")]),
        ("SecretRefused", [app, Secret("keys", "$(user)-keys")]),
        ("Invalid: scratch: size", [app, Empty("scratch", size="1Ki")]),
    ):
        with pytest.raises(NodeMountsError, match=reason):
            sandboxes.create_sandbox(warm.name, user="keyless", mounts=mounts)
    assert (warm.assigned, warm.claims()) == ([], [])


def test_a_refused_call_deletes_only_the_workspace_that_it_has_created(
    served: Cluster, sandboxes: Any, warm: WarmPool
) -> None:
    start(sandboxes, warm, "-old").terminate()
    workspaces = [Workspace(name, f"{warm.name}-{name}", size="16Mi") for name in ("old", "new")]
    with pytest.raises(PolicyDeniedError):
        sandboxes.create_sandbox(warm.name, mounts=[*workspaces, Home("other", "home/users/bob")])
    until(lambda: workspaces_of(served, warm) == [adas(f"{warm.name}-old")])


def test_the_sandbox_of_another_user_or_service_is_refused(served: Cluster, sandboxes: Any, warm: WarmPool) -> None:
    name = asleep(sandboxes, warm).claim_name
    api_client = config.new_client_from_config(served.kubeconfig)
    for other in ({"user": "bob"}, {"policy": "rival"}):
        client = SandboxClient(CONNECTION, api_client=api_client, **OPTIONS | other)  # type: ignore[arg-type]
        with pytest.raises(PolicyDeniedError):
            client.get_sandbox(name)
        assert client.list_all_sandboxes(include_asleep=True) == []


def test_sleep_loses_no_plain_copy(served: Cluster, sandboxes: Any, mounts: Client, warm: WarmPool) -> None:
    sandbox = start(sandboxes, warm)
    sandbox.mount(Empty("scratch", size="16Mi"))
    with pytest.raises(WorkspaceRequiredError, match="scratch"):
        sandbox.suspend()
    assert "WorkspaceRequired" in cli(served, "suspend", warm.name).stderr
    mounts.unmount(sandbox, "scratch", user="ada")
    sandbox.suspend()


def test_the_cli_and_python_share_a_sandbox(served: Cluster, sandboxes: Any, warm: WarmPool) -> None:
    def run(*arguments: str) -> Any:
        result = cli(served, *arguments)
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    create = ["create", warm.name, f"--workspace=app={warm.name}", "--size=16Mi", "--idle-timeout=1h"]
    created = run(*create, "--secret=keys=ada-keys", "--labels=run=7")
    both = [Secret("keys", "ada-keys"), Workspace("app", warm.name, size="16Mi")]
    sandbox = sandboxes.create_sandbox(warm.name, mounts=both)
    assert (sandbox.claim_name, len(warm.assigned)) == (created["metadata"]["name"], 1)
    assert "ReplacementRequired" in cli(served, *create).stderr

    run("suspend", warm.name)
    assert "PolicyDenied" in cli(served, *create, "--secret=keys=ada-keys", "--home-size=4Ti").stderr  # and is undone
    run("suspend", warm.name)
    assert [o["status"]["sandbox"]["phase"] for o in run("list", "--selector=run=7")] == ["Asleep"]
    run("revoke", warm.name, "keys")
    with pytest.raises(NodeMountsError, match="SecretWithdrawn"):
        wake(sandbox)
    assert warm.claims() == []
    run("wake", warm.name)
    assert [sorted(agent.granted()) for agent in warm.agents.values()] == [["agent", "app"]]

    assert run("delete", "--selector=run=7") == [sandbox.claim_name]
    assert (run("list"), warm.claims()) == ([], [])
    assert workspaces_of(served, warm) == [adas(sandbox.home), adas(warm.name)]


@pytest.mark.parametrize("client", ["python", "cli"])
def test_deleting_the_workdir_by_force_ends_its_sandbox(
    served: Cluster, sandboxes: Any, mounts: Client, warm: WarmPool, client: str
) -> None:
    sandbox = start(sandboxes, warm, idle_timeout=3600)
    until(lambda: served.call("GET", served.path("workspaces", adas(warm.name)))["metadata"].get("finalizers"))
    if client == "python":
        mounts.delete_workspace(warm.name, force=True, user="ada")
    else:
        arguments = ["delete", "workspace", warm.name, "--force", "--user=ada", "--policy=assistants"]
        subprocess.run([built("node-mounts"), *arguments, "--kubeconfig", served.kubeconfig], check=True)
    until(lambda: not served.objects())
    with pytest.raises(NodeMountsError, match="WorkspaceNotFound"):
        wake(sandbox)
    assert (warm.claims(), workspaces_of(served, warm)) == ([], [])


def homes(cluster: Cluster, warm: WarmPool) -> list[Json]:
    return [o for o in cluster.objects("workspaces") if o["spec"].get("homeOf") == adas(warm.name)]


def test_a_sandbox_that_sleeps_keeps_its_home(served: Cluster, sandboxes: Any, mounts: Client, warm: WarmPool) -> None:
    sandbox = start(sandboxes, warm, idle_timeout=3600)
    [home], [agent] = homes(served, warm), warm.agents.values()
    assert (sorted(agent.granted()), home["status"]["size"]) == (["agent", "app"], "1Gi")
    assert adas(sandbox.home) == home["metadata"]["name"]
    assert sandbox.home not in [workspace.name for workspace in mounts.workspaces(user="ada")]

    start(sandboxes, warm, keep_home=False)  # applies to the next Pod
    assert sorted(agent.granted()) == ["agent", "app"]
    sandbox.suspend()
    wake(sandbox)
    assert ([list(agent.granted()) for agent in warm.agents.values()], sandbox.home) == ([["app"]], None)


def test_a_fork_of_a_checkpoint_gets_the_present_home(served: Cluster, sandboxes: Any, warm: WarmPool) -> None:
    sandbox = start(sandboxes, warm, idle_timeout=3600)
    before = sandbox.checkpoint()
    save_files(served, sandbox.home, tool="installed later")
    fork = sandbox.fork(before)
    start_of_home = served.call("GET", served.path("workspaces", adas(fork.home)))["spec"]["fork"]
    assert start_of_home["checkpoint"] > before.others["agent"].number


def test_another_request_for_the_target_of_home_wins(served: Cluster, sandboxes: Any, warm: WarmPool) -> None:
    sandbox = start(sandboxes, warm, idle_timeout=3600)
    [agent], spec = warm.agents.values(), served.objects()[0]["spec"]
    own = {"policy": spec["policy"], "user": "ada", "pods": spec["pods"], "mounts": [Empty("agent").to_dict()]}
    served.call("POST", served.path("mountbindings"), served.objects()[0] | {"metadata": {"name": "own"}, "spec": own})
    until(lambda: "workspace" not in agent.granted().get("agent", ["workspace"]))
    path = served.path("mountbindings", sandbox.claim_name)
    until(lambda: [m["state"] for m in served.call("GET", path)["status"]["mounts"]] == ["Skipped", "Mounted"])


def test_a_new_workspace_never_gets_the_home_of_its_predecessor(
    served: Cluster, sandboxes: Any, mounts: Client, warm: WarmPool
) -> None:
    sandbox = start(sandboxes, warm, idle_timeout=3600)
    sandbox.suspend()
    directory = workspace_directory(served, sandbox.home)
    mounts.delete_workspace(warm.name, retain=True, user="ada")
    served.call("DELETE", served.path("mountbindings", sandbox.claim_name))  # as the garbage collector would
    successor = [Workspace("app", warm.name, size="16Mi", temporary=True)]
    with pytest.raises(NodeMountsError, match="RetainedDataConflict"):
        sandboxes.create_sandbox(warm.name, mounts=successor, idle_timeout=3600)
    until(lambda: any(r.name == warm.name for r in mounts.retained()))
    mounts.purge(next(r for r in mounts.retained() if r.name == warm.name))
    sandbox = sandboxes.create_sandbox(warm.name, mounts=successor, idle_timeout=3600)
    assert read_head(directory)["purged"]
    assert workspace_directory(served, sandbox.home) != directory


def test_a_mount_beneath_home_names_the_way_out(sandboxes: Any, warm: WarmPool) -> None:
    mounts = [Secret("agent/keys", "ada-keys"), Workspace("app", warm.name, size="16Mi")]
    with pytest.raises(NodeMountsError, match=r"(?s)TargetTaken: agent: .*agent/keys is beneath.*keep_home=False"):
        sandboxes.create_sandbox(warm.name, mounts=mounts, idle_timeout=3600)
    assert warm.assigned == []
    assert sandboxes.create_sandbox(warm.name, mounts=mounts, idle_timeout=3600, keep_home=False).home is None


@pytest.mark.parametrize("way", ["purged", "temporary", "purged later"])
def test_home_is_purged_with_its_workdir(
    served: Cluster, sandboxes: Any, mounts: Client, warm: WarmPool, way: str
) -> None:
    workdir = Workspace("app", warm.name, size="16Mi", temporary=way == "temporary")
    sandbox = sandboxes.create_sandbox(warm.name, mounts=[workdir], idle_timeout=3600)
    sandbox.suspend()
    directory = workspace_directory(served, sandbox.home)
    mounts.delete_workspace(warm.name, retain=way == "purged later", user="ada")
    if way == "purged later":
        assert not read_head(directory).get("purged")
        until(lambda: any(r.name == warm.name for r in mounts.retained()))
        mounts.purge(next(r for r in mounts.retained() if r.name == warm.name))
        until(lambda: not homes(served, warm))
    assert (homes(served, warm), read_head(directory)["purged"]) == ([], True)
