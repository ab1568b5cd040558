"""Background processes, and rewinds while they run. These tests pass alike in every pool, with or without a root."""

import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from k8s_agent_sandbox.models import PtySize
from lab import OPTIONS, get, kubectl, output, until
from node_mounts import CheckpointNotFoundError, NodeMountsError, ParentChangedError, WorkspaceBusyError
from node_mounts.sandboxes import SandboxClient
from roots import create, pod_template, root_of

IS_ROOT = "root" in pod_template()["spec"]["containers"][0]["command"]


@pytest.fixture
def sandbox(sandboxes, ada):
    sandbox = create(sandboxes, ada, root_of() if IS_ROOT else ada.app)
    output(sandbox, "echo good >state")
    yield sandbox
    assert get("pod", sandbox.get_pod_name())["status"]["containerStatuses"][0]["restartCount"] == 0


def background(sandbox, setup, loop="sleep 1000 & wait"):
    """Starts a shell, and returns its ID once that has run `setup`."""
    wait = "until rm /dev/shm/ready 2>&-; do sleep 0.01; done"
    script = f"{setup}; : >/dev/shm/ready; {loop}"
    return int(output(sandbox, f'sh -c "$SCRIPT" & echo $!; {wait}', env={"SCRIPT": script}))


def exists(sandbox, pid):
    """Is true for a zombie too."""
    return sandbox.commands.run(f"test -e /proc/{pid}").exit_code == 0


def test_an_unsaved_edit_refuses_a_promotion_before_any_process_ends(sandbox):
    fork = sandbox.fork()
    output(sandbox, "echo mine >notes")
    server = background(sandbox, "trap 'echo last >state; exit' TERM")
    with pytest.raises(ParentChangedError, match='notes"'):
        sandbox.promote(fork, stop_processes=True)
    assert exists(sandbox, server)
    output(sandbox, "rm notes")
    promoted = sandbox.promote(fork, stop_processes=True)
    fork.terminate()
    assert promoted.stopped[0].pid == server
    assert any(path.endswith("state") for path in promoted.changed)
    assert output(sandbox, "cat state") == "good"


def test_a_server_is_ended_only_on_request(sandbox):
    good = sandbox.checkpoint()
    server = background(sandbox, "trap 'echo last >state; exit' TERM", "httpd -f -vv -p 8080 & wait")
    fetch = "wget -qO- http://127.0.0.1:8080/state"  # the server logs each request
    until(lambda: sandbox.commands.run(fetch).stdout == "good\n")
    with pytest.raises(WorkspaceBusyError, match="(?s)httpd.*stop_processes=True"):
        sandbox.rewind(good)
    with pytest.raises(CheckpointNotFoundError):
        sandbox.rewind(1000, stop_processes=True)
    with pytest.raises(NodeMountsError, match="is not a fork of"):
        sandbox.promote(sandbox, stop_processes=True)
    assert output(sandbox, fetch) == "good"

    rewound = sandbox.rewind(good, stop_processes=True)
    assert rewound.stopped[0].pid == server
    assert output(sandbox, "cat state") == "good"
    assert not exists(sandbox, server)
    assert sandbox.rewind(rewound.previous).stopped == ()
    sandbox.files.write("tool", "echo old")
    output(sandbox, "chmod 750 tool")
    sandbox.files.write("tool", "cat state")
    assert output(sandbox, "./tool") == "last"


def test_every_kind_of_holder_is_ended(sandbox):
    good = sandbox.checkpoint()
    output(sandbox, "cp /bin/busybox sleep; mkdir secret; cp sleep secret; chmod 111 secret/sleep")
    bystander = background(sandbox, "cd /")
    holders = {
        "a deleted file": background(sandbox, "exec 3>gone; rm gone; cd /"),
        "its executable": background(sandbox, "cd /", "exec $OLDPWD/sleep 1000"),
        "stopped": background(sandbox, "trap 'echo last >resumed; exit' TERM; trap '' HUP"),
        "ignores SIGTERM": background(sandbox, "trap '' TERM", "while :; do echo bad >$PWD/state; sleep 0.1; done"),
        "forks": background(sandbox, "trap 'setsid sleep 1000 & exit' TERM"),
        "a supervisor": background(sandbox, "cd /", "while :; do (cd $OLDPWD; sleep 1000); sleep 1; done"),
    }
    if "runtimeClassName" not in pod_template()["spec"]:  # gVisor cannot start a program that it may not read
        holders["not dumpable"] = background(sandbox, ":", "exec secret/sleep 1000")
    script = "cd $0; setsid sleep 1000 >/dev/null 2>&1 & echo $!"
    holders["kubectl"] = int(kubectl("exec", sandbox.get_pod_name(), "--", "sh", "-c", script, output(sandbox, "pwd")))
    streams = [sandbox.commands.start("echo; exec sleep 1000", pty=pty).events() for pty in (None, PtySize(cols=80, rows=24))]
    for events in streams:
        next(events)
    output(sandbox, f"kill -STOP {holders['stopped']}; chmod -x .")

    rewound = sandbox.rewind(good, stop_processes=True)
    stopped = {process.pid for process in rewound.stopped}
    assert [kind for kind, pid in holders.items() if pid not in stopped or exists(sandbox, pid)] == []
    assert [list(events)[-1].exit_code for events in streams] == [128 + signal.SIGTERM] * 2
    assert exists(sandbox, bystander) == (not IS_ROOT)
    assert output(sandbox, "cat state") == "good"
    sandbox.rewind(rewound.previous)
    assert output(sandbox, "cat resumed") == "last"


def test_another_replicas_commands_wait_for_the_rewind(sandbox):
    replica = SandboxClient(**OPTIONS).get_sandbox(sandbox.claim_name)
    good = sandbox.checkpoint()
    events = replica.commands.start("echo bad >state; trap echo TERM; echo; while :; do sleep 1000 & wait; done").events()
    next(events)
    with ThreadPoolExecutor() as threads:
        rewind = threads.submit(sandbox.rewind, good, stop_processes=True)
        next(events)  # SIGTERM has arrived
        read = threads.submit(replica.files.read, "state")
        assert output(replica, "echo once >>log; cat state log", timeout=180) == "good\nonce"
        assert read.result() == b"good\n"
        rewind.result()


def test_a_client_that_dies_during_a_rewind_blocks_no_commands(sandbox):
    program = f"""from lab import *; from node_mounts.sandboxes import *; from node_mounts._history import History
History.rewind = lambda *_: os.kill(os.getpid(), 9)
SandboxClient(**OPTIONS).get_sandbox({sandbox.claim_name!r}).rewind(1)"""
    assert subprocess.run([sys.executable, "-c", program]).returncode == -signal.SIGKILL
    assert output(sandbox, "cat state") == "good"


def test_a_watcher_does_not_prevent_a_rewind(sandbox):
    good = sandbox.checkpoint()
    for _ in range(2):
        watch = sandbox.watcher.watch(output(sandbox, "pwd"))
        writer = background(sandbox, ":", "while :; do touch mistake; sleep 0.1; done")
        assert next(watch).path.endswith("mistake")
        assert sandbox.rewind(good, stop_processes=True).stopped[0].pid == writer
        assert not sandbox.files.exists("mistake")


def test_any_output_arrives(sandbox):
    result = sandbox.commands.run("seq 1000000; seq 1000000 >&2; exit 3", timeout=180)
    assert result.exit_code == 3
    assert result.stdout.startswith("1\n2\n")
    for stream in (result.stdout, result.stderr):
        assert "bytes omitted" in stream and stream.endswith("999999\n1000000\n")
    events = sandbox.commands.start("head -c 5000000 /dev/zero").events()
    assert sum(len(event.data) for event in events if event.type == "stdout") == 5_000_000
    assert output(sandbox, r"printf 'a\377b'") == "a\ufffdb"


def test_signals_and_timeouts_end_only_their_commands(sandbox):
    server = background(sandbox, ":", "exec httpd -f -p 9090")
    assert sandbox.commands.run("kill 0").exit_code == 128 + signal.SIGTERM
    assert output(sandbox, "cat /proc/[0-9]*/comm /proc/[0-9]*/cmdline | grep -c 'nod[e]'; :") == "0"  # as pkill matches
    assert sandbox.commands.run("sleep 1000 & sleep 1000", command_timeout=3).timed_out
    until(lambda: "sleep" not in output(sandbox, "ps -o comm"))
    process = sandbox.commands.start("trap 'exit 7' INT; echo; while :; do sleep 0.1; done")
    events = process.events()
    next(events)
    process.signal(signal.SIGINT)
    assert list(events)[-1].exit_code == 7
    output(sandbox, "rm -r $NODE_MOUNTS_STATE_DIR/*")
    assert exists(sandbox, server)
