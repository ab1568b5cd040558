"""What sdk_test.go provides: $KUBECONFIG is the service's, and kubectl() acts as the administrator."""

import json
import os
import secrets
import subprocess
import time
from datetime import datetime

from k8s_agent_sandbox import SandboxdInClusterConnectionConfig
from node_mounts import Secret, Workspace, object_name

NAMESPACE = "datalayer-runtimes"
POOL = os.environ["POOL"]
# The tests run beside the node, and reach its Pods' addresses. The guide's test has a client in a Pod.
CONNECTION = SandboxdInClusterConnectionConfig(mode="in-cluster-pod-ip")
OPTIONS = {"connection_config": CONNECTION, "policy": "coding-agent", "namespace": NAMESPACE}
KEYS = Secret("keys", "$(user)-keys")


def kubectl(*args, input=None, check=True):
    command = ["kubectl", "--kubeconfig", os.environ["ADMIN_KUBECONFIG"], "-n", NAMESPACE, *args]
    return subprocess.run(command, input=input, stdout=subprocess.PIPE, text=True, check=check).stdout


def get(*args):
    return json.loads(kubectl("get", *args, "-o", "json"))


def claims():
    """Returns the claims, once the controller has deleted those of the sandboxes that a call has stopped."""
    found = []

    def is_settled():
        objects = get("sandboxclaims,mountbindings")["items"]
        found[:] = [o for o in objects if o["kind"] == "SandboxClaim"]
        stopped = {o["metadata"]["uid"] for o in objects if o["kind"] == "MountBinding" and _is_stopped(o)}
        return stopped.isdisjoint(owner["uid"] for o in found for owner in o["metadata"].get("ownerReferences", ()))

    until(is_settled)
    return found


def _is_stopped(binding):
    spec, phase = binding["spec"].get("sandbox", {}), binding["status"].get("sandbox", {}).get("phase")
    return "end" in spec or "awakeUntil" not in spec or phase in ("Stopping", "Ending")


def the_sandbox():
    """Returns the MountBinding of the only sandbox that is awake."""
    [claim] = claims()
    return get("mountbinding", claim["metadata"]["name"])


def expiry():
    return datetime.fromisoformat(the_sandbox()["spec"]["sandbox"]["awakeUntil"])


def edit_sandbox(name, **fields):
    kubectl("patch", "mountbinding", name, "--type=merge", "-p", json.dumps({"spec": {"sandbox": fields}}))


def expire(sandbox):
    """Acts like the end of the idle timeout or the lifetime, and returns once the controller has seen that."""
    name = sandbox.claim_name
    sleeps = "idleTimeoutSeconds" in get("mountbinding", name)["spec"]["sandbox"]
    edit_sandbox(name, awakeUntil=None if sleeps else "2020-01-01T00:00:00Z")
    phase = ("get", "mountbinding", name, "--ignore-not-found", "-o", "jsonpath={.status.sandbox.phase}")
    until(lambda: kubectl(*phase) != "Running")


def cold_pool():
    """Returns a pool without warm Pods. Each of its Sandboxes has the name of its claim."""
    pool, name = get("sandboxwarmpool", POOL), f"{POOL}-cold"
    kubectl("apply", "-f", "-", input=json.dumps(pool | {"metadata": {"name": name}, "spec": pool["spec"] | {"replicas": 0}}))
    return name


def seed():
    """Returns the seed of a test's random choices, and prints it. As in test/soak, only the soak draws a new one."""
    default = secrets.randbits(64) if os.environ.get("NODE_MOUNTS_SOAK") else 1
    number = int(os.environ.get("NODE_MOUNTS_SEED") or default)
    print(f"NODE_MOUNTS_SEED={number}")
    return number


def until(condition):
    deadline = time.monotonic() + 180
    while not condition():
        assert time.monotonic() < deadline, "the condition did not come true"
        time.sleep(0.2)


def output(sandbox, command, **options):
    result = sandbox.commands.run(command, **options)
    assert result.exit_code == 0, result
    return result.stdout.strip()


class User:
    """A new user, with a key."""

    def __init__(self):
        self.name = f"user-{secrets.token_hex(4)}"
        self.key = f"{os.environ['USER_KEY']}-{self.name}"
        self.app = Workspace("app", "app", size="64Mi")
        self.call = {"user": self.name, "mounts": [KEYS, self.app]}
        self.set_keys(API_KEY=self.key)

    def workspaces(self):
        """Omits the $HOME of a workdir that exists."""
        owned = [o for o in get("workspaces")["items"] if o["spec"].get("user") == self.name]
        names = {o["metadata"]["name"] for o in owned}
        owned = [o for o in owned if o["spec"].get("homeOf") not in names]
        return {o["metadata"]["name"].removeprefix(self.object_name("")) for o in owned}

    def object_name(self, name):
        return object_name(OPTIONS["policy"], self.name, name)

    def set_keys(self, **keys):
        metadata = {"name": f"{self.name}-keys", "labels": {"mounts.datalayer.io/mountable": "true"}}
        metadata["annotations"] = {"mounts.datalayer.io/user": self.name, "mounts.datalayer.io/policy": "coding-agent"}
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": keys}
        kubectl("apply", "--server-side", "-f", "-", input=json.dumps(secret))
