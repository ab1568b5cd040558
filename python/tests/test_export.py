import asyncio
import errno
import io
import os
import tarfile
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import pytest
from agent import Agent, save_files
from cluster import NAMESPACE, Cluster
from kubernetes import config
from kubernetes_asyncio import config as async_config

from node_mounts import (
    ApiError,
    Change,
    Client,
    InvalidArgumentError,
    MountError,
    PolicyDeniedError,
    Snapshot,
    Workspace,
    _export,
)
from node_mounts._errors import api_error
from node_mounts._operations import Operations
from node_mounts._sync_transport import SyncTransport, run_blocking
from node_mounts.aio import AsyncClient

LARGE = bytes(range(256)) * 4096  # several frames
FILES = {b".git": b"gitdir: elsewhere", b"a b&c": b"text", b"large": LARGE, b"\xff": b"x"}


@pytest.fixture
def snapshot(mounts: Client, agent: Agent, served: Cluster) -> Snapshot:
    name = mounts.mount(agent.pod, Workspace("work", temporary=True), user="ada").workspaces["work"]
    save_files(served, name, **{os.fsdecode(path): data for path, data in FILES.items()})
    return mounts.snapshot(agent.pod, "work", user="ada")


def test_changes_are_listed_and_exported(either: Client, snapshot: Snapshot, served: Cluster, tmp_path: Path) -> None:
    names = [".git", "a b&c", "large", "\udcff"]
    assert either.diff(snapshot=snapshot, ignored=True, user="ada") == [Change("A", name) for name in names]
    assert [entry.name for entry in either.listdir(snapshot=snapshot, user="ada")] == names
    assert either.read("\udcff", snapshot=snapshot, user="ada") == b"x"

    assert "omissions" in str(either.export(tmp_path / "out", snapshot=snapshot.name, user="ada"))
    with tarfile.open(tmp_path / "out") as tar:
        assert tar.getnames() == [*names[1:], ".node-mounts-changes.jsonl"]
    assert either.export(tmp_path / "out", snapshot=snapshot, git=True, user="ada") is None
    with tarfile.open(tmp_path / "out") as tar:
        assert tar.getnames() == names
    for path in ("a b&c", "large"):
        either.export(stream := io.BytesIO(), snapshot=snapshot, path=path, user="ada")
        assert stream.getvalue() == FILES[path.encode()]

    with pytest.raises(PolicyDeniedError):
        either.export(tmp_path / "denied", snapshot=snapshot, user="bob")
    with pytest.raises(MountError, match=r"(?s)FileNotFound.*listdir\(\)"):
        either.export(tmp_path / "missing", snapshot=snapshot, path="missing", user="ada")
    with pytest.raises(MountError, match="WorkspaceNotFound"):
        either.diff(workspace="missing", user="ada")
    with pytest.raises(InvalidArgumentError, match="snapshot= or workspace="):
        either.diff()

    class Full:
        def write(self, _: bytes) -> None:
            raise OSError(errno.ENOSPC, "full")

    with pytest.raises(OSError, match="full"):
        either.export(Full(), snapshot=snapshot, user="ada")
    assert [path.name for path in tmp_path.iterdir()] == ["out"]
    assert served.objects("mountexports") == []


def test_the_asyncio_client_awaits_its_writes(snapshot: Snapshot, served: Cluster) -> None:
    received = []

    class Response:
        async def write(self, data: bytes) -> None:
            received.append(data)

    async def run() -> None:
        async with await async_config.new_client_from_config(served.kubeconfig_of("service")) as api_client:
            client = AsyncClient(policy="assistants", api_client=api_client)
            await client.export(Response(), snapshot=snapshot, path="large", user="ada")

    asyncio.run(run())
    assert len(received) > 1
    assert b"".join(received) == LARGE


def test_a_refused_request_is_repeated_and_a_truncated_response_leaves_no_file(
    snapshot: Snapshot, served: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Truncates(SyncTransport):
        end = 0
        refused = False

        async def proxy(self, headers: dict[str, str], *args: Any, **options: Any) -> AsyncGenerator[bytes, None]:
            self.refused = not self.refused
            if self.refused:
                raise api_error("Unavailable", "too many exports are running")
            yield b"".join([chunk async for chunk in super().proxy(headers, *args, **options)])[: self.end]

    monkeypatch.setattr(_export, "FIRST_BUSY_INTERVAL", 0)
    transport = Truncates(config.new_client_from_config(served.kubeconfig_of("service")))
    for end in (0, 6, -6, -2, -1):
        transport.end = end
        export = Operations(transport, "assistants", NAMESPACE, print, 60).export(snapshot, None, "ada")
        with pytest.raises(ApiError, match="incomplete"):
            run_blocking(export.write(tmp_path / "out", "a b&c", False))
        assert list(tmp_path.iterdir()) == []
