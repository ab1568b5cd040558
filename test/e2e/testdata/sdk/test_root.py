"""The main features of a root, on an image of busybox. test_root_software.py has real distributions."""

import asyncio

import pytest
from k8s_agent_sandbox import SandboxRequestError
from lab import KEYS, OPTIONS, POOL, kubectl, output, until
from node_mounts import InvalidArgumentError, Root, WorkspaceBusyError, WorkspaceWarning
from node_mounts.sandboxes import AsyncSandboxClient
from roots import IS_GVISOR, changes, compare_with_own_container, create, image, own_sandbox, root_of

OWNERS = "stat -c '%u:%g %a' /etc/new /var/db /var/db/table /opt/bin/tool"


def test_the_image_behaves_as_in_its_own_container(sandboxes, ada):
    sandbox = create(sandboxes, ada, KEYS, ada.app, root_of())
    pod = sandbox.get_pod_name()
    assert output(sandbox, "echo $PWD $HOME $PATH $FLAVOR $API_KEY") == f"/srv/app /root /opt/bin:/bin tiny {ada.key}"
    assert output(sandbox, "echo $PWD $FLAVOR", cwd="/etc", env={"FLAVOR": "own"}) == "/etc own"
    assert output(sandbox, "su db -c 'id -G'") == "70 50"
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
    assert "Read-only file system" in sandbox.commands.run("mkdir /.node-mounts/foo").stderr
    assert "busy" in sandbox.commands.run("mv /mnt /hidden").stderr
    output(sandbox, "sh -c 'sleep 0.1 &' >/dev/null 2>&1")  # an orphan
    until(lambda: "sleep" not in output(sandbox, "ps -o comm"))

    sandbox.files.write("a b", "relative")
    sandbox.files.write("/tmp/upload", "absolute")
    sandbox.files.move("/tmp/upload", "moved")
    assert output(sandbox, "cat 'a b' moved") == "relativeabsolute"
    assert sorted(entry.name for entry in sandbox.files.list(".")) == ["VERSION", "a b", "moved"]
    with pytest.raises(InvalidArgumentError, match="outside the root"):
        sandbox.files.write("/mnt/datalayer/app/report", "it would be in the root instead")
    sandbox.files.write("/eval.sh", "at the top")
    output(sandbox, "ln -s /eval.sh absolute; ln -s /mnt/datalayer/keys/API_KEY key; ln -s ../../mnt/datalayer/keys dir")
    assert sandbox.files.read("absolute") == b"at the top"
    sandbox.files.delete("absolute")
    assert output(sandbox, "cat /eval.sh; test -s key -a -s dir/API_KEY") == "at the top"
    for path in ("key", "dir/API_KEY"):
        with pytest.raises(InvalidArgumentError, match="outside the root"):
            sandbox.files.read(path)
        with pytest.raises(SandboxRequestError):  # nor if the symlink appears after the client's check
            sandbox._runtime.connector.send_request("GET", f"v1/files/srv/app/{path}")

    output(sandbox, "rm 'a b' moved key dir /eval.sh")
    with own_sandbox("tiny") as own:
        compare_with_own_container(sandbox, own, "/srv/app")


def test_a_root_is_resumed_forked_and_rewound(sandboxes, ada):
    sandbox = create(sandboxes, ada, root_of())
    output(sandbox, "echo new >/etc/new; mkdir -m 700 /var/db; echo 1 >/var/db/table; chown -R db:db /var/db")
    output(sandbox, "mkdir -p /opt/bin; echo 'echo installed' >/opt/bin/tool; chmod 4755 /opt/bin/tool; rm /bin/vi")
    output(sandbox, "cp /bin/busybox /opt/su; chmod 4755 /opt/su")
    owners = output(sandbox, OWNERS)
    good = sandbox.checkpoint()
    fork = sandbox.fork()
    assert output(fork, f"{OWNERS}; tool; echo $PWD $FLAVOR") == f"{owners}\ninstalled\n/srv/app tiny"
    assert output(fork, "cat /etc/hostname") == fork.get_pod_name()
    assert fork.commands.run("/opt/su -c 'id -u'", run_as="db").stdout == ("" if IS_GVISOR else "0\n")
    output(fork, "echo forked >/var/db/table")
    assert changes(fork) == ["M var/db/table"]
    pod = sandbox.get_pod_name()
    output(sandbox, "echo outside the WORKDIR >/etc/note")
    assert "etc/note" in sandbox.promote(fork).ignored
    fork.terminate()
    assert output(sandbox, f"{OWNERS}; cat /var/db/table /etc/hostname") == f"{owners}\nforked\n{pod}"

    output(sandbox, "echo 2 >/var/db/table")
    sandbox.rewind(good)
    assert output(sandbox, "cat /var/db/table /etc/hostname") == f"1\n{pod}"
    sandbox.terminate()

    sandbox = create(sandboxes, ada, Root("tiny"))
    assert output(sandbox, f"{OWNERS}; tool; test ! -e /bin/vi") == f"{owners}\ninstalled"
    assert output(sandbox, "cat /etc/hostname") == sandbox.get_pod_name()


def test_a_rewind_ends_the_processes_of_the_root(ada):
    async def main():
        async with AsyncSandboxClient(**OPTIONS, user=ada.name, mounts=[KEYS, ada.app, root_of()]) as sandboxes:
            sandbox = await sandboxes.create_sandbox(POOL)
            await sandbox.files.write("state", "good")
            good = await sandbox.checkpoint()
            pod = await sandbox.get_pod_name()
            writer = "sh -c 'while :; do echo bad >/srv/app/state; sleep 0.01; done'"
            await sandbox.commands.run(
                f"echo bad >state; echo kept >/mnt/datalayer/app/file; setsid {writer} >&- 2>&- &"
            )

            with pytest.raises(WorkspaceBusyError, match="(?s)echo bad.*stop_processes=True"):
                await sandbox.rewind(good)
            with pytest.warns(WorkspaceWarning, match="NotRewound: app"):
                rewound = await sandbox.rewind(good, stop_processes=True)
            assert "echo bad" in rewound.stopped[0].command
            seen = await sandbox.commands.run("echo $(cat state /mnt/datalayer/app/file /etc/hostname) $API_KEY")
            assert seen.stdout == f"goodkept {pod} {ada.key}\n"
            await sandbox.rewind(rewound.previous)
            assert await sandbox.files.read("state") in (b"bad\n", b"")  # the writer may have just truncated it

    asyncio.run(main())


def test_commands_and_files_belong_to_the_images_user(sandboxes, ada, tmp_path):
    sandbox = create(sandboxes, ada, KEYS, Root(image=image("models"), size="64Mi"))
    assert output(sandbox, "echo $PWD $HOME $API_KEY $(id -G) >/dev/stdout") == f"/ /var/db {ada.key} 70 50"
    assert output(sandbox, "echo $HOME $(id -u)", run_as="root") == "/root 0"
    assert output(sandbox, "echo $(id -u) $(id -G)", run_as="5:6") == "5 6"
    assert "unable to find user nemo" in sandbox.commands.run("true", run_as="nemo").stderr

    sandbox.files.write("/models/new/file", "new")
    sandbox.files.write("/models/new/file", "replaced")
    with pytest.raises(PermissionError):
        sandbox.files.write("/models/weights", "43")
    with pytest.raises(PermissionError):
        sandbox.files.delete("/srv/app", recursive=True)
    output(sandbox, "chmod 666 /models/weights", run_as="root")
    sandbox.files.write("/models/weights", "43")
    sandbox.files.download_dir("/srv", tmp_path)
    sandbox.files.upload_dir(tmp_path, "/models/uploaded")
    with pytest.raises(PermissionError, match="app/VERSION"):
        sandbox.files.upload_dir(tmp_path, "/srv")
    with pytest.warns(WorkspaceWarning, match="'hosts'"):
        sandbox.files.download_dir("/etc", tmp_path / "etc")
    (tmp_path / "var/run").mkdir(parents=True)
    with pytest.raises(OSError, match="outside the root"):
        sandbox.files.upload_dir(tmp_path / "var", "/var")
    sandbox.files.copy("/srv", "/models/copy")
    assert output(sandbox, "echo $(stat -c %u new new/file */app/VERSION weights)", cwd="/models") == "70 70 70 70 0"
