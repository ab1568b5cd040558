"""Connects a WebSocket to a shell in a sandbox.

The page gets the screen as plain text. For colors and a scrollback, send the shell's bytes to xterm.js instead.
"""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import suppress

import pyte
from fastapi import WebSocket, WebSocketDisconnect
from k8s_agent_sandbox.models import PtySize
from streams import until_one_ends

from node_mounts.sandboxes import AsyncSandbox

ROWS, MAX_COLUMNS = 12, 300
SHELL = "command -v bash >/dev/null && exec bash -i; exec sh -i"
CONTROL_SEQUENCE = re.compile(rb"(\x1b\[[0-?]*[@-~])")


def feed(parser: pyte.ByteStream, output: bytes) -> None:
    """pyte fails on some control sequences, with various errors, and then drops the rest of that call's data."""
    for part in CONTROL_SEQUENCE.split(output):
        with suppress(Exception):
            parser.feed(part)


def lines_of(screen: pyte.Screen) -> list[str]:
    """`screen.display` fails once half of a wide character has been overwritten."""
    return ["".join(screen.buffer[y][x].data for x in range(screen.columns)) for y in range(screen.lines)]


async def serve(browser: WebSocket, sandbox: AsyncSandbox) -> None:
    """Returns when the shell exits, the page closes, or both are silent, so that the sandbox can sleep."""
    screen = pyte.Screen(80, ROWS)
    parser = pyte.ByteStream(screen)
    size = PtySize(cols=80, rows=ROWS)
    shell = await sandbox.commands.start(SHELL, env={"TERM": "linux"}, pty=size)

    async def keys() -> AsyncIterator[None]:
        nonlocal size
        async for message in browser.iter_json():
            if "columns" in message:
                size = PtySize(cols=max(1, min(int(message["columns"]), MAX_COLUMNS)), rows=ROWS)
                await shell.resize(size)
            else:
                await shell.write(str(message["keys"]))
            yield

    async def output() -> AsyncIterator[None]:
        async for event in shell.events():
            screen.resize(size.rows, size.cols)
            await asyncio.to_thread(feed, parser, event.data if event.type == "stdout" else b"")
            await browser.send_json({"lines": lines_of(screen), "x": screen.cursor.x, "y": screen.cursor.y})
            yield

    async with shell:
        with suppress(TimeoutError, BrokenPipeError, WebSocketDisconnect):
            await until_one_ends(keys(), output())
