"""What can go wrong with forks and temporary workspaces. test_features.py has their main uses."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
from lab import KEYS, NAMESPACE, OPTIONS, POOL, claims, expire, get, kubectl, output, until
from node_mounts import (
    CheckpointPinnedError,
    Client,
    Empty,
    NodeMountsError,
    ParentChangedError,
    WorkspaceRequiredError,
    PolicyDeniedError,
    Secret,
    Workspace,
    WorkspaceWarning,
)
from node_mounts.sandboxes import AsyncSandboxClient, SandboxClient

SCRATCH = Workspace("scratch", size="16Mi", temporary=True)


@pytest.fixture
def mounts():
    with Client(policy="coding-agent", namespace=NAMESPACE) as client:
        yield client


def test_a_fork_has_all_that_a_workspace_has(sandboxes, mounts, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    output(sandbox, "touch one")
    first = sandbox.checkpoint()
    output(sandbox, "touch two")
    fork = sandbox.fork(first.number)
    untouched = fork.checkpoint()
    output(fork, "rm one")
    fork.rewind(untouched)
    output(fork, "echo unsaved >three")
    kubectl("delete", "pod", fork.get_pod_name())
    assert output(fork, "echo *", timeout=180) == "one three"
    name = fork.workspaces["app"]
    assert mounts.read("three", workspace=name, user=ada.name) == b"unsaved\n"
    with pytest.raises(CheckpointPinnedError, match=name):
        mounts.delete_workspace(ada.app.name, user=ada.name)

    with SandboxClient(**OPTIONS) as other_process:
        second = other_process.get_sandbox(fork.claim_name).fork()
        SandboxClient(**OPTIONS).delete_sandbox(fork.claim_name)
        assert name not in ada.workspaces()
        assert output(second, "touch four; echo * $API_KEY") == f"four one three {ada.key}"
        assert [change.path for change in second.diff()] == ["four"]
        assert [change.path for change in second.diff(since=first)] == ["four", "three"]
        assert output(sandbox, "echo *") == "one two"
        with pytest.raises(ParentChangedError, match='"two"'):
            sandbox.promote(second)
        assert sandbox.promote(second, force=True).changed == ("two",)
    assert output(sandbox, "echo *") == "four one three"
    assert ada.workspaces() == {ada.app.name}


def test_a_plain_copy_must_become_a_temporary_workspace(sandboxes, mounts, ada):
    plain = sandboxes.create_sandbox(POOL, user=ada.name, mounts=[Empty("scratch", size="16Mi")])
    for call in (plain.fork, plain.diff, plain.checkpoint, lambda: mounts.snapshot(plain, "scratch", user=ada.name)):
        with pytest.raises(WorkspaceRequiredError, match="temporary=True"):
            call()
    plain.terminate()

    parent, unrelated = (sandboxes.create_sandbox(POOL, user=ada.name, mounts=[SCRATCH]) for _ in range(2))
    output(parent, "touch work")
    fork = parent.fork()
    with pytest.raises(NodeMountsError, match="fork"):
        unrelated.promote(fork)
    assert output(unrelated, "ls") == ""
    unrelated.terminate()
    parent.terminate()
    assert ada.workspaces() == {fork.workspaces["scratch"]}
    later = fork.fork()
    assert output(later, "ls") == "work"
    later.terminate()
    fork.terminate()
    assert ada.workspaces() == set()
    until(lambda: not mounts.retained(user=ada.name))


def test_a_fork_that_fails_or_is_canceled_leaves_nothing(sandboxes, mounts, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)

    async def cancel_a_fork():
        def cancel(progress):
            if progress.workspace != ada.app.name and not call.cancelling():
                call.cancel()

        others = AsyncSandboxClient(**OPTIONS, progress=cancel, cleanup=False)
        call = asyncio.create_task((await others.get_sandbox(sandbox.claim_name)).fork(count=2))
        with pytest.raises(asyncio.CancelledError):
            await call
        await others.close()

    asyncio.run(cancel_a_fork())
    until(lambda: (len(claims()), ada.workspaces()) == (1, {ada.app.name}))
    kubectl("delete", "secret", f"{ada.name}-keys")
    with pytest.raises(NodeMountsError, match="SecretRefused"):
        sandbox.fork(count=2)
    until(lambda: (len(claims()), len(sandboxes.list_active_sandboxes()), ada.workspaces()) == (1, 1, {ada.app.name}))
    until(lambda: not mounts.workspace(ada.app.name, user=ada.name).forks)


def test_a_temporary_workspace_ends_only_with_its_last_sandbox(sandboxes, mounts, ada):
    app = replace(ada.app, temporary=True)
    expired = sandboxes.create_sandbox(POOL, user=ada.name, mounts=[app])
    output(expired, "touch work")
    expire(expired)
    with pytest.raises(PolicyDeniedError):
        sandboxes.create_sandbox(POOL, user=ada.name, mounts=[app, Secret("other", "not-allowed")])
    holder = sandboxes.create_sandbox(POOL, user=ada.name, mounts=[app])
    expired.terminate()
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(sandboxes.create_sandbox, POOL, user=ada.name, mounts=[KEYS, app], claim_name=ada.name)
        until(lambda: any("WorkspaceInUse" in str(o) and "keys" in str(o) for o in get("mountbindings")["items"]))
        holder.terminate()
    last = waiting.result()
    assert output(last, "ls") == "work"
    assert "deletionTimestamp" not in get("workspace", ada.object_name(app.name))["metadata"]

    expire(last)
    later = sandboxes.create_sandbox(POOL, user=ada.name, mounts=[app])
    output(later, "touch more")
    expire(later)
    until(lambda: not claims() and not mounts.workspace(app.name, user=ada.name).pod)
    last.terminate()
    resumed = sandboxes.create_sandbox(POOL, user=ada.name, mounts=[app])
    assert output(resumed, "echo *") == "more work"
    resumed.terminate()
    assert ada.workspaces() == set()


def test_a_drop_for_space_is_reported_and_spares_a_pinned_checkpoint(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, user=ada.name, mounts=[replace(SCRATCH, history_budget="1Mi")])
    output(sandbox, "echo source >file")
    sandbox.pin(pinned := sandbox.checkpoint())
    with pytest.warns(WorkspaceWarning, match="(?s)CheckpointsDropped.*history_budget="):
        for _ in range(8):
            output(sandbox, "rm file; head -c 8000000 /dev/urandom >file")
            sandbox.checkpoint()
    sandbox.rewind(pinned)
    assert output(sandbox, "cat file") == "source"
