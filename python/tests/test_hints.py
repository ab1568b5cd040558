"""Follows the hints that name a call. test/e2e/testdata/sdk/test_hints.py does so for those that need a sandbox."""

import io
import re
import shutil
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import pytest
from agent import Agent, commit, read_head, save_files, workspace_directory
from cluster import until
from repository import URL
from test_client import BROKEN, HOME, NOTES, WORK
from test_failures import World, deletion_waits, final_save_fails, snapshot_fails, snapshot_name_is_taken, w

from node_mounts import Checkpoint, Empty, NodeMountsError, SnapshotCopy, WaitTimeoutError, Workspace

__all__ = ["w"]

WRONG: Any = ["work"]
ADA: dict[str, Any] = {"user": "ada"}


@contextmanager
def hint(part: str) -> Iterator[None]:
    """Expects an error or a warning with this text."""
    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("always")
        try:
            yield
            text = "\n".join(str(warning.message) for warning in shown)
        except NodeMountsError as error:
            text = str(error)
    assert part in text


def saved(w: World) -> Checkpoint:
    """Returns the checkpoint of a workspace that is not mounted, and contains the file "notes"."""
    w.mount(w.workspace())
    save_files(w.cluster, w.name, notes="first")
    w.client.unmount(w.pod, "work")
    return w.client.save_workspace(w.name, **ADA)


def test_a_taken_target_or_a_failed_mount_is_unmounted(w: World) -> None:
    with hint("first call unmount() for the mount"):
        w.mount(WORK).mount(w.pod, replace(HOME, target="work"), **ADA)
    w.client.unmount(w.pod, "work", **ADA)
    w.mount(replace(HOME, target="work"))

    w.agent.failures = {"agent": "NOT_WRITABLE"}
    with hint("unmount() and mount it with read_only=True"):
        w.mount(HOME)
    w.agent.failures = {}
    w.client.unmount(w.pod, "agent", **ADA)
    w.mount(replace(HOME, read_only=True))

    with hint("Remove the cause in the message, and repeat"):
        w.mount(Empty("a"), Empty("b"), BROKEN)
    with hint("to do without it, pass it to unmount()"):
        w.mount(Empty("a"))
    w.client.unmount(w.pod, BROKEN.target, **ADA)
    w.mount(Empty("a"))


def test_a_copy_grows_after_an_unmount(w: World) -> None:
    w.mount(Empty("work", size="32Mi")).unmount(w.pod, "work")
    w.agent.can_grow = False
    with hint("call unmount(), and mount it again"):
        w.mount(Empty("work", size="64Mi"))
    [before] = w.client.copies(w.pod, **ADA)
    w.client.unmount(w.pod, "work", **ADA)
    w.agent.can_grow = True
    assert w.mount(Empty("work", size="64Mi")).copies(w.pod, **ADA) == [replace(before, size_bytes=64 << 20)]


def test_room_is_made_while_a_mount_fails(w: World) -> None:
    def fail(code: str) -> None:
        w.mount(Empty("old")).unmount(w.pod, "old")
        w.agent.failures = {"work": code}
        w.mount(WORK)

    def discard_and_repeat() -> None:
        assert w.client.discard(w.pod, *w.client.copies(w.pod, **ADA), **ADA)
        w.agent.failures = {}
        until(lambda: w.client.status(w.pod, **ADA).mounts[0].state == "Mounted")
        w.mount(WORK).discard(w.pod, "work", **ADA)

    with hint("discard() one of copies()"):
        fail("NO_SPACE")
    discard_and_repeat()
    with hint("Free what the message names with unmount()"):
        fail("LIMIT_EXCEEDED")
    discard_and_repeat()
    with hint("discard() unmounted copies"):
        fail("TOO_MANY_MOUNTS")
    discard_and_repeat()


def test_the_right_copy_is_discarded(w: World) -> None:
    with hint("a target, or one of copies()"):
        w.mount(WORK).discard(w.pod, WRONG, **ADA)
    with hint("Check copies() and user="):
        w.client.discard(w.pod, "typo", **ADA)
    assert w.client.discard(w.pod, *w.client.copies(w.pod, **ADA), **ADA)


def test_a_workspace_is_rewound_or_deleted_in_place_of_a_reset(w: World) -> None:
    first = saved(w)
    save_files(w.cluster, w.name, notes="second")
    with hint("To undo changes, call rewind()"):
        w.mount(w.workspace()).reset(w.pod, "work", **ADA)
    w.client.unmount(w.pod, "work")
    assert w.client.rewind(w.name, first, **ADA).checkpoint.digest == first.digest
    assert w.client.delete_workspace(w.name, **ADA)


def test_a_snapshot_is_taken_again(w: World) -> None:
    with hint("call delete_snapshot() first"):
        snapshot_name_is_taken(w)
    w.client.delete_snapshot("taken", **ADA)
    snapshot = w.client.snapshot(w.pod, NOTES.target, name="taken", **ADA)

    w.agent.failures = {"copy": "SNAPSHOT_REFUSED"}
    with hint("Call snapshot() again, and mount the result"):
        w.mount(SnapshotCopy("copy", snapshot.name))
    again = w.client.snapshot(w.pod, NOTES.target, **ADA)
    w.agent.paused = True  # or it would mount the first snapshot
    call = w.pool.submit(w.mount, SnapshotCopy("copy", again.name))
    until(lambda: again.object_name in w.agent.granted().get("copy", {}).get("snapshot", ""))
    w.agent.failures, w.agent.paused = {}, False
    call.result()


@pytest.mark.filterwarnings("ignore:Damaged")
def test_a_failed_snapshot_is_repeated_with_its_name(w: World) -> None:
    w.mount(w.workspace()).unmount(w.pod, "work")  # the fake agent's final save has no packs
    with hint("Remove the cause, and call snapshot() again"):
        w.mount(w.workspace()).snapshot(w.pod, "work", name=w.name, **ADA)
    save_files(w.cluster, w.name, notes="intact")
    snapshot = w.client.snapshot(w.pod, "work", name=w.name, **ADA)
    assert w.client.read("notes", snapshot=snapshot, **ADA) == b"intact"


def test_damage_is_accepted(w: World) -> None:
    with pytest.raises(NodeMountsError, match="SnapshotFailed"):
        snapshot_fails(w)
    until(lambda: w.client.workspace(w.name, **ADA).damage)
    [value] = re.findall(r"damaged-[-\w]+", str(w.client.workspace(w.name, **ADA).damage))
    with hint("to accept_damage()"):
        w.client.save_workspace(w.name, **ADA)
    w.client.accept_damage(w.name, value, **ADA)
    w.mount(w.workspace())
    until(lambda: w.agent.granted()["work"].get("takeover") == value)  # with which a node restores the intact files


def test_the_right_checkpoint_and_file_are_read(w: World) -> None:
    first = saved(w)
    source: dict[str, Any] = ADA | {"workspace": w.name}
    with hint("Pass a path that listdir() shows"):
        w.client.read("typo", **source)
    assert [w.client.read(entry.name, **source) for entry in w.client.listdir(**source)] == [b"first"]
    with pytest.raises(FileNotFoundError):
        w.client.listdir("typo", **source)

    with hint("Omit since=, or call patch()"):
        w.client.export(io.BytesIO(), path="notes", since=0, **source)
    w.client.patch(patch := io.BytesIO(), since=0, **source)
    assert b"+first" in patch.getvalue()

    with hint("a result of save_workspace() or checkpoints()"):
        w.client.pin(w.name, WRONG, **ADA)
    with hint("Call save_workspace() after mount()"):
        w.client.pin(w.name, replace(first, number=0), **ADA)
    with hint("Pass one that checkpoints() lists"):
        w.client.pin(w.name, first.number + 100, **ADA)
    directory = workspace_directory(w.cluster, w.name)
    dropped = {"dropped": {"count": 1, "time": datetime.now(UTC).isoformat()}}
    until(lambda: commit(directory, read_head(directory) | dropped))
    save_files(w.cluster, w.name, notes="second")
    with hint("pin() the checkpoints that you need"):
        w.client.save_workspace(w.name, **ADA)
    w.client.pin(w.name, w.client.checkpoints(w.name, **ADA)[0], **ADA)
    assert w.client.workspace(w.name, **ADA).pinned == (first.number,)


def test_a_workspace_is_created_brought_back_or_replaced(w: World) -> None:
    with hint("mount() a Workspace(...) with a base"):
        w.mount(Workspace("work", w.name))
    saved(w)
    other_base = w.workspace(git=URL)
    with hint("call delete_workspace() first"):
        w.mount(other_base)
    w.client.delete_workspace(w.name, retain=True, **ADA)
    until(lambda: w.name in [data.name for data in w.client.retained(**ADA)])

    with hint("pass the base that retained() shows"):
        w.mount(other_base)
    with hint("one of the results of retained()"):
        w.client.purge(WRONG)
    assert w.client.purge(next(data for data in w.client.retained(**ADA) if data.name == w.name))
    w.mount(other_base)


def test_retained_files_are_purged(w: World) -> None:
    saved(w)
    w.client.delete_workspace(w.name, retain=True, **ADA)
    with hint("If its files are retained, call purge()"):
        w.client.delete_workspace(w.name, **ADA)
    until(lambda: any(w.client.purge(data) for data in w.client.retained(**ADA) if data.name == w.name))


def test_a_workspace_that_no_backup_has_is_deleted_and_created_again(w: World) -> None:
    saved(w)
    shutil.rmtree(workspace_directory(w.cluster, w.name))
    assert w.client.delete_workspace(w.name, **ADA)
    assert w.mount(w.workspace()).checkpoints(w.name, **ADA) == []


def test_a_workspace_is_taken_over(w: World) -> None:
    w.mount(w.workspace())
    with Agent(w.cluster, w.cluster.add_pod()) as other:
        with hint("pass workspace().writer to take_over()"), pytest.MonkeyPatch.context() as patch:
            replace(w, monkeypatch=patch).expire_at("WorkspaceInUse")
            w.client.mount(other.pod, w.workspace(), **ADA)
        writer = str(w.client.workspace(w.name, **ADA).writer)
        w.client.take_over(w.name, writer, **ADA)
        with hint("and call accept_loss()"):
            w.client.mount(other.pod, w.workspace(), **ADA)
        with hint("Pass IDs from workspace().recovered"):
            w.client.discard_recovered(w.name, "0" * 16, **ADA)
        assert w.client.workspace(w.name, **ADA).recovered == ()  # the other node has not returned
        w.client.accept_loss(w.name, writer, **ADA)
        until(lambda: not w.client.workspace(w.name, **ADA).changes_lost)


def test_a_deletion_ends_after_the_unmount(w: World) -> None:
    with hint("It is deleted once it is unmounted and saved"):
        deletion_waits(w)
    w.client.unmount(w.pod, "work", **ADA)
    until(lambda: w.name not in [workspace.name for workspace in w.client.workspaces(**ADA)])


def test_a_failed_save_is_shown_and_repeated(w: World) -> None:
    w.agent.save_failure = "SAVE_FAILED"
    with hint("Remove the cause, and call save_workspace()"):
        w.mount(w.workspace()).save_workspace(w.name, **ADA)
    w.agent.save_failure = ""
    assert w.client.save_workspace(w.name, **ADA).number

    with pytest.raises(WaitTimeoutError), pytest.MonkeyPatch.context() as patch:
        final_save_fails(replace(w, monkeypatch=patch))
    assert "is full" in str(w.client.workspace(w.name, **ADA).save_error)


def test_a_slow_unmount_is_repeated(w: World) -> None:
    w.mount(w.workspace())
    w.agent.paused = True
    with hint("workspace() shows if a save fails"), pytest.MonkeyPatch.context() as patch:
        replace(w, monkeypatch=patch).expire_at("Unmounting")
        w.client.unmount(w.pod, "work")
    assert w.client.workspace(w.name, **ADA).save_error is None
    w.agent.paused = False
    assert w.client.unmount(w.pod, "work") == ["work"]


def test_the_files_of_a_fork_are_kept_before_it_is_deleted(w: World) -> None:
    saved(w)
    fork = w.client.fork(w.name, w.pod, **ADA).workspaces["work"]
    save_files(w.cluster, fork, fix="fixed")
    until(lambda: w.client.workspace(w.name, **ADA).forks)
    with hint("promote() any that you need first"):
        w.client.delete_workspace(w.name, **ADA)
    with hint("call promote() or snapshot_workspace() first"):
        w.client.delete_workspace(fork, retain=True, **ADA)
    w.client.promote(w.name, fork, **ADA)
    snapshot = w.client.snapshot_workspace(fork, **ADA)
    w.client.unmount(w.pod, "work")
    w.client.delete_workspace(fork, **ADA)
    assert w.client.read("fix", workspace=w.name, **ADA) == w.client.read("fix", snapshot=snapshot, **ADA) == b"fixed"
    until(lambda: not w.client.workspace(w.name, **ADA).forks)
    assert w.client.delete_workspace(w.name, **ADA)
