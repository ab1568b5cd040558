import asyncio
import io
import os
import re
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import k8s_agent_sandbox
import pytest
from k8s_agent_sandbox import SandboxRequestError
from lab import CONNECTION, KEYS, NAMESPACE, OPTIONS, POOL, User, claims, expire, expiry, get, kubectl, output, until
from node_mounts import Client, Home, InvalidArgumentError, NodeMountsError, PolicyDeniedError, Secret, Workspace
from node_mounts.sandboxes import AsyncSandboxClient, SandboxClient


def test_a_service_stores_the_keys_of_a_user_who_had_none(sandboxes, ada):
    user, client = f"{ada.name}@example.org", Client(policy=OPTIONS["policy"], namespace=OPTIONS["namespace"])
    keys = Secret("keys", "$(user)-keys", optional=True)
    sandbox = sandboxes.create_sandbox(POOL, user=user, mounts=[keys, ada.app])
    assert output(sandbox, "ls /home/keys; echo ${API_KEY-none}") == "none"
    client.set_secret(keys.name, {"API_KEY": ada.key}, user=user)
    until(lambda: output(sandbox, "echo $API_KEY") == ada.key)
    assert client.delete_secret(keys.name, user=user)
    until(lambda: output(sandbox, "ls /home/keys; echo ${API_KEY-none}") == "none")


def test_the_page_works_as_printed(ada, capsys):
    page = Path(os.environ["REPOSITORY"], "docs/guides/sandbox-sdk.md").read_text()
    code = re.findall("```python\n(.*?)```", page, re.DOTALL)[0].replace("assistants", POOL).replace("ada", ada.name)
    exec(code.replace("SandboxClient(", "SandboxClient(connection, "), {"connection": CONNECTION})
    assert re.fullmatch(r"\[Change\(type='D', path='plan.txt', [^)]*\)\]\nb'step one, step two'\n", capsys.readouterr().out)


def test_a_sandbox_sleeps_and_wakes_for_any_replica(sandboxes, ada):
    page = Path(os.environ["REPOSITORY"], "docs/guides/sandbox-sdk.md").read_text()
    [code] = [code for code in re.findall("```python\n(.*?)```", page, re.DOTALL) if "idle_timeout=" in code]
    names = {"SandboxClient": partial(SandboxClient, CONNECTION), "Workspace": Workspace, "keys": KEYS}
    exec(code.replace("assistants", POOL).replace("ada", ada.name), names)
    first = names["sandbox"]
    mounts = [KEYS, Workspace("app", "chat-7")]
    second = sandboxes.create_sandbox(POOL, user=ada.name, mounts=mounts, labels={"version": "2"}, idle_timeout=300)
    instance = first.instance_id()
    assert second.instance_id() == instance
    expire(first)
    until(second.is_suspended)
    [commands] = re.findall("```sh\n(node-mounts sandbox .*?)```", page, re.DOTALL)
    printed = subprocess.check_output(["sh", "-ec", commands.replace("ada", ada.name)], text=True)
    assert re.search("(?s)chat-7 +(Stopping|Asleep) .*chat-7 +Running", printed) and not second.is_suspended()
    assert output(second, "echo $(cat log) $API_KEY") == f"hello {ada.key}"
    assert first.instance_id() == second.instance_id() != instance
    delete = partial(Client(policy="coding-agent", namespace=NAMESPACE).delete_workspace, "chat-7", user=ada.name)
    with pytest.raises(NodeMountsError, match="WorkspaceInUse"):
        delete()
    assert delete(force=True)
    with pytest.raises(NodeMountsError, match="WorkspaceNotFound"):
        first.commands.run("true")


def test_commands_have_the_current_keys_and_files_do_not(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    sandbox.files.write("src/a", "first call")
    sandbox.files.copy("src/a", "/home/app/b")
    sandbox.files.move("b", "src/c")
    assert output(sandbox, "echo $PWD $API_KEY $(cat src/c)") == f"/home/app {ada.key} first call"
    assert output(sandbox, "echo $PWD $API_KEY", cwd="src", env={"API_KEY": "own"}) == "/home/app/src own"
    assert output(sandbox, "echo " + "'' " * 40_000 + "long") == "long"
    imitation = "echo ran >>log; $NODE_MOUNTS_SANDBOX runtime run absent"  # of a refusal, which would be sent again
    assert sandbox.commands.run(imitation).exit_code == 1
    assert output(sandbox, "cat log") == "ran"
    events = sandbox.commands.start("echo $API_KEY").events()
    assert b"".join(event.data for event in events if event.type == "stdout") == f"{ada.key}\n".encode()
    assert sandbox.health().status == "ok"

    output(sandbox, "ln -s ../keys/API_KEY link; test -s link")
    for path in ("link", "keys/API_KEY", "/home/keys/API_KEY"):
        with pytest.raises((InvalidArgumentError, SandboxRequestError)):
            sandbox.files.read(path)
    assert ada.key not in output(sandbox, "cat /proc/1/environ /proc/1/cmdline /proc/$$/cmdline")
    assert ada.key not in kubectl("get", "pods,events,mountbindings,sandboxclaims,sandboxes,workspaces", "-o", "yaml")
    assert ada.key not in kubectl("logs", sandbox.get_pod_name(), "--all-containers")

    ada.set_keys(API_KEY="changed", LATER="added")
    until(lambda: output(sandbox, "echo $API_KEY $LATER") == "changed added")
    kubectl("delete", "secret", f"{ada.name}-keys")
    until(lambda: output(sandbox, "echo ${API_KEY-withdrawn}") == "withdrawn")


def test_five_users_at_once_have_only_their_own():
    users = [User() for _ in range(5)]

    async def work(sandboxes, user):
        sandbox = await sandboxes.create_sandbox(POOL, **user.call)
        await sandbox.files.write(user.name, "mine")
        before = await sandbox.checkpoint()
        await sandbox.commands.run("touch mistake")
        assert [change.path for change in await sandbox.diff(before)] == ["mistake"]
        await sandbox.archive(archive := io.BytesIO())
        assert b"mistake" in archive.getvalue()
        await sandbox.rewind(before)
        return sandbox

    async def main():
        async with AsyncSandboxClient(**OPTIONS) as sandboxes:
            created = await asyncio.gather(*(work(sandboxes, user) for user in users))
            for user, sandbox in zip(users, created):
                seen = await sandbox.commands.run("echo $API_KEY /home/*/*")
                assert seen.stdout == f"{user.key} /home/app/{user.name} /home/keys/API_KEY\n"
            await cannot_call_another(created[0], created[1])
            await asyncio.gather(*(sandbox.terminate() for sandbox in created))

    asyncio.run(main())


async def cannot_call_another(attacker, victim):
    """The attacker gets its own token, which it could read from the memory of its sandboxd."""
    config = attacker.connector.connection_config
    request = f"wget -qO- --header 'Authorization: Bearer {config.auth_token.get_secret_value()}'"
    assert (await attacker.commands.run(f"{request} http://127.0.0.1:24801/v1/files/")).exit_code == 0
    for command in (request, "wget -qO-"):
        assert "401" in (await attacker.commands.run(f"{command} http://{await victim.get_pod_ip()}:24801/v1/files/")).stderr
    with pytest.raises(RuntimeError, match="UNAUTHENTICATED"):
        k8s_agent_sandbox.SandboxClient(config).get_sandbox(victim.claim_name, NAMESPACE).commands.run("true")


def test_the_clients_mounts_are_saved_at_the_end_and_continue(ada):
    with SandboxClient(**OPTIONS, **ada.call) as sandboxes:
        first = sandboxes.create_sandbox(warmpool=POOL, namespace=NAMESPACE, shutdown_after_seconds=None)
        assert expiry() < datetime.now(UTC) + timedelta(hours=9)
        output(first, "echo last >word")
        first.terminate()
        assert "writer" not in get("workspace", ada.object_name(ada.app.name))["status"]
        mounts = Client(policy="coding-agent", namespace=NAMESPACE)
        assert mounts.read("word", workspace=ada.app.name, user=ada.name) == b"last\n"

        with ThreadPoolExecutor() as threads:
            second, repeated = threads.map(sandboxes.create_sandbox, [POOL, POOL])
        assert second.sandbox_id == repeated.sandbox_id
        winner, loser = second.fork(count=2)
        output(winner, "echo forked >>word")
        winner.patch(patch := io.BytesIO())
        assert b"\n last\n+forked\n" in patch.getvalue()
        winner.archive(archive := io.BytesIO())
        assert b"last\nforked\n" in archive.getvalue()
        assert output(second, "cat word") == output(loser, "cat word") == "last"
        promoted = second.promote(winner)
        assert promoted.checkpoint.promoted_from == winner.workspaces["app"]
        assert output(second, "cat word") == "last\nforked"
        second.rewind(promoted.previous)
        assert output(second, "cat word") == "last"
    assert ada.workspaces() == {ada.app.name}


def test_a_failed_mount_keeps_its_reason_and_releases_the_claim(sandboxes, ada):
    with pytest.raises(PolicyDeniedError, match="hint: "):
        sandboxes.create_sandbox(POOL, user=ada.name, mounts=[ada.app, Home("agent", "home/users/ada")])
    with pytest.raises(NodeMountsError, match="SecretRefused.*nobody-keys"):
        sandboxes.create_sandbox(POOL, user="nobody", mounts=[KEYS])
    assert claims() == sandboxes.list_active_sandboxes() == []


def test_a_service_that_was_killed_continues_in_its_sandbox(sandboxes, ada):
    program = f"""from lab import *; from node_mounts.sandboxes import *
sandbox = SandboxClient(**OPTIONS).create_sandbox(POOL, shutdown_after_seconds=1000, **{ada.call!r})
output(sandbox, "echo unsaved >work")
os.kill(os.getpid(), 9)"""
    assert subprocess.run([sys.executable, "-c", program]).returncode == -signal.SIGKILL
    name, before = claims()[0]["metadata"]["name"], expiry()
    with SandboxClient(**OPTIONS, **User().call) as others:
        with pytest.raises(PolicyDeniedError):
            others.get_sandbox(name)
        with pytest.raises(PolicyDeniedError):
            others.create_sandbox(POOL, claim_name=name, adopt_existing=True)
        others.delete_sandbox(name)
    assert SandboxClient(**OPTIONS).get_sandbox(name).files.read("work") == b"unsaved\n"
    assert output(sandboxes.create_sandbox(POOL, **ada.call), "cat work") == "unsaved"
    assert expiry() > before
    assert sandboxes.delete_sandbox(name)
