"""Provokes the ordinary failures of a sandbox, and reads what its user gets."""

import asyncio
import json
import os
import re
import secrets
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from kubernetes import config
from lab import NAMESPACE, OPTIONS, POOL, User, claims, get, kubectl, output, until
from node_mounts import Client, Empty, NodeMountsError, WorkspaceWarning
from node_mounts.sandboxes import AsyncSandboxClient, SandboxClient
from node_mounts.sandboxes._runtime import LOSS_CHECK_INTERVAL
from roots import applied, cold_pool, image, pod_template, start_daemon


@contextmanager
def fails(reason, pattern):
    with pytest.raises(NodeMountsError) as failure:
        yield
    print(failure.value)
    assert failure.value.reason == reason
    assert re.search(pattern, str(failure.value), re.DOTALL)


@contextmanager
def changed_pool(change):
    """Provides a pool after `change` has edited its Pods' spec and their container."""
    template = pod_template()
    change(template["spec"], template["spec"]["containers"][0])
    with cold_pool(secrets.token_hex(3), template) as pool:
        until(lambda: "status" in get("sandboxwarmpool", pool))
        yield pool


def cli_status(claim):
    command = ["node-mounts", "status", claim, "-n", NAMESPACE, "--no-agents"]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout


def public_key(spec):
    return next(volume["configMap"] for volume in spec["volumes"] if volume["name"] == "public-key")


LASTING = {
    "cannot pull its image .*absent": lambda _, c: c.update(image=image("absent")),
    "sandbox has exited with status 3": lambda _, c: c.update(command=["sh", "-c", "exit 3"]),
    "sandbox cannot run its command": lambda _, c: c.update(command=["absent"]),
    'secret "absent" not found': lambda _, c: c.update(envFrom=[{"secretRef": {"name": "absent"}}]),
    "wait-for-mounts has exited with status 1": lambda s, _: s["initContainers"][0].update(command=["cp"]),
    "public key.*hint: .*ConfigMap": lambda s, _: public_key(s).update(name="absent"),
    'RuntimeClass "absent" not found': lambda s, _: s.update(runtimeClassName="absent"),
}


@pytest.mark.parametrize("cause", LASTING)
def test_a_pod_that_cannot_start_fails_the_call_with_its_cause(sandboxes, ada, cause):
    with changed_pool(LASTING[cause]) as pool, fails("PodFailed", cause):
        sandboxes.create_sandbox(pool, **ada.call)


TEMPORARY = {
    "no node fits .*Insufficient cpu": lambda _, c: c.update(resources={"requests": {"cpu": 1000}}),
    "exceeded quota.*ResourceQuota": lambda _, c: c["resources"]["limits"].update({"example.org/scarce": 1}),
    "volumes.*ConfigMaps": lambda s, _: public_key(s).update(name="absent", optional=False),
}


@pytest.mark.parametrize("cause", TEMPORARY)
def test_a_pod_that_may_yet_start_times_out_with_its_cause(sandboxes, cause):
    quota = {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "scarce"}}
    with applied(quota | {"spec": {"hard": {"requests.example.org/scarce": 0}}}), changed_pool(TEMPORARY[cause]) as pool:
        status = {"hard": {"requests.example.org/scarce": 0}, "used": {"requests.example.org/scarce": 0}}
        kubectl("patch", "resourcequota", "scarce", "--subresource=status", "-p", json.dumps({"status": status}))
        with fails("PodNotReady", cause):
            sandboxes.create_sandbox(pool, sandbox_ready_timeout=20)


def test_an_empty_pool_needs_a_longer_timeout(sandboxes):
    with changed_pool(lambda spec, _: spec["initContainers"][0].update(command=["sleep", "1000"])) as pool:
        with fails("PodNotReady", "hint: The Pod may still be starting: pass a longer timeout="):
            sandboxes.create_sandbox(pool, sandbox_ready_timeout=1)


def test_a_claim_that_is_deleted_before_it_is_ready_has_a_reason(sandboxes):
    with changed_pool(lambda spec, _: spec.update(nodeSelector={"absent": "true"})) as pool, ThreadPoolExecutor() as threads:
        call = threads.submit(sandboxes.create_sandbox, pool)
        until(claims)
        kubectl("delete", "sandboxclaims", "--all")
        with fails("PodFailed", "deleted before it was ready"):
            call.result()


def test_a_missing_pool_secret_or_right_is_named(sandboxes, ada):
    with fails("PoolNotFound", '"absent".*kubectl get sandboxwarmpools'):
        sandboxes.create_sandbox("absent")
    kubectl("delete", "secret", f"{ada.name}-keys")
    with fails("SecretRefused", f"{ada.name}-keys"):
        sandboxes.create_sandbox(POOL, **ada.call)
    api_client = config.new_client_from_config(os.environ["ADMIN_KUBECONFIG"])
    api_client.set_default_header("Impersonate-User", "stranger")
    with fails("Forbidden", 'cannot get resource "mountbindings"'):
        SandboxClient(**OPTIONS, api_client=api_client).create_sandbox(POOL)


def test_a_timeout_a_full_workspace_and_its_holder_are_named(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    with fails("CommandTimeout", "after 2 seconds.*commands.start"):
        sandbox.commands.run("sleep 1000", timeout=2)
    with pytest.raises(FileNotFoundError, match="'absent' does not exist"):
        sandbox.files.read("absent")
    with pytest.warns(WorkspaceWarning, match="NoSpace"):
        assert "No space left" in sandbox.commands.run("cat /dev/zero >large").stderr
    with fails("NoSpace", "is full.*size="):
        sandbox.files.write("more", bytes(4 << 20))
    second = sandboxes.create_sandbox(POOL, user=ada.name)
    with fails("WorkspaceInUse", f"{sandbox.get_pod_name()}.*suspend.. that sandbox"):
        second.mount(ada.app, timeout=20)


def test_a_crash_loop_after_the_claim_is_named_everywhere(sandboxes, ada):
    def start_only_once(_, container):
        container["command"] = ["sh", "-c", 'mkdir /run/node-mounts/once || exit 3; exec "$@"', "-", *container["command"]]

    cause = "the container sandbox has exited with status 3"
    with changed_pool(start_only_once) as pool:
        sandbox = sandboxes.create_sandbox(pool, **ada.call)
        with fails("CommandInterrupted", "the container sandbox has exited"):
            sandbox.commands.run("killall -9 sandboxd; sleep 1000")
        with fails("PodFailed", cause):
            sandbox.commands.run("true", timeout=180)
        until(lambda: cause in cli_status(sandbox.claim_name))
        until(lambda: cause in kubectl("describe", "mountbindings"))
        with fails("PodFailed", cause):
            sandbox.mount(Empty("more", size="16Mi"))


@pytest.mark.parametrize("timeout", ["timeout", "command_timeout"])
def test_the_memory_limit_is_named(sandboxes, caplog, timeout):
    with changed_pool(lambda _, c: c["resources"]["limits"].update(memory="128Mi")) as pool:
        sandbox = sandboxes.create_sandbox(pool)
        try:  # depending on the runtime and the version of cgroups, the kernel kills the command or its container
            assert sandbox.commands.run("dd if=/dev/zero of=/dev/null bs=512M count=1", **{timeout: 60}).exit_code == 137
            report = caplog.text
        except NodeMountsError as error:
            report = str(error)
        print(report)
        assert "memory limit" in report
        output(sandbox, "true", timeout=180)


@pytest.mark.skipif("gvisor" not in POOL, reason="only gVisor leaves its connections open when it is killed")
def test_the_memory_limit_ends_the_streams_of_both_clients(sandboxes):
    async def read_async(process):
        return [event async for event in process.events()]

    async def main(sandbox):
        async with AsyncSandboxClient(**OPTIONS) as client:
            twin = await client.get_sandbox(sandbox.claim_name)
            bystander = await twin.commands.start("sleep 1000")
            with sandbox.commands.start("sleep 1; dd if=/dev/zero of=/dev/null bs=512M count=1") as culprit:
                for reader in (asyncio.to_thread(list, culprit.events()), read_async(bystander)):
                    with fails("CommandInterrupted", "memory limit"):
                        await asyncio.wait_for(reader, 180)
            # The earlier restart does not end a later process.
            later = sandbox.commands.start(f"sleep {LOSS_CHECK_INTERVAL + 2}", timeout=180)
            assert [event.exit_code for event in later.events()] == [0]

    with changed_pool(lambda _, c: c["resources"]["limits"].update(memory="128Mi")) as pool:
        asyncio.run(main(sandboxes.create_sandbox(pool)))


def test_an_eviction_by_kubelet_is_named(sandboxes, ada):
    def limit_state(spec, _):
        next(volume for volume in spec["volumes"] if volume["name"] == "state")["emptyDir"] = {"sizeLimit": "1Mi"}

    with changed_pool(limit_state) as pool:
        sandbox = sandboxes.create_sandbox(pool, **ada.call)
        sleeper = SandboxClient(**OPTIONS, idle_timeout=3600).create_sandbox(pool, **ada.call)
        pod = sandbox.get_pod_name()
        output(sandbox, "echo kept >work; head -c 4000000 /dev/zero >/run/node-mounts/large")
        until(lambda: get("pod", pod)["status"]["phase"] in ("Failed", "Succeeded"))
        with fails("PodFailed", "(?i)evicted"):
            sandbox.commands.run("true")
        status = cli_status(sandbox.claim_name)
        assert output(sleeper, "cat work") == "kept"
        sleeper.terminate()
        assert "evicted" in status.lower()


def test_deleting_a_user_ends_their_sandboxes_while_another_replica_uses_one(sandboxes, ada):
    other = sandboxes.create_sandbox(POOL, user=User().name)
    bare = sandboxes.create_sandbox(POOL, user=ada.name)
    sandbox = sandboxes.create_sandbox(POOL, idle_timeout=300, **ada.call)
    fork = sandbox.fork()
    start_daemon(fork)
    assert set(sandboxes.list_all_sandboxes(user=ada.name)) == {s.claim_name for s in (bare, sandbox, fork)}

    def is_refused():
        try:
            sandbox.resume()
        except NodeMountsError as error:
            return error.reason == "WorkspaceNotFound"

    with ThreadPoolExecutor() as threads:
        replica = threads.submit(until, is_refused)
        Client(policy="coding-agent", namespace=NAMESPACE).delete_user(ada.name)
        replica.result()
    assert [claim["metadata"]["name"] for claim in claims()] == [other.claim_name]
    assert ada.workspaces() == set()
