"""Streams data to and from a sandbox, with both clients: input, a terminal, directories and a connection."""

import asyncio
import hashlib
import inspect
import os
import random
import tarfile

import pytest
from k8s_agent_sandbox.models import PtySize
from lab import OPTIONS, POOL, seed
from node_mounts import CommandTimeoutError, InvalidArgumentError, WaitTimeoutError, WorkspaceWarning
from node_mounts.sandboxes import AsyncSandboxClient, SandboxClient
from node_mounts.sandboxes._tools import Tool


async def result(call):
    return await call if inspect.isawaitable(call) else call


class Screen:
    """Reads the output of either kind of process."""

    def __init__(self, process):
        self.events, self.text = process.events(), ""

    async def until(self, text):
        """Returns the exit code, or None once the text has appeared."""
        while not text or text not in self.text:
            event = await anext(self.events) if inspect.isasyncgen(self.events) else next(self.events)
            if event.type == "exit":
                return event.exit_code
            self.text += event.data.decode()


async def check_input(commands):
    data = random.Random(seed()).randbytes(9 << 20)
    assert (await result(commands.run("sha256sum", stdin=data))).stdout.split()[0] == hashlib.sha256(data).hexdigest()
    text = "é\n" * (1 << 20)  # more than all buffers between the two ends
    copied = await result(commands.run("cat; echo done >&2; exit 3", stdin=text))
    assert (copied.stdout == text, copied.stderr, copied.exit_code) == (True, "done\n", 3)
    assert (await result(commands.run("echo unread", stdin=data))).stdout == "unread\n"
    assert (await result(commands.run("wc -c", stdin=""))).stdout.strip() == "0"
    with pytest.raises(CommandTimeoutError) as failure:
        await result(commands.run("cat; sleep 1000", stdin="early", timeout=10))
    assert failure.value.stdout == "early"
    long = await result(commands.run(f"wc -c <<'END'\n{'x' * 500_000}\nEND"))
    assert long.stdout.strip() == "500001"


async def check_pipe(commands):
    process = await result(commands.start("tr a-z A-Z"))
    with pytest.raises(InvalidArgumentError, match="pty="):
        await result(process.resize(PtySize(cols=80, rows=24)))
    await result(process.write("one "))
    await result(process.write(b"two"))
    await result(process.close_stdin())
    screen = Screen(process)
    assert (await screen.until(None), screen.text) == (0, "ONE TWO")
    with pytest.raises(BrokenPipeError):
        await result(process.write("late"))


async def check_terminal(commands):
    process = await result(commands.start("exec sh -i", pty=PtySize(cols=80, rows=24)))
    screen = Screen(process)
    await result(process.write("stty size\n"))
    assert await screen.until("24 80") is None
    await result(process.resize(PtySize(cols=132, rows=50)))
    # The shell computes the numbers, so the terminal's echo of this line does not contain them.
    on_interrupt = 'trap "echo caught $((6 * 9)); exit" INT'
    interruptible = f"{on_interrupt}; echo $((6 * 7))nd; for _ in $(seq 600); do sleep 0.1; done; echo missed $((6 * 9))"
    await result(process.write(f"stty size; sh -c '{interruptible}'\n"))
    assert await screen.until("42nd") is None
    assert "50 132" in screen.text
    await result(process.write("\x03"))  # gVisor does not echo it
    assert await screen.until("54") is None
    assert "caught 54" in screen.text
    await result(process.write("exit 7\n"))
    assert await screen.until(None) == 7


def tree(top):
    def content(path):
        return os.readlink(path) if path.is_symlink() else path.is_dir() or (path.read_bytes(), path.stat().st_mode)

    return {path.relative_to(top): content(path) for path in top.rglob("*")}


async def check_directories(sandbox, local):
    files, source = sandbox.files, local / "source"
    (source / "empty").mkdir(parents=True)
    (source / "link").symlink_to("large")
    (source / "large").write_bytes(random.Random(seed()).randbytes(5 << 20))
    for name in ("-n", "a\nb", "é" * 120, os.fsdecode(b"\xff")):
        (source / name).write_text(ascii(name))
    (source / "-n").chmod(0o755)
    await result(files.upload_dir(source, "a b/c"))
    await result(files.download_dir("a b/c", local / "copy"))
    assert tree(local / "copy") == tree(source)

    await result(sandbox.commands.run("chmod 400 'a b/c/-n'"))
    await result(files.upload_dir(source, "a b/c"))
    assert (await result(sandbox.commands.run("stat -c %a 'a b/c/-n'"))).stdout == "400\n"

    await result(sandbox.commands.run("cd 'a b'; mkfifo fifo; ln -s /home/keys keys; chmod 444 c/large; chmod 555 c/empty"))
    with pytest.warns(WorkspaceWarning, match="'keys'"):
        await result(files.download_dir("a b", local / "more"))
    assert os.listdir(local / "more") == ["c"]
    for error, call in (
        (PermissionError, lambda: files.upload_dir(source, "a b/c/empty")),
        (PermissionError, lambda: files.write("a b/c/large", "")),
        (NotADirectoryError, lambda: files.upload_dir(source, "a b/c/large")),
        (FileNotFoundError, lambda: files.upload_dir(local / "missing")),
        (FileNotFoundError, lambda: files.download_dir("missing", local / "failed")),
        (NotADirectoryError, lambda: files.download_dir("a b/fifo", local / "failed")),
        (InvalidArgumentError, lambda: files.download_dir("a b/keys", local / "failed")),
        (InvalidArgumentError, lambda: files.download_dir(".", local / "failed", max_bytes=1 << 20)),
        (WaitTimeoutError, lambda: files.download_dir(".", local / "failed", timeout=0.001)),
        (FileExistsError, lambda: files.download_dir("a b", source)),
    ):
        with pytest.raises(error):
            await result(call())
    assert sorted(os.listdir(local)) == ["copy", "more", "source"]


async def check_connection(sandbox):
    with pytest.raises(ConnectionRefusedError):
        await result(sandbox.connect(3000))
    await result(sandbox.commands.run("seq 500000 >numbers; httpd -p 127.0.0.1:3000"))
    connection = await result(sandbox.connect(3000))
    await result(connection.write(b"GET /numbers HTTP/1.0\r\n\r\n"))
    response = b""
    while data := await result(connection.read()):
        response += data
    await result(connection.close())
    assert response.partition(b"\r\n\r\n")[2] == b"".join(b"%d\n" % n for n in range(1, 500001))


async def check_interruptions(sandbox):
    member = tarfile.TarInfo("large")
    member.size = 9 << 20
    for _ in range(20):  # sandboxd's kill is a race
        upload = await Tool.start(sandbox.commands, 60, "unpack", "/home/app/cut", as_orphan=True)
        await upload.write(tarfile.TarInfo(".").tobuf() + member.tobuf() + bytes(2 << 20), 60)
        await sandbox.commands.run("until ls -A cut | grep upload; do sleep 0.1; done")
        await upload.close()
        await sandbox.commands.run("while ls -A cut | grep .; do sleep 0.1; done")

    async with await sandbox.connect(3000) as connection:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(connection.read(), 0.1)
        await connection.write(b"GET /numbers HTTP/1.0\r\n\r\n")
        assert (await connection.read()).startswith(b"HTTP/1.")
    async with await sandbox.connect(3000) as connection:
        reading = asyncio.create_task(connection.read())
        await asyncio.sleep(0)
    with pytest.raises(ConnectionAbortedError):
        await reading


async def check_termination(sandbox):
    """Another thread or task terminates the sandbox during a command, one with input, and a started process."""
    commands = sandbox.commands

    def in_background(work):
        is_async = inspect.iscoroutinefunction(commands.run)
        return asyncio.create_task(work if is_async else asyncio.to_thread(asyncio.run, work))

    async def run(command, **options):
        return await result(commands.run(command, **options))

    calls = [
        in_background(run("touch one; sleep 1000")),
        in_background(run("touch two; sleep 1000", stdin="input")),
        in_background(Screen(await result(commands.start("sleep 1000"))).until(None)),
    ]
    await in_background(run("until test -e one -a -e two; do sleep 0.1; done"))
    await result(sandbox.terminate())
    errors = await asyncio.gather(*calls, return_exceptions=True)
    assert [getattr(error, "reason", error) for error in errors] == ["CommandInterrupted"] * 3


async def check_all(sandboxes, user, local):
    sandbox = await result(sandboxes.create_sandbox(POOL, **user.call))
    for check in (check_input, check_pipe, check_terminal):
        await check(sandbox.commands)
    await check_directories(sandbox, local)
    await check_connection(sandbox)
    return sandbox


def test_blocking_commands_take_input(ada, tmp_path):
    async def main():
        with SandboxClient(**OPTIONS) as sandboxes:
            await check_termination(await check_all(sandboxes, ada, tmp_path))

    asyncio.run(main())


def test_asyncio_commands_take_input(ada, tmp_path):
    async def main():
        async with AsyncSandboxClient(**OPTIONS) as sandboxes:
            sandbox = await check_all(sandboxes, ada, tmp_path)
            await check_interruptions(sandbox)
            await check_termination(sandbox)

    asyncio.run(main())
