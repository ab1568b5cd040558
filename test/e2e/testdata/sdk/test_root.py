"""The main features of a root, on an image of busybox. test_root_software.py has real distributions."""

import asyncio

import pytest
from k8s_agent_sandbox import SandboxRequestError
from lab import KEYS, OPTIONS, POOL, claims, kubectl, output, until
from node_mounts import InvalidArgumentError, Root, WorkspaceWarning
from node_mounts.sandboxes import AsyncSandboxClient
from roots import MOUNT, changes, create, image, root_of, start_daemon

OWNERS = "stat -c '%u:%g %a' /etc/new /var/db /var/db/table /opt/bin/tool"


def test_the_image_behaves_as_in_its_own_container(sandboxes, ada):
    sandbox = create(sandboxes, ada, KEYS, ada.app, root_of())
    pod = sandbox.get_pod_name()
    assert output(sandbox, "echo $PWD $HOME $PATH $FLAVOR $API_KEY") == f"/srv/app /root /opt/bin:/bin tiny {ada.key}"
    assert output(sandbox, "echo $PWD $FLAVOR", cwd="/etc", env={"FLAVOR": "own"}) == "/etc own"
    assert output(sandbox, "su db -c id") == "uid=70(db) gid=70(db) groups=70(db)"
    assert output(sandbox, "stat -Lc '%u %a' /tmp /var/run/db") == "0 1777\n70 2775"
    assert output(sandbox, "touch /var/lock/held; ls /run/lock; grep -c ' /proc ' /etc/mtab") == "held\n1"
    assert output(sandbox, "grep db.test /etc/hosts; cat /etc/hostname").split() == ["192.0.2.7", "db.test", pod]
    assert "nameserver" in output(sandbox, "cat /etc/resolv.conf")
    output(sandbox, "echo beside >/mnt/datalayer/app/file; echo 192.0.2.8 added.test >>/etc/hosts")
    assert changes(sandbox) == []

    assert kubectl("exec", pod, "--", "sh", "-c", "cat /srv/app/VERSION; id -u db") == "1\n70\n"
    assert kubectl("exec", pod, "--", "node-mounts-sandbox", "exec", "--", "sh", "-c", "echo $PWD $FLAVOR") == (
        "/srv/app tiny\n"
    )
    for path in ("/foo", "/mnt/foo", "/.node-mounts/foo"):
        assert "Read-only file system" in sandbox.commands.run(f"mkdir {path}").stderr
    output(sandbox, "sh -c 'sleep 0.1 &' >/dev/null 2>&1")  # an orphan
    until(lambda: "sleep" not in output(sandbox, "ps -o comm"))

    sandbox.files.write("a b", "relative")
    sandbox.files.write("/tmp/upload", "absolute")
    sandbox.files.move("/tmp/upload", "moved")
    assert output(sandbox, "cat 'a b' moved") == "relativeabsolute"
    assert sorted(entry.name for entry in sandbox.files.list(".")) == ["VERSION", "a b", "moved"]
    with pytest.raises(InvalidArgumentError, match="outside the root"):
        sandbox.files.write("/mnt/datalayer/app/report", "it would be in the root instead")
    output(sandbox, "ln -s /mnt/datalayer/keys/API_KEY link; test -s link")
    with pytest.raises(SandboxRequestError):
        sandbox.files.read("link")


def test_a_root_is_resumed_forked_and_rewound(sandboxes, ada):
    sandbox = create(sandboxes, ada, root_of())
    output(sandbox, "echo new >/etc/new; mkdir -m 700 /var/db; echo 1 >/var/db/table; chown -R db:db /var/db")
    output(sandbox, "mkdir -p /opt/bin; echo 'echo installed' >/opt/bin/tool; chmod 4755 /opt/bin/tool; rm /bin/vi")
    owners = output(sandbox, OWNERS)
    good = sandbox.checkpoint()
    fork = sandbox.fork()
    assert output(fork, f"{OWNERS}; tool; echo $PWD $FLAVOR") == f"{owners}\ninstalled\n/srv/app tiny"
    assert output(fork, "cat /etc/hostname") == fork.get_pod_name()
    output(fork, "echo forked >/var/db/table")
    assert changes(fork) == ["M var/db/table"]
    pod = sandbox.get_pod_name()
    sandbox.promote(fork)
    fork.terminate()
    assert output(sandbox, f"{OWNERS}; cat /var/db/table /etc/hostname") == f"{owners}\nforked\n{pod}"

    output(sandbox, "echo 2 >/var/db/table")
    sandbox.rewind(good)
    assert output(sandbox, "cat /var/db/table /etc/hostname") == f"1\n{pod}"
    sandbox.terminate()

    sandbox = create(sandboxes, ada, Root("tiny"))
    assert output(sandbox, f"{OWNERS}; tool; test ! -e /bin/vi") == f"{owners}\ninstalled"
    assert output(sandbox, "cat /etc/hostname") == sandbox.get_pod_name()


def test_a_rewind_continues_in_another_pod_if_processes_hold_the_root(ada):
    async def main():
        async with AsyncSandboxClient(**OPTIONS, user=ada.name, mounts=[KEYS, ada.app, root_of()]) as sandboxes:
            sandbox = await sandboxes.create_sandbox(POOL)
            await sandbox.files.write("state", "good")
            good = await sandbox.checkpoint()
            [before], pod = claims(), await sandbox.get_pod_name()
            writer = "sh -c 'while :; do echo bad >/srv/app/state; sleep 0.01; done'"
            await sandbox.commands.run(
                f"echo bad >state; echo kept >/mnt/datalayer/app/file; setsid {writer} >&- 2>&- &"
            )

            rewound = await sandbox.rewind(good)
            seen = await sandbox.commands.run("echo $(cat state /mnt/datalayer/app/file /etc/hostname) $API_KEY")
            assert seen.stdout == f"goodkept {await sandbox.get_pod_name()} {ada.key}\n"
            [after] = claims()
            assert await sandbox.get_pod_name() != pod
            assert (after["metadata"]["name"], after["spec"]) == (sandbox.claim_name, before["spec"])
            assert await sandboxes.create_sandbox(POOL) is sandbox
            await sandbox.rewind(rewound.previous)
            assert await sandbox.files.read("state") in (b"bad\n", b"")  # the writer may have just truncated it

    asyncio.run(main())


def test_a_directory_that_the_pool_lacks_is_reported(sandboxes, ada):
    with pytest.warns(
        WorkspaceWarning, match=r'(?s)lacks /models,.*RUN \["node-mounts-sandbox","root","add","models"\]'
    ):
        sandbox = create(sandboxes, ada, Root(image=image("models"), size="64Mi", temporary=True))
    assert (
        output(sandbox, "echo $PWD; cat $NODE_MOUNTS_ROOT/models/weights; pwd -P")
        == f"/workspace\n42\n{MOUNT}/workspace"
    )
    start_daemon(sandbox)
    assert changes(sandbox) == []
