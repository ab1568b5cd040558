"""Measures wakes and forks beside new Pods, until a command's output, and prints wakeTimes in JSON."""

import json
import os
import time

import k8s_agent_sandbox
from kubernetes import client, config
from lab import CONNECTION, KEYS, NAMESPACE, OPTIONS, POOL, User, cold_pool, get, kubectl, output, until
from meter import PACKAGES_SIZE, Meter, install_packages, verify_packages
from node_mounts import Workspace
from node_mounts.sandboxes import SandboxClient

TURNS = 3
POLL_INTERVAL = 0.02
FIRST_COMMAND = "echo $API_KEY $(cat note)"

meter = Meter()
ours, plain = SandboxClient(**OPTIONS, idle_timeout=3600), k8s_agent_sandbox.SandboxClient(CONNECTION)
sleepless = SandboxClient(**OPTIONS)  # A sandbox without a workspace cannot sleep.
administrator = client.CustomObjectsApi(config.new_client_from_config(os.environ["ADMIN_KUBECONFIG"]))
user = User()


def node_of(sandbox):
    return get("pod", sandbox.get_pod_name())["spec"]["nodeName"]


def measure_fork(name, parent):
    output(parent, f"echo {name} >note")
    with meter.measure(name):
        fork = parent.fork()
        printed = output(fork, FIRST_COMMAND)
    assert printed == f"{user.key} {name}"
    assert node_of(fork) == node_of(parent)
    return fork


def measure_wake(name, pool, mounts, **options):
    """Changes one line, lets the sandbox sleep, and wakes it in a pool, whose Pods are all on one node."""
    sandbox = ours.create_sandbox(pool, user=user.name, mounts=mounts, **options)  # These apply to the next Pod.
    output(sandbox, f"echo {name} | tee note ~/note")
    sandbox.suspend()
    with meter.measure(name):
        printed = output(sandbox, FIRST_COMMAND)
    assert printed == f"{user.key} {name}"
    return sandbox


def measure_cold_pod(pool):
    with meter.measure("ColdPod"):
        sandbox = sleepless.create_sandbox(pool, user=user.name)
        output(sandbox, "true")
    sandbox.terminate()


def measure_resume(sandbox):
    """Makes the request of the SDK's resume(), which the service's account may not, and waits as that does."""

    def set_mode(mode):
        path = "agents.x-k8s.io", "v1beta1", NAMESPACE, "sandboxes", sandbox.sandbox_id
        administrator.patch_namespaced_custom_object(*path, {"spec": {"operatingMode": mode}})

    set_mode("Suspended")
    until(lambda: not kubectl("get", "pod", sandbox.get_pod_name(), "--ignore-not-found"))
    sandbox.connector.close()
    with meter.measure("Resume"):
        set_mode("Running")
        while sandbox.status()[0] != "SandboxReady":
            time.sleep(POLL_INTERVAL)
        output(sandbox, "true")


def measure_workspace(name, verify):
    """The workspace is new, so the second node has nothing of it."""
    mounts = [KEYS, Workspace("app", name, size="512Mi")]
    sandbox = ours.create_sandbox(POOL, user=user.name, mounts=mounts)
    first_node = node_of(sandbox)
    install_packages(sandbox)
    sandbox.checkpoint()

    for call in "FirstFork", "Fork":
        fork = measure_fork(call, sandbox)
        verify(fork)
        fork.terminate()
    measure_wake("WithoutHome", POOL, mounts, keep_home=False)
    measure_wake("WarmUp", POOL, mounts)
    for wake, pool in ("SameNode", POOL), ("NewNode", f"{POOL}-elsewhere"), ("Return", POOL):
        sandbox = measure_wake(wake, pool, mounts)
        assert (node_of(sandbox) == first_node) == (pool == POOL)
        verify(sandbox)
    sandbox.terminate()


suspendable, without_warm_pods = plain.create_sandbox("plain", NAMESPACE), cold_pool()
for turn in range(TURNS):
    measure_cold_pod(without_warm_pods)
    measure_resume(suspendable)
    measure_workspace(f"app-{turn}", verify=verify_packages if turn == 0 else lambda _: None)
suspendable.terminate()
print(json.dumps(PACKAGES_SIZE | {"Calls": meter.calls}))
