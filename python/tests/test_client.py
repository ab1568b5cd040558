import asyncio
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest
from cluster import Cluster, Json
from k8s_agent_sandbox.async_sandbox import AsyncSandbox
from k8s_agent_sandbox.sandbox import Sandbox as SyncSandbox
from kubernetes import config
from kubernetes_asyncio import config as async_config

from node_mounts import ApiError, Claim, Client, Mount, MountError, Pod, Sandbox, Snapshot, WaitTimeoutError
from node_mounts._api import CLAIMS, Api, Resource
from node_mounts._errors import api_error
from node_mounts._operations import Operations
from node_mounts._sync import _run, _Transport
from node_mounts.aio import AsyncClient

HOME = Mount("home", source="home/users/ada", allow_exec=False)
WORK = Mount("work", kind="empty")

Start = Callable[..., Future[Any]]


def mypy_accepts_the_sandboxes_of_the_sdk(one: SyncSandbox, other: AsyncSandbox) -> list[Sandbox]:
    return [one, other]


def sync_client(cluster: Cluster) -> Client:
    return Client(api_client=config.new_client_from_config(cluster.kubeconfig))


def with_async_client(cluster: Cluster, use: Callable[[AsyncClient], Coroutine[Any, Any, Any]]) -> Any:
    async def main() -> Any:
        async with await async_config.new_client_from_config(cluster.kubeconfig) as api_client:
            return await use(AsyncClient(api_client=api_client))

    return asyncio.run(main())


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor() as pool:
        yield pool


@pytest.fixture(params=["sync", "async"])
def start(request: pytest.FixtureRequest, cluster: Cluster, pool: ThreadPoolExecutor) -> Start:
    """Calls a method of each kind of client in the background."""

    def start(method: str, *args: Any, **options: Any) -> Future[Any]:
        if request.param == "sync":
            return pool.submit(getattr(sync_client(cluster), method), *args, **options)
        return pool.submit(with_async_client, cluster, lambda client: getattr(client, method)(*args, **options))

    return start


def test_a_mount_is_pinned_to_its_pod_and_waits_through_transient_states(cluster: Cluster, start: Start) -> None:
    call = start("mount", cluster.add_pod(), HOME, user="ada")
    o = cluster.report("NoPods")
    for reason in ("Waiting", "NODE_MOUNT_GATEWAY_NOT_READY", "Mounted"):
        o = cluster.set_status(o, reason)
    assert call.result().name == o["metadata"]["name"]
    assert o["spec"] == {
        "policy": "default",
        "user": "ada",
        "pods": {"name": "sandbox", "uid": o["metadata"]["ownerReferences"][0]["uid"]},
        "mounts": [{"kind": "files", "source": "home/users/ada", "target": "home", "allowExec": False}],
    }


@pytest.mark.parametrize(("code", "remedy"), [("NODE_MOUNT_GATEWAY_NO_SPACE", "smaller size"), ("NEW", "Upgrade")])
def test_a_failure_deletes_only_its_own_object(cluster: Cluster, start: Start, code: str, remedy: str) -> None:
    pod = cluster.add_pod()
    first = start("mount", pod, WORK)
    existing = cluster.report("Mounted")
    first.result()
    second = start("mount", pod, WORK)
    cluster.report(code)
    with pytest.raises(MountError, match=f"{code}: the details\nhint: .*{remedy}"):
        second.result()
    assert cluster.objects() == [existing]


def test_a_timeout_leaves_nothing(cluster: Cluster, start: Start) -> None:
    with pytest.raises(WaitTimeoutError, match=r"controller\.enabled"):
        start("mount", cluster.add_pod(), HOME, timeout=0).result()
    assert cluster.objects() == []


def test_the_api_server_checks_the_arguments(cluster: Cluster, start: Start) -> None:
    with pytest.raises(ApiError, match=r"NotFound.*absent"):
        start("mount", Pod("absent", cluster.namespace), HOME).result()
    with pytest.raises(ApiError, match=r"Invalid.*looks like a template"):
        start("mount", cluster.add_pod(), Mount("home", source="home/{user}")).result()


def test_deleting_the_object_ends_the_wait(cluster: Cluster, start: Start) -> None:
    call = start("mount", cluster.add_pod(), HOME)
    cluster.call("DELETE", cluster.path("podmounts", cluster.report("Waiting")["metadata"]["name"]))
    with pytest.raises(ApiError, match="deleted during the wait"):
        call.result()


def test_an_unmount_ignores_the_earlier_status_and_reports_a_held_mount(cluster: Cluster, start: Start) -> None:
    call = start("mount", cluster.add_pod(), HOME)
    cluster.report("Mounted")
    name = call.result().name
    call = start("unmount", name, cluster.namespace)
    cluster.report("NODE_MOUNT_GATEWAY_HELD")
    with pytest.raises(MountError, match="HELD"):
        call.result()
    assert cluster.objects() == []
    start("unmount", name, cluster.namespace).result()


def test_a_fork_has_the_base_of_its_snapshot_which_no_later_call_deletes(cluster: Cluster, start: Start) -> None:
    pod = cluster.add_pod()
    base = {"kind": "git", "source": "https://example.org/app", "revision": "a" * 40}
    call = start("snapshot", pod, "app", name="deps", ttl=timedelta(hours=1))
    stored = cluster.report("Stored", "mountsnapshots", base=base | {"summary": "app"}, totalBytes=7)
    snapshot = call.result()
    assert snapshot == Snapshot("deps", cluster.namespace, "app", 7)
    with pytest.raises(ApiError, match="AlreadyExists"):
        start("snapshot", pod, "app", name="deps").result()
    assert cluster.objects("mountsnapshots") == [stored]

    with pytest.raises(ValueError, match="can only be forked in"):
        start("fork", snapshot, Pod("sandbox", "other")).result()
    call = start("fork", snapshot, pod)
    assert cluster.report("Mounted")["spec"]["mounts"] == [base | {"target": "app", "mode": "cow", "snapshot": "deps"}]
    call.result()
    start("delete_snapshot", "deps", cluster.namespace).result()
    assert cluster.objects("mountsnapshots") == []


def test_a_snapshot_that_may_be_stored_outlives_a_failed_wait(cluster: Cluster, start: Start) -> None:
    with pytest.raises(WaitTimeoutError):
        start("snapshot", cluster.add_pod(), "app", timeout=0.2).result()
    assert len(cluster.objects("mountsnapshots")) == 1


def test_a_claim_does_not_lead_to_a_pod_that_it_does_not_own(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    victim = cluster.add_pod()
    claim = {"metadata": {"uid": "claim"}, "status": {"sandbox": {"name": victim.name}}}
    sandbox = {"metadata": {"uid": "sandbox", "ownerReferences": [{"uid": "claim"}]}}

    async def get(_: Api, resource: Resource, *__: str) -> Json:
        return claim if resource is CLAIMS else sandbox

    monkeypatch.setattr(Api, "get", get)
    with pytest.raises(ApiError, match="does not belong to the SandboxClaim"):
        sync_client(cluster).snapshot(Claim("mine", cluster.namespace), "app")


def test_a_failed_unmount_does_not_hide_the_error_of_the_block(cluster: Cluster, pool: ThreadPoolExecutor) -> None:
    pool.submit(lambda: [cluster.report(reason) for reason in ("Mounted", "NODE_MOUNT_GATEWAY_HELD")])
    with pytest.raises(KeyError, match="HELD"), sync_client(cluster).mount(cluster.add_pod(), HOME):
        raise KeyError
    assert cluster.objects() == []


def test_repeated_cancellation_leaves_nothing(cluster: Cluster) -> None:
    async def cancel(client: AsyncClient) -> None:
        task = asyncio.create_task(client.mount(cluster.add_pod(), HOME))
        await asyncio.to_thread(cluster.report, "Waiting")
        while task.cancel():  # noqa: ASYNC110 (anyio cancels like this)
            await asyncio.sleep(0)
        assert task.cancelled()

    with_async_client(cluster, cancel)
    assert cluster.objects() == []


class LosesResponse(_Transport):
    """Loses the first response to one verb."""

    def __init__(self, cluster: Cluster, verb: str) -> None:
        super().__init__(config.new_client_from_config(cluster.kubeconfig))
        self.pending = {f"{verb}_namespaced_custom_object"}

    async def request(self, api: str, method: str, *args: Any, **options: Any) -> Json:
        response = await super().request(api, method, *args, **options)
        if method in self.pending:
            self.pending.clear()
            raise api_error("Unavailable", "connection reset")
        return response


def test_a_lost_response_to_the_creation_leaves_nothing(cluster: Cluster) -> None:
    with pytest.raises(ApiError, match="connection reset"):
        _run(Operations(LosesResponse(cluster, "create"), "default").mount(cluster.add_pod(), [HOME], None, 60))
    assert cluster.objects() == []


def test_a_wait_continues_after_an_outage(cluster: Cluster, pool: ThreadPoolExecutor) -> None:
    pool.submit(cluster.report, "Mounted")
    assert _run(Operations(LosesResponse(cluster, "list"), "default").mount(cluster.add_pod(), [HOME], None, 60))
