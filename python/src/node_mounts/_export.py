"""Reads the changes in a snapshot or a workspace. The Go package internal/contract/export defines the protocol."""

import base64
import hashlib
import inspect
import json
import os
import secrets
import tempfile
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from ._api import EXPORTS, Api
from ._errors import ApiError, api_error, invalid_argument, mount_error, timeout_error
from ._scope import find_access, split_name
from ._types import Change, Json, Output, Snapshot

# How long the controller may be absent, and how long it may be busy or unreachable.
START_TIMEOUT = 30
BUSY_TIMEOUT = 120
BUSY_INTERVAL = 1


@dataclass(frozen=True)
class Export:
    """One call of `diff` or `export`."""

    api: Api
    policy: str
    namespace: str
    snapshot: Snapshot | str | None
    workspace: str | None
    user: str | None

    async def diff(self) -> list[Change]:
        lines = bytearray()
        await self._download(lines.extend, "diff")
        changes = map(json.loads, lines.splitlines())
        return [Change(c["type"], _path(c, "path"), _path(c, "from") or None, c.get("reason")) for c in changes]

    async def write(self, to: Output, path: str | None, git: bool) -> str | None:
        archive = "tar-with-git" if git else "tar"
        content = archive if path is None else "file"
        if not isinstance(to, str | os.PathLike):
            return await self._download(to.write, content, path)
        blocking = self.api.transport.blocking
        with tempfile.TemporaryDirectory(prefix=".node-mounts-export-", dir=Path(to).parent) as directory:
            spool = Path(directory, "spool")
            with await blocking(lambda: spool.open("wb")) as file:
                warning = await self._download(file.write, content, path)
                await blocking(file.flush)
                await blocking(partial(os.fsync, file))
            await blocking(partial(spool.replace, to))
        return warning

    def _source(self) -> tuple[str, str, str]:
        """Returns the field of the spec, the name and the namespace."""
        if self.snapshot is None and self.workspace is not None:
            return "workspaceName", *split_name(self.workspace, self.namespace, "workspace")
        if self.snapshot is None or self.workspace is not None:
            raise invalid_argument(None, "the call needs exactly one source", remedy="Pass snapshot= or workspace=.")
        if isinstance(self.snapshot, Snapshot):
            return "snapshotName", self.snapshot.name, self.snapshot.namespace
        return "snapshotName", *split_name(self.snapshot, self.namespace, "snapshot")

    async def _download(self, write: Callable[[bytes], object], content: str, path: str | None = None) -> str | None:
        field, name, namespace = self._source()
        spec = await find_access(self.api, self.policy, self.user) | {field: name}
        token = secrets.token_hex()
        metadata = {"namespace": namespace, "name": hashlib.sha256(token.encode()).hexdigest()}
        try:
            o = await self.api.create(EXPORTS, metadata, spec)
        except ApiError as error:
            if error.reason != "AlreadyExists":  # after a lost response
                raise
            o = await self.api.get(EXPORTS, namespace, metadata["name"])
        try:
            o = await self.api.watch(EXPORTS, o, lambda o: "status" in o, START_TIMEOUT)
            if "status" not in o:
                raise timeout_error("WaitingForController", "no snapshot controller has responded")
            first, chunks = await self._connect(o, token, content, path)
        except BaseException:
            with suppress(ApiError):  # or it expires
                await Api(self.api.transport).delete(EXPORTS, o)
            raise
        async with aclosing(chunks):
            result = await self._copy(write, bytearray(first), chunks)
        if "reason" in result:
            raise mount_error(result["reason"], result["message"])
        return result.get("message")

    async def _connect(
        self, o: Json, token: str, content: str, path: str | None
    ) -> tuple[bytes, AsyncGenerator[bytes, None]]:
        """Returns the first bytes of the response, and the others. A request that is refused leaves the token valid."""
        namespace, service = o["status"]["service"].split("/")
        headers = {"X-Mount-Export": f"{o['metadata']['namespace']}/{o['metadata']['uid']}/{token}"}
        deadline = min(self.api.deadline, time.monotonic() + BUSY_TIMEOUT)
        while True:
            chunks = self.api.transport.proxy(headers, f"https:{service}:exports", namespace, content, path2=path)
            try:
                return await anext(chunks, b""), chunks
            except ApiError as error:
                if not error.transient or time.monotonic() >= deadline:
                    raise
            await self.api.transport.sleep(BUSY_INTERVAL)

    async def _copy(
        self, write: Callable[[bytes], object], buffer: bytearray, chunks: AsyncGenerator[bytes, None]
    ) -> Json:
        """Writes the content of the frames, and returns the result that follows them."""
        incomplete = api_error("Unavailable", "the transfer is incomplete")

        async def take(size: int) -> bytes:
            while len(buffer) < size:
                if time.monotonic() >= self.api.deadline:
                    raise timeout_error("InProgress", "the transfer is incomplete")
                if (chunk := await anext(chunks, None)) is None:
                    raise incomplete
                buffer.extend(chunk)
            data = bytes(buffer[:size])
            del buffer[:size]
            return data

        while True:
            size = int.from_bytes(await take(4), signed=True)
            if size < 0:  # the result follows
                break
            if size == 0:  # the server is still working
                continue
            data = await take(size)
            written = await self.api.transport.blocking(partial(write, data))
            if inspect.isawaitable(written):
                await written
        async for chunk in chunks:
            buffer.extend(chunk)
        try:
            return dict(json.loads(buffer))
        except ValueError:
            raise incomplete from None


def _path(change: Json, key: str) -> str:
    raw = change.get(f"{key}_base64")
    return base64.b64decode(raw).decode(errors="surrogateescape") if raw else str(change.get(key, ""))
