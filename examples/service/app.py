"""A service whose conversations sleep, undo and fork. docs/guides/service.md deploys it.

It keeps no state, so any replica serves any request: a conversation is a workspace, and a turn is a checkpoint.
"""

import asyncio
import codecs
import io
import json
import os
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from pathlib import PurePath
from typing import Annotated, Any

import preview
import terminal
from conversation import PREFIX, home_of, open_sandbox, sandboxes, store
from fastapi import Body, Depends, FastAPI, Path, Query, Request, Response, WebSocket
from fastapi.middleware.trustedhost import TrustedHostMiddleware
from fastapi.responses import JSONResponse, StreamingResponse
from fastapi.staticfiles import StaticFiles

from node_mounts import Checkpoint, CheckpointNotFoundError, NodeMountsError, Rewound
from node_mounts.sandboxes import AsyncSandbox

GIT_URL = os.environ.get("GIT_URL") or None  # the repository from which each conversation starts
COMMAND_TIMEOUT = 300  # a command that exceeds it fails like any other, so its turn still gets a checkpoint
MAX_SHOWN = 100_000  # a sandbox chooses the length of its output and its diffs
CONTENT_POLICY = (
    f"default-src 'self'; frame-src {preview.ORIGIN}; base-uri 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'"
)
STATUS_CODES = {
    "Invalid": 400,
    "PolicyDenied": 403,
    "WorkspaceNotFound": 404,
    "CheckpointNotFound": 404,
    "ParentChanged": 409,
}

running_turns: set[asyncio.Task[None]] = set()


async def authenticate(user: Annotated[str, Query(min_length=1)]) -> str:
    """AUTHENTICATION BELONGS HERE: verify a session or a token. As it is, a caller can claim to be any user."""
    return user


User = Annotated[str, Depends(authenticate)]
Name = Annotated[str, Path(pattern=f"^{PREFIX}[0-9a-f]+$")]
Command = Annotated[str, Body(embed=True)]
Number = Annotated[int, Body(embed=True)]
Json = dict[str, Any]


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with sandboxes, store:  # sandboxes with an idle timeout outlive their client
        with closing(await asyncio.start_server(preview.serve, "127.0.0.1", preview.PORT)):
            yield
        await asyncio.gather(*running_turns, return_exceptions=True)


app = FastAPI(lifespan=lifespan, openapi_url=None)
app.add_middleware(TrustedHostMiddleware, allowed_hosts=["localhost", "127.0.0.1"])  # prevents DNS rebinding


@app.middleware("http")
async def refuse_other_sites(request: Request, call_next: Callable[[Request], Awaitable[Response]]) -> Response:
    """A preview, or any site that the user visits, can make their browser send requests to localhost."""
    is_from_other_site = request.headers.get("Sec-Fetch-Site") in ("cross-site", "same-site")
    if is_from_other_site and request.url.path != "/":
        return Response("Requests from other sites are refused.", 403)
    response = await call_next(request)
    response.headers.update({"Content-Security-Policy": CONTENT_POLICY, "X-Content-Type-Options": "nosniff"})
    return response


@app.exception_handler(NodeMountsError)
async def report_error(_: Request, error: NodeMountsError) -> Response:
    return JSONResponse(describe_error(error), STATUS_CODES.get(error.reason, 500))


def describe_error(error: NodeMountsError) -> Json:
    return {"reason": error.reason, "message": error.message, "remedy": error.remedy}


async def start_conversation(user: str, note: str, **base: Any) -> str:
    name = PREFIX + secrets.token_hex(6)
    sandbox = await open_sandbox(user, name, **base)
    await sandbox.checkpoint(note)  # so that the first turn can be undone
    return name


@app.post("/conversations")
async def create(user: User) -> str:
    return await start_conversation(user, "New conversation", home={"size": "128Mi"}, git=GIT_URL, size="256Mi")


@app.get("/conversations")
async def conversations(user: User) -> list[Json]:
    found = [w for w in await store.workspaces(user=user) if w.name.startswith(PREFIX)]
    found.sort(key=lambda w: (w.parent or "") + w.name)  # forks follow their parent
    return [{"name": w.name, "awake": w.pod is not None, "parent": w.parent} for w in found]


@app.delete("/conversations/{name}")
async def delete(user: User, name: Name) -> None:
    await store.workspace(name, user=user)  # raises unless the conversation exists
    parents = (name, home_of(name))
    found = [w for w in await store.workspaces(user=user) if w.name in parents or w.parent in parents]
    for workspace in sorted(found, key=lambda w: w.name in parents):  # the forks first
        await store.delete_workspace(workspace.name, force=True, user=user)  # even in the middle of a turn


@app.post("/conversations/{name}/turns")
async def turn(user: User, name: Name, command: Command) -> Response:
    """Streams lines of JSON: the output as it comes, and last the result or an error."""
    sandbox = await open_sandbox(user, name)
    messages: asyncio.Queue[Json] = asyncio.Queue()
    # The turn continues, and is saved, even if the page is closed.
    running_turns.add(task := asyncio.create_task(run_turn(sandbox, command, messages.put_nowait)))
    task.add_done_callback(running_turns.discard)
    task.add_done_callback(lambda _: messages.put_nowait({}))

    async def lines() -> AsyncIterator[str]:
        while message := await messages.get():
            yield json.dumps(message) + "\n"
        await task

    return StreamingResponse(lines(), media_type="application/x-ndjson")


async def run_turn(sandbox: AsyncSandbox, command: str, send: Callable[[Json], None]) -> None:
    try:
        exit_code = await run_command(sandbox, command, send)  # YOUR CODING AGENT BELONGS HERE
        saved = await sandbox.checkpoint(as_note(command))
        # The instance changes when the processes of earlier turns are gone.
        send({"checkpoint": saved.number, "exit_code": exit_code, "instance": await sandbox.instance_id()})
    except NodeMountsError as error:
        send(describe_error(error))


async def run_command(sandbox: AsyncSandbox, command: str, send: Callable[[Json], None]) -> int:
    decoder, shown = codecs.getincrementaldecoder("utf-8")("replace"), 0
    with suppress(TimeoutError):
        async with await sandbox.commands.start(f"exec </dev/null 2>&1; {command}") as process:
            async with asyncio.timeout(COMMAND_TIMEOUT):
                async for event in process.events():
                    text = decoder.decode(b"", final=True) if event.type == "exit" else decoder.decode(event.data)
                    if text and shown <= MAX_SHOWN:
                        shown += len(text)
                        send({"output": text if shown <= MAX_SHOWN else "\n[The rest of the output is omitted.]"})
            return int(event.exit_code)
    return 124  # as in timeout(1)


@app.websocket("/conversations/{name}/terminal")
async def open_terminal(browser: WebSocket, user: User, name: Name) -> None:
    # The middleware sees no WebSocket, and a browser lets every site open one.
    if browser.headers.get("Origin", "").partition("://")[2] != browser.headers["Host"]:
        return await browser.close()
    await browser.accept()
    try:
        await terminal.serve(browser, await open_sandbox(user, name))
    except NodeMountsError as error:
        await browser.send_json(describe_error(error))


@app.post("/conversations/{name}/preview")
async def open_preview(user: User, name: Name) -> str:
    await store.workspace(name, user=user)  # raises unless the conversation is this user's
    return preview.login_url(user, name)


def as_note(text: str) -> str:
    """A note is one line of at most 200 bytes."""
    line = "".join(character if character.isprintable() else " " for character in text[:200])
    return line.encode()[:200].decode(errors="ignore")


@app.post("/conversations/{name}/undo")
async def undo(user: User, name: Name, checkpoint: Number) -> Json:
    sandbox = await open_sandbox(user, name)
    return describe(await sandbox.rewind(checkpoint, stop_processes=True))


def describe(rewound: Rewound) -> Json:
    return {"checkpoint": rewound.checkpoint.number, "stopped": [process.command for process in rewound.stopped]}


@app.post("/conversations/{name}/attempts")
async def best_of_three(
    user: User, name: Name, commands: Annotated[tuple[str, str, str], Body()], test: Command, force: bool = False
) -> Json:
    """Runs each command in its own fork, and keeps the files of the first one that passes the test.

    If a turn has changed the files meanwhile, the promotion fails with ParentChanged. ?force=true drops that work.
    """

    async def passes(fork: AsyncSandbox, command: str) -> bool:
        await fork.commands.run(command, command_timeout=COMMAND_TIMEOUT)
        return (await fork.commands.run(test, command_timeout=COMMAND_TIMEOUT)).exit_code == 0

    sandbox = await open_sandbox(user, name)
    forks = await sandbox.fork(count=len(commands))
    try:
        results = await asyncio.gather(*map(passes, forks, commands), return_exceptions=True)
        if True in results:
            winner = results.index(True)
            promoted = await sandbox.promote(forks[winner], target="app", force=force, stop_processes=True)
            # The winner may rely on a tool that it has installed. The replaced $HOME stays in its history.
            await sandbox.promote(forks[winner], target="agent", force=True, stop_processes=True)
            return {"winner": winner} | describe(promoted)
        for result in results:
            if isinstance(result, BaseException):
                raise result
        return {"winner": None}
    finally:  # if this replica is killed first, the forks fall asleep, and are purged after a day
        await asyncio.gather(*(fork.terminate() for fork in forks))


@app.get("/conversations/{name}/checkpoints")
async def checkpoints(user: User, name: Name) -> list[Checkpoint]:
    return await store.checkpoints(name, user=user)


@app.post("/conversations/{name}/forks")
async def fork(user: User, name: Name, checkpoint: Number) -> str:
    for kept in await store.checkpoints(name, user=user):
        if kept.number == checkpoint:
            home = {"fork": await (await open_sandbox(user, name)).checkpoint(target="agent")}
            return await start_conversation(user, f"Fork of {name} at #{checkpoint}", home=home, fork=kept)
    raise CheckpointNotFoundError("CheckpointNotFound", f"{name} has no checkpoint {checkpoint}", "Choose another one.")


class LimitedBuffer(io.BytesIO):
    def write(self, data: Any) -> int:
        written = super().write(data)
        if self.tell() > MAX_SHOWN:
            self.truncate(MAX_SHOWN)
            raise BufferError
        return written


@app.get("/conversations/{name}/diff")
async def diff(user: User, name: Name, checkpoint: int, since: int) -> Json:
    patch = LimitedBuffer()
    try:
        warning = (await store.patch(patch, workspace=name, checkpoint=checkpoint, since=since, user=user)).warning
    except BufferError:
        warning = "Only the beginning of this diff is shown."
    return {"patch": patch.getvalue().decode(errors="replace"), "warning": warning}


app.mount("/", StaticFiles(directory=PurePath(__file__).parent / "static", html=True))
