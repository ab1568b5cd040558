"""No ordinary call of either client acts on another file, ends another caller's work, or hides that work is missing."""

import asyncio
import functools
import subprocess
import sys
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import node_mounts
import pytest
from k8s_agent_sandbox import SandboxRequestError
from lab import KEYS, NAMESPACE, OPTIONS, POOL, claims
from node_mounts import HeldError, InvalidArgumentError, NodeMountsError, Workspace, WorkspaceWarning
from node_mounts.sandboxes import AsyncSandboxClient, SandboxClient
from node_mounts.sandboxes._sdk import result_of as do
from node_mounts.sandboxes._session import Session

IDLE = 3600
TURN = "sleep 1000 >/dev/null 2>&1 & echo $!"


def both_clients(test):
    """Runs a coroutine with the class of each client. `await do(call)` suits both."""

    @pytest.mark.parametrize("Client", [SandboxClient, AsyncSandboxClient], ids=["blocking", "asyncio"])
    @functools.wraps(test)
    def run(**fixtures):
        asyncio.run(test(**fixtures))

    return run


@asynccontextmanager
async def opened(Client, **options):
    if Client is SandboxClient:
        with Client(**OPTIONS, **options) as client:
            yield client
    else:
        async with Client(**OPTIONS, **options) as client:
            yield client


async def run(sandbox, command):
    result = await do(sandbox.commands.run(command, timeout=600))  # gVisor can take minutes to fill a workspace
    assert result.exit_code == 0, result
    return result.stdout.strip()


@both_clients
async def test_a_path_means_what_it_means_to_a_command(Client, ada):
    async with opened(Client) as client:
        sandbox = await do(client.create_sandbox(POOL, **ada.call))
        files = sandbox.files
        await run(sandbox, """mkdir -p tmp/cache lib/sub; touch tmp/cache/kept; echo '{"entries": []}' >list.json
            ln -s /tmp/npmrc outside; ln -s lib/new dangling; ln -s lib/sub deep; ln -s loop loop""")
        before = await run(sandbox, "find . | sort")

        async def watch(path):
            events = sandbox.watcher.watch(path)
            return await anext(events) if Client is AsyncSandboxClient else next(events)

        refusals = [
            ("outside the workdir", files.delete, "/tmp/cache", True),
            ("outside the workdir", files.write, "/home/agent/.npmrc", "token"),
            ("outside the workdir", files.write, "/home/application", "token"),
            ("outside the workdir", files.write, "outside", "token"),
            ("outside the workdir", files.read, "/tmp/cache/kept"),
            ("outside the workdir", files.read, "/home/keys/API_KEY"),
            ("outside the workdir", files.exists, "/tmp/cache"),
            ("outside the workdir", files.list, "/"),
            ("outside the workdir", files.mkdir, "/opt"),
            ("outside the workdir", files.copy, "list.json", "/tmp/copy"),
            ("outside the workdir", files.move, "/lib", "moved"),
            ("outside the workdir", watch, "/tmp"),
            ("only a shell expands", files.write, "~/.npmrc", "token"),
            ("only a shell expands", files.write, "$HOME/.npmrc", "token"),
            ("is not a file", files.read, "lib"),
            ("is not a directory", files.list, "list.json"),
            ("names a directory", files.move, "list.json", "docs/"),
            ("names a directory", files.write, "docs/", ""),
            ("the workdir itself", files.delete, "/home/app/", True),
            ("levels of symlinks", files.write, "loop", ""),
        ]
        for reason, call, *arguments in refusals:
            with pytest.raises(InvalidArgumentError, match=reason):
                await do(call(*arguments))
        assert await run(sandbox, "find . | sort") == before

        await do(files.write("dangling", "through"))
        await do(files.copy("/home/app/lib/new", "deep/../copy"))
        await do(files.write("/home/app/$id ~%3A?#.tsx", "odd"))
        await do(files.delete("outside"))
        assert await run(sandbox, "test -L dangling -a ! -L outside; cat lib/new lib/copy ./*.tsx") == "throughthroughodd"
        assert await do(files.read("$id ~%3A?#.tsx")) == b"odd"
        for path in ("lib", "/home/app/lib/", "./lib"):
            assert sorted(entry.name for entry in await do(files.list(path))) == ["copy", "new", "sub"]
        assert "lib" in [entry.name for entry in await do(files.list("."))]
        await run(sandbox, "ln -s ../keys/API_KEY key")
        with pytest.raises(SandboxRequestError):  # nor if the symlink appears after the client's check
            await do(sandbox._runtime.connector.send_request("GET", "v1/files/key"))


@both_clients
async def test_a_client_ends_only_what_it_has_created(Client, sandboxes, ada):
    owner = sandboxes.create_sandbox(POOL, **ada.call)
    unnamed = sandboxes.create_sandbox(POOL, user=ada.name)
    async with opened(Client, user=ada.name) as client:
        await do(client.create_sandbox(POOL, **ada.call))
        await do(client.delete_all())
        own = await do(client.create_sandbox(POOL, mounts=[Workspace("own", "own", size="16Mi")]))
    async with opened(Client) as client:
        for sandbox in (owner, unnamed):
            await do(client.get_sandbox(sandbox.claim_name, user=ada.name))
    assert own.claim_name is None
    assert sorted(sandboxes.list_all_sandboxes()) == sorted([owner.claim_name, unnamed.claim_name])


@both_clients
async def test_no_client_ends_a_sandbox_with_an_idle_timeout(Client, ada):
    service = SandboxClient(**OPTIONS, **ada.call, idle_timeout=IDLE)
    async with opened(Client, **ada.call) as client:
        await do(client.create_sandbox(POOL))
        sandbox = service.create_sandbox(POOL)
    assert not sandbox.is_suspended()

    sandbox.suspend()
    sandbox.resume()
    [before] = claims()
    async with opened(Client, **ada.call) as client:
        await do(client.create_sandbox(POOL))
    [after] = claims()
    assert (after["metadata"]["uid"], after["spec"]) == (before["metadata"]["uid"], before["spec"])
    sandbox.terminate()


@both_clients
async def test_a_creator_does_not_end_the_claim_of_anothers_wake(Client, sandboxes, ada):
    async with opened(Client, **ada.call) as client:
        await do((await do(client.create_sandbox(POOL))).suspend())
        later = sandboxes.create_sandbox(POOL, **ada.call)
    assert not later.is_suspended()


@both_clients
async def test_leaving_a_block_purges_only_the_forks_that_the_client_has_made(Client, sandboxes, ada):
    fork = sandboxes.create_sandbox(POOL, **ada.call).fork()
    fork.suspend()
    async with opened(Client, user=ada.name) as client:
        viewer = await do(client.create_sandbox(POOL, mounts=[KEYS, Workspace("app", fork.workspaces["app"])]))
        await do((await do(viewer.fork())).suspend())
    assert ada.workspaces() == {"app", fork.workspaces["app"]}


@both_clients
async def test_a_mount_is_omitted_only_while_no_command_runs(Client, sandboxes, ada):
    owner = sandboxes.create_sandbox(POOL, user=ada.name, mounts=[Workspace("data", "data", size="16Mi"), ada.app])
    turn = await run(owner, TURN)
    async with opened(Client, user=ada.name) as client:
        with pytest.raises(NodeMountsError, match="ReplacementRequired: data"):
            await do(client.create_sandbox(POOL, mounts=[ada.app]))
        await run(owner, f"touch ../data/work; kill {turn}; while test -e /proc/{turn}; do sleep 0.1; done")
        assert await run(await do(client.create_sandbox(POOL, mounts=[ada.app])), "ls /home") == "app"


@both_clients
async def test_deleting_a_sandbox_ends_the_pod_that_has_replaced_its_own(Client, sandboxes, ada):
    async with opened(Client, user=ada.name) as client:
        name = (await do(client.create_sandbox(POOL, mounts=[KEYS, ada.app]))).claim_name
        sandboxes.create_sandbox(POOL, user=ada.name, mounts=[ada.app], replace=True)
        assert await do(client.delete_sandbox(name))
        assert claims() == []


def test_the_exit_of_a_process_ends_no_shared_sandbox(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    program = f"""import asyncio; from lab import *; from node_mounts.sandboxes import *
options = OPTIONS | {ada.call!r} | dict(cleanup=True)
SandboxClient(**options).create_sandbox(POOL)
async def main():
    await AsyncSandboxClient(**options).create_sandbox(POOL)
asyncio.run(main())"""
    subprocess.run([sys.executable, "-c", program], check=True)
    assert not sandbox.is_suspended()


@both_clients
async def test_a_call_that_needs_another_pod_must_ask_for_it(Client, ada):
    data = Workspace("data", "data", size="16Mi")
    async with opened(Client, user=ada.name, idle_timeout=IDLE) as client:
        old = await do(client.create_sandbox(POOL, mounts=[KEYS, data, ada.app]))
        turn = await run(old, f"cd ../data; {TURN}")
        refused = {
            "keys": [data, ada.app],
            "moved": [KEYS, data, Workspace("moved", "app")],
            "data: the call changes": [KEYS, Workspace("data", "other", size="16Mi"), ada.app],
            "data: the call omits": [KEYS, ada.app],
        }
        for cause, mounts in refused.items():
            with pytest.raises(NodeMountsError, match=f"(?s)ReplacementRequired: {cause}.*replace=True"):
                await do(client.create_sandbox(POOL, mounts=mounts))
            assert await run(old, f"touch /proc/{turn}/cwd/work; echo $API_KEY") == ada.key

        new = await do(client.create_sandbox(POOL, mounts=[data, ada.app], replace=True))
        assert await run(new, "echo ../data/* $API_KEY") == "../data/work"
        await do(new.suspend())
        for call in (functools.partial(old.commands.run, "true"), old.resume, old.fork):
            with pytest.raises(NodeMountsError, match="SecretWithdrawn: keys"):
                await do(call())
        assert claims() == []
        await do(old.unmount("keys"))  # as the hint says
        assert await run(old, "echo $API_KEY") == ""
        await do(old.terminate())


@both_clients
async def test_a_secret_stays_withdrawn_until_a_call_mounts_it(Client, ada):
    async def is_refused(sandbox):
        with pytest.raises(NodeMountsError, match="SecretWithdrawn"):
            await do(sandbox.resume())

    async with opened(Client, user=ada.name, idle_timeout=IDLE) as client:
        old = await do(client.create_sandbox(POOL, mounts=[KEYS, ada.app]))
        await do(old.suspend())
        new = await do(client.create_sandbox(POOL, mounts=[ada.app]))  # no Pod needs to be replaced
        await is_refused(old)
        await do(new.mount(KEYS))
        await do(new.suspend())
        assert await run(old, "echo $API_KEY") == ada.key
        with suppress(HeldError):  # by gVisor's cache
            await do(new.unmount("keys"))
        await do(new.suspend())
        await is_refused(old)

        new = await do(client.create_sandbox(POOL, mounts=[KEYS, ada.app]))
        with pytest.warns(UserWarning, match="nothing was unmounted"):
            await do(new.unmount("key"))
        with suppress(HeldError):
            node_mounts.Client(policy="coding-agent", namespace=NAMESPACE).unmount(new, "keys", user=ada.name)
        await do(new.suspend())
        await is_refused(old)


@both_clients
async def test_a_timeout_keeps_the_output(Client, ada):
    command = "cat numbers; printf partial >&2; sleep 1000 & sleep 1000"
    async with opened(Client) as client:
        sandbox = await do(client.create_sandbox(POOL, **ada.call))
        await run(sandbox, "seq 1000000 >numbers")  # under gVisor, this alone can outlast the timeout
        result = await do(sandbox.commands.run(command, command_timeout=8))
        assert (result.timed_out, result.exit_code) == (True, 124)
        assert result.stdout.startswith("1\n2\n") and result.stdout.endswith("\n1000000\n")
        assert result.stderr == "partial\nCommand timed out after 8 seconds"
        with pytest.raises(NodeMountsError, match="CommandTimeout") as failure:
            await do(sandbox.commands.run("echo $API_KEY; echo half >&2; sleep 1000", timeout=2))
        assert (failure.value.stdout, failure.value.stderr) == (f"{ada.key}\n", "half\n")
        assert ada.key not in str(failure.value)
        assert "sleep" not in await run(sandbox, "ps -o comm; env | grep MONITOR; :")


@both_clients
async def test_a_workspace_that_was_full_during_a_command_is_reported(Client, ada):
    async with opened(Client) as client:
        sandbox = await do(client.create_sandbox(POOL, **ada.call))
        # Like npm, it deletes what it has written, and reports something else.
        install = "mkdir modules; i=0; while head -c 100000 /dev/zero >modules/$i; do i=$((i+1)); done 2>/dev/null"
        with pytest.warns(WorkspaceWarning, match="(?s)NoSpace: app: .*full.*size="):
            result = await do(sandbox.commands.run(f"{install}; sleep 0.3; rm -r modules; echo ENOENT >&2; exit 1"))
        assert (result.exit_code, result.stderr) == (1, "ENOENT\n")
        with pytest.warns(WorkspaceWarning, match="NoSpace"):
            await run(sandbox, "mkdir files; i=0; while true >files/$i; do i=$((i+1)); done; sleep 0.3; rm -r files")
        await run(sandbox, "head -c 20000000 /dev/zero >fits")  # any warning fails the test
        await do(sandbox.suspend())  # as the hint says
        larger = await do(client.create_sandbox(POOL, user=ada.name, mounts=[KEYS, replace(ada.app, size="128Mi")]))
        await run(larger, "head -c 60000000 /dev/zero >more; test -s fits")


@both_clients
async def test_deleting_no_sandbox_is_reported(Client, sandboxes, ada):
    name = sandboxes.create_sandbox(POOL, user=ada.name).claim_name
    async with opened(Client) as client:
        assert await do(client.delete_sandbox(name)) is True
        with pytest.warns(UserWarning, match=f"nothing was deleted.*{NAMESPACE}/{name}"):
            assert await do(client.delete_sandbox(name)) is False


@both_clients
async def test_a_fork_that_wakes_during_its_termination_ends(Client, ada, monkeypatch):
    async with opened(Client, **ada.call, idle_timeout=IDLE) as client:
        parent = await do(client.create_sandbox(POOL))
        fork = await do(parent.fork())
        twin = SandboxClient(**OPTIONS).get_sandbox(fork.claim_name)
        until_ended = Session.until_ended

        async def wake_meanwhile(*arguments):
            monkeypatch.undo()
            with pytest.raises(NodeMountsError, match="NotFound"):
                twin.resume()
            await until_ended(*arguments)

        monkeypatch.setattr(Session, "until_ended", wake_meanwhile)
        await do(fork.terminate())
        assert [claim["metadata"]["name"] for claim in claims()] == [parent.claim_name]
        assert ada.workspaces() == {"app"}
        with pytest.raises(NodeMountsError, match="WorkspaceNotFound"):
            twin.resume()
        await do(parent.terminate())


@both_clients
async def test_a_promotion_names_the_workspaces_that_it_leaves_behind(Client, ada):
    mounts = [Workspace(name, name, size="16Mi") for name in ("changed", "untouched", "app")]
    async with opened(Client, user=ada.name) as client:
        parent = await do(client.create_sandbox(POOL, mounts=mounts))
        fork = await do(parent.fork())
        await run(fork, "touch work ../changed/work")
        with pytest.warns(WorkspaceWarning, match="(?s)NotPromoted: changed.*target="):
            await do(parent.promote(fork))
        await do(parent.promote(fork, target="changed"))
        await do(parent.promote(fork))  # any warning fails the test
        assert await run(parent, "echo ../*/work") == "../app/work ../changed/work"
