"""A proxy for the development server of each conversation, at http://NAME.localhost:8001.

The sandbox controls every response. So each preview has an origin of its own, which is neither the page's nor another
preview's, and its cookie opens nothing else.
"""

import asyncio
import hmac
import logging
import os
import shlex
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing, suppress
from http import HTTPStatus
from typing import Any

import h11
from conversation import IDLE_TIMEOUT, open_sandbox
from streams import until_one_ends

from node_mounts import NodeMountsError
from node_mounts.sandboxes import AsyncConnection, AsyncSandbox

PORT = 8001
ORIGIN = os.environ.get("PREVIEW_ORIGIN", f"http://*.localhost:{PORT}")  # the * stands for a conversation's name
SERVER = os.environ.get("DEV_SERVER", "python3 -m http.server --bind 127.0.0.1 3000")
SERVER_PORT = 3000
START_TIMEOUT = 120
TICKET_LIFETIME = 3600
LOGIN_PATH, COOKIE = "/.preview-login/", "__Host-preview"
COOKIE_ATTRIBUTES = "Path=/; HttpOnly; Secure; SameSite=None; Partitioned"
# A WebSocket needs this cookie of a recent response. Otherwise a forgotten tab would reconnect, and prevent any sleep.
RECENT = f"{COOKIE}-recent=1"
# All replicas need the same secret.
SECRET = hmac.digest(os.environ["NODE_MOUNTS_TOKEN_KEY"].encode(), b"preview tickets", "sha256")


def login_url(user: str, name: str) -> str:
    claims = f"{user.encode().hex()}.{int(time.time()) + TICKET_LIFETIME}"
    return f"{ORIGIN.replace('*', name)}{LOGIN_PATH}{claims}.{signature(claims, name)}"


def signature(claims: str, name: str) -> str:
    return hmac.digest(SECRET, f"{claims} {name}".encode(), "sha256").hex()


def user_of(ticket: str, name: str) -> str | None:
    claims, _, signed = ticket.rpartition(".")
    if not hmac.compare_digest(signed.encode(), signature(claims, name).encode()):
        return None
    user, expiry = claims.split(".")
    return bytes.fromhex(user).decode() if time.time() < int(expiry) else None


class Peer:
    """One end of an HTTP/1.1 connection."""

    def __init__(self, role: Any, read: Callable[[], Awaitable[bytes]], write: Callable[[bytes], Awaitable[None]]):
        self.http, self.read, self.write = h11.Connection(role), read, write

    async def receive(self) -> Any:
        while (event := self.http.next_event()) is h11.NEED_DATA:
            self.http.receive_data(await self.read())
        return event

    async def send(self, *events: h11.Event) -> None:
        if data := b"".join(self.http.send(event) or b"" for event in events):
            await self.write(data)

    async def respond(self, status: HTTPStatus, text: str, *headers: tuple[str, str]) -> None:
        headers += ("Content-Type", "text/plain; charset=utf-8"), ("Connection", "close")
        response = h11.Response(status_code=status, headers=list(headers))
        await self.send(response, h11.Data(text.encode()), h11.EndOfMessage())


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Serves one request, so a proxy in front cannot send another user's through the same connection."""

    async def write(data: bytes) -> None:
        writer.write(data)
        await writer.drain()

    browser = Peer(h11.SERVER, lambda: reader.read(1 << 16), write)
    with closing(writer), suppress(OSError, h11.ProtocolError):
        try:
            if isinstance(request := await asyncio.wait_for(browser.receive(), 60), h11.Request):
                await handle(request, browser)
        except (NodeMountsError, ConnectionError) as error:
            logging.warning("A preview has failed: %r", error)
            await browser.respond(HTTPStatus.BAD_GATEWAY, str(error))


async def handle(request: h11.Request, browser: Peer) -> None:
    headers = {name.decode(): value.decode("latin-1") for name, value in request.headers}
    name, path = headers.get("host", "").partition(".")[0], request.target.decode()
    cookies = [cookie.strip() for cookie in headers.pop("cookie", "").split(";")]
    ticket = next((cookie.partition("=")[2] for cookie in cookies if cookie.startswith(f"{COOKIE}=")), "")
    if is_login := path.startswith(LOGIN_PATH):
        ticket = path.removeprefix(LOGIN_PATH)
    is_from_other_origin = headers.get("origin") not in (None, ORIGIN.replace("*", name))
    if is_from_other_origin or not (user := user_of(ticket, name)):
        return await browser.respond(HTTPStatus.FORBIDDEN, "Open this preview from its conversation.")
    if is_login:
        cookie = f"{COOKIE}={ticket}; {COOKIE_ATTRIBUTES}"
        return await browser.respond(HTTPStatus.SEE_OTHER, "", ("Location", "/"), ("Set-Cookie", cookie))
    if "upgrade" in headers and RECENT not in cookies:
        return await browser.respond(HTTPStatus.SERVICE_UNAVAILABLE, "Reload the preview.")

    if others := [cookie for cookie in cookies if cookie and not cookie.startswith(COOKIE)]:
        headers["cookie"] = "; ".join(others)
    headers["host"] = f"localhost:{SERVER_PORT}"  # development servers refuse other names
    if "origin" in headers:
        headers["origin"] = f"http://{headers['host']}"
    fields = [(name.encode(), value.encode("latin-1")) for name, value in headers.items()]
    async with await connect(await open_sandbox(user, name)) as connection:
        server = Peer(h11.CLIENT, connection.read, connection.write)
        await server.send(h11.Request(method=request.method, target=request.target, headers=fields))
        await until_one_ends(exchange(browser, server))
        if server.http.our_state is h11.SWITCHED_PROTOCOL:  # a WebSocket
            await until_one_ends(pass_bytes(browser, server), pass_bytes(server, browser))


async def connect(sandbox: AsyncSandbox) -> AsyncConnection:
    """Starts the server unless it runs, because a sleep or an undo ends it. Concurrent requests start only one."""
    with suppress(ConnectionRefusedError):
        return await sandbox.connect(SERVER_PORT)
    await sandbox.commands.run(f"flock -n /tmp/server.lock sh -c {shlex.quote(SERVER)} >>~/server.log 2>&1 &")
    deadline = time.monotonic() + START_TIMEOUT
    while time.monotonic() < deadline:
        with suppress(ConnectionRefusedError):
            return await sandbox.connect(SERVER_PORT)
        await asyncio.sleep(0.25)
    raise ConnectionRefusedError(f"The server does not listen on the port {SERVER_PORT}. See ~/server.log.")


async def exchange(browser: Peer, server: Peer) -> AsyncIterator[None]:
    """Passes on the body of the request, and then the response."""
    for source, sink in ((browser, server), (server, browser)):
        while source.http.their_state in (h11.SEND_RESPONSE, h11.SEND_BODY):
            event = await source.receive()
            if isinstance(event, h11.Response):
                recent = f"{RECENT}; Max-Age={IDLE_TIMEOUT - 1}; {COOKIE_ATTRIBUTES}"
                headers = [field for field in event.headers if field[0] != b"connection"]
                headers += (b"connection", b"close"), (b"set-cookie", recent.encode())
                event = h11.Response(status_code=event.status_code, headers=headers)
            await sink.send(event)
            yield


async def pass_bytes(source: Peer, sink: Peer) -> AsyncIterator[None]:
    data = source.http.trailing_data[0] or await source.read()
    while data:
        await sink.write(data)
        if source.http.our_role is h11.CLIENT:  # a page's heartbeats do not keep the sandbox awake
            yield
        data = await source.read()
