"""A service whose conversations sleep, undo and fork. docs/guides/service.md deploys it.

It keeps no state, so any replica serves any request: a conversation is a workspace, and a turn is a checkpoint.
"""

import asyncio
import io
import os
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import PurePath
from typing import Annotated, Any

from fastapi import Body, Depends, FastAPI, Header, Path, Request, Response
from fastapi.middleware.trustedhost import TrustedHostMiddleware
from fastapi.responses import JSONResponse
from fastapi.staticfiles import StaticFiles

from node_mounts import Checkpoint, CheckpointNotFoundError, NodeMountsError, Rewound, Secret, Workspace
from node_mounts.aio import AsyncClient
from node_mounts.sandboxes import AsyncSandbox, AsyncSandboxClient

POOL = os.environ.get("POOL", "assistants")
LABELS = {"service-version": os.environ.get("VERSION", "dev")}
IDLE_TIMEOUT = int(os.environ.get("IDLE_TIMEOUT", "300"))
COMMAND_TIMEOUT = 300  # a command that exceeds it fails like any other, so its turn still gets a checkpoint
MAX_SHOWN = 100_000  # a sandbox chooses the length of its output and its diffs
PREFIX = "chat-"  # distinguishes conversations from the user's other workspaces
CONTENT_POLICY = "default-src 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
STATUS_CODES = {
    "Invalid": 400,
    "PolicyDenied": 403,
    "WorkspaceNotFound": 404,
    "CheckpointNotFound": 404,
    "ParentChanged": 409,
}

sandboxes = AsyncSandboxClient(policy="coding-agent", namespace="datalayer-runtimes", idle_timeout=IDLE_TIMEOUT)
store = AsyncClient(policy="coding-agent", namespace="datalayer-runtimes")  # its calls wake no sandbox


async def authenticate(x_user: Annotated[str, Header(min_length=1)]) -> str:
    """AUTHENTICATION BELONGS HERE: verify a session or a token. As it is, a caller can claim to be any user."""
    return x_user


User = Annotated[str, Depends(authenticate)]
Name = Annotated[str, Path(pattern=f"^{PREFIX}[0-9a-f]+$")]
Command = Annotated[str, Body(embed=True)]
Number = Annotated[int, Body(embed=True)]
Json = dict[str, Any]


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with sandboxes, store:  # sandboxes with an idle timeout outlive their client
        yield


app = FastAPI(lifespan=lifespan, openapi_url=None)
app.add_middleware(TrustedHostMiddleware, allowed_hosts=["localhost", "127.0.0.1"])  # prevents DNS rebinding


@app.middleware("http")
async def refuse_other_sites(request: Request, call_next: Callable[[Request], Awaitable[Response]]) -> Response:
    """Any site that the user visits can make their browser send requests to localhost."""
    is_from_other_site = request.headers.get("Sec-Fetch-Site") in ("cross-site", "same-site")
    if is_from_other_site and request.url.path != "/":
        return Response("Requests from other sites are refused.", 403)
    response = await call_next(request)
    response.headers.update({"Content-Security-Policy": CONTENT_POLICY, "X-Content-Type-Options": "nosniff"})
    return response


@app.exception_handler(NodeMountsError)
async def report_error(_: Request, error: NodeMountsError) -> Response:
    problem = {"reason": error.reason, "message": error.message, "remedy": error.remedy}
    return JSONResponse(problem, STATUS_CODES.get(error.reason, 500))


async def open_sandbox(user: str, name: str, **base: Any) -> AsyncSandbox:
    """Joins the conversation's sandbox, or wakes it. Only a call with a base creates the workspace."""
    mounts = [Secret("keys", "$(user)-keys", optional=True), Workspace("app", name, **base)]
    return await sandboxes.create_sandbox(POOL, user=user, mounts=mounts, labels=LABELS)


async def start_conversation(user: str, note: str, **base: Any) -> str:
    name = PREFIX + secrets.token_hex(6)
    sandbox = await open_sandbox(user, name, **base)
    await sandbox.checkpoint(note)  # so that the first turn can be undone
    return name


@app.post("/conversations")
async def create(user: User) -> str:
    return await start_conversation(user, "New conversation", size="256Mi")  # add git=URL to start from a repository


@app.get("/conversations")
async def conversations(user: User) -> list[Json]:
    found = [w for w in await store.workspaces(user=user) if w.name.startswith(PREFIX)]
    found.sort(key=lambda w: (w.parent or "") + w.name)  # forks follow their parent
    return [{"name": w.name, "awake": w.pod is not None, "parent": w.parent} for w in found]


@app.delete("/conversations/{name}")
async def delete(user: User, name: Name) -> None:
    conversation = await store.workspace(name, user=user)
    for workspace in (*conversation.forks, name):
        await store.delete_workspace(workspace, force=True, user=user)  # even in the middle of a turn


@app.post("/conversations/{name}/turns")
async def turn(user: User, name: Name, command: Command) -> Json:
    sandbox = await open_sandbox(user, name)
    result = await sandbox.commands.run(command, command_timeout=COMMAND_TIMEOUT)  # YOUR CODING AGENT BELONGS HERE
    saved = await sandbox.checkpoint(as_note(command))
    return {
        "checkpoint": saved.number,
        "exit_code": result.exit_code,
        "output": (result.stdout + result.stderr)[-MAX_SHOWN:],
        "instance": await sandbox.instance_id(),  # changes when the processes of earlier turns are gone
    }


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
            promoted = await sandbox.promote(forks[winner], force=force, stop_processes=True)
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
            return await start_conversation(user, f"Fork of {name} at #{checkpoint}", fork=kept)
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
