"""Measures a command to a sleeping sandbox and its alternatives, and prints wakeTimes in JSON."""

import json
import os
import time

import k8s_agent_sandbox
from kubernetes import client, config
from lab import CONNECTION, KEYS, NAMESPACE, OPTIONS, POOL, User, get, kubectl, output, until
from meter import URL, Meter
from node_mounts import Workspace
from node_mounts.sandboxes import SandboxClient

TURNS = 3
POLL_INTERVAL = 0.02

meter = Meter()
ours, plain = SandboxClient(**OPTIONS, idle_timeout=3600), k8s_agent_sandbox.SandboxClient(CONNECTION)
administrator = client.CustomObjectsApi(config.new_client_from_config(os.environ["ADMIN_KUBECONFIG"]))
user = User()


def node_of(sandbox):
    return get("pod", sandbox.get_pod_name())["spec"]["nodeName"]


def measure_wake(name, sandbox, note):
    output(sandbox, f"echo {note} >note")
    sandbox.suspend()
    with meter.measure(name):
        printed = output(sandbox, "echo $API_KEY $(cat note)")
    assert printed == f"{user.key} {note}"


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


suspendable = plain.create_sandbox("plain", NAMESPACE)
for turn in range(TURNS):
    # Each turn has a new workspace, of which the second node has nothing.
    mounts = [KEYS, Workspace(f"app-{turn}", "app", size="512Mi")]
    sandbox = ours.create_sandbox(POOL, user=user.name, mounts=mounts)
    first_node = node_of(sandbox)
    output(sandbox, f"wget -qO- {URL}/lib.tar | tar -x", timeout=600)
    files = output(sandbox, "find lib -type f | wc -l")
    measure_wake("SameNode", sandbox, turn)
    assert node_of(sandbox) == first_node
    measure_resume(suspendable)

    # A call's pool applies to the next Pod.
    sandbox = ours.create_sandbox(f"{POOL}-elsewhere", user=user.name, mounts=mounts)
    measure_wake("OtherNode", sandbox, "moved")
    assert node_of(sandbox) != first_node
    assert output(sandbox, "find lib -type f | wc -l") == files
    sandbox.terminate()
suspendable.terminate()
print(json.dumps({"Files": int(files)} | meter.calls))
