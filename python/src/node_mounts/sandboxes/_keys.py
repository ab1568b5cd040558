"""Records on a conversation's Workspace which Secrets a wake may mount. ADR 79 has the design."""

from collections.abc import Callable

from .._api import WORKSPACES, Api, unless_not_found
from .._bindings import Entries
from .._errors import mount_error
from .._types import Json
from .._writes import Races
from ._request import digest

# The digests of those mounts, separated by commas. Without this annotation, nothing has been withdrawn.
SECRETS_ANNOTATION = "mounts.datalayer.io/secret-digests"

Recorded = frozenset[str] | None


def digests_of(entries: Entries) -> frozenset[str]:
    return frozenset(digest([target, entry["secret"]]) for target, entry in entries.items() if "secret" in entry)


def _recorded(metadata: Json) -> Recorded:
    text = metadata.get("annotations", {}).get(SECRETS_ANNOTATION)
    return None if text is None else frozenset(text.split(",")) - {""}


def check_not_withdrawn(workspace_metadata: Json, entries: Entries) -> None:
    recorded = _recorded(workspace_metadata)
    for target, entry in entries.items():
        if recorded is not None and not digests_of({target: entry}) <= recorded:
            raise mount_error("SecretWithdrawn", "a later call has omitted or unmounted this Secret", target)


class Keys:
    """The record of one Workspace. Without a name, as for a workdir that is no workspace, the methods do nothing."""

    def __init__(self, api: Api, namespace: str, name: str | None) -> None:
        self._api = api
        self._namespace = namespace
        self._name = name

    async def allow_only(self, entries: Entries) -> None:
        await self._change(lambda _: digests_of(entries))

    async def allow(self, entries: Entries) -> None:
        if added := digests_of(entries):
            await self._change(lambda recorded: None if recorded is None else recorded | added)

    async def withdraw(self, entries: Entries, among: Entries) -> None:
        """`among` are all mounts of the sandbox."""
        if removed := digests_of(entries):
            await self._change(lambda recorded: (digests_of(among) if recorded is None else recorded) - removed)

    async def _change(self, change: Callable[[Recorded], Recorded]) -> None:
        races = Races()
        with unless_not_found():  # the sandbox of a deleted workspace never wakes
            while self._name:
                with races.suppressed():
                    o = await self._api.get(WORKSPACES, self._namespace, self._name)
                    recorded = _recorded(o["metadata"])
                    if (desired := change(recorded)) is not None and desired != recorded:
                        metadata = {"annotations": {SECRETS_ANNOTATION: ",".join(sorted(desired))}}
                        await self._api.update(WORKSPACES, o, metadata, {})
                    return
