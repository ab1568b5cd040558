import secrets
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from agent import Agent
from cluster import GUIDE, NAMESPACE, Cluster, adas, until
from kubernetes import config
from repository import URL, Repository

from node_mounts import (
    Client,
    Empty,
    InvalidArgumentError,
    Loss,
    MountError,
    PolicyDeniedError,
    Progress,
    SnapshotCopy,
    SnapshotNotFoundError,
    Workspace,
    WorkspaceWarning,
)

pytestmark = pytest.mark.filterwarnings("error::node_mounts.WorkspaceWarning")


@pytest.fixture
def work() -> Workspace:
    return Workspace("work", "ws-" + secrets.token_hex(4), size="64Mi")


def test_the_guides_example_runs(mounts: Client, pod: str, repository: Repository) -> None:
    example = GUIDE.split("## Keep a user's work")[1].split("```python\n")[1].split("```")[0]
    exec(example, {"mounts": mounts, "sandbox": pod})


def test_a_reuse_needs_no_git_server_and_only_grows(
    either: Client, agent: Agent, repository: Repository, work: Workspace, monkeypatch: pytest.MonkeyPatch
) -> None:
    repository.git("tag", "v1")
    work = replace(work, git=URL, ref="v1")
    either.mount(agent.pod, work, user="ada")
    monkeypatch.setenv("PATH", str(repository.directory))
    for size in ("128Mi", "64Mi", None):
        either.mount(agent.pod, replace(work, size=size), user="ada")
    either.mount(agent.pod, Workspace("work", work.name), user="ada")
    with pytest.raises(MountError, match="another base"):
        either.mount(agent.pod, replace(work, ref="main"), user="ada")
    either.mount(agent.pod, work, user="ada")
    with pytest.raises(PolicyDeniedError, match="another user"):
        either.mount(agent.pod, replace(work, name=adas(work.name), size="1Gi"), user="bob")
    either.save_workspace(work.name, user="ada")
    status = either.workspace(work.name, user="ada")
    assert (status.size_bytes, status.pod) == (128 << 20, agent.pod)

    assert either.copies(agent.pod, user="ada") == []
    for refused in (either.reset, either.discard):
        with pytest.raises(InvalidArgumentError, match=r"(?s)the workspace .*delete_workspace\(\)"):
            refused(agent.pod, "work", user="ada")
    either.unmount(agent.pod, "work")
    assert (status := either.workspace(work.name, user="ada")).saved_at
    assert not status.pod
    assert either.delete_workspace(work.name, user="ada")


def test_concurrent_calls_create_one_workspace(
    served: Cluster, mounts: Client, pod: str, pool: ThreadPoolExecutor, work: Workspace
) -> None:
    list(pool.map(lambda _: mounts.mount(pod, work, user="ada"), range(4)))
    assert served.requests() == [["work"]]


def test_a_refused_creation_or_growth_can_be_corrected(mounts: Client, pod: str, work: Workspace) -> None:
    with pytest.raises(SnapshotNotFoundError):
        mounts.mount(pod, replace(work, snapshot="typo"), user="ada")
    with pytest.raises(PolicyDeniedError):
        mounts.mount(pod, replace(work, git="https://example.org/other", ref="a" * 40), user="ada")
    for size in (64, 128):
        with pytest.raises(PolicyDeniedError):
            mounts.mount(pod, replace(work, git=URL, ref="a" * 40, size="3Gi"), user="ada")
        mounts.mount(pod, replace(work, git=URL, ref="a" * 40, size=size << 20), user="ada")
        assert mounts.workspace(work.name, user="ada").size_bytes == size << 20


def test_a_copy_that_the_node_cannot_grow_fails_and_stays_mounted(either: Client, agent: Agent) -> None:
    scratch = Empty("scratch", size="32Mi")
    either.mount(agent.pod, scratch, Workspace("work", size="32Mi", temporary=True), user="ada")
    of_snapshot = SnapshotCopy("copy", either.snapshot(agent.pod, "work", user="ada").name, size="32Mi")
    either.mount(agent.pod, of_snapshot, user="ada")
    agent.can_grow = False
    for mount in (scratch, of_snapshot):
        either.unmount(agent.pod, mount.target)
        with pytest.raises(MountError, match=r"(?s)NotGrown: .*32Mi.*64Mi.*unmount\(\)"):
            either.mount(agent.pod, replace(mount, size="64Mi"), user="ada")
    assert [(c.mounted, c.size_bytes) for c in either.copies(agent.pod, user="ada")] == 2 * [(True, 32 << 20)]


def test_an_unmount_and_the_next_pod_wait_for_the_final_save_and_say_so(
    served: Cluster, agent: Agent, pool: ThreadPoolExecutor, work: Workspace
) -> None:
    seen: list[Progress] = []
    api_client = config.new_client_from_config(served.kubeconfig_of("service"))
    mounts = Client(policy="assistants", namespace=NAMESPACE, api_client=api_client, progress=seen.append)
    mounts.mount(agent.pod, work, user="ada")
    agent.save_report = {"progress": {"written": 1 << 20, "total": 3 << 20}}
    with Agent(served, served.add_pod()) as other:
        calls = pool.submit(mounts.unmount, agent.pod, "work"), pool.submit(mounts.mount, other.pod, work, user="ada")
        saving = f"workspace {work.name}: the workspace's final save is not stored yet (1 of 3 MiB)"
        until(lambda: saving in map(str, seen))
        until(lambda: any(progress.reason == "WorkspaceInUse" for progress in seen))
        assert not any(call.done() for call in calls)
        agent.save_report = {}
        for call in calls:
            call.result()
        assert mounts.workspace(work.name, user="ada").pod == other.pod


def test_a_resume_that_has_lost_changes_warns_until_that_is_accepted(
    served: Cluster, either: Client, agent: Agent, work: Workspace
) -> None:
    assert not either.mount(agent.pod, work, user="ada").changes_lost
    writer = str(either.workspace(work.name, user="ada").writer)
    either.take_over(work.name, writer, user="ada")
    with Agent(served, served.add_pod()) as other:
        with pytest.warns(WorkspaceWarning, match=f"(?s)ChangesLost: .*{agent.pod}.*accept_loss"):
            mounted = either.mount(other.pod, work, user="ada")
        assert mounted.changes_lost == {work.target: Loss("takeover", datetime(2026, 1, 1, tzinfo=UTC))}
        either.accept_loss(work.name, writer, user="ada")
        until(lambda: not either.workspace(work.name, user="ada").changes_lost)
        until(lambda: all(len(o["status"]["conditions"]) == 1 for o in served.objects()))
        either.mount(other.pod, work, user="ada")
        with pytest.warns(UserWarning, match="store later will be deleted"):
            either.discard_recovered(work.name, writer, user="ada")
        either.accept_damage(work.name, "damaged-3", user="ada")
        (spec,) = (o["spec"] for o in served.objects("workspaces") if o["metadata"]["name"] == adas(work.name))
        assert (spec["acceptLoss"], spec["discard"], spec["acceptDamage"]) == ([writer], [writer], "damaged-3")
