"""What can go wrong when several replicas share sandboxes that sleep. test_features.py has the main use."""

import asyncio
import gc
import io
import json
import os
import subprocess
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

import pytest
from lab import KEYS, NAMESPACE, OPTIONS, POOL, User, claims, cold_pool, expire, expiry, kubectl, output, the_sandbox, until
from node_mounts import Client, Empty, NodeMountsError, PolicyDeniedError, Secret, Workspace, WorkspaceRequiredError
from node_mounts._api import BINDINGS, Api
from node_mounts.sandboxes import AsyncSandboxClient, SandboxClient

LONG, SHORT = 3600, 6  # idle timeouts
UNTIL_DONE = "echo ran >>log; until test -e done; do sleep 0.1; done"


@pytest.fixture
def mounts():
    with Client(policy="coding-agent", namespace=NAMESPACE) as client:
        yield client


def replica(user, pool=POOL, **options):
    """Calls create_sandbox with a new client."""
    return SandboxClient(**OPTIONS, idle_timeout=LONG).create_sandbox(pool, **user.call | options)


def at_once(*calls):
    with ThreadPoolExecutor(len(calls)) as threads:
        return list(threads.map(lambda call: call(), calls))


def the_claim():
    [claim] = claims()
    return claim


def outlast_expiry(*_):
    """Returns once the sandbox has outlived the expiry that it has now."""
    first = expiry()
    until(lambda: datetime.now(UTC) > first)
    assert expiry() > first


def fall_asleep(sandbox):
    expire(sandbox)
    until(lambda: not kubectl("get", "pod", sandbox.sandbox_id, "--ignore-not-found"))


def in_pod(sandbox, command):
    """Runs a command that does not count as use."""
    return kubectl("exec", sandbox.sandbox_id, "-c", "sandbox", "--", "sh", "-c", f"cd /home/app; {command}")


def test_racing_replicas_share_one_sandbox(ada):
    def turn(number):
        sandbox = replica(ada, labels={"version": str(number)})
        output(sandbox, f"echo {number} >>log")
        return sandbox

    first, second = at_once(partial(turn, 1), partial(turn, 2))
    assert first.instance_id() == second.instance_id() is not None
    expire(first)
    third, _ = at_once(partial(turn, 3), partial(turn, 4))
    kubectl("delete", "sandboxclaim", third.claim_name, "--cascade=foreground", "--wait=false")
    fifth, _ = at_once(partial(turn, 5), partial(turn, 6))
    fall_asleep(fifth)
    at_once(partial(turn, 7), *(partial(output, sandbox, "echo 8 >>log") for sandbox in (first, first, second)))
    assert output(third, "echo $(sort log)") == "1 2 3 4 5 6 7 8 8 8"
    fifth.terminate()  # it has not seen the last wake


def test_other_options_apply_to_the_next_pod(ada):
    old = replica(ada)
    instance = old.instance_id()
    new = replica(ada, cold_pool(), labels={"version": "2"})
    assert new.instance_id() == instance
    for _ in range(2):  # the second cold Sandbox has the name of the first
        new.suspend()
        output(new, "echo woken >>log")
    claim = the_claim()
    assert (claim["spec"]["warmPoolRef"]["name"], claim["metadata"]["labels"]["version"]) == (cold_pool(), "2")
    assert output(old, "echo $(cat log)") == "woken woken"
    assert old.get_pod_name() == new.get_pod_name() == new.claim_name
    old.terminate()


def test_other_mounts_apply_at_once(ada):
    old = replica(ada)
    output(old, "touch work; cat ../keys/API_KEY; sleep 1000 >/dev/null 2>&1 &")
    without_keys = replica(ada, mounts=[ada.app], replace=True)
    assert ada.key not in without_keys.commands.run("env; cat ../keys/API_KEY /proc/*/environ").stdout
    with pytest.raises(NodeMountsError, match="SecretWithdrawn: keys"):
        old.commands.run("true")
    assert output(without_keys, "echo * $API_KEY") == "work"

    instance = without_keys.instance_id()
    with pytest.raises(PolicyDeniedError):
        replica(ada, mounts=[ada.app, Secret("other", "not-allowed")])
    assert output(without_keys, "ls") == "work"
    replica(ada, mounts=[KEYS, Workspace("more", "more", size="16Mi"), ada.app])
    assert output(replica(ada), "echo /home/* $API_KEY") == f"/home/agent /home/app /home/keys {ada.key}"
    assert (output(old, "ls"), old.instance_id()) == ("work", instance)

    moved = replica(ada, mounts=[KEYS, replace(ada.app, target="moved")], replace=True)
    with pytest.raises(NodeMountsError, match="NotMounted: app"):
        old.commands.run("true")
    assert output(moved, "echo $PWD/*") == "/home/moved/work"
    moved.terminate()


def test_the_name_and_the_labels_of_a_claim_prove_nothing(sandboxes, ada):
    sandbox = replica(ada)
    name, genuine = sandbox.claim_name, the_claim()
    sandbox.suspend()
    for options, user in ((OPTIONS, User().name), (OPTIONS | {"policy": "rival"}, ada.name)):
        with pytest.raises(PolicyDeniedError):
            SandboxClient(**options).create_sandbox(POOL, claim_name=name, user=user)

    forged = genuine | {"metadata": {key: genuine["metadata"][key] for key in ("name", "ownerReferences")}, "status": {}}
    uid = kubectl("create", "-f", "-", "-o", "jsonpath={.metadata.uid}", input=json.dumps(forged))
    assert output(replica(ada), "echo $API_KEY") == ada.key
    assert the_claim()["metadata"]["uid"] != uid
    sandbox.terminate()


def test_commands_write_nothing_and_no_replica_shortens_the_expiry(ada):
    sandbox = replica(ada)
    generation = the_sandbox()["metadata"]["generation"]
    for user in (sandbox, replica(ada), replica(ada, idle_timeout=SHORT)):
        output(user, "true")
        user.files.write("file", "")
    assert the_sandbox()["metadata"]["generation"] == generation
    sandbox.terminate()


class SlowFile(io.BytesIO):
    """Its first read or write lasts beyond the sandbox's expiry."""

    def read(self, size=-1):
        if size and not self.tell():
            outlast_expiry()
        return super().read(size)

    def write(self, content):
        if not self.tell():
            outlast_expiry()
        return super().write(content)


def test_a_call_keeps_the_sandbox_awake_while_it_runs(ada):
    delays = []
    client = SandboxClient(**OPTIONS, idle_timeout=SHORT, progress=lambda _: delays and delays.pop()())
    sandbox = client.create_sandbox(POOL, **ada.call)
    instance = sandbox.instance_id()
    at_once(partial(output, sandbox, UNTIL_DONE), lambda: (outlast_expiry(), in_pod(sandbox, "touch done")))
    sandbox.files.write("file", SlowFile(b"content"))
    sandbox.files.read_to("file", SlowFile())
    for call in (sandbox.checkpoint, partial(sandbox.rewind, sandbox.checkpoint())):
        delays.append(outlast_expiry)
        call()
        assert not delays
    with sandbox.commands.start("sleep 1000"):
        outlast_expiry()
    finished = sandbox.commands.start("true")
    assert list(finished.events())[-1].exit_code == 0
    assert sandbox.instance_id() == instance
    until(lambda: not claims())


def test_the_async_client_keeps_awake_sleeps_and_wakes(ada):
    async def main():
        async with AsyncSandboxClient(**OPTIONS, **ada.call, idle_timeout=SHORT) as client:
            sandbox, twin = await asyncio.gather(client.create_sandbox(POOL), client.create_sandbox(POOL))
            process = await sandbox.commands.start(UNTIL_DONE)
            await asyncio.to_thread(outlast_expiry)
            await twin.files.write("done", "")
            assert [event.exit_code async for event in process.events()] == [0]
            await asyncio.to_thread(until, lambda: not claims())
            assert await sandbox.is_suspended()
            assert await asyncio.gather(*(s.files.read("log") for s in (sandbox, sandbox, twin))) == [b"ran\n"] * 3
            await sandbox.suspend()
            await twin.resume()
            assert await sandbox.instance_id() == await twin.instance_id() is not None
            await sandbox.terminate()

    asyncio.run(main())


def test_a_command_that_loses_against_the_expiry_runs_once_in_the_next_pod(ada, mounts, monkeypatch):
    sandbox = replica(ada, idle_timeout=SHORT)
    output(sandbox, "echo first >>log")
    instance, update, ends = sandbox.instance_id(), Api.update, expiry()

    async def arrives_late(api, resource, *args):
        assert resource == BINDINGS
        monkeypatch.undo()
        until(lambda: not claims())
        return await update(api, resource, *args)

    until(lambda: (ends - datetime.now(UTC)).total_seconds() < SHORT)
    monkeypatch.setattr(Api, "update", arrives_late)
    output(sandbox, "echo second >>log")
    assert sandbox.instance_id() != instance
    until(lambda: not claims() and not mounts.workspace("app", user=ada.name).writer)
    assert mounts.read("log", workspace="app", user=ada.name) == b"first\nsecond\n"


def test_a_command_that_loses_its_pod_has_a_reason_and_is_not_repeated(ada):
    sandbox = replica(ada)
    instances = [sandbox.instance_id()]
    process = sandbox.commands.start("sleep 1000")
    with ThreadPoolExecutor() as threads:
        calls = [threads.submit(sandbox.commands.run, UNTIL_DONE, 180), threads.submit(list, process.events())]
        until(lambda: sandbox.files.exists("log"))
        kubectl("delete", "pod", sandbox.get_pod_name())
    for call in calls:
        with pytest.raises(NodeMountsError, match="CommandInterrupted"):
            call.result()
    assert output(sandbox, "cat log", timeout=180) == "ran"
    instances.append(sandbox.instance_id())
    kubectl("exec", sandbox.get_pod_name(), "-c", "sandbox", "--", "kill", "1", check=False)
    until(lambda: sandbox.instance_id() not in (None, *instances))
    assert instances[0] != instances[1]
    sandbox.terminate()


def test_the_methods_of_a_sleeping_sandbox(ada, mounts):
    scratch = Workspace("scratch", size="16Mi", temporary=True)
    sandbox = replica(ada, mounts=[KEYS, scratch, ada.app])
    first = sandbox.checkpoint()
    output(sandbox, "echo one | tee one ../scratch/kept")
    fall_asleep(sandbox)
    assert sandbox.checkpoint("asleep").number == sandbox.checkpoints()[-1].number > first.number
    assert [change.path for change in sandbox.diff(first)] == ["one"]
    sandbox.patch(io.BytesIO(), first)
    sandbox.pin(first)
    sandbox.unpin(first)
    with pytest.raises(NodeMountsError, match="The sandbox sleeps"):
        mounts.status(sandbox, user=ada.name)
    assert (sandbox.is_suspended(), sandbox.instance_id(), claims()) == (True, None, [])

    fork = sandbox.fork()
    assert the_claim()["metadata"]["name"] == fork.claim_name
    fall_asleep(fork)
    fork.files.write("two", "")
    fall_asleep(fork)
    promoted = sandbox.promote(fork)
    fork.terminate()
    assert ada.workspaces() == set(sandbox.workspaces.values())
    assert output(sandbox, "echo *") == "one two"
    more = Workspace("more", "more", size="16Mi")
    calls = {sandbox.rewind: promoted.previous, sandbox.mount: more, sandbox.unmount: "keys", sandbox.extend: 2 * LONG}
    for method, argument in calls.items():
        fall_asleep(sandbox)
        method(argument)
    assert output(sandbox, "echo * ../*") == "one ../agent ../app ../more ../scratch"
    fall_asleep(sandbox)
    other = replica(ada, mounts=[scratch, ada.app])
    assert output(other, "ls ../scratch") == "kept"
    other.suspend()
    sandbox.terminate()
    assert ada.workspaces() == {"app", "more"}
    with pytest.raises(RuntimeError, match="terminated"):
        sandbox.resume()
    with pytest.raises(NodeMountsError, match="NotFound"):
        sandbox.extend(LONG)


def test_a_deleted_conversation_never_wakes(ada, mounts):
    def is_refused(*calls, reason="WorkspaceNotFound"):
        for call in calls:
            with pytest.raises(NodeMountsError, match=reason):
                call()

    old = replica(ada)
    mounts.delete_workspace("app", force=True, user=ada.name)
    is_refused(old.resume, partial(replica, ada, mounts=[Workspace("app", "app")]))
    assert (claims(), ada.workspaces()) == ([], set())
    new = replica(ada)
    is_refused(partial(old.commands.run, "true"), old.checkpoints, old.fork, old.suspend, reason="^NotFound")
    old.terminate()
    assert not new.is_suspended()
    new.suspend()
    mounts.delete_user(ada.name)
    is_refused(partial(new.commands.run, "true"))
    assert (claims(), ada.workspaces()) == ([], set())


def test_a_wake_that_loses_against_the_deletion_leaves_nothing(ada, mounts, monkeypatch):
    sandbox = replica(ada)
    sandbox.suspend()
    update = Api.update

    async def arrives_late(*args):
        monkeypatch.undo()
        mounts.delete_user(ada.name)
        return await update(*args)

    monkeypatch.setattr(Api, "update", arrives_late)
    with pytest.raises(NodeMountsError, match="WorkspaceNotFound"):
        sandbox.resume()
    assert (claims(), ada.workspaces()) == ([], set())


def test_suspend_needs_no_idle_timeout_and_loses_no_copy(sandboxes, ada):
    copy = Empty("copy", size="16Mi")
    sandbox = sandboxes.create_sandbox(POOL, user=ada.name, mounts=[copy, ada.app], claim_name=ada.name)
    for call in (sandbox.suspend, partial(replica, ada, mounts=[copy, ada.app]), partial(replica, ada, mounts=[KEYS])):
        with pytest.raises(WorkspaceRequiredError):
            call()
    sandbox.unmount("copy")
    output(sandbox, "touch work")
    sandbox.suspend()
    assert (sandbox.is_suspended(), claims()) == (True, [])
    sandbox.resume()
    assert (sandbox.is_suspended(), sandbox.status()[0], output(sandbox, "ls")) == (False, "SandboxReady", "work")
    sandbox.mount(copy)
    with pytest.raises(WorkspaceRequiredError):
        sandbox.suspend()
    sandbox.terminate()


def test_a_sandbox_that_kubectl_has_suspended_wakes(sandboxes, ada):
    sandbox = sandboxes.get_sandbox(replica(ada).claim_name)
    output(sandbox, "touch work")
    kubectl("patch", "sandbox", sandbox.sandbox_id, "--type=merge", "-p", '{"spec": {"operatingMode": "Suspended"}}')
    until(sandbox.is_suspended)
    assert output(sandbox, "ls") == "work"
    sandbox.terminate()


def test_the_end_of_a_client_or_its_process_leaves_the_sandbox_alone(ada):
    sandbox = replica(ada)
    instance = sandbox.instance_id()
    program = f"""import asyncio; from lab import *; from node_mounts.sandboxes import *
options = OPTIONS | {ada.call!r} | dict(idle_timeout={LONG}, cleanup=True)
with SandboxClient(**options) as client:
    kept = [client.create_sandbox(POOL), client.get_sandbox({sandbox.claim_name!r})]
async def main():
    async with AsyncSandboxClient(**options) as client:
        kept.append(await client.create_sandbox(POOL))
    kept.append(await AsyncSandboxClient(**options).create_sandbox(POOL))
asyncio.run(main())"""
    subprocess.run([sys.executable, "-c", program], check=True)
    assert sandbox.instance_id() == instance
    sandbox.terminate()


def test_a_dropped_sandbox_leaves_no_object_thread_task_or_connection(ada):
    owner = replica(ada)
    address = bytes(map(int, owner.get_pod_ip().split(".")))[::-1].hex().upper()

    def connections():
        with open(f"/proc/{os.getpid()}/net/tcp") as ipv4, open(f"/proc/{os.getpid()}/net/tcp6") as ipv6:
            rows = [line.split() for line in (*ipv4, *ipv6)]
        return [row for row in rows if f"{address}:" in row[2] and row[3] == "01"]  # established

    async def main():
        async with AsyncSandboxClient(**OPTIONS, **ada.call, idle_timeout=LONG) as client:
            sandbox = await client.create_sandbox(POOL)
            await sandbox.files.write("file", "")
            assert connections()
            reference, sandbox = weakref.ref(sandbox), None
            await asyncio.to_thread(until, lambda: not connections())
            assert (reference(), len(asyncio.all_tasks())) == (None, 1)

    gc.disable()  # a busy service can open thousands of connections between two full collections
    try:
        asyncio.run(main())
        client = SandboxClient(**OPTIONS, **ada.call, idle_timeout=LONG)
        client.create_sandbox(POOL).files.read_to("file", io.BytesIO())
        client.create_sandbox(POOL).commands.start("true")
        until(lambda: not connections() and "node-mounts" not in [thread.name for thread in threading.enumerate()])
    finally:
        gc.enable()
    owner.terminate()
