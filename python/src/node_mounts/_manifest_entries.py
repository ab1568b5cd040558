"""Brings the changes of a manifest of OpenAI's Agents SDK into a workspace that already has its entries.

The workspace records the digest of each file that an entry has written. A file with that digest has not been edited,
so the entry may replace it. The digests are rewound and forked with the files.
"""

import hashlib
import io
import json
from collections.abc import Collection
from pathlib import Path
from typing import Any

from agents.sandbox.entries import BaseEntry, File, LocalDir, LocalFile
from agents.sandbox.errors import WorkspaceArchiveReadError, WorkspaceReadNotFoundError
from agents.sandbox.session import BaseSandboxSession

from ._errors import invalid_argument, warn

# It has one file for each entry, so concurrent entries need no lock.
DIGEST_DIRECTORY = ".node-mounts-entries"
# The entries whose files the service can list. The others, such as a GitRepo, are compared by their fields.
LOCAL_ENTRIES = (File, LocalFile, LocalDir)

Digests = dict[str, str]  # by the path relative to the entry, which is "." for a file


class PlacedEntry:
    """An entry that is not a `Dir`, at its absolute path in a session."""

    def __init__(self, session: BaseSandboxSession, path: Path, entry: BaseEntry, base_dir: Path) -> None:
        self._session = session
        self._path = path
        self._entry = entry
        self._base_dir = base_dir
        root = Path(session.state.manifest.root)
        self._digest_file = root / DIGEST_DIRECTORY / _digest(path.relative_to(root).as_posix().encode())

    async def record(self) -> None:
        """Records that the entry has been written."""
        await self._store(await self._desired())

    async def update(self) -> None:
        """Writes and deletes the files that have changed in the entry, unless they were edited in the workspace."""
        desired = await self._desired()
        try:
            recorded: Digests = json.loads((await self._session.read(self._digest_file)).read())
        except WorkspaceReadNotFoundError:  # the path was in use before the entry came
            is_local = isinstance(self._entry, LOCAL_ENTRIES)
            differing = [name for name in desired if is_local and not await self._is_one_of(name, desired[name])]
            recorded = desired | dict.fromkeys(differing, "")
            await self._store(recorded)
        if recorded == desired:
            return
        if not isinstance(self._entry, LOCAL_ENTRIES):
            message = f"the entry {self._path} has changed, but the workspace has the files of the earlier one"
            raise invalid_argument("manifest", message, remedy="Delete that path, or give the entry another path.")
        changed = [name for name in sorted(recorded | desired) if recorded.get(name) != desired.get(name)]
        edited = [name for name in changed if not await self._is_one_of(name, recorded.get(name), desired.get(name))]
        outdated = {self._path / name: name in desired for name in changed if name not in edited}
        for path in (path for path, is_desired in outdated.items() if not is_desired):
            await self._session.rm(path, recursive=True)
        await self._apply_only(outdated)
        for name in edited:
            warn(f"{self._path / name} may have edits, so its entry does not replace it. Delete it to update it.")
        # An edited file keeps its old digest, so it is updated once it is deleted or restored.
        await self._store(desired | {name: recorded.get(name, "") for name in edited})

    async def _desired(self) -> Digests:
        if not isinstance(self._entry, LOCAL_ENTRIES):
            source = self._entry.model_dump_json(include={"type", "host", "repo", "ref", "subpath"})
            return {".": _digest(source.encode())}
        digests = await self._apply_only(())
        return {path.relative_to(self._path).as_posix(): digest for path, digest in digests.items()}

    async def _apply_only(self, paths: Collection[Path]) -> dict[Path, str]:
        """Writes those of the entry's files that are in `paths`, and returns the digests of all."""
        session: Any = _FilteredSession(self._session, paths)
        await self._entry.apply(session, self._path, self._base_dir)
        return dict(session.digests)

    async def _is_one_of(self, name: str, *digests: str | None) -> bool:
        """Reports whether replacing a file loses nothing: it has one of the digests, or is missing."""
        try:
            return _digest((await self._session.read(self._path / name)).read()) in digests
        except WorkspaceReadNotFoundError:
            return True
        except WorkspaceArchiveReadError:  # a directory, for example
            return False

    async def _store(self, digests: Digests) -> None:
        await self._session.write(self._digest_file.with_name(".gitignore"), io.BytesIO(b"*\n"))
        await self._session.write(self._digest_file, io.BytesIO(json.dumps(digests).encode()))


class _FilteredSession:
    """The part of a session that local entries use, so that the SDK itself reads and checks their sources."""

    def __init__(self, session: BaseSandboxSession, paths: Collection[Path]) -> None:
        self.state = session.state
        self.digests: dict[Path, str] = {}
        self._max_local_dir_file_concurrency = session._max_local_dir_file_concurrency
        self._session = session
        self._paths = paths

    async def mkdir(self, path: Path, **options: Any) -> None:
        """Does nothing, because a write creates its directories."""

    async def write(self, path: Path, data: Any, **options: Any) -> None:
        if self._passes(path, data):
            await self._session.write(path, data, **options)

    async def _write_with_execute_bits(self, path: Path, data: Any, **options: Any) -> None:
        if self._passes(path, data):
            await self._session._write_with_execute_bits(path, data, **options)

    async def _exec_checked_nonzero(self, *command: str) -> None:
        if Path(command[-1]) in self._paths:  # the SDK sets the mode of a path
            await self._session._exec_checked_nonzero(*command)

    def _passes(self, path: Path, data: Any) -> bool:
        self.digests[path] = hashlib.file_digest(data, "sha256").hexdigest()
        data.seek(0)
        return path in self._paths


def _digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()
