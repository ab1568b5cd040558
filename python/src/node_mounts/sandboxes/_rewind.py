"""Rewinds and promotes the workspaces that a sandbox has mounted."""

import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from typing import Any

from .._bindings import HOME_TARGET
from .._checkpoints import find_checkpoint
from .._errors import NodeMountsError, WorkspaceBusyError, check_types, invalid_argument, mount_error, warn
from .._history import promotion_overrides
from .._input import deadline_after
from .._operations import Operations
from .._types import Checkpoint, Process, Rewound
from ._pause import pause
from ._runtime import Runtime
from ._session import Session, at_target

# How often a rewind is requested while the node finds a user of the workspace that the sandbox has not reported.
ATTEMPTS = 3
# How many processes an error names.
MAX_NAMED = 10

Targets = str | Sequence[str] | None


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

    async def _targets(self, target: Targets, checkpoint: Checkpoint | int | None = None) -> list[str]:
        await self._session.load(self._remaining())  # it fails once the sandbox has ended
        if target is None or isinstance(target, str):
            return [self._session.target_of(target, checkpoint)]
        check_types("target", target, str, 'Pass a target or a list of them, such as ["app", "lib"].')
        return [self._session.target_of(t) for t in dict.fromkeys(target)]

    async def to_checkpoint(self, checkpoint: Checkpoint | int, target: Targets) -> Rewound:
        session = self._session
        targets = await self._targets(target, checkpoint)
        others = checkpoint.others if isinstance(checkpoint, Checkpoint) else {}
        goals = {t: at_target(checkpoint, t) for t in targets}
        if len(unpaired := [t for t in targets if t not in others]) > 1:
            remedy = "Pass what checkpoint() has returned while all were mounted, or rewind each to its own checkpoint."
            raise invalid_argument("checkpoint", f"it stands for only one of {unpaired}", remedy=remedy)
        rewound = await self._run_all(
            targets,
            lambda t: self._check_kept(goals[t], t),
            lambda t, _: self._call().history.rewind(session.workspace_at(t), goals[t], session.user),
        )
        is_default = target is None and targets[0] == session.workdir()  # another's checkpoint is a choice too
        left = [t for t in session.other_workspaces(targets[0]) if t != HOME_TARGET] if is_default else []
        for other in left:
            if await self._has_changed(other, others.get(other), targets[0], checkpoint):
                warn(mount_error("NotRewound", "this workspace keeps its changes since the checkpoint", other))
        with suppress(NodeMountsError):  # without them, the undo warns of changes that precede it
            if left:
                present = await session.save(left, None, self._remaining())
                return replace(rewound, previous=replace(rewound.previous, others=present))
        return rewound

    async def _has_changed(self, other: str, then: Checkpoint | None, target: str, goal: Checkpoint | int) -> bool:
        """Reports whether a workspace differs from `then`, or else has changed after `goal` of `target` was saved."""
        with suppress(NodeMountsError):  # one that cannot be compared may have changed
            if then:
                return bool(await self._session.diff(then, other, True, self._remaining()))
            saved_at = (await self._check_kept(goal, target)).saved_at
            return (await self._session.checkpoint(None, other, self._remaining())).saved_at > saved_at
        return True

    async def to_fork(self, winner: Any, target: Targets, force: bool, overwrite_ignored: bool) -> Rewound:
        if not hasattr(winner, "_session"):
            raise invalid_argument("winner", f"it is a {type(winner).__name__}", remedy="Pass one result of fork().")
        user, targets = self._session.user, await self._targets(target)
        workspaces = {t: self._session.workspace_at(t) for t in targets}
        await winner._session.load(self._remaining())
        async with winner._session.in_use():
            forks = await winner._session.save([winner._session.target_of(t) for t in targets], None, self._remaining())
        overrides = partial(promotion_overrides, overwrite_ignored=overwrite_ignored)
        promoted = await self._run_all(
            targets,
            lambda t: self._call().history.check_promotion(workspaces[t], forks[t], overrides(force), user),
            # What a process writes when it is ended must not refuse the promotion. The undo has those files.
            lambda t, stopped: self._call().history.promote(workspaces[t], forks[t], overrides(force or stopped), user),
        )
        for other in sorted(winner.workspaces.keys() - {*targets}) if target is None else ():
            if await self._has_more_work(winner._session, other):  # the winner's end deletes that fork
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

    async def _run_all(
        self,
        targets: Sequence[str],
        check: Callable[[str], Awaitable[object]],
        request: Callable[[str, bool], Awaitable[Rewound]],
    ) -> Rewound:
        """`check` raises the controller's refusal before anything changes. `request` learns if a process was ended."""
        for target in targets if self._stop_processes or len(targets) > 1 else ():
            await check(target)
        for target in () if self._stop_processes else targets[1:]:
            async with self._session.awake(), pause(self._runtime, target, False, self._remaining()) as (_, running):
                if running:
                    raise self._busy_error(running, target)
        done: dict[str, Rewound] = {}
        try:
            for target in targets:
                done[target] = await self._run(target, partial(request, target))
        except BaseException as error:
            for target, rewound in done.items():
                error.add_note(f"{target} has been replaced. Its checkpoint {rewound.previous.number} undoes that.")
            raise
        first = done.pop(targets[0])
        checkpoint = replace(first.checkpoint, others={t: rewound.checkpoint for t, rewound in done.items()})
        previous = replace(first.previous, others={t: rewound.previous for t, rewound in done.items()})
        return replace(first, checkpoint=checkpoint, previous=previous, others=done)

    async def _run(self, target: str, request: Callable[[bool], Awaitable[Rewound]]) -> Rewound:
        async with self._session.awake(), AsyncExitStack() as stack:
            try:
                paused = pause(self._runtime, target, self._stop_processes, self._remaining())
                stopped, running = await stack.enter_async_context(paused)
            except NodeMountsError as error:
                error.add_note(f"{target} is unchanged. Client.rewind() and Client.promote() need no working sandbox.")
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

    async def _check_kept(self, checkpoint: Checkpoint | int, target: str) -> Checkpoint:
        kept = await self._session.checkpoints(target, self._remaining())
        return find_checkpoint(kept, checkpoint, self._session.workspace_at(target))


async def _repeat_while_busy(request: Callable[[], Awaitable[Rewound]]) -> Rewound:
    """A command uses the workdir for a moment before it notices the pause, and so does a call for files."""
    for _ in range(ATTEMPTS - 1):
        with suppress(WorkspaceBusyError):
            return await request()
    return await request()


def _describe(processes: Sequence[Process]) -> str:
    named = ", ".join(f"{process.pid} ({process.command})" for process in processes[:MAX_NAMED])
    return named if len(processes) <= MAX_NAMED else f"{named} and {len(processes) - MAX_NAMED} more"
