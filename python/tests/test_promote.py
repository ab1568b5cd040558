"""A promotion is refused if it would drop what the parent got after the fork."""

import re
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass, replace
from datetime import timedelta
from types import SimpleNamespace
from typing import Any, cast

import pytest
from agent import save_files
from cluster import Cluster, Json, adas, until

from node_mounts import Checkpoint, Client, MountError, ParentChangedError, Process, Rewound, Workspace
from node_mounts._export import Export
from node_mounts._sync_transport import run_blocking
from node_mounts.sandboxes import _rewind
from node_mounts.sandboxes._pause import Report

SERVER = Process(7, "server")


@dataclass
class Family:
    """An unmounted workspace with the file "main", and a fork of it that has added "fix"."""

    cluster: Cluster
    parent: str
    fork: str

    def edit_parent(self, **files: str) -> None:
        save_files(self.cluster, self.parent, main="main", **files)


@pytest.fixture
def family(served: Cluster, mounts: Client, pod: str) -> Family:
    name = "ws-" + secrets.token_hex(4)
    with mounts.mount(pod, Workspace("work", name, size="32Mi"), user="ada"):
        save_files(served, name, main="main")
    fork = mounts.fork(name, pod, user="ada").workspaces["work"]
    save_files(served, fork, fix="fixed")
    return Family(served, name, fork)


def test_a_changed_parent_is_replaced_only_by_force(either: Client, family: Family) -> None:
    family.edit_parent(notes="mine")
    with pytest.raises(MountError, match=r'(?s)ParentChanged.*"notes".*hint: .*force=True') as refused:
        either.promote(family.parent, family.fork, user="ada")
    assert isinstance(refused.value, ParentChangedError)
    assert refused.value.changed == ("notes",)
    assert either.read("notes", workspace=family.parent, user="ada") == b"mine"

    forced = either.promote(family.parent, family.fork, force=True, user="ada")
    assert (forced.changed, forced.ignored, forced.unlisted) == (("notes",), (), 0)
    assert either.promote(family.parent, family.fork, user="ada").changed == ()

    either.rewind(family.parent, forced.previous, user="ada")
    with pytest.raises(ParentChangedError):  # the earlier force=True does not stay in the spec
        either.promote(family.parent, family.fork, user="ada")


def test_an_ignored_key_is_replaced_only_on_request(either: Client, family: Family) -> None:
    family.edit_parent(**{".gitignore": ".*\n*.log\n", ".env": "KEY=new", "server.log": "started"})
    with pytest.raises(ParentChangedError, match=r'(?s)"\.env".*hint: .*overwrite_ignored=True') as refused:
        either.promote(family.parent, family.fork, user="ada")
    assert refused.value.changed == (".env", ".gitignore")
    promoted = either.promote(family.parent, family.fork, overwrite_ignored=True, user="ada")
    assert promoted.ignored == (".env", ".gitignore", "server.log")
    family.edit_parent(notes="mine")
    with pytest.raises(ParentChangedError, match="notes"):
        either.promote(family.parent, family.fork, overwrite_ignored=True, user="ada")


def test_only_a_named_fork_is_kept(mounts: Client, family: Family, pod: str) -> None:
    named, asked = (family.parent + suffix for suffix in ("-named", "-asked"))
    mounts.fork(family.parent, pod, name=named, target="named", user="ada")
    mounts.fork(family.parent, pod, name=asked, target="asked", temporary=True, user="ada")
    statuses = [mounts.workspace(name, user="ada") for name in (named, asked, family.fork)]
    assert [(w.temporary, w.idle_ttl) for w in statuses] == [(False, None), *[(True, timedelta(days=1))] * 2]
    with pytest.raises(MountError, match=r"WorkspaceConflict.*temporary is true"):
        mounts.fork(family.parent, pod, name=asked, target="asked", user="ada")

    mounts.unmount(pod, "work", "named", "asked", user="ada")
    for name in (asked, family.fork):
        mounts.delete_workspace(name, user="ada")
    mounts.delete_workspace(named, retain=True, user="ada")
    until(lambda: any(data.name == named for data in mounts.retained(user="ada")))
    with pytest.raises(MountError, match=rf"(?s)CheckpointPinned.*{named} \(retained\).*hint: .*snapshot_workspace"):
        mounts.delete_workspace(family.parent, user="ada")


def test_a_merge_patch_does_not_inherit_force(mounts: Client, family: Family) -> None:
    mounts.promote(family.parent, family.fork, force=True, user="ada")
    family.edit_parent(notes="mine")
    cluster = family.cluster
    path = cluster.path("workspaces", adas(family.parent))
    number = cluster.call("GET", path)["spec"]["rewind"]["request"] + 1
    cluster.call("PATCH", path, {"spec": {"rewind": {"request": number}}})
    until(lambda: cluster.call("GET", path)["status"]["rewind"]["request"] == number)
    assert cluster.call("GET", path)["status"]["rewind"]["reason"] == "ParentChanged"


def test_no_object_names_a_file(mounts: Client, family: Family) -> None:
    def shown() -> str:
        cluster = family.cluster
        paths = [cluster.path(plural) for plural in ("workspaces", "mountbindings", "mountexports")]
        paths += [f"/api/v1/namespaces/{cluster.namespace}/{plural}" for plural in ("events", "pods")]
        return str([cluster.call("GET", path) for path in paths])

    family.edit_parent(**{"resignation.txt": "mine", ".git": "ignored"})
    with pytest.raises(ParentChangedError, match="resignation"):
        mounts.promote(family.parent, family.fork, user="ada")
    after_refusal = shown()
    assert ".git" in mounts.promote(family.parent, family.fork, force=True, user="ada").ignored
    assert "ParentChanged" in after_refusal
    assert re.findall("resignation", after_refusal + shown()) == []


@pytest.mark.parametrize("fault", ["refused", "overtaken"])
def test_counts_arrive_without_the_names(
    either: Client, family: Family, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    reads = []
    read = Export.promotion

    async def faulty(export: Export) -> Json:
        reads.append(export)
        if fault == "refused":
            return await read(replace(export, user="bob"))
        names = await read(export)
        return names | {"request": names["request"] + 1}

    monkeypatch.setattr(Export, "promotion", faulty)
    family.edit_parent(notes="mine", todo="mine")
    with pytest.raises(ParentChangedError, match="since the fork: 2 paths") as refused:
        either.promote(family.parent, family.fork, user="ada")
    forced = either.promote(family.parent, family.fork, force=True, user="ada")
    assert (refused.value.changed, forced.changed, forced.unlisted) == ((), (), 2)
    assert either.promote(family.parent, family.fork, user="ada").unlisted == 0
    assert len(reads) == 2


def test_many_hostile_names_are_quoted_and_counted(mounts: Client, family: Family) -> None:
    family.edit_parent(**{200 * "\x01" + f"\x1b[2J\n{i:03}": "" for i in range(100)})
    with pytest.raises(ParentChangedError, match=r"and \d+ more") as refused:
        mounts.promote(family.parent, family.fork, user="ada")
    forced = mounts.promote(family.parent, family.fork, force=True, user="ada")
    assert len(forced.changed) + forced.unlisted == 100
    assert forced.changed[0].endswith(r'\x1b[2J\n000"')
    assert all(text.isprintable() for text in (refused.value.message, *forced.changed))


class FakeSandbox:
    """A sandbox in which a server uses the parent, and writes a file when it is ended."""

    user = "ada"
    awake = in_use = nullcontext

    def __init__(self, family: Family, mounts: Client, monkeypatch: pytest.MonkeyPatch) -> None:
        self.running = [SERVER]
        self._family = family
        self._mounts = mounts
        self._session = self
        self.workspaces = {"work": family.fork}
        monkeypatch.setattr(_rewind, "pause", self._pause)

    def promote(self, force: bool) -> Rewound:
        rewind = _rewind.Rewind(cast(Any, SimpleNamespace(session=self)), self._mounts._call, True, 60)
        return run_blocking(rewind.to_fork(self, None, force, False))

    @asynccontextmanager
    async def _pause(self, *_: object) -> AsyncIterator[Report]:
        stopped, self.running = self.running, []
        self._family.edit_parent(state="last")
        yield stopped, []

    async def load(self, timeout: float) -> None:
        pass

    def target_of(self, *_: object) -> str:
        return "work"

    def workspace_at(self, target: str) -> str:
        return self._family.parent

    async def save(self, *_: object) -> dict[str, Checkpoint]:
        return {"work": self._mounts.save_workspace(self._family.fork, user="ada")}


def test_a_refusal_ends_no_process(mounts: Client, family: Family, monkeypatch: pytest.MonkeyPatch) -> None:
    sandbox = FakeSandbox(family, mounts, monkeypatch)
    family.edit_parent(notes="mine")
    with pytest.raises(ParentChangedError, match="notes"):
        sandbox.promote(force=False)
    assert sandbox.running == [SERVER]
    assert sandbox.promote(force=True).stopped == (SERVER,)


def test_what_a_process_writes_at_its_end_refuses_nothing(
    mounts: Client, family: Family, monkeypatch: pytest.MonkeyPatch
) -> None:
    promoted = FakeSandbox(family, mounts, monkeypatch).promote(force=False)
    assert (promoted.stopped, promoted.changed) == ((SERVER,), ("state",))
    assert mounts.read("state", workspace=family.parent, checkpoint=promoted.previous, user="ada") == b"last"
    assert len([c for c in mounts.checkpoints(family.parent, user="ada") if c.promoted_from]) == 1
