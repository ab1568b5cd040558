"""Takes workspaces with real packages through their life, and prints what each call costs, as sdkCosts in JSON."""

import json
import os
import subprocess
from pathlib import Path

import k8s_agent_sandbox
from lab import CONNECTION, KEYS, NAMESPACE, OPTIONS, POOL, User, get, output
from meter import URL, Meter
from node_mounts import Workspace
from node_mounts.sandboxes import SandboxClient

TURNS = 3
STARTS_PER_TURN = 3  # These calls are short, so they vary the most.
VOLUME = {
    "metadata": {"name": "workspace"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Mi"}}},
}
PACKAGES = Path(os.environ["SDK_PACKAGES"])
FILE_SIZES = {str(path.relative_to(PACKAGES)): path.stat().st_size for path in PACKAGES.glob("lib/**/*") if path.is_file()}
# This digest covers the name, content and mode of each file. It is the same with busybox and with GNU's programs.
DIGEST = "{ find lib -type f -exec md5sum {} +; find lib -type f -exec stat -c '%a %n' {} +; } | LC_ALL=C sort | md5sum"
PACKAGES_DIGEST = subprocess.check_output(DIGEST, shell=True, cwd=PACKAGES, text=True).strip()

meter = Meter()
ours, plain = SandboxClient(**OPTIONS), k8s_agent_sandbox.SandboxClient(CONNECTION)


def measure_start(name, call, *, key="", note=""):
    """Measures a call that returns a sandbox, until a command has printed the user's key and the file "note"."""
    with meter.measure(name):
        sandbox = call()
        printed = output(sandbox, "echo $API_KEY:$(test ! -e note || cat note)")
    assert printed == f"{key}:{note}", (name, printed)
    return sandbox


def verify_packages(sandbox):
    assert output(sandbox, DIGEST, timeout=600) == PACKAGES_DIGEST


def node_of(sandbox):
    return get("pod", sandbox.get_pod_name())["spec"]["nodeName"]


def measure_history(sandbox, user):
    output(sandbox, "echo good >note")
    with meter.measure("Checkpoint"):
        good = sandbox.checkpoint("good")

    output(sandbox, "echo shared >note")
    fork = measure_start("Fork", sandbox.fork, key=user.key, note="shared")
    shared = sandbox.checkpoint()
    measure_start("FurtherFork", lambda: sandbox.fork(shared), key=user.key, note="shared").terminate()
    verify_packages(fork)
    output(fork, "echo forked >attempt")
    with meter.measure("Diff"):
        changes = fork.diff()
    assert [(change.type, change.path) for change in changes] == [("A", "attempt")], changes[:20]
    output(fork, "echo promoted >attempt")
    with meter.measure("Promote"):
        sandbox.promote(fork)
    fork.terminate()
    assert output(sandbox, "cat attempt") == "promoted"
    verify_packages(sandbox)

    output(sandbox, "echo mistake >note")
    with meter.measure("Rewind"):
        sandbox.rewind(good)
    assert output(sandbox, "echo * $(cat note)") == "lib note good"
    verify_packages(sandbox)


def measure_starts_without_mounts(user):
    measure_start("NoMounts", lambda: ours.create_sandbox(POOL, user=user.name)).terminate()
    measure_start("Plain", lambda: plain.create_sandbox("plain", NAMESPACE)).terminate()
    measure_start("Volume", lambda: plain.create_sandbox("plain", NAMESPACE, volume_claim_templates=[VOLUME])).terminate()


def measure_turn():
    """Each turn has its own workspace, so that the second node has nothing of it in a cache."""
    user = User()
    mounts = [KEYS, Workspace("app", user.app.name, size="512Mi")]

    def start(name, pool, note):
        return measure_start(name, lambda: ours.create_sandbox(pool, user=user.name, mounts=mounts), key=user.key, note=note)

    def terminate(sandbox, note):
        output(sandbox, f"echo {note} >note")
        with meter.measure("Terminate"):
            sandbox.terminate()

    sandbox = start("Create", POOL, note="")
    first_node = node_of(sandbox)
    output(sandbox, f"wget -qO- {URL}/lib.tar | tar -x", timeout=600)
    with meter.measure("FirstSave"):
        sandbox.checkpoint("installed")
    measure_history(sandbox, user)

    for number in range(STARTS_PER_TURN):
        terminate(sandbox, note=number)
        measure_starts_without_mounts(user)
        sandbox = start("Resume", POOL, note=number)
        assert node_of(sandbox) == first_node
    verify_packages(sandbox)  # Each resume has continued the one before, so this covers them all.

    terminate(sandbox, note="moved")
    sandbox = start("ResumeElsewhere", f"{POOL}-elsewhere", note="moved")
    assert node_of(sandbox) != first_node
    verify_packages(sandbox)
    sandbox.terminate()


for _ in range(TURNS):
    measure_turn()
print(json.dumps({"Files": len(FILE_SIZES), "Bytes": sum(FILE_SIZES.values()), "Calls": meter.calls}))
