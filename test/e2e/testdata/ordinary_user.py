"""Uses the Python client with the verb `use`, in the Pod "own"."""

import subprocess

import pytest
from node_mounts import ApiError, Client, Mount, MountError, Pod

pod = Pod("own", "datalayer-runtimes")
work = Mount("work", kind="empty", size="64Mi")


def kubectl(*args):
    return subprocess.check_output(["kubectl", "-n", pod.namespace, *args], text=True)


def run(command):
    return kubectl("exec", pod.name, "--", "sh", "-c", f"cd /mnt/datalayer && {command}")


mounts = Client(policy="assistants")
with mounts.mount(pod, work):
    run("echo draft >work/file")
    with pytest.raises(MountError, match="the target belongs to"):
        mounts.mount(pod, work)
    with pytest.raises(MountError, match=r"(?s)POLICY_DENIED.*hint: `node-mounts can-i`"):
        mounts.mount(pod, Mount("home", source="home/users/ada"))
    with pytest.raises(ApiError, match="Forbidden"):
        mounts.mount(pod, Mount("home", source="home/users/ada"), user="ada")
    with mounts.fork(mounts.snapshot(pod, "work"), pod, target="copy", size="64Mi"):
        assert run("cat work/file copy/file") == "draft\ndraft\n"
assert run("ls") == ""

with pytest.raises(MountError, match="HELD"), mounts.mount(pod, Mount("home", source="home/users/$(user)")):
    run("cd home && { sleep 600 >/dev/null 2>&1 & }")
assert "/own-" not in kubectl("get", "podmounts", "-o", "name")
