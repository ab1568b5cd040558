"""Gives commands their input and a terminal, with both clients."""

import asyncio
import hashlib
import inspect
import random

import pytest
from k8s_agent_sandbox.models import PtySize
from lab import OPTIONS, POOL
from node_mounts import CommandTimeoutError, InvalidArgumentError
from node_mounts.sandboxes import AsyncSandboxClient, SandboxClient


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
    data = random.Random(1).randbytes(9 << 20)
    assert (await result(commands.run("sha256sum", stdin=data))).stdout.split()[0] == hashlib.sha256(data).hexdigest()
    text = "é\n" * (1 << 20)  # more than all buffers between the two ends
    copied = await result(commands.run("cat; echo done >&2; exit 3", stdin=text))
    assert (copied.stdout == text, copied.stderr, copied.exit_code) == (True, "done\n", 3)
    assert (await result(commands.run("echo unread", stdin=data))).stdout == "unread\n"
    assert (await result(commands.run("wc -c", stdin=""))).stdout.strip() == "0"
    with pytest.raises(CommandTimeoutError) as failure:
        await result(commands.run("cat; sleep 1000", stdin="early", timeout=2))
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
    await result(process.write("stty size; sh -c 'echo $((6 * 7))nd; exec sleep 1000'\n"))
    assert await screen.until("42nd") is None
    assert "50 132" in screen.text
    await result(process.write("\x03"))
    assert await screen.until("^C") is None
    await result(process.write("exit 7\n"))
    assert await screen.until(None) == 7


async def check_all(sandboxes, user):
    sandbox = await result(sandboxes.create_sandbox(POOL, **user.call))
    for check in (check_input, check_pipe, check_terminal):
        await check(sandbox.commands)


def test_blocking_commands_take_input(ada):
    with SandboxClient(**OPTIONS) as sandboxes:
        asyncio.run(check_all(sandboxes, ada))


def test_asyncio_commands_take_input(ada):
    async def main():
        async with AsyncSandboxClient(**OPTIONS) as sandboxes:
            await check_all(sandboxes, ada)

    asyncio.run(main())
