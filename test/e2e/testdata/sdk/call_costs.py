"""Takes workspaces with real packages through their life, and prints what each call costs, as sdkCosts in JSON."""

import json

import k8s_agent_sandbox
from lab import CONNECTION, KEYS, NAMESPACE, OPTIONS, POOL, User, output
from meter import PACKAGES_SIZE, Meter, install_packages, verify_packages
from node_mounts import Workspace
from node_mounts.sandboxes import SandboxClient

TURNS = 3
STARTS_PER_TURN = 3  # These calls are short, so they vary the most.
VOLUME = {
    "metadata": {"name": "workspace"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Mi"}}},
}

meter = Meter()
ours, plain = SandboxClient(**OPTIONS), k8s_agent_sandbox.SandboxClient(CONNECTION)


def measure_start(name, call, *, key="", note=""):
    """Measures a call that returns a sandbox, until a command has printed the user's key and the file "note"."""
    with meter.measure(name):
        sandbox = call()
        printed = output(sandbox, "echo $API_KEY:$(test ! -e note || cat note)")
    assert printed == f"{key}:{note}", (name, printed)
    return sandbox


def measure_history(sandbox, user):
    output(sandbox, "echo good >note")
    with meter.measure("Checkpoint"):
        good = sandbox.checkpoint("good")

    output(sandbox, "echo shared >note")
    fork = sandbox.fork()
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
    user = User()
    mounts = [KEYS, Workspace("app", user.app.name, size="512Mi")]

    def start(name, note):
        return measure_start(name, lambda: ours.create_sandbox(POOL, user=user.name, mounts=mounts), key=user.key, note=note)

    def terminate(sandbox, note):
        output(sandbox, f"echo {note} >note")
        with meter.measure("Terminate"):
            sandbox.terminate()

    sandbox = start("Create", note="")
    install_packages(sandbox)
    with meter.measure("FirstSave"):
        sandbox.checkpoint("installed")
    measure_history(sandbox, user)

    for number in range(STARTS_PER_TURN):
        terminate(sandbox, note=number)
        measure_starts_without_mounts(user)
        sandbox = start("Resume", note=number)
    verify_packages(sandbox)  # Each resume has continued the one before, so this covers them all.
    sandbox.terminate()


for _ in range(TURNS):
    measure_turn()
print(json.dumps(PACKAGES_SIZE | {"Calls": meter.calls}))
