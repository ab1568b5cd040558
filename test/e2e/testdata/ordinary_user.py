"""Uses the Python client with the verb `use`, in the Pod "own"."""

import subprocess

import pytest
from node_mounts import ApiError, Client, Empty, HeldError, Home, PolicyDeniedError, SnapshotCopy, TargetTakenError, Workspace

pod, namespace = "own", "datalayer-runtimes"
home, work = Home("home", "home/users/$(user)"), Empty("work", size="64Mi")


def kubectl(*args):
    return subprocess.check_output(["kubectl", "-n", namespace, *args], text=True)


def run(command):
    return kubectl("exec", pod, "--", "sh", "-c", f"cd /mnt/datalayer && {command}")


mounts = Client(policy="assistants", namespace=namespace)
with mounts.mount(pod, work):
    run("echo draft >work/file")
    mounts.mount(pod, work)
    with pytest.raises(TargetTakenError, match=r"hint: .*unmount\(\)"):
        mounts.mount(pod, Home("work", home.path))
    with pytest.raises(ApiError, match=r"(?s)Forbidden.*hint: .*omit user="):
        mounts.mount(pod, home, user="ada")
with mounts.mount(pod, Workspace("notes", "own-notes", size="64Mi", temporary=True)):
    run("echo one >notes/file")
    with mounts.fork("own-notes", pod, name="own-fork", target="fork"):
        run("echo two >>fork/file")
    mounts.pin("own-notes", mounts.promote("own-notes", "own-fork").previous)
    with mounts.mount(pod, SnapshotCopy("copy", mounts.snapshot(pod, "notes").name)):
        assert run("cat notes/file copy/file") == 2 * "one\ntwo\n"
mounts.delete_workspace("own-fork")
mounts.delete_workspace("own-notes")
assert run("ls") == ""
assert [(copy.target, copy.mounted) for copy in mounts.copies(pod)] == [("copy", False), ("work", False)]

with pytest.raises(PolicyDeniedError, match="hint: .*policy="):
    mounts.mount(pod, work, Home("home", "home/users/ada"))
with pytest.raises(HeldError), mounts.mount(pod, work, home):
    assert run("cat work/file") == "draft\n"
    mounts.reset(pod, "work")
    assert run("ls -A work") == ""
    assert len(mounts.discard(pod, "work", "copy")) == 2
    assert mounts.copies(pod) == []
    run("cd home && { sleep 600 >/dev/null 2>&1 & }")
