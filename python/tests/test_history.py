"""Saves, rewinds, pins, drops and forks. The fake agent never rewinds, so a mounted workspace's rewind is pending."""

import asyncio
import secrets
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, cast

import pytest
from agent import commit, read_head, save_files, workspace_directory
from cluster import NAMESPACE, Cluster, Json, adas, until
from kubernetes_asyncio import config as async_config

from node_mounts import (
    Checkpoint,
    CheckpointNotFoundError,
    Client,
    InvalidArgumentError,
    PolicyDeniedError,
    Remains,
    WaitTimeoutError,
    Workspace,
    WorkspaceWarning,
    _api,
    _errors,
    _sync_transport,
)
from node_mounts.aio import AsyncClient

pytestmark = pytest.mark.filterwarnings("error::node_mounts.WorkspaceWarning")


@pytest.fixture
def first(served: Cluster, mounts: Client, pod: str) -> Checkpoint:
    """A checkpoint of a workspace that is not mounted, and has a later one."""
    name = "ws-" + secrets.token_hex(4)
    with mounts.mount(pod, Workspace("work", name, size="32Mi"), user="ada"):
        save_files(served, name, notes="first")
    checkpoint = mounts.save_workspace(name, note="turn 1", user="ada")
    save_files(served, name, notes="second")
    return checkpoint


def head(served: Cluster, checkpoint: Checkpoint) -> Json:
    return read_head(workspace_directory(served, checkpoint.workspace))


def workspace(served: Cluster, checkpoint: Checkpoint) -> Json:
    return served.call("GET", served.path("workspaces", adas(checkpoint.workspace)))


def test_a_rewind_returns_what_undoes_it(either: Client, first: Checkpoint) -> None:
    name = first.workspace
    assert (first.note, first.namespace, first.rewound_to) == ("turn 1", NAMESPACE, None)
    second = either.save_workspace(name, user="ada")
    assert second.note is None
    rewound = either.rewind(name, first, user="ada")
    assert (rewound.checkpoint.digest, rewound.checkpoint.rewound_to) == (first.digest, first.number)
    assert rewound.previous == second
    assert either.rewind(name, rewound.previous.number, user="ada").checkpoint.digest == second.digest

    kept = either.snapshot_workspace(name, checkpoint=first, user="ada")
    assert either.drop_history(name, user="ada") == Remains(snapshots=(kept.name,), recovered=())
    with pytest.raises(CheckpointNotFoundError, match=r"checkpoints\(\)"):
        either.rewind(name, first, user="ada")


def test_no_object_keeps_a_note(served: Cluster, either: Client, first: Checkpoint) -> None:
    """RBAC lets every user of the namespace list all Workspaces."""
    saved = either.save_workspace(first.workspace, note="private", user="ada")
    rewound = either.rewind(first.workspace, first, user="ada")
    assert saved.note == "private"
    assert rewound.previous == saved
    assert "private" in {checkpoint.get("note") for checkpoint in head(served, first)["checkpoints"]}
    assert "private" not in str(workspace(served, first))


def test_wrong_arguments_change_nothing(served: Cluster, mounts: Client, pod: str, first: Checkpoint) -> None:
    name = first.workspace
    before = head(served, first)["checkpoints"]
    other_content = replace(first, digest="sha256:" + "f" * 64)
    with pytest.raises(CheckpointNotFoundError):
        mounts.rewind(name, other_content, user="ada")
    with pytest.raises(CheckpointNotFoundError):
        mounts.drop_history(name, before=other_content, user="ada")
    wrong: Any
    for wrong in (0, True, "12", replace(first, workspace="other"), replace(first, number=0)):
        with pytest.raises(InvalidArgumentError):
            mounts.rewind(name, wrong, user="ada")
        with pytest.raises(InvalidArgumentError):
            mounts.drop_history(name, before=wrong, user="ada")
    with pytest.raises(InvalidArgumentError, match="NAMESPACE/NAME"):
        mounts.fork(cast(Any, first.number), "pod")
    for note in ("private\nlines", "private" + "é" * 97):
        with pytest.raises(InvalidArgumentError, match="200 bytes") as raised:
            mounts.save_workspace(name, note=note, user="ada")
        assert "private" not in str(raised.value)
    with pytest.raises(PolicyDeniedError):
        mounts.rewind(adas(name), first, user="bob")
    with pytest.raises(PolicyDeniedError):
        mounts.drop_history(adas(name), before=first, user="bob")
    with pytest.raises(PolicyDeniedError):
        mounts.pin(adas(name), first, user="bob")
    with pytest.raises(PolicyDeniedError):
        mounts.fork(replace(first, workspace=adas(name)), pod, target="work", user="bob")
    assert head(served, first)["checkpoints"] == before


def test_concurrent_saves_keep_their_notes(
    served: Cluster, mounts: Client, first: Checkpoint, pool: ThreadPoolExecutor
) -> None:
    notes = {f"saver {i}" for i in range(5)}
    list(pool.map(lambda note: mounts.save_workspace(first.workspace, note=note, user="ada"), notes))
    assert notes <= {checkpoint.get("note") for checkpoint in head(served, first)["checkpoints"]}


def test_a_rewind_whose_response_is_lost_happens_once(
    served: Cluster, mounts: Client, first: Checkpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = _sync_transport.SyncTransport.request
    losses = [_errors.api_error("Unavailable", "the response is lost")]

    async def lossy(self: Any, api: str, method: str, *args: Any, **options: Any) -> Json:
        response = await request(self, api, method, *args, **options)
        if method.startswith("patch") and losses:
            raise losses.pop()
        return response

    monkeypatch.setattr(_sync_transport.SyncTransport, "request", lossy)
    monkeypatch.setattr(_api, "RETRY_INTERVAL", 0.05)
    assert mounts.rewind(first.workspace, first, user="ada").previous.digest != first.digest
    assert workspace(served, first)["spec"]["rewind"]["request"] == 1


def test_a_rewind_that_times_out_never_happens(either: Client, pod: str, first: Checkpoint) -> None:
    either.mount(pod, Workspace("work", first.workspace), user="ada")
    with pytest.raises(WaitTimeoutError, match="never will") as raised:
        either.rewind(first.workspace, first, timeout=1, user="ada")
    either.unmount(pod, "work")
    assert raised.value.reason == "RequestCanceled"
    assert either.save_workspace(first.workspace, user="ada").digest != first.digest
    assert either.rewind(first.workspace, first, user="ada").checkpoint.digest == first.digest


def test_a_cancelled_task_cancels_its_rewind(served: Cluster, mounts: Client, pod: str, first: Checkpoint) -> None:
    async def rewind_and_cancel() -> None:
        async with await async_config.new_client_from_config(served.kubeconfig_of("service")) as api_client:
            client = AsyncClient(policy="assistants", namespace=NAMESPACE, api_client=api_client)
            task = asyncio.create_task(client.rewind(first.workspace, first, user="ada"))
            await asyncio.to_thread(until, lambda: "rewind" in head(served, first))
            task.cancel()
            with pytest.raises(asyncio.CancelledError, match="never will"):
                await task

    with mounts.mount(pod, Workspace("work", first.workspace), user="ada"):
        asyncio.run(rewind_and_cancel())
    assert mounts.save_workspace(first.workspace, user="ada").digest != first.digest


def test_a_promotion_returns_what_undoes_it(served: Cluster, either: Client, pod: str, first: Checkpoint) -> None:
    name = first.workspace
    fork = either.fork(first, pod, user="ada", history_budget="8Mi").workspaces["work"]
    assert either.fork(first, pod, user="ada").workspaces == {"work": fork}
    status = either.workspace(fork, user="ada")
    assert (status.temporary, status.parent, status.history_budget_bytes) == (True, name, 8 << 20)
    with pytest.raises(InvalidArgumentError, match="never retained"):
        either.delete_workspace(fork, retain=True, user="ada")
    save_files(served, fork, fix="fixed")
    assert [change.path for change in either.diff(workspace=fork, user="ada")] == ["fix"]

    promoted = either.promote(name, fork, force=True, user="ada")
    assert promoted.checkpoint.promoted_from == fork
    assert [either.read(path, workspace=name, user="ada") for path in ("notes", "fix")] == [b"first", b"fixed"]
    either.rewind(name, promoted.previous, user="ada")
    assert either.read("notes", workspace=name, user="ada") == b"second"

    either.unmount(pod, "work")
    assert either.fork(first, pod, user="ada").workspaces["work"] != fork


def test_a_pin_is_listed_and_can_be_removed_after_an_adoption(either: Client, pod: str, first: Checkpoint) -> None:
    name = first.workspace
    other_content = replace(first, digest="sha256:" + "f" * 64)
    for _ in range(2):
        with pytest.raises(CheckpointNotFoundError):
            either.pin(name, other_content, user="ada")
        either.pin(name, first, user="ada")
    assert [c for c in either.checkpoints(name, user="ada") if c.pinned] == [first]

    either.delete_workspace(name, retain=True, user="ada")
    until(lambda: name in [data.name for data in either.retained(user="ada")])
    either.mount(pod, Workspace("work", name, size="32Mi"), user="ada")
    assert either.workspace(name, user="ada").pinned == (first.number,)
    either.unpin(name, first.number, user="ada")
    assert not any(c.pinned for c in either.checkpoints(name, user="ada"))


def test_a_save_warns_only_of_recent_drops_for_space(served: Cluster, mounts: Client, first: Checkpoint) -> None:
    def drop_and_save(count: int, at: str) -> None:
        directory = workspace_directory(served, first.workspace)
        until(lambda: commit(directory, read_head(directory) | {"dropped": {"count": count, "time": at}}))
        save_files(served, first.workspace, notes=at)
        mounts.save_workspace(first.workspace, user="ada")

    drop_and_save(1, "2020-01-01T00:00:00Z")
    with pytest.warns(WorkspaceWarning, match="(?s)CheckpointsDropped.*2 in all.*history_budget="):
        drop_and_save(2, datetime.now(UTC).isoformat())
    assert mounts.workspace(first.workspace, user="ada").dropped_checkpoints == 2
