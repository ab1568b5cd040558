"""Gives a running sandbox the mounts of a later call of create_sandbox, as far as that harms no other caller."""

from collections.abc import Callable, Sequence
from typing import Any

from .._bindings import Binding
from .._errors import HeldError, MountError, TargetTakenError, mount_error
from .._mounts import ROOT_TARGET, Mount, Secret
from .._object_names import digest
from ._pause import pause
from ._request import WORKDIR_LABEL
from ._session import SameMount, Session

# How long a failed call tries to undo its changes, in seconds.
UNDO_TIMEOUT = 10


class NeedsOtherPodError(Exception):
    """The running Pod cannot get the mounts of a call. It keeps those that it had."""

    def __init__(self, cause: str, target: str | None) -> None:
        super().__init__(cause)
        self.target = target


def _has_same_workdir(session: Session) -> bool:
    labels = session.lease.object["metadata"].get("labels", {})
    return bool(labels.get(WORKDIR_LABEL) == digest(session.request.workdir))


def _unrequested_secret(session: Session, bindings: Sequence[Binding]) -> str | None:
    """Returns the target of a Secret that the sandbox has and the call does not ask for.

    A failed mount counts too, because processes may have read its keys before it failed.
    """
    requested = session.request.entries()
    for binding in bindings:
        for target, entry in binding.entries.items():
            if "secret" in entry and entry["secret"] != requested.get(target, {}).get("secret"):
                return target
    return None


def check_can_join(session: Session, bindings: Sequence[Binding]) -> None:
    """Raises an error if a wake cannot use the Pod that another call has started."""
    if not _has_same_workdir(session):
        message = "another client has moved the workspace to another target"
        raise mount_error("NotMounted", message, session.request.workdir)
    if target := _unrequested_secret(session, bindings):
        error = mount_error("TargetTaken", "another client has started the sandbox with this Secret", target)
        error.remedy = "Call create_sandbox() again, either with that Secret or with replace=True."
        raise error


class Update:
    """Both methods raise NeedsOtherPodError. `sdk` is our client, and `bindings` are the user's in the sandbox."""

    def __init__(self, sdk: Any, session: Session, bindings: Sequence[Binding], remaining: Callable[[], float]) -> None:
        self._sdk = sdk
        self._session = session
        self._bindings = bindings
        self._remaining = remaining
        self._mounts = session.request.mounts
        self._desired = {mount.target for mount in self._mounts}
        self._present = {target for binding in bindings for target in binding.targets()}

    def check(self) -> None:
        """Makes no request."""
        # After an unmount, the keys would stay in the environment of processes, and in gVisor's cache.
        if target := _unrequested_secret(self._session, self._bindings):
            raise NeedsOtherPodError("the call omits or changes this Secret", target)
        if ROOT_TARGET in self._desired ^ self._present:
            raise NeedsOtherPodError("the call adds or omits the root", ROOT_TARGET)
        if not _has_same_workdir(self._session):
            raise NeedsOtherPodError("the call moves the workdir", self._session.request.workdir)

    async def apply(self) -> None:
        """Follows `check`. What can be refused comes before what other callers would notice."""
        session = self._session
        omitted = self._present - self._desired
        in_place = [SameMount(t, e) for b in self._bindings for t, e in b.entries.items() if b.is_in_place(t)]
        in_place = [mount for mount in in_place if mount.target in omitted]
        try:
            if others := omitted - {mount.target for mount in in_place}:  # the next step would wait for these
                await session.unmount(sorted(others), self._remaining())
            if kept := [mount for mount in self._mounts if mount.target in self._present]:
                await session.add_mounts(kept, self._remaining())
            if in_place:
                await self._unmount(in_place)
        except HeldError as error:
            raise NeedsOtherPodError("the call omits this mount, which a process may use", error.target) from error
        except TargetTakenError as error:
            raise NeedsOtherPodError("the call changes this mount's source or options", error.target) from error
        if added := [mount for mount in self._mounts if mount.target not in self._present]:
            await self._add(added)

    async def _unmount(self, mounts: Sequence[Mount]) -> None:
        """Asks the sandbox first, because an unmount takes effect even while a process uses the mount.

        A command that runs in the workdir can open any mount at any time.
        """
        runtime = self._sdk._claims.new_runtime(self._session)
        used_by = {mount.target: mount.target for mount in mounts}
        used_by[self._session.request.workdir or ""] = mounts[0].target
        try:
            for directory, target in used_by.items():
                async with pause(runtime, directory, False, self._remaining()) as (_, running):
                    if running:
                        raise mount_error("Held", "a process may use it", target)
        finally:
            await runtime.close()
        try:
            await self._session.unmount([mount.target for mount in mounts], self._remaining())
        except HeldError:  # by a process that has just started, or by gVisor's cache
            if not self._session.request.may_replace:
                await self._session.add_mounts(mounts, self._remaining())
            raise

    async def _add(self, mounts: Sequence[Mount]) -> None:
        """Adds mounts in a MountBinding of their own, so that a failure does not affect the sandbox's other callers."""
        session = self._session
        try:
            await session.add_mounts(mounts, self._remaining())
        except MountError:
            # Otherwise a Secret that was never mounted would make the next call need another Pod.
            bindings = await session.load(UNDO_TIMEOUT)
            failed = {target for binding in bindings for target in binding.entries if binding.has_failed(target)}
            if refused := [mount.target for mount in mounts if isinstance(mount, Secret) and mount.target in failed]:
                await session.unmount(refused, UNDO_TIMEOUT)
            raise
