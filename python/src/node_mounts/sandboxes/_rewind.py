"""Rewinds and promotes a workspace that a sandbox has mounted."""

import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from typing import Any

from .._checkpoints import find_checkpoint
from .._errors import NodeMountsError, WorkspaceBusyError, invalid_argument, mount_error, warn
from .._history import promotion_overrides
from .._input import deadline_after
from .._operations import Operations
from .._types import Checkpoint, Process, Rewound
from ._pause import pause
from ._runtime import Runtime
from ._session import Session

# How often a rewind is requested while the node finds a user of the workspace that the sandbox has not reported.
ATTEMPTS = 3
# How many processes an error names.
MAX_NAMED = 10


class Rewind:
    """One call of `rewind` or `promote`."""

    def __init__(
        self, runtime: Runtime, call: Callable[[float], Operations], stop_processes: bool, timeout: float
    ) -> None:
        self._runtime = runtime
        self._session = runtime.session
        self._new_call = call
        self._stop_processes = stop_processes
        self._deadline = deadline_after(timeout)

    def _remaining(self) -> float:
        return self._deadline - time.monotonic()

    def _call(self) -> Operations:
        return self._new_call(self._remaining())

    async def to_checkpoint(self, checkpoint: Checkpoint | int, target: str | None) -> Rewound:
        session = self._session
        await session.load(self._remaining())  # it fails once the sandbox has ended
        target = session.target_of(target, checkpoint)
        workspace = session.workspace_at(target)
        return await self._run(
            target,
            lambda: self._check_kept(checkpoint, target),
            lambda _: self._call().history.rewind(workspace, checkpoint, session.user),
        )

    async def to_fork(self, winner: Any, target: str | None, force: bool, overwrite_ignored: bool) -> Rewound:
        if not hasattr(winner, "_session"):
            raise invalid_argument("winner", f"it is a {type(winner).__name__}", remedy="Pass one result of fork().")
        session = self._session
        await session.load(self._remaining())
        others = winner._session.workspaces().keys() - {session.workdir()} if target is None else ()
        target = session.target_of(target)
        workspace = session.workspace_at(target)
        fork = await winner._session.checkpoint(None, target, self._remaining())
        overrides = partial(promotion_overrides, overwrite_ignored=overwrite_ignored)
        promoted = await self._run(
            target,
            lambda: self._call().history.check_promotion(workspace, fork, overrides(force), session.user),
            # What a process writes when it is ended must not refuse the promotion. The undo has those files.
            lambda stopped: self._call().history.promote(workspace, fork, overrides(force or stopped), session.user),
        )
        for other in sorted(others):  # the winner's end deletes their forks
            if await self._has_more_work(winner._session, other):
                warn(mount_error("NotPromoted", "the winner's changes to this workspace stay in its fork", other))
        return promoted

    async def _has_more_work(self, winner: Session, target: str) -> bool:
        """Reports whether a fork has changed since its start, and since its last promotion."""
        with suppress(NodeMountsError):  # a fork that cannot be compared may have changed
            if not await winner.diff(None, target, False, self._remaining()):
                return False
            newest = await winner.checkpoint(None, target, self._remaining())
            kept = await self._session.checkpoints(target, self._remaining())
            return not any(c.promoted_from == newest.workspace and c.saved_at >= newest.saved_at for c in kept)
        return True

    async def _run(
        self, target: str, check: Callable[[], Awaitable[None]], request: Callable[[bool], Awaitable[Rewound]]
    ) -> Rewound:
        """`check` raises the controller's refusal before any process is ended. `request` learns whether any was."""
        if self._stop_processes:
            await check()
        async with self._session.awake(), AsyncExitStack() as stack:
            try:
                paused = pause(self._runtime, target, self._stop_processes, self._remaining())
                stopped, running = await stack.enter_async_context(paused)
            except NodeMountsError as error:
                error.add_note("Nothing was rewound. Client.rewind() and Client.promote() need no working sandbox.")
                raise
            try:
                if running:
                    raise self._busy_error(running, target)
                rewound = await _repeat_while_busy(lambda: request(bool(stopped)))
                return replace(rewound, stopped=tuple(stopped))
            except BaseException as error:
                if stopped:
                    error.add_note(f"These processes were ended: {_describe(stopped)}.")
                raise

    def _busy_error(self, running: Sequence[Process], target: str) -> NodeMountsError:
        error = mount_error("WorkspaceBusy", f"processes use the workspace: {_describe(running)}", target)
        if self._stop_processes:
            error.remedy = "SIGKILL has not ended them. Suspend the sandbox, and repeat the call."
        else:
            error.remedy = "Pass stop_processes=True to end them, or wait until they have finished."
        return error

    async def _check_kept(self, checkpoint: Checkpoint | int, target: str) -> None:
        kept = await self._session.checkpoints(target, self._remaining())
        find_checkpoint(kept, checkpoint, self._session.workspace_at(target))


async def _repeat_while_busy(request: Callable[[], Awaitable[Rewound]]) -> Rewound:
    """A command uses the workdir for a moment before it notices the pause, and so does a call for files."""
    for _ in range(ATTEMPTS - 1):
        with suppress(WorkspaceBusyError):
            return await request()
    return await request()


def _describe(processes: Sequence[Process]) -> str:
    named = ", ".join(f"{process.pid} ({process.command})" for process in processes[:MAX_NAMED])
    return named if len(processes) <= MAX_NAMED else f"{named} and {len(processes) - MAX_NAMED} more"
