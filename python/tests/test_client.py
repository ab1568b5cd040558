import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from agent import UNKNOWN_COMMIT, Agent
from cluster import NAMESPACE, Cluster, Json, until
from k8s_agent_sandbox.async_sandbox import AsyncSandbox
from k8s_agent_sandbox.sandbox import Sandbox as SyncSandbox
from kubernetes import config
from kubernetes_asyncio import config as async_config
from repository import URL, Repository
from transports import LosesResponse

from node_mounts import (
    NFS,
    ApiError,
    Bridge,
    Bucket,
    Claim,
    Client,
    Empty,
    Git,
    HeldError,
    Home,
    Image,
    MountError,
    Sandbox,
    Secret,
    SharedFolder,
    SnapshotCopy,
    TargetTakenError,
    Volume,
    WaitTimeoutError,
    Workspace,
    _operations,
    _scope,
)
from node_mounts._api import Api, owner_reference
from node_mounts._bindings import Binding
from node_mounts._operations import Operations
from node_mounts._sync_transport import SyncTransport, run_blocking
from node_mounts.aio import AsyncClient

HOME = Home("agent", "home/users/$(user)")
KEYS = Secret("keys", "$(user)-keys")
WORK = Empty("work")
NOTES = Workspace("notes", size="256Mi", temporary=True)
APP = Git("app", URL, "a" * 40, size="1.5Gi")
BROKEN = replace(APP, ref=UNKNOWN_COMMIT)


def mypy_accepts_the_sandboxes_of_the_sdk(one: SyncSandbox, other: AsyncSandbox) -> list[Sandbox]:
    return [one, other]


def versions(cluster: Cluster) -> list[tuple[str, int]]:
    return [(o["metadata"]["uid"], o["metadata"]["generation"]) for o in cluster.objects()]


def add_claim(cluster: Cluster) -> tuple[Json, Json]:
    """Returns a claim, and the owner reference for its Pod."""

    def controller(o: Json) -> Json:
        return owner_reference(o["apiVersion"], o["kind"], o["metadata"]) | {"controller": True}

    name = f"claim-{len(cluster.call('GET', '/apis/agents.x-k8s.io/v1beta1/sandboxes')['items'])}"
    claim = {"apiVersion": "extensions.agents.x-k8s.io/v1beta1", "kind": "SandboxClaim", "metadata": {"name": name}}
    created = cluster.create(claim | {"status": {"sandbox": {"name": name}}})
    metadata = {"name": name, "ownerReferences": [controller(created)]}
    sandbox = cluster.create({"apiVersion": "agents.x-k8s.io/v1beta1", "kind": "Sandbox", "metadata": metadata})
    return created["metadata"], controller(sandbox)


def test_the_api_server_accepts_every_source_with_all_its_arguments(cluster: Cluster) -> None:
    sources = [
        Home("a", "a", read_only=True, allow_exec=False, owner="1:1"),
        SharedFolder("b", "b", copy_on_write=True),
        NFS("c", "server", "/c"),
        Git("d", URL, "A" * 40, branch="fix", depth=1, secret_name="d", size=1 << 30),
        Bucket("e", "e", "prefix", secret_name="e"),
        Bucket("f", "f", role="f"),
        Bridge("g", "g", secret_name="g"),
        Secret("h", "h", default_mode=0o440),
        Volume("i", "i", "path"),
        Image("j", "python:3", size="1.5Gi"),
        Empty("k"),
        SnapshotCopy("l", "l", size="1Gi", secret_name="l"),
    ]
    spec = {"pods": {"name": "pod"}, "mounts": [source.to_dict() for source in sources]}
    o = {"apiVersion": "mounts.datalayer.io/v1alpha1", "kind": "MountBinding", "metadata": {"name": "all"}}
    assert cluster.create(o | {"spec": spec})["spec"]["mounts"] == spec["mounts"]  # it drops unknown fields


def test_repeating_a_call_writes_nothing(served: Cluster, either: Client, agent: Agent) -> None:
    first = either.mount(agent.pod, HOME, replace(KEYS, default_mode=0o440), APP, user="ada")
    before = versions(served)
    assert either.mount(f"{NAMESPACE}/{agent.pod}", HOME, replace(KEYS, default_mode=0o440), APP, user="ada") == first
    either.mount(agent.pod, APP, user="ada")
    assert versions(served) == before
    assert served.objects()[0]["metadata"]["ownerReferences"][0]["uid"] == agent.uid
    assert agent.granted()["app"]["size"] == "1536Mi"
    assert agent.granted()["keys"]["file_mode"] == "0440"


def test_equal_calls_at_once_share_one_request(
    served: Cluster, mounts: Client, pod: str, pool: ThreadPoolExecutor
) -> None:
    list(pool.map(lambda _: mounts.mount(pod, HOME, WORK, user="ada"), range(4)))
    assert served.requests() == [["agent", "work"]]


@pytest.mark.parametrize(
    ("corrected", "request_targets"),
    [
        ([HOME, KEYS, APP], ["agent", "keys", "app"]),
        ([APP], ["agent", "keys", "app"]),
        ([HOME, KEYS, replace(APP, target="src")], ["agent", "keys", "src"]),
        ([HOME, KEYS], ["agent", "keys"]),
    ],
)
def test_a_failed_call_leaves_its_mounts_and_a_corrected_one_completes_the_request(
    served: Cluster, mounts: Client, agent: Agent, corrected: list[Any], request_targets: list[str]
) -> None:
    with pytest.raises(MountError, match="MountFailed: app"):
        mounts.mount(agent.pod, HOME, KEYS, BROKEN, user="ada")
    before, [(uid, _)] = agent.granted(), versions(served)
    mounts.mount(agent.pod, *corrected, user="ada")
    assert served.requests() == [request_targets]
    assert versions(served) == [(uid, 2)]
    assert all(agent.granted()[target] == before[target] for target in ("agent", "keys"))


def test_a_part_of_a_request_does_not_complete_it(mounts: Client, pod: str) -> None:
    with pytest.raises(MountError):
        mounts.mount(pod, HOME, KEYS, BROKEN, user="ada")
    with pytest.raises(MountError, match=r"MountFailed: app.*\nhint: .*from an earlier call.*unmount\(\)"):
        mounts.mount(pod, HOME, user="ada")
    assert mounts.unmount(pod, "app", user="ada") == ["app"]
    mounts.mount(pod, HOME, user="ada")


def test_a_mount_whose_target_was_taken_moves_within_its_request(served: Cluster, mounts: Client, agent: Agent) -> None:
    mounts.mount(agent.pod, WORK, user="bob")
    with pytest.raises(TargetTakenError):
        mounts.mount(agent.pod, HOME, replace(APP, target="work"), user="ada")
    until(lambda: agent.granted().get("agent", {}).get("missing") == "work")
    mounts.mount(agent.pod, APP, user="ada")
    assert served.requests() == [["agent", "app"], ["work"]]
    assert "missing" not in agent.granted()["agent"]


def test_separate_calls_are_separate_requests(served: Cluster, mounts: Client, pod: str) -> None:
    with pytest.raises(MountError):
        mounts.mount(pod, BROKEN, user="ada")
    mounts.mount(pod, HOME, user="ada")
    assert served.requests() == [["agent"], ["app"]]
    mounts.mount(pod, HOME, APP, WORK, user="ada")
    assert served.requests() == [["agent"], ["app", "work"]]


def test_a_call_does_not_replace_what_is_mounted(served: Cluster, mounts: Client, pod: str) -> None:
    mounts.mount(pod, APP, user="ada")
    before = versions(served)
    with pytest.raises(TargetTakenError, match="an earlier call has mounted this target"):
        mounts.mount(pod, BROKEN, user="ada")
    admin = Client(policy="absent", namespace=NAMESPACE, api_client=config.new_client_from_config(served.kubeconfig))
    with pytest.raises(TargetTakenError, match="another policy"):
        admin.mount(pod, APP, user="ada")
    assert versions(served) == before


def test_a_wrong_policy_can_be_corrected(served: Cluster, mounts: Client, pod: str) -> None:
    admin = Client(policy="absent", namespace=NAMESPACE, api_client=config.new_client_from_config(served.kubeconfig))
    with pytest.raises(MountError, match=r"PolicyDenied.*absent"):
        admin.mount(pod, HOME, user="ada")
    mounts.mount(pod, HOME, user="ada")
    assert served.requests() == [["agent"]]


def test_a_timeout_undoes_nothing(served: Cluster, either: Client, agent: Agent) -> None:
    agent.paused = True
    with pytest.raises(WaitTimeoutError):
        either.mount(agent.pod, HOME, BROKEN, user="ada", timeout=0)
    assert served.requests() == [["agent", "app"]]
    agent.paused = False
    either.mount(agent.pod, HOME, APP, user="ada")
    assert served.requests() == [["agent", "app"]]


def test_an_interrupt_undoes_nothing(
    served: Cluster, mounts: Client, agent: Agent, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def interrupt(*_: Any, **__: Any) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(SyncTransport, "watch", interrupt)
    agent.paused = True
    with pytest.raises(KeyboardInterrupt):
        mounts.mount(agent.pod, HOME, user="ada")
    assert served.requests() == [["agent"]]


def test_a_cancellation_undoes_nothing_and_async_with_discards_nothing(served: Cluster, agent: Agent) -> None:
    async def main() -> None:
        async with await async_config.new_client_from_config(served.kubeconfig) as api_client:
            client = AsyncClient(policy="assistants", namespace=NAMESPACE, api_client=api_client)
            task = asyncio.create_task(client.mount(agent.pod, WORK))
            await asyncio.to_thread(until, agent.granted)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert served.requests() == [["work"]]
            agent.paused = False
            async with client.mount(agent.pod, WORK):
                pass
            assert [(c.target, c.mounted) for c in await client.copies(agent.pod)] == [("work", False)]

    agent.paused = True
    asyncio.run(main())


@pytest.mark.parametrize(("code", "repeated"), [("MOUNT_FAILED", False), ("NO_SPACE", True)])
def test_a_call_waits_for_the_nodes_retry(
    mounts: Client, agent: Agent, monkeypatch: pytest.MonkeyPatch, code: str, repeated: bool
) -> None:
    agent.failures = {"app": code}
    if repeated:
        with pytest.raises(MountError):
            mounts.mount(agent.pod, APP, user="ada")
    watch = Operations.watch

    async def recover_in_the_grace_period(self: Operations, binding: Any, done: Any, *seconds: float) -> Any:
        if seconds and not done(binding):
            agent.failures = {}
        return await watch(self, binding, done, *seconds)

    monkeypatch.setattr(Operations, "watch", recover_in_the_grace_period)
    monkeypatch.setattr(_operations, "FAILURE_GRACE_PERIOD", 60)
    mounts.mount(agent.pod, APP, user="ada")


@pytest.mark.filterwarnings("ignore:the snapshot")
def test_every_call_survives_lost_responses(served: Cluster, pod: str) -> None:
    def call() -> Operations:
        return Operations(LosesResponse(served, "all"), "assistants", NAMESPACE, print, 60)

    run_blocking(call().mount(pod, [WORK], None))
    run_blocking(call().mount(pod, [WORK, APP], None))
    assert served.requests() == [["work", "app"]]
    run_blocking(call().mount(pod, [NOTES], None))
    snapshot = run_blocking(call().snapshot(pod, "notes", None, None, None))
    run_blocking(call().unmount(pod, ["notes"], None))
    assert len(served.objects("mountsnapshots")) == 1
    run_blocking(call().snapshots.delete(snapshot, None, retain=False))
    run_blocking(call().reset(pod, "work", None))
    assert run_blocking(call().unmount(pod, ["app"], None)) == ["app"]
    assert len(run_blocking(call().discard(pod, ["work", "app"], None))) == 2
    assert served.objects() == []


@pytest.mark.parametrize("verb", ["patch", "delete"])
def test_an_unmount_that_the_controller_overtakes_leaves_nothing(served: Cluster, pod: str, verb: str) -> None:
    class Overtaken(LosesResponse):
        overtaken = False

        async def request(self, api: str, method: str, *args: Any, **options: Any) -> Json:
            if method.startswith("delete") and verb == "delete" and not self.overtaken:
                self.overtaken = True
                patch = {"metadata": {"labels": {"changed": "true"}}}
                await super().request(api, "patch_namespaced_custom_object", *args, patch)
            return await super().request(api, method, *args, **options)

        async def sleep(self, seconds: float) -> None:
            until(lambda: not any(b.statuses for b in map(Binding, served.objects())))

    run_blocking(Operations(LosesResponse(served, "none"), "assistants", NAMESPACE, print, 60).mount(pod, [WORK], None))
    call = Operations(Overtaken(served, verb), "assistants", NAMESPACE, print, 60)
    assert run_blocking(call.unmount(pod, ["work"], None)) == ["work"]
    assert served.objects() == []


def test_only_reset_and_discard_delete_changes(served: Cluster, either: Client, pod: str) -> None:
    either.mount(pod, HOME, WORK, user="ada")
    [copy] = either.copies(pod, user="ada")
    assert (copy.target, copy.mounted, copy.size_bytes) == ("work", True, 1 << 30)
    assert either.unmount(pod, "work", "agent", user="bob") == []
    assert either.unmount(pod, "work", "agent", "absent") == ["work", "agent"]
    assert served.objects() == []
    assert [(c.id, c.mounted) for c in either.copies(pod, user="ada")] == [(copy.id, False)]
    assert either.discard(pod, "work", user="bob") == []

    either.mount(pod, WORK, user="ada")
    assert either.copies(pod, user="ada") == [copy]
    either.reset(pod, "work", user="ada")
    [new] = either.copies(pod, user="ada")
    assert new.mounted
    assert either.discard(pod, copy, user="ada") == []
    assert either.discard(pod, new, user="ada") == [new]
    assert either.copies(pod, user="ada") == []
    assert served.objects() == []


def test_listing_copies_writes_nothing(served: Cluster, mounts: Client, pod: str) -> None:
    class ReadOnly(LosesResponse):
        async def request(self, api: str, method: str, *args: Any, **options: Any) -> Json:
            assert method.startswith(("get", "list", "read"))
            return await super().request(api, method, *args, **options)

    with mounts.mount(pod, WORK, user="ada"):
        pass
    call = Operations(ReadOnly(served, "none"), "assistants", NAMESPACE, print, 60)
    assert [(copy.target, copy.mounted) for copy in run_blocking(call.copies(pod, "ada"))] == [("work", False)]
    assert run_blocking(call.copies(pod, "bob")) == []


def test_a_held_mount_hides_no_error_of_the_block_and_its_unmount_can_be_repeated(mounts: Client, agent: Agent) -> None:
    def fail_in_the_block() -> None:
        with mounts.mount(agent.pod, HOME, user="ada"):
            agent.failures = {"agent": "HELD"}
            raise KeyError

    with pytest.raises(KeyError, match="Held"):
        fail_in_the_block()
    with pytest.raises(HeldError):
        mounts.unmount(agent.pod, "agent")


def test_an_unmounted_copy_can_be_mounted_reset_and_discarded(mounts: Client, pod: str, repository: Repository) -> None:
    app = Git("app", URL, "main", size="1.5Gi")
    with mounts.mount(pod, app, user="ada") as mounted:
        assert mounted.commits["app"] == repository.first
    assert [copy.target for copy in mounts.copies(pod, user="ada")] == ["app"]
    mounts.mount(pod, app, user="ada")
    mounts.reset(pod, "app", user="ada")
    mounts.discard(pod, "app", user="ada")


def test_a_branch_stays_at_its_commit_until_its_copy_is_discarded(
    either: Client, agent: Agent, repository: Repository
) -> None:
    def commit(mount: Git) -> str:
        return either.mount(agent.pod, mount, user="ada").commits[mount.target]

    copy, checkout = replace(APP, ref="main"), Git("docs", URL)
    assert commit(copy) == commit(checkout) == repository.first
    assert agent.granted()["app"]["branch"] == "main"
    second = repository.commit()
    assert commit(copy) == commit(checkout) == repository.first
    either.unmount(agent.pod, "app", "docs")
    assert (commit(checkout), commit(copy)) == (second, repository.first)
    either.reset(agent.pod, "app", user="ada")
    assert commit(copy) == repository.first
    either.discard(agent.pod, "app", user="ada")
    assert commit(copy) == second


def test_a_branch_that_could_not_be_fetched_is_resolved_again(
    mounts: Client, agent: Agent, repository: Repository, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("agent.UNKNOWN_COMMIT", repository.first)
    with pytest.raises(MountError):
        mounts.mount(agent.pod, Git("app", URL), user="ada")
    second = repository.commit()
    assert mounts.mount(agent.pod, Git("app", URL), user="ada").commits == {"app": second}


def test_a_copy_needs_no_size_and_outlives_its_snapshot(served: Cluster, either: Client, pod: str) -> None:
    either.mount(pod, NOTES, user="ada")
    snapshot = either.snapshot(pod, "notes", name="deps", ttl=timedelta(hours=1), user="ada")
    assert (snapshot.name, snapshot.namespace) == ("deps", NAMESPACE)
    with pytest.warns(UserWarning, match="may lack later changes"):
        assert either.snapshot(pod, "notes", name="deps", user="ada") == snapshot
    with Agent(served, served.add_pod()) as second:
        either.mount(second.pod, SnapshotCopy("work", "deps"), user="ada")
        assert second.granted()["work"]["size"] == "256Mi"
        for _ in range(2):
            either.delete_snapshot("deps", user="ada")
        assert served.objects("mountsnapshots") == []
        either.mount(second.pod, SnapshotCopy("work", "deps"), user="ada")


def test_a_snapshot_continues_after_a_timeout_and_frees_its_name_after_a_failure(
    served: Cluster, mounts: Client, agent: Agent
) -> None:
    name = mounts.mount(agent.pod, NOTES, user="ada").workspaces["notes"]
    saved = mounts.save_workspace(name, user="ada")
    with pytest.raises(MountError):
        mounts.snapshot_workspace(name, checkpoint=1000, name="slow", user="ada")
    until(lambda: not served.objects("mountsnapshots"))

    async def time_out(_api: Api, _resource: object, o: Json, _done: object) -> Json:
        return o

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Api, "watch", time_out)
        with pytest.raises(WaitTimeoutError, match="continues, with name='slow'"):
            mounts.snapshot_workspace(name, checkpoint=saved, name="slow", user="ada")
    [started] = served.objects("mountsnapshots")
    with pytest.warns(UserWarning, match="exists"):
        mounts.snapshot_workspace(name, checkpoint=saved, name="slow", user="ada")
    assert served.objects("mountsnapshots")[0]["metadata"]["uid"] == started["metadata"]["uid"]


def test_a_services_mounts_follow_the_claim_of_a_sandbox(served: Cluster, mounts: Client) -> None:
    claim, owner = add_claim(served)
    sandbox = SimpleNamespace(claim_name=claim["name"], namespace=NAMESPACE)
    labels = {"agents.x-k8s.io/claim-uid": claim["uid"]}
    with Agent(served, served.add_pod(name=claim["name"], labels=labels, ownerReferences=[owner])):
        with mounts.mount(sandbox, WORK, NOTES, user="ada"):
            [o] = served.objects()
            assert o["spec"]["pods"] == {"sandboxClaim": claim["name"]}
            assert o["metadata"]["ownerReferences"][0]["uid"] == claim["uid"]
            mounts.snapshot(sandbox, "notes", user="ada")
            sandbox.claim_name = None  # terminated
        assert len(mounts.discard(Claim(claim["name"], NAMESPACE), "work", user="ada")) == 1


def test_a_claim_does_not_lead_to_a_pod_that_it_does_not_own(served: Cluster, mounts: Client) -> None:
    claim, _ = add_claim(served)
    served.add_pod(name=claim["name"])
    with pytest.raises(ApiError, match="does not belong to the SandboxClaim"):
        mounts.copies(Claim(claim["name"], NAMESPACE))


@pytest.mark.parametrize("kind", ["sync", "async"])
def test_an_ordinary_user_needs_only_a_kubeconfig_and_has_requests_of_their_own(
    served: Cluster, mounts: Client, pod: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, kind: str
) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setattr(_scope, "SERVICE_ACCOUNT_NAMESPACE", tmp_path / "absent")
    for module in (config.kube_config, async_config.kube_config):
        monkeypatch.setattr(module, "KUBE_CONFIG_DEFAULT_LOCATION", served.kubeconfig_of("ada"))

    async def use_async() -> None:
        async with AsyncClient(policy="assistants") as client:
            await client.mount(pod, HOME)
            assert await client.unmount(pod, "work") == []

    def use_sync() -> None:
        with Client(policy="assistants") as client:
            client.mount(pod, HOME)
            assert client.unmount(pod, "work") == []

    mounts.mount(pod, WORK, user="ada")
    use: Callable[[], None] = use_sync if kind == "sync" else lambda: asyncio.run(use_async())
    use()
    assert mounts.unmount(pod, "agent") == []
    assert {o["spec"].get("author", {}).get("name") for o in served.objects()} == {"ada", None}
