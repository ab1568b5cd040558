"""Reads a snapshot, or a workspace's checkpoints. The Go package internal/contract/export defines the protocol."""

import base64
import hashlib
import inspect
import json
import os
import random
import secrets
import tempfile
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from urllib.parse import urlencode

from ._api import EXPORTS, Api
from ._checkpoints import parse_checkpoint, select_checkpoint
from ._errors import ApiError, api_error, invalid_argument, mount_error, plain_text, timeout_error, warn
from ._object_names import Names, object_name
from ._scope import find_access, split_name
from ._types import ArchiveSummary, Change, Checkpoint, Diff, Entry, Json, Listing, Output, PatchSummary, Snapshot

# How long the controller may be absent, and how long it may be busy or unreachable.
START_TIMEOUT = 30
BUSY_TIMEOUT = 120
# Most reads take milliseconds, so the interval between attempts starts short, and doubles.
FIRST_BUSY_INTERVAL = 0.02
MAX_BUSY_INTERVAL = 1.0
# The default limit of `read`. A sandbox chooses the size of its files, and the result is in the caller's memory.
MAX_READ_BYTES = 64 << 20
COMPRESSED_SUFFIXES = (".gz", ".tgz", ".bz2", ".xz", ".zst", ".zip")

Options = dict[str, str | bytes]  # of the protocol


@dataclass(frozen=True)
class Export:
    """One call that reads."""

    api: Api
    policy: str
    namespace: str
    snapshot: Snapshot | str | None
    workspace: str | None
    user: str | None
    checkpoint: Checkpoint | int | None = None
    since: Checkpoint | int | None = None

    async def checkpoints(self) -> list[Checkpoint]:
        _, name, namespace = self._source()
        lines, _ = await self._download_lines("checkpoints", {})
        return [parse_checkpoint(fields, name, namespace, Names(self.policy, self.user)) for fields in lines]

    async def promotion(self) -> Json:
        """Returns the names of the paths that the workspace's status.rewind counts."""
        lines, _ = await self._download_lines("promotion", {})
        return lines[0]

    async def listdir(self, path: str) -> Listing:
        lines, result = await self._download_lines("directory", _path_option(path))
        return Listing(map(_parse_entry, lines), result.get("message"))

    async def read(self, path: str, max_bytes: int) -> bytes:
        content = bytearray()

        def append(data: bytes) -> None:
            if len(content) + len(data) > max_bytes:
                remedy = "Pass a higher max_bytes=, or stream the file with export(to, path=...)."
                raise invalid_argument("max_bytes", f"{path!r} has more than {max_bytes} bytes", remedy=remedy)
            content.extend(data)

        await self._download(append, "file", _path_option(path))
        return bytes(content)

    async def diff(self, *, ignored: bool) -> Diff:
        lines, result = await self._download_lines("diff", _ignored_option(ignored))
        changes = [Change(c["type"], _text(c, "path"), _text(c, "from") or None, c.get("reason")) for c in lines]
        self._warn(result)
        return Diff(changes, result.get("message"), _ignored_paths(result))

    async def patch(self, to: Output, *, ignored: bool) -> PatchSummary:
        result = await self._download_to(to, "patch", _ignored_option(ignored))
        self._warn(result)
        return PatchSummary(result.get("message"), _ignored_paths(result))

    async def archive(self, to: Output, path: str, *, ignored: bool) -> ArchiveSummary:
        if isinstance(to, str | os.PathLike) and Path(to).suffix.lower() in COMPRESSED_SUFFIXES:
            remedy = "Pass a name that ends with .tar, or a stream from gzip.open."
            raise invalid_argument("to", f"an archive is a plain tar, and no {Path(to).suffix} file", remedy=remedy)
        result = await self._download_to(to, "archive", _path_option(path) | _ignored_option(ignored))
        self._warn(result)
        return ArchiveSummary(_ignored_paths(result), result.get("message"))

    def _warn(self, result: Json) -> None:
        _, name, _ = self._source()
        if message := result.get("upstream"):
            warn(mount_error("UpstreamChanges", f"{name}: {message}"))
        if message := result.get("incomplete"):
            warn(mount_error("ResultIncomplete", f"{name}: {message}"))

    async def write(self, to: Output, path: str | None, git: bool) -> str | None:
        if path is None:
            result = await self._download_to(to, "tar-with-git" if git else "tar", {})
        elif self.since is None:
            result = await self._download_to(to, "file", _path_option(path))
        else:
            raise invalid_argument("since", "path= writes a whole file", remedy="Omit since=, or call patch().")
        return result.get("message")

    def _source(self) -> tuple[str, str, str]:
        """Returns the field of the spec, the object's name and the namespace."""
        if self.snapshot is None and self.workspace is not None:
            return "workspaceName", *self._locate(self.workspace, "workspace")
        if self.snapshot is None or self.workspace is not None:
            raise invalid_argument(None, "the call needs exactly one source", remedy="Pass snapshot= or workspace=.")
        if isinstance(self.snapshot, Snapshot):
            return "snapshotName", self.snapshot.object_name, self.snapshot.namespace
        return "snapshotName", *self._locate(self.snapshot, "snapshot")

    def _locate(self, source: str, argument: str) -> tuple[str, str]:
        name, namespace = split_name(source, self.namespace, argument)
        return object_name(self.policy, self.user, name), namespace

    def _selectors(self, name: str, namespace: str) -> Options:
        """Returns the options that select checkpoints of the source with this name."""
        options: Options = {}
        for argument, checkpoint in {"checkpoint": self.checkpoint, "since": self.since}.items():
            if checkpoint is None:
                continue
            if self.workspace is None:
                raise invalid_argument(argument, "only a workspace has checkpoints", remedy=f"Omit {argument}=.")
            number = checkpoint.number if isinstance(checkpoint, Checkpoint) else checkpoint
            if type(number) is int and number == 0:  # only reads take the base for a checkpoint
                options[argument] = "0"
                continue
            owner = name
            if argument == "since" and isinstance(checkpoint, Checkpoint):
                owner = object_name(self.policy, self.user, checkpoint.workspace)
            if plain_text(owner) != plain_text(name):  # a fork may descend from it
                options["sinceWorkspace"] = owner
            fields = select_checkpoint(checkpoint, owner, namespace, argument)
            digest = f"@{fields['digest']}" if "digest" in fields else ""
            options[argument] = f"{fields['checkpoint']}{digest}"
        return options

    async def _download_lines(self, content: str, options: Options) -> tuple[list[Json], Json]:
        """Returns the items of a format that has one line of JSON for each, and the result."""
        lines = bytearray()
        result = await self._download(lines.extend, content, options)
        return [json.loads(line) for line in lines.splitlines()], result

    async def _download_to(self, to: Output, content: str, options: Options) -> Json:
        if not isinstance(to, str | os.PathLike):
            return await self._download(to.write, content, options)
        blocking = self.api.transport.blocking
        with tempfile.TemporaryDirectory(prefix=".node-mounts-export-", dir=Path(to).parent) as directory:
            spool = Path(directory, "spool")
            with await blocking(lambda: spool.open("wb")) as file:
                result = await self._download(file.write, content, options)
                await blocking(file.flush)
                await blocking(partial(os.fsync, file))
            await blocking(partial(spool.replace, to))
        return result

    async def _download(self, write: Callable[[bytes], object], content: str, options: Options) -> Json:
        """Returns the result of a complete transfer."""
        field, name, namespace = self._source()
        options = options | self._selectors(name, namespace)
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
                raise timeout_error("WaitingForController", "no workspace controller has responded")
            first, chunks = await self._connect(o, token, content, options)
        except BaseException:
            with suppress(ApiError):  # or it expires
                await Api(self.api.transport).delete(EXPORTS, o)
            raise
        async with aclosing(chunks):
            result = await self._copy(write, bytearray(first), chunks)
        if "reason" in result:
            raise mount_error(result["reason"], result["message"])
        return result

    async def _connect(
        self, o: Json, token: str, content: str, options: Options
    ) -> tuple[bytes, AsyncGenerator[bytes, None]]:
        """Returns the first bytes of the response, and the others. A request that is refused leaves the token valid."""
        namespace, service = o["status"]["service"].split("/")
        headers = {
            "X-Mount-Export": f"{o['metadata']['namespace']}/{o['metadata']['uid']}/{token}",
            "X-Mount-Export-Options": urlencode(options),
        }
        interval = FIRST_BUSY_INTERVAL
        deadline = min(self.api.deadline, time.monotonic() + BUSY_TIMEOUT)
        while True:
            chunks = self.api.transport.proxy(headers, f"https:{service}:exports", namespace, content)
            try:
                return await anext(chunks, b""), chunks
            except ApiError as error:
                if not error.transient or time.monotonic() >= deadline:
                    raise
            await self.api.transport.sleep(random.uniform(interval / 2, interval))  # or a burst would stay in step
            interval = min(2 * interval, MAX_BUSY_INTERVAL)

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


def _path_option(path: str) -> Options:
    return {"path": os.fspath(path).encode(errors="surrogateescape")}


def _ignored_option(ignored: bool) -> Options:
    return {"ignored": "true"} if ignored else {}


def _ignored_paths(result: Json) -> tuple[str, ...]:
    return tuple(base64.b64decode(path).decode(errors="surrogateescape") for path in result.get("ignoredPaths", ()))


def _parse_entry(fields: Json) -> Entry:
    return Entry(
        name=_text(fields, "name"),
        type=fields["type"],
        size_bytes=fields["size"],
        mode=fields["mode"],
        modified_at=datetime.fromisoformat(fields["modifiedAt"]),
        target=_text(fields, "target") or None,
    )


def _text(fields: Json, key: str) -> str:
    """Returns a field that need not be UTF-8."""
    raw = fields.get(f"{key}_base64")
    return base64.b64decode(raw).decode(errors="surrogateescape") if raw else str(fields.get(key, ""))
