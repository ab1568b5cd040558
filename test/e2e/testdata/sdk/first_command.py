"""Prints the nanoseconds from create_sandbox to the first command's output, for each way to call it."""

import json
import time

import k8s_agent_sandbox
from lab import CONNECTION, NAMESPACE, OPTIONS, POOL, User, get, output, until
from node_mounts.sandboxes import SandboxClient

TURNS = 9
WARM_PODS = 6  # of both pools
VOLUME = {
    "metadata": {"name": "workspace"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Mi"}}},
}


def is_idle():
    pods = get("pods")["items"]
    warm = [pod for pod in pods if "agents.x-k8s.io/claim-uid" not in pod["metadata"]["labels"]]
    ready = [pod for pod in warm if any(c["ready"] for c in pod["status"].get("containerStatuses", []))]
    return len(pods) == len(ready) == WARM_PODS


ada = User()
ours, plain = SandboxClient(**OPTIONS), k8s_agent_sandbox.SandboxClient(CONNECTION)
calls = {
    "Mounts": lambda: ours.create_sandbox(POOL, **ada.call),
    "NoMounts": lambda: ours.create_sandbox(POOL, user=ada.name),
    "Plain": lambda: plain.create_sandbox("plain", NAMESPACE),
    "Volume": lambda: plain.create_sandbox("plain", NAMESPACE, volume_claim_templates=[VOLUME]),
}
sandbox = calls["Mounts"]()
output(sandbox, "for i in $(seq 1000); do head -c 10000 /dev/urandom >$i; done")
sandbox.terminate()
times = {name: [] for name in calls}
for _ in range(TURNS):
    for name, call in calls.items():
        until(is_idle)
        started = time.monotonic_ns()
        sandbox = call()
        printed = output(sandbox, "test -s 1000 && echo $API_KEY || echo empty")
        times[name].append(time.monotonic_ns() - started)
        assert printed == (ada.key if name == "Mounts" else "empty")
        sandbox.terminate()
print(json.dumps(times))
