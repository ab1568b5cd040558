import asyncio
import os
import signal
from contextlib import suppress
from pathlib import Path

import k8s_agent_sandbox
import pytest
from k8s_agent_sandbox import SandboxNotFoundError, SandboxWarmPoolNotFoundError
from lab import KEYS, NAMESPACE, OPTIONS, POOL, User, claims, cold_pool, expire, get, kubectl, output, until
from node_mounts import Client, Empty, InvalidArgumentError, NodeMountsError, WorkspaceWarning
from node_mounts.sandboxes import AsyncSandboxClient, SandboxClient


def interrupt(*_args, **_options):
    raise KeyboardInterrupt


def test_ctrl_c_releases_the_claim_while_it_waits_for_a_pod_or_a_mount(sandboxes, ada, monkeypatch):
    with pytest.raises(KeyboardInterrupt):
        SandboxClient(**OPTIONS, progress=interrupt).create_sandbox(POOL, **ada.call)
    monkeypatch.setattr("node_mounts.sandboxes._start.until_started", interrupt)
    with pytest.raises(KeyboardInterrupt):
        sandboxes.create_sandbox(POOL, **ada.call)
    assert claims() == []


def test_a_canceled_call_that_waits_for_a_workspace_leaves_its_holder_alone(sandboxes, ada):
    holder = sandboxes.create_sandbox(POOL, **ada.call)

    async def main():
        def cancel(progress):
            if progress.reason == "WorkspaceInUse" and not call.cancelling():
                call.cancel()

        async with AsyncSandboxClient(**OPTIONS, progress=cancel) as others:
            call = asyncio.create_task(others.create_sandbox(POOL, claim_name=ada.name, **ada.call))
            with pytest.raises(asyncio.CancelledError):
                await call
            assert await others.list_all_sandboxes() == [holder.claim_name]

    asyncio.run(main())
    assert output(holder, "pwd") == "/home/app"


def test_an_expired_sandbox_is_saved(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    before = sandbox.checkpoint()
    output(sandbox, "echo unsaved >work")
    expire(sandbox)
    with pytest.raises(SandboxNotFoundError):
        sandboxes.get_sandbox(sandbox.claim_name)
    assert output(sandboxes.create_sandbox(POOL, **ada.call), "cat work") == "unsaved"
    for call in (lambda: sandbox.commands.run("true"), lambda: sandbox.rewind(before)):
        with pytest.raises(NodeMountsError, match="has expired or was deleted"):
            call()
    sandbox.terminate()  # it neither ends the next sandbox, nor waits for it
    assert len(claims()) == 1


def test_a_sandbox_follows_a_restart_and_an_eviction(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, user=ada.name, mounts=[KEYS, ada.app, Empty("scratch", size="16Mi")])
    pod = sandbox.get_pod_name()
    output(sandbox, "echo once >>work")
    kubectl("exec", pod, "-c", "sandbox", "--", "kill", "1")
    until(lambda: get("pod", pod)["status"]["containerStatuses"][0]["restartCount"])
    assert sandbox.files.read("work") == b"once\n"
    kubectl("delete", "pod", pod)
    with pytest.warns(WorkspaceWarning, match="scratch: the Pod was replaced"):
        assert output(sandbox, "echo twice >>work; echo $(cat work) $API_KEY", timeout=180) == f"once twice {ada.key}"


def test_a_sandbox_follows_the_new_token_when_its_init_containers_run_again(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    output(sandbox, "echo before >work")
    token = sandbox.connector.connection_config.auth_token
    pod = sandbox.get_pod_name()
    uid = get("pod", pod)["metadata"]["uid"]
    for process in Path("/proc").glob("[0-9]*"):  # kills the whole Pod, as a restart of its node does
        with suppress(FileNotFoundError, ProcessLookupError):
            if uid in (process / "cgroup").read_text() and "containerd" not in (process / "comm").read_text():
                os.kill(int(process.name), signal.SIGKILL)
    until(lambda: get("pod", pod)["status"]["containerStatuses"][0]["restartCount"])
    assert output(sandbox, "cat work", timeout=180) == "before"
    assert sandbox.connector.connection_config.auth_token != token


def test_no_command_runs_without_its_mounts(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, user=ada.name)
    sandbox.mount(KEYS, Empty("agent", size="16Mi"), ada.app)
    assert output(sandbox, "touch work; echo $API_KEY") == ada.key
    Client(policy="coding-agent", namespace=NAMESPACE).unmount(sandbox, "app", "agent")
    for call in (lambda: sandbox.commands.run("true"), lambda: sandbox.files.write("lost", "")):
        with pytest.raises(NodeMountsError, match="NotMounted"):
            call()
    sandbox.mount(ada.app)
    with pytest.raises(NodeMountsError, match="NotMounted: agent"):
        sandbox.commands.run("touch without-home")
    sandbox.unmount("agent")
    assert output(sandbox, "echo * $API_KEY") == f"work {ada.key}"


def test_a_rewind_or_the_next_sandbox_unlocks_a_workdir(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    output(sandbox, "touch work")
    good = sandbox.checkpoint()
    lock = ("exec", sandbox.get_pod_name(), "-c", "sandbox", "--", "chmod", "600", "/home/app")
    kubectl(*lock)
    sandbox.rewind(good, stop_processes=True)
    assert output(sandbox, "ls") == "work"
    kubectl(*lock)
    with pytest.raises(NodeMountsError, match="WorkdirUnusable"):
        sandbox.commands.run("true")
    sandbox.terminate()
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    assert output(sandbox, "ls") == output(sandbox, "ls") == "work"


def test_no_user_gets_a_claim_whose_owner_is_unknown(sandboxes, ada):
    with k8s_agent_sandbox.SandboxClient() as plain:
        name = plain.create_sandbox(POOL, NAMESPACE).claim_name
        with pytest.raises(SandboxNotFoundError):
            sandboxes.get_sandbox(name, user=ada.name)
        with pytest.raises(NodeMountsError, match="PolicyDenied"):
            sandboxes.create_sandbox(POOL, claim_name=name, adopt_existing=True, **ada.call)


def test_a_failing_call_does_not_release_what_another_has_continued(sandboxes, ada):
    continued = []

    def continue_and_interrupt(_progress):
        continued.append(sandboxes.create_sandbox(POOL, **ada.call))
        interrupt()

    with pytest.raises(KeyboardInterrupt):
        SandboxClient(**OPTIONS, progress=continue_and_interrupt).create_sandbox(POOL, **ada.call)
    assert sandboxes.list_all_sandboxes() == [continued[0].claim_name]
    continued[0].terminate()


def test_an_old_sandbox_does_not_reach_a_later_claim_of_its_name(sandboxes, ada):
    old = SandboxClient(**OPTIONS).create_sandbox(POOL, claim_name="session", **ada.call)
    output(old, "touch work")
    sandboxes.delete_sandbox("session")
    assert "writer" not in get("workspace", ada.object_name(ada.app.name))["status"]
    new = sandboxes.create_sandbox(POOL, claim_name="session", **User().call)
    for call in (lambda: old.commands.run("true"), lambda: old.mount(ada.app), old.fork):
        with pytest.raises(NodeMountsError, match="NotFound"):
            call()
    old.terminate()
    assert output(new, "ls") == ""
    new.terminate()


def test_one_client_does_not_give_an_old_object_the_next_users_sandbox(sandboxes, ada):
    cold = cold_pool()
    old = sandboxes.create_sandbox(cold, claim_name="session", **ada.call)
    kubectl("delete", "sandboxclaim", "session", "--cascade=foreground")
    grace = User()
    new = sandboxes.create_sandbox(cold, claim_name="session", **grace.call)
    assert new.sandbox_id == old.sandbox_id
    with pytest.raises(NodeMountsError, match="NotFound"):
        old.commands.run("true")
    old.terminate()
    assert output(new, "echo $API_KEY") == grace.key
    new.terminate()


def test_mistakes_have_their_reasons(sandboxes, ada):
    for arguments in ({"mounts": ada.app}, {"mounts": [KEYS, KEYS]}, {"mounts": [KEYS], "workdir": "keys"}, {"user": ""}):
        with pytest.raises(InvalidArgumentError):
            sandboxes.create_sandbox(POOL, **arguments)
    with pytest.raises(SandboxWarmPoolNotFoundError):
        sandboxes.create_sandbox("absent", **ada.call)
    bare = sandboxes.create_sandbox(POOL)
    bare.files.write("file", "scratch")
    assert output(bare, "touch ~/.settings; cat file") == "scratch"
