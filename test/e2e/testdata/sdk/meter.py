"""Measures calls on an idle cluster, with the server of sdk_bench_test.go."""

import json
import os
import subprocess
import time
import urllib.request
from collections import defaultdict
from contextlib import contextmanager
from pathlib import Path

from lab import get, output, until

URL = os.environ["BENCHMARK_URL"]
# No event marks the end of the store's work in the background, so a silence of many round trips stands for it.
SILENT_SECONDS = 0.5

PACKAGES = Path(os.environ["SDK_PACKAGES"])
FILE_SIZES = [path.stat().st_size for path in PACKAGES.glob("lib/**/*") if path.is_file() and not path.is_symlink()]
PACKAGES_SIZE = {"Files": len(FILE_SIZES), "Bytes": sum(FILE_SIZES)}
# This digest covers the name, content and mode of each file. It is the same with busybox and with GNU's programs.
DIGEST = "{ find lib -type f -exec md5sum {} +; find lib -type f -exec stat -c '%a %n' {} +; } | LC_ALL=C sort | md5sum"
PACKAGES_DIGEST = subprocess.check_output(DIGEST, shell=True, cwd=PACKAGES, text=True).strip()


def install_packages(sandbox, copies=1):
    """Each file of a further copy gets a line with its number, so that the store has chunks for each too."""
    output(sandbox, f"wget -qO- {URL}/lib.tar | tar -x", timeout=600)
    for number in range(1, copies):
        mark = f"""find copies/{number} -type f -exec sh -c 'for file; do echo {number} >>"$file"; done' sh {{}} +"""
        output(sandbox, f"mkdir -p copies && cp -a lib copies/{number} && {mark}", timeout=600)


def verify_packages(sandbox):
    assert output(sandbox, DIGEST, timeout=600) == PACKAGES_DIGEST


def traffic():
    """Returns the bucket's requests and bytes so far."""
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with without_proxy.open(f"{URL}/traffic") as response:
        return json.load(response)


def pods_are_settled():
    """Reports whether the pools are full, and no Pod starts or ends."""
    objects = defaultdict(list)
    for item in get("pods,sandboxes,sandboxclaims,sandboxwarmpools")["items"]:
        objects[item["kind"]].append(item)
    desired = len(objects["SandboxClaim"]) + sum(pool["spec"]["replicas"] for pool in objects["SandboxWarmPool"])
    desired -= sum(sandbox["spec"].get("operatingMode") == "Suspended" for sandbox in objects["Sandbox"])
    staying = [pod for pod in objects["Pod"] if "deletionTimestamp" not in pod["metadata"]]
    ready = [pod for pod in staying if any(c["ready"] for c in pod["status"].get("containerStatuses", []))]
    return len(objects["Pod"]) == len(ready) == desired


def wait_until_idle():
    last, changed = traffic(), time.monotonic()

    def bucket_is_silent():
        nonlocal last, changed
        if (current := traffic()) != last:
            last, changed = current, time.monotonic()
        return time.monotonic() - changed >= SILENT_SECONDS

    until(pods_are_settled)
    until(bucket_is_silent)


class Meter:
    def __init__(self):
        self.calls = defaultdict(lambda: defaultdict(list))
        """Has the fields of callCosts in sdk_bench_test.go, by the name of the call."""

    @contextmanager
    def measure(self, name):
        """Records the nanoseconds of the block, and the bucket's traffic meanwhile."""
        wait_until_idle()
        before = traffic()
        self.calls[name]["Started"].append(time.time_ns())
        started = time.monotonic_ns()
        yield
        self.calls[name]["Took"].append(time.monotonic_ns() - started)
        for counter, value in traffic().items():
            self.calls[name][counter].append(value - before[counter])
