"""Rewinds and promotes a workspace that a sandbox has mounted."""

import time
from collections.abc import Callable
from typing import Any

from .._errors import invalid_argument
from .._operations import Operations
from .._types import Checkpoint, Rewound
from ._runtime import Runtime


class Rewind:
    """One call of `rewind` or `promote`."""

    def __init__(
        self, runtime: Runtime, call: Callable[[float], Operations], stop_processes: bool, timeout: float
    ) -> None:
        self._runtime = runtime
        self._session = runtime.session
        self._new_call = call
        self._stop_processes = stop_processes
        self._deadline = time.monotonic() + timeout

    def _remaining(self) -> float:
        return self._deadline - time.monotonic()

    def _call(self) -> Operations:
        return self._new_call(self._remaining())

    async def to_checkpoint(self, checkpoint: Checkpoint | int, target: str | None) -> Rewound:
        session = self._session
        await session.load(self._remaining())  # it fails once the sandbox has ended
        target = session.target_of(target, checkpoint)
        async with session.awake():
            return await self._call().history.rewind(session.workspace_at(target), checkpoint, session.user)

    async def to_fork(self, winner: Any, target: str | None) -> Rewound:
        if not hasattr(winner, "_session"):
            raise invalid_argument("winner", f"it is a {type(winner).__name__}", remedy="Pass one result of fork().")
        session = self._session
        await session.load(self._remaining())
        target = session.target_of(target)
        workspace = session.workspace_at(target)
        fork = await winner._session.checkpoint(None, target, self._remaining())
        async with session.awake():
            return await self._call().history.promote(workspace, fork, session.user)
