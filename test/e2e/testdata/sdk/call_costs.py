"""Takes a workspace with real packages through its life, and prints what each call costs, as sdkCosts in JSON."""

import argparse
import json
import time
from datetime import timedelta

import k8s_agent_sandbox
from lab import CONNECTION, KEYS, NAMESPACE, OPTIONS, POOL, User, cold_pool, output
from meter import PACKAGES_SIZE, Meter, install_packages, verify_packages
from node_mounts import Workspace
from node_mounts.sandboxes import SandboxClient
from node_mounts.sandboxes._runtime import Runtime

TURNS = 3
VOLUME = {
    "metadata": {"name": "workspace"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Mi"}}},
}

parser = argparse.ArgumentParser()
parser.add_argument("--copies", type=int, default=1, help="of the packages")
parser.add_argument("--with-plain", action="store_true", help="measure the SDK's own client too")
arguments = parser.parse_args()

meter, user = Meter(), User()
ours, plain = SandboxClient(**OPTIONS), k8s_agent_sandbox.SandboxClient(CONNECTION)
size = "1Gi" if arguments.copies == 1 else "4Gi"
mounts = [KEYS, Workspace("app", "app", size=size, save_interval=timedelta(hours=1))]  # Only the calls may save.
without_warm_pods, commands = cold_pool(), []


async def record_command(*args, send=Runtime._try):
    """Also sees the commands that the client's own methods send."""
    started = time.time_ns()
    result = await send(*args)
    commands.append((started, time.time_ns()))
    return result


def measure_start(name, call, *, key="", note=""):
    """Measures a call that returns a sandbox, until a command has printed the user's key and the file "note"."""
    with meter.measure(name):
        sandbox = call()
        printed = output(sandbox, "echo $API_KEY:$(test ! -e note || cat note)")
    assert printed == f"{key}:{note}", (name, printed)
    return sandbox


def start(name, note):
    return measure_start(name, lambda: ours.create_sandbox(POOL, user=user.name, mounts=mounts), key=user.key, note=note)


def measure_history(sandbox):
    output(sandbox, "echo first >note")
    with meter.measure("FirstCheckpoint"):
        sandbox.checkpoint()
    output(sandbox, "echo good >note")
    with meter.measure("Checkpoint"):
        good = sandbox.checkpoint("good")

    output(sandbox, "echo shared >note")
    fork = measure_start("Fork", sandbox.fork, key=user.key, note="shared")
    shared = sandbox.checkpoint()
    measure_start("FurtherFork", lambda: sandbox.fork(shared), key=user.key, note="shared").terminate()
    output(fork, "echo forked >attempt")
    with meter.measure("Diff"):
        changes = fork.diff()
    assert [(change.type, change.path) for change in changes] == [("A", "attempt")], changes[:20]
    output(fork, "echo promoted >attempt")
    with meter.measure("Promote"):
        sandbox.promote(fork)
    fork.terminate()
    assert output(sandbox, "cat attempt") == "promoted"

    output(sandbox, "echo mistake >note")
    with meter.measure("Rewind"):
        sandbox.rewind(good)
    assert output(sandbox, "test ! -e attempt && cat note") == "good"


def measure_starts_without_mounts():
    measure_start("ColdPod", lambda: ours.create_sandbox(without_warm_pods, user=user.name)).terminate()
    measure_start("NoMounts", lambda: ours.create_sandbox(POOL, user=user.name)).terminate()
    if arguments.with_plain:
        measure_start("Plain", lambda: plain.create_sandbox("plain", NAMESPACE)).terminate()
        measure_start("Volume", lambda: plain.create_sandbox("plain", NAMESPACE, volume_claim_templates=[VOLUME])).terminate()


Runtime._try = record_command
sandbox = start("Create", note="")
install_packages(sandbox, arguments.copies)
with meter.measure("FirstSave"):
    sandbox.checkpoint("installed")
measure_start("FirstFork", sandbox.fork, key=user.key).terminate()
for turn in range(TURNS):
    measure_history(sandbox)
    output(sandbox, f"echo {turn} >note")
    measure_starts_without_mounts()  # After a rewind's changes of the Pod, kubelet is busy with it for a second.
    with meter.measure("Terminate"):
        sandbox.terminate()
    sandbox = start("Resume", note=turn)
verify_packages(sandbox)  # Each call has continued the one before, so this covers them all.
sandbox.terminate()
print(json.dumps(PACKAGES_SIZE | {"Calls": meter.calls, "Commands": commands}))
