"""Prints the nanoseconds that tasks take with a root, and in the image's own container."""

import json
import time
from collections import defaultdict

import k8s_agent_sandbox
from lab import CONNECTION, NAMESPACE, OPTIONS, POOL, User, get, kubectl, output, until
from node_mounts import Root
from node_mounts.sandboxes import SandboxClient
from roots import APT_INSTALL, COMPILE, PACKAGES, cold_pool, create, image, own_sandbox, own_template, root_of

START_TURNS, WORK_TURNS = 5, 3
HOLDERS = "mounts.datalayer.io/holder"

ada = User()
ours, plain = SandboxClient(**OPTIONS), k8s_agent_sandbox.SandboxClient(CONNECTION)
times = defaultdict(list)


def is_idle():
    pods = get("pods", "-l", f"!{HOLDERS}")["items"]
    warm = [pod for pod in pods if "agents.x-k8s.io/claim-uid" not in pod["metadata"].get("labels", {})]
    ready = [pod for pod in warm if any(c["ready"] for c in pod["status"].get("containerStatuses", []))]
    return len(pods) == len(ready) == get("sandboxwarmpool", POOL)["spec"]["replicas"]


def time_start(name, call):
    until(is_idle)
    if name == "First":
        kubectl("delete", "pods", "-l", HOLDERS)
    started = time.monotonic_ns()
    sandbox = call()
    printed = output(sandbox, "echo $CONDA_PREFIX")
    times[name].append(time.monotonic_ns() - started)
    assert printed == "/opt/conda/envs/testbed"
    sandbox.terminate()


def time_work(name, command, own, with_root):
    for _ in range(WORK_TURNS):
        for where, sandbox in {"Own": own, "Root": with_root}.items():
            started = time.monotonic_ns()
            output(sandbox, command, timeout=900)
            times[name + where].append(time.monotonic_ns() - started)


copy = Root(image=image("testbed"), size="1Gi")
workspace = root_of("testbed", "1Gi")
with cold_pool("cold", own_template("testbed")) as cold:
    calls = {
        "Cold": lambda: plain.create_sandbox(cold, NAMESPACE, 600),
        "First": lambda: create(ours, ada, copy),
        "Further": lambda: create(ours, ada, copy),
        "Resumed": lambda: create(ours, ada, workspace),
    }
    for turn in range(1 + START_TURNS):
        if turn == 1:  # the first has brought the image to the node, and created the workspace
            times.clear()
        for name, call in calls.items():
            time_start(name, call)

with ours, own_sandbox("testbed") as own:
    time_work("Tests", "cd /testbed && pytest -q", own, create(ours, ada, copy))

with ours, own_sandbox("debian", with_packages=True) as own:
    sandbox = create(ours, ada, Root(image=image("debian"), size="1Gi"), PACKAGES)
    for each in (own, sandbox):
        output(each, f"{APT_INSTALL} gcc libc6-dev", timeout=900)
    time_work("Compile", COMPILE, own, sandbox)

print(json.dumps(times))
