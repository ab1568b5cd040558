"""Which warm Pod a call takes, among ten simulated nodes. The clients have the rights of examples/coding-agent."""

import asyncio
import secrets
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from functools import cache
from typing import Any, cast

import pytest
from cluster import NAMESPACE, Cluster, Json, adas, until
from k8s_agent_sandbox.models import SandboxdInClusterConnectionConfig
from kubernetes import config
from kubernetes_asyncio import config as async_config
from repository import URL, Repository
from service import render
from warm_pool import HINT, NODES, READY, WarmPool

from node_mounts import Empty, Git, Home, NodeMountsError, NoSpaceError, PolicyDeniedError, WaitTimeoutError, Workspace
from node_mounts._api import POOLS, SANDBOXES, TEMPLATES, Api
from node_mounts._operations import Operations
from node_mounts._sync_transport import run_blocking
from node_mounts.sandboxes import AsyncSandboxClient, SandboxClient, _opening, _temporary

RBAC = "rbac.authorization.k8s.io"
OPTIONS: Json = {"policy": "assistants", "namespace": NAMESPACE, "user": "ada", "cleanup": False}
CONNECTION = SandboxdInClusterConnectionConfig(mode="in-cluster-pod-ip")


@cache
def service_rules() -> list[Json]:
    """Returns the rules of the chart's service, with one for each verb."""
    rules = [rule for o in render({"example": {}}, "service-accounts") for rule in o.get("rules", ())]
    return [rule | {"verbs": [verb]} for rule in rules for verb in rule["verbs"]]


def add_account(cluster: Cluster, without: Collection[str] = ()) -> str:
    """Returns a user with a service's rights, except for the rules with these resources and verbs."""
    name = f"replica-{secrets.token_hex(4)}"
    rules = [rule for rule in service_rules() if f"{rule['verbs'][0]} {rule['resources'][0]}" not in without]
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
    run_blocking(sandbox._session.wake())


def test_wakes_and_resumes_stay_on_their_node(served: Cluster, account: str, warm: WarmPool) -> None:
    sandbox = asleep(new_client(served, account), warm)
    for _ in range(5):
        wake(sandbox)
        sandbox.suspend()

    async def resume_in_another_replica() -> None:
        async with await async_config.new_client_from_config(served.kubeconfig) as api_client:
            api_client.set_default_header("Impersonate-User", account)
            async with AsyncSandboxClient(CONNECTION, api_client=api_client, **OPTIONS) as client:
                for _ in range(5):
                    await (await start(client, warm)).terminate()

    asyncio.run(resume_in_another_replica())
    assert [warm.nodes[name] for name in warm.assigned] == [NODES[0]] * 11


def test_forks_get_the_warm_pods_of_their_parents_node(served: Cluster, sandboxes: Any, warm: WarmPool) -> None:
    parent = start(sandboxes, warm)
    warm.add(NODES[0])
    warm.batch = 3
    forks = parent.fork(count=3)
    assert [node_of(fork, warm) for fork in forks] == [NODES[0], NODES[0], NODES[1]]
    assert node_of(forks[2].fork(), warm) == NODES[1]

    origin = {"workspace": adas(warm.name), "checkpoint": parent.checkpoint().number}
    spec = {"policy": "assistants", "user": "ada", "fork": origin}
    unmounted = {"apiVersion": "mounts.datalayer.io/v1alpha1", "kind": "Workspace", "metadata": {"name": warm.name}}
    served.create(unmounted | {"spec": spec})
    until(lambda: served.call("GET", served.path("workspaces", warm.name))["status"].get("lastNodeName") == NODES[0])


def test_an_ignored_hint_leads_to_another_node(sandboxes: SandboxClient, warm: WarmPool) -> None:
    sandbox = asleep(sandboxes, warm)
    warm.ignores_hints = True
    wake(sandbox)
    assert (warm.hints, node_of(sandbox, warm)) == ([None, NODES[0]], NODES[1])


def test_callers_that_name_the_same_pod_get_different_ones(
    served: Cluster, account: str, sandboxes: SandboxClient, warm: WarmPool, pool: ThreadPoolExecutor
) -> None:
    for name in "ab":
        warm.warm.sort(key=warm.nodes.__getitem__)  # so that both start on the first node
        asleep(sandboxes, warm, name)
    warm.batch = 2
    both = list(pool.map(lambda name: start(new_client(served, account), warm, name), "ab"))
    assert warm.hints[2:] == [NODES[0]] * 2
    assert sorted(node_of(sandbox, warm) for sandbox in both) == NODES[:2]
    for name, sandbox in zip("ab", both, strict=True):
        pod = served.call("GET", f"/api/v1/namespaces/{NAMESPACE}/pods/{sandbox.sandbox_id}")
        grant = pod["metadata"]["annotations"]["runtime-pools.datalayer.io/node-mount-gateway-mounts"]
        assert [other for other in "ab" if adas(warm.name + other) in grant] == [name]


def test_two_callers_leave_a_full_node_together(
    served: Cluster, account: str, sandboxes: SandboxClient, warm: WarmPool, pool: ThreadPoolExecutor
) -> None:
    asleep(sandboxes, warm)
    warm.add(NODES[0])
    warm.warm.sort(key=warm.nodes.__getitem__)  # a claim without a hint would get the full node too
    warm.failures = {NODES[0]: "NO_SPACE"}
    first, second = pool.map(lambda _: start(new_client(served, account), warm), range(2))
    assert warm.hints[1] == NODES[0] != node_of(first, warm)
    assert (first.sandbox_id, len(warm.claims())) == (second.sandbox_id, 1)


def test_a_fork_leaves_a_node_that_cannot_mount_it(served: Cluster, sandboxes: Any, warm: WarmPool) -> None:
    parent = start(sandboxes, warm)
    warm.failures = {NODES[0]: "MOUNT_FAILED"}
    fork = parent.fork()
    assert warm.hints[1] == NODES[0] != node_of(fork, warm)
    forks = [o for o in served.objects("workspaces") if o["spec"].get("fork", {}).get("workspace") == adas(warm.name)]
    assert (len(warm.assigned), len(warm.claims()), len(forks)) == (3, 2, 1)


def test_a_call_tries_only_one_other_node(sandboxes: SandboxClient, warm: WarmPool) -> None:
    sandbox = asleep(sandboxes, warm)
    warm.failures = dict.fromkeys(NODES, "NO_SPACE")
    with pytest.raises(NoSpaceError):
        wake(sandbox)
    assert (len(warm.assigned), warm.claims()) == (3, [])


def test_a_call_after_a_timeout_avoids_the_node(sandboxes: SandboxClient, warm: WarmPool) -> None:
    async def expiring(call: Operations, binding: Any, *args: Any, wait: Any = Operations.until_mounted) -> Any:
        """Ends the timeout once the call waits for nothing but the node."""
        binding = await call._watch(binding, lambda b: b.condition["reason"] == "InProgress")
        call.api.deadline = 0
        patch.setattr(_opening.Opening, "_remaining", lambda _: 0)
        return await wait(call, binding, *args)

    asleep(sandboxes, warm)
    warm.hung = {NODES[0]}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Operations, "until_mounted", expiring)
        with pytest.raises(WaitTimeoutError, match="InProgress"):
            start(sandboxes, warm)
    assert warm.hints[1] == NODES[0] != node_of(start(sandboxes, warm), warm)


def test_the_hints_of_create_sandbox_name_what_to_change(sandboxes: SandboxClient, warm: WarmPool) -> None:
    with pytest.raises(PolicyDeniedError, match=r"(?s)needs a larger copyOnWrite.maxSize.*hint: .* value maxSize"):
        sandboxes.create_sandbox(warm.name, mounts=[Workspace("app", warm.name, size="4Ti")])
    warm.hung = set(NODES)
    with pytest.raises(WaitTimeoutError):  # the hint of most timeouts names this argument
        start(sandboxes, warm, timeout=1)


def test_a_mount_that_fails_in_a_running_sandbox_does_not_move_it(sandboxes: SandboxClient, warm: WarmPool) -> None:
    asleep(sandboxes, warm)
    start(sandboxes, warm)
    for agent in warm.agents.values():
        agent.failures = {"data": "NO_SPACE"}
    mounts = [Workspace("data", f"{warm.name}-data", size="16Mi"), Workspace("app", warm.name)]
    with pytest.raises(NoSpaceError):
        sandboxes.create_sandbox(warm.name, mounts=mounts)
    assert (warm.hints, len(warm.claims())) == ([None, NODES[0]], 1)


class ClaimedError(Exception):
    pass


@pytest.fixture
def hint_of(sandboxes: SandboxClient, warm: WarmPool, monkeypatch: pytest.MonkeyPatch) -> Callable[..., str | None]:
    """Returns the node that a resume would ask for, for a workspace that was last on the first node."""
    asleep(sandboxes, warm)

    async def intercept(_: Api, resource: object, metadata: Json, spec: Json, dry_run: str = "") -> None:
        if not dry_run:
            raise ClaimedError(warm.nodes.get(metadata["annotations"].get(HINT)))

    def resume(client: SandboxClient = sandboxes, **options: Any) -> str | None:
        with pytest.raises(ClaimedError) as claimed:
            start(client, warm, **options)
        return cast(str | None, claimed.value.args[0])

    monkeypatch.setattr(Api, "create", intercept)
    return resume


def test_no_claim_names_an_unsuitable_pod(served: Cluster, warm: WarmPool, hint_of: Callable[..., str | None]) -> None:
    def change(path: str, patch: Json, *, is_hinted: bool) -> None:
        served.call("PATCH", path, patch)
        until(lambda: (hint_of() == NODES[0]) == is_hinted)  # the list comes from a cache

    assert hint_of() == NODES[0]
    assert hint_of(env={"A": "b"}) is None
    assert hint_of(volume_claim_templates=[{"metadata": {"name": "data"}}]) is None

    node, sandbox = f"/api/v1/nodes/{NODES[0]}", warm.path(SANDBOXES, warm.warm[-1])
    unready = {"status": {"conditions": [{"type": "Ready", "status": "False"}]}}
    for path, bad, good in (
        (node, {"spec": {"unschedulable": True}}, {"spec": {"unschedulable": None}}),
        (
            node,
            {"spec": {"taints": [{"key": "karpenter.sh/disrupted", "effect": "NoSchedule"}]}},
            {"spec": {"taints": None}},
        ),
        (f"{node}/status", unready, {"status": READY}),
        (sandbox, unready, {"status": READY}),
    ):
        change(path, bad, is_hinted=False)
        change(path, good, is_hinted=True)

    created_at = served.call("GET", sandbox)["metadata"]["creationTimestamp"]
    until(lambda: f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}" > created_at)
    change(warm.path(TEMPLATES, warm.name), {"spec": {"networkPolicyManagement": "Unmanaged"}}, is_hinted=False)
    warm.add(NODES[1], template_hash="second")
    assert hint_of() is None
    warm.add(NODES[1], template_hash="first")  # so the change has not concerned the Pods
    until(lambda: hint_of() == NODES[0])

    other = {"apiVersion": TEMPLATES.api_version, "kind": TEMPLATES.kind, "metadata": {"name": "other"}}
    served.create(other)
    change(warm.path(POOLS, warm.name), {"spec": {"sandboxTemplateRef": {"name": "other"}}}, is_hinted=False)


def test_an_account_needs_none_of_the_rights_for_the_hint(served: Cluster, warm: WarmPool) -> None:
    rights = ["list sandboxes", "get sandboxwarmpools", "get nodes"]
    sandbox = asleep(new_client(served, add_account(served, without=rights)), warm)
    wake(sandbox)
    sandbox.suspend()
    for right in rights:
        start(new_client(served, add_account(served, without=[right])), warm).terminate()
    assert warm.hints == [None, None, None, None, NODES[3]]


def test_a_mistake_that_the_client_can_see_takes_no_warm_pod(
    sandboxes: Any, warm: WarmPool, repository: Repository
) -> None:
    app = Workspace("app", warm.name, size="16Mi")
    for reason, mounts in (
        ("RefNotFound", [app, Git("code", URL, "no-such-branch")]),
        ("WorkspaceNotFound", [Workspace("app", "absent")]),
        ("Invalid: scratch: size", [app, Empty("scratch", size="1Ki")]),
    ):
        with pytest.raises(NodeMountsError, match=reason):
            sandboxes.create_sandbox(warm.name, mounts=mounts)
    assert (warm.assigned, warm.claims()) == ([], [])


def test_a_refused_call_deletes_only_the_workspace_that_it_has_created(
    served: Cluster, sandboxes: Any, warm: WarmPool
) -> None:
    start(sandboxes, warm, "-old").terminate()
    workspaces = [Workspace(name, f"{warm.name}-{name}", size="16Mi") for name in ("old", "new")]
    with pytest.raises(PolicyDeniedError):
        sandboxes.create_sandbox(warm.name, mounts=[*workspaces, Home("other", "home/users/bob")])
    names = [o["metadata"]["name"] for o in served.objects("workspaces") if warm.name in o["metadata"]["name"]]
    assert names == [adas(f"{warm.name}-old")]


def test_a_refused_call_keeps_a_workspace_that_another_sandbox_waits_for(
    served: Cluster, account: str, sandboxes: Any, warm: WarmPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = Workspace("data", f"{warm.name}-data", size="16Mi")
    warm.hung = set(NODES)  # as while a node fetches the base
    replica, calls = new_client(served, account), []

    def is_granted() -> bool:
        return len(warm.assigned) == 2 and any(
            agent.pod == warm.assigned[1] and "data" in agent.granted() for agent in list(warm.agents.values())
        )

    async def after_other_call(*args: Any, delete: Any = _temporary.delete_unopened) -> None:
        monkeypatch.undo()
        mounts = [Workspace("app", f"{warm.name}-b", size="16Mi"), data]
        calls.append(pool.submit(replica.create_sandbox, warm.name, mounts=mounts, workdir="app"))
        until(is_granted)
        await delete(*args)

    monkeypatch.setattr(_opening, "delete_unopened", after_other_call)
    with ThreadPoolExecutor() as pool:
        mounts = [Workspace("app", f"{warm.name}-a", size="16Mi"), data, Home("other", "home/users/bob")]
        with pytest.raises(PolicyDeniedError):
            sandboxes.create_sandbox(warm.name, mounts=mounts, workdir="app")
        for agent in list(warm.agents.values()):
            agent.paused = False
        calls[0].result()
    workspace = served.call("GET", served.path("workspaces", adas(f"{warm.name}-data")))
    assert "deletionTimestamp" not in workspace["metadata"], "the other sandbox has a workspace that is being deleted"
