"""Where sandboxes start, on two nodes and with agent-sandbox's own controller."""

import json
import os
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lab import OPTIONS, POOL, User, claims, get, kubectl, output, the_sandbox, until
from node_mounts.sandboxes import SandboxClient

DISKS = json.loads(os.environ["NODE_DISKS"])
WARM = "agents.x-k8s.io/warm-pool-sandbox"


def node_of(sandbox):
    return get("pod", sandbox.get_pod_name())["spec"]["nodeName"]


def until_warm():
    """Waits until the pool is full, and has a Pod on each node."""

    def is_spread():
        warm = [o.get("status", {}) for o in get("sandboxes", "-l", WARM)["items"]]
        ready = [s for s in warm if any((c["type"], c["status"]) == ("Ready", "True") for c in s.get("conditions", ()))]
        return sorted(Counter(status["nodeName"] for status in ready).values()) == [1, 2]

    until(is_spread)


def asleep(sandboxes, user):
    until_warm()
    sandbox = sandboxes.create_sandbox(POOL, **user.call)
    output(sandbox, f"echo {user.name} >note")
    node = node_of(sandbox)
    sandbox.suspend()
    until_warm()
    return sandbox, node


def test_wakes_and_forks_stay_on_their_node(sandboxes, ada):
    sandbox, node = asleep(sandboxes, ada)
    for _ in range(3):
        assert (output(sandbox, "cat note"), node_of(sandbox)) == (ada.name, node)
        until_warm()
        fork = sandbox.fork()
        assert (output(fork, "cat note"), node_of(fork)) == (ada.name, node)
        fork.terminate()
        sandbox.suspend()
        until_warm()


def test_sandboxes_that_wake_at_once_each_get_their_own_pod():
    users = [User() for _ in range(4)]  # more than the pool has
    sleeping = [asleep(SandboxClient(**OPTIONS), user)[0] for user in users]
    with ThreadPoolExecutor() as threads:
        printed = list(threads.map(lambda sandbox: output(sandbox, "echo $(cat note) $API_KEY"), sleeping))
    assert printed == [f"{user.name} {user.key}" for user in users]
    assert len({sandbox.get_pod_name() for sandbox in sleeping}) == len(users)
    for sandbox in sleeping:
        sandbox.terminate()


def test_a_sandbox_leaves_a_node_that_is_cordoned_or_full(sandboxes, ada):
    sandbox, first = asleep(sandboxes, ada)
    kubectl("cordon", first)
    try:
        assert output(sandbox, "cat note") == ada.name
    finally:
        kubectl("uncordon", first)
    second = node_of(sandbox)
    assert second != first
    sandbox.suspend()
    until_warm()

    # The agent needs a quarter of the disk to be free, and kubelet evicts Pods below 15%.
    disk, filler = os.statvfs(DISKS[second]), Path(DISKS[second], "filler")
    try:
        with filler.open("w") as file:
            os.posix_fallocate(file.fileno(), 0, (disk.f_bavail - disk.f_blocks // 5) * disk.f_frsize)
        assert output(sandbox, "cat note") == ada.name
    finally:
        filler.unlink()
    assert the_sandbox()["status"]["sandbox"]["avoided"]["name"] == second
    assert (node_of(sandbox), len(claims())) == (first, 1)
