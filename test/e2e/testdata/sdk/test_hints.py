"""Follows the hints of a sandbox that name a call."""

import errno
import io
import json
import subprocess
import warnings
from contextlib import contextmanager
from dataclasses import replace

import pytest
from k8s_agent_sandbox import SandboxRequestError
from k8s_agent_sandbox.exceptions import SandboxNotFoundError
from lab import KEYS, NAMESPACE, OPTIONS, POOL, claims, edit_sandbox, expire, kubectl, output, until
from node_mounts import Claim, Client, Empty, NodeMountsError, Workspace
from node_mounts._errors import mount_error
from node_mounts._operations import Operations
from node_mounts.sandboxes import AsyncSandboxClient, SandboxClient
from node_mounts.sandboxes._sdk import result_of as do
from test_defaults import both_clients, opened, run


@contextmanager
def hint(part):
    """Expects an error or a warning with this text."""
    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("always")
        try:
            yield
            text = "\n".join(str(warning.message) for warning in shown)
        except (NodeMountsError, SandboxNotFoundError) as error:
            text = "\n".join([str(error), *getattr(error, "__notes__", ())])
    assert part in text


@pytest.fixture
def mounts():
    return Client(policy="coding-agent", namespace=NAMESPACE)


@both_clients
async def test_files_and_commands_raise_pythons_own_errors(Client, ada):
    async with opened(Client) as client:
        sandbox = await do(client.create_sandbox(POOL, **ada.call))
        files = sandbox.files
        await run(sandbox, "mkdir lib; echo text | tee lib/a file locked; chmod 0 locked")

        async def watch(path):
            events = sandbox.watcher.watch(path)
            return await anext(events) if Client is AsyncSandboxClient else next(events)

        for kind, number, name, call in [
            (FileNotFoundError, errno.ENOENT, "absent", files.read),
            (FileNotFoundError, errno.ENOENT, "absent", lambda path: files.read_to(path, io.BytesIO())),
            (FileNotFoundError, errno.ENOENT, "absent", files.list),
            (FileNotFoundError, errno.ENOENT, "absent", files.delete),
            (FileNotFoundError, errno.ENOENT, "absent", lambda path: files.move(path, "new")),
            (FileNotFoundError, errno.ENOENT, "absent", watch),
            (FileNotFoundError, errno.ENOENT, "absent/new", files.mkdir),
            (FileExistsError, errno.EEXIST, "file", files.mkdir),
            (FileExistsError, errno.EEXIST, "file", lambda path: files.write(path, "", create_only=True)),
            (FileExistsError, errno.EEXIST, "file", lambda path: files.copy("lib/a", path)),
            (IsADirectoryError, errno.EISDIR, "lib", files.read),
            (IsADirectoryError, errno.EISDIR, "lib", lambda path: files.write(path, "")),
            (NotADirectoryError, errno.ENOTDIR, "file", files.list),
            (NotADirectoryError, errno.ENOTDIR, "file", watch),
            (PermissionError, errno.EACCES, "locked", files.read),
            (OSError, errno.ENOTEMPTY, "lib", files.delete),
            (OSError, errno.ENAMETOOLONG, "é" * 128, lambda path: files.write(path, "")),
            (OSError, errno.ENAMETOOLONG, "a/" * 100_000 + "a", files.exists),
        ]:
            with pytest.raises(kind) as caught:
                await do(call(name))
            assert (caught.value.errno, caught.value.filename) == (number, name)
            assert isinstance(caught.value, NodeMountsError) and isinstance(caught.value, SandboxRequestError)
        await do(files.write("a" * 255, ""))

        with hint("Pass a path that files.list() shows"):
            await do(files.read("lib/typo"))
        with hint("Call files.read() for a file"):
            await do(files.read("lib"))
        assert [await do(files.read(f"lib/{entry.name}")) for entry in await do(files.list("lib"))] == [b"text\n"]
        with hint("or call files.mkdir()"):
            await do(files.write("docs/", ""))
        await do(files.mkdir("docs/"))

        slow = "until test -e go; do sleep 0.1; done; test -d docs"
        with hint("use commands.start()"):
            try:
                await do(sandbox.commands.run(slow, timeout=1))
            except Exception as error:
                assert isinstance(error, TimeoutError)
                raise
        events = (await do(sandbox.commands.start(slow))).events()
        await do(files.write("go", ""))
        events = [event async for event in events] if Client is AsyncSandboxClient else list(events)
        assert events[-1].exit_code == 0


@both_clients
async def test_a_fork_grows_and_keeps_its_files(Client, ada, monkeypatch):
    async def not_grown(*_):  # whether a node can grow a mounted filesystem depends on its capabilities
        raise mount_error("NotGrown", "it is mounted with 64Mi instead of 96Mi", "app")

    async with opened(Client) as client:
        fork = await do((await do(client.create_sandbox(POOL, **ada.call))).fork())
        await run(fork, "echo work >kept")
        larger = Workspace("app", fork.workspaces["app"], size="96Mi", temporary=True)
        with hint("call the sandbox's suspend(), and repeat"), monkeypatch.context() as patch:
            patch.setattr(Operations, "until_mounted", not_grown)
            await do(fork.mount(larger))
        with hint("Call suspend(), which unmounts everything"):
            await do(fork.unmount("app"))
        await do(fork.suspend())
        await do(fork.mount(larger))
        await run(fork, "test -s kept && test $(df -k . | awk 'END {print $(NF-4)}') -gt 70000")


def test_a_full_workspace_grows(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    with hint("call suspend(), and create_sandbox() with a larger size="):
        sandbox.commands.run("cat /dev/zero >large")
    sandbox.suspend()
    sandbox = sandboxes.create_sandbox(POOL, user=ada.name, mounts=[KEYS, replace(ada.app, size="128Mi")])
    output(sandbox, "test -s large && head -c 8000000 /dev/zero >more")


def test_an_unusable_sandbox_is_suspended_or_rewound_from_outside(sandboxes, mounts, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    output(sandbox, "echo work >kept")
    good = sandbox.checkpoint()
    kubectl("exec", sandbox.get_pod_name(), "-c", "sandbox", "--", "chmod", "600", "/home/app")
    with hint("Otherwise call suspend()"):
        sandbox.commands.run("true")
    sandbox.suspend()
    assert output(sandbox, "cat kept") == "work"

    key = subprocess.check_output(["openssl", "genrsa", "2048"], text=True)
    with hint("Client.rewind() and Client.promote() need no working sandbox"):
        SandboxClient(**OPTIONS, token_key=key).get_sandbox(sandbox.claim_name).rewind(good, timeout=5)
    assert mounts.rewind("app", good, user=ada.name).checkpoint.digest == good.digest


def test_a_sandbox_that_sleeps_or_has_ended_continues(sandboxes, mounts, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    name = sandbox.claim_name
    output(sandbox, "echo work >kept")
    expire(sandbox)
    until(lambda: not claims())
    with hint("Call create_sandbox() again, which continues its workspaces"):
        sandbox.checkpoint()
    with hint("has ended"):
        sandboxes.get_sandbox(name)
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    sandbox.suspend()
    with hint("Call its resume()"):
        mounts.status(Claim(name, NAMESPACE), user=ada.name)
    sandbox.resume()
    assert mounts.status(Claim(name, NAMESPACE), user=ada.name).pod

    sandbox.suspend()
    mounts.delete_workspace("app", retain=True, user=ada.name)  # as if a restore had brought back only the files
    with hint("which continues any files that the store has"):
        sandbox.resume()
    assert output(sandboxes.create_sandbox(POOL, **ada.call), "cat kept") == "work"


def test_a_sandbox_with_other_mounts_is_joined(sandboxes, mounts, ada):
    without_keys = {"user": ada.name, "mounts": [ada.app]}
    old = SandboxClient(**OPTIONS).create_sandbox(POOL, **without_keys)
    old.suspend()
    name = sandboxes.create_sandbox(POOL, **ada.call).claim_name
    with hint("either with that Secret or with replace=True"):
        old.resume()
    with hint("Pass the mounts that the sandbox has, or join it"):
        sandboxes.create_sandbox(POOL, **without_keys)
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)

    sandbox.mount(scratch := Empty("scratch", size="16Mi"))
    mounts.unmount(sandbox, "scratch", user=ada.name)
    with hint("Mount it again with the sandbox's mount()"):
        sandbox.commands.run("true")
    sandbox.mount(scratch)

    volume = {"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"]}}
    edit_sandbox(name, volumeClaimTemplates=json.dumps([volume]))
    with hint("Pass the mounts that it has, or join it"):
        sandboxes.create_sandbox(POOL, **without_keys)
    assert output(sandboxes.get_sandbox(name, user=ada.name), "echo $API_KEY") == ada.key


def test_an_interrupted_command_has_lost_its_processes(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    before = sandbox.instance_id()
    with hint("instance_id() shows whether the processes are gone"):
        sandbox.commands.run("killall -9 sandboxd; sleep 1000")
    until(lambda: sandbox.instance_id() != before)


def test_a_fork_is_promoted_after_its_parent_has_changed(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    [first] = forks = sandbox.fork(count=1)
    output(first, "echo fixed >fix")
    output(sandbox, "echo mine >notes")
    with hint("Pass one result of fork()"):
        sandbox.promote(forks)
    with hint("Call fork() again, and apply the first fork's patch() there"):
        sandbox.promote(first)
    second = sandbox.fork()
    first.patch(patch := io.BytesIO())
    second.files.write("fix.patch", patch.getvalue())
    output(second, "patch -p1 <fix.patch && rm fix.patch")
    sandbox.promote(second)
    assert output(sandbox, "cat fix notes").split() == ["fixed", "mine"]
