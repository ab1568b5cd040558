"""Records on a conversation's Workspace which Secrets a wake may mount.

docs/design/tenancy.md#conversations has the design.
"""

from collections.abc import Callable, Collection, Sequence

from ._api import WORKSPACES, Api
from ._bindings import Binding, Entries
from ._errors import ApiError, mount_error
from ._object_names import ObjectName, digest
from ._scope import Scope
from ._types import Json
from ._writes import Races

# The digests of those mounts, separated by commas. Without this annotation, nothing has been withdrawn.
SECRETS_ANNOTATION = "mounts.datalayer.io/secret-digests"

Recorded = frozenset[str] | None


def digests_of(entries: Entries) -> frozenset[str]:
    return frozenset(digest([target, entry["secret"]]) for target, entry in entries.items() if "secret" in entry)


def _recorded(metadata: Json) -> Recorded:
    text = metadata.get("annotations", {}).get(SECRETS_ANNOTATION)
    return None if text is None else frozenset(text.split(",")) - {""}


class Keys:
    """One sandbox object's access to the record of its workdir. A `workspace` of None has none."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._is_others = False  # a workspace that its author shares has the record of that author's sandbox

    def check_not_withdrawn(self, workspace_metadata: Json, entries: Entries) -> None:
        if self._is_others or (recorded := _recorded(workspace_metadata)) is None:
            return
        for target, entry in entries.items():
            if not digests_of({target: entry}) <= recorded:
                raise mount_error("SecretWithdrawn", "a later call has omitted or unmounted this Secret", target)

    async def allow_only(self, api: Api, workspace: str | None, entries: Entries) -> None:
        await self._change(api, workspace, lambda _: digests_of(entries))

    async def allow(self, api: Api, workspace: str | None, entries: Entries) -> None:
        if added := digests_of(entries):
            await self._change(api, workspace, lambda recorded: None if recorded is None else recorded | added)

    async def withdraw(self, api: Api, workspace: str | None, entries: Entries, among: Entries) -> None:
        """`among` are all mounts of the sandbox."""
        if removed := digests_of(entries):
            present = digests_of(among)
            await self._change(api, workspace, lambda recorded: (present if recorded is None else recorded) - removed)

    async def _change(self, api: Api, workspace: str | None, change: Callable[[Recorded], Recorded]) -> None:
        races = Races()
        try:
            while workspace:
                o = await api.get(WORKSPACES, self._namespace, workspace)
                recorded = _recorded(o["metadata"])
                with races.suppressed():
                    if (desired := change(recorded)) is not None and desired != recorded:
                        metadata = {"annotations": {SECRETS_ANNOTATION: ",".join(sorted(desired))}}
                        await api.update(WORKSPACES, o, metadata, {})
                    return
        except ApiError as error:
            if error.reason not in ("NotFound", "Forbidden"):  # the sandbox of a deleted workspace never wakes
                raise
            self._is_others = error.reason == "Forbidden"


async def withdraw_unmounted(api: Api, scope: Scope, bindings: Sequence[Binding], targets: Collection[str]) -> None:
    """Precedes an unmount by any client. It makes no request unless a conversation's sandbox loses a Secret."""
    entries = {target: entry for binding in bindings for target, entry in binding.entries.items()}
    removed = {target: entry for target, entry in entries.items() if target in targets}
    for binding in bindings:
        for name in binding.workspaces(entries).values():
            if scope.names.to_claim(ObjectName(name)) == binding.object["spec"]["pods"].get("sandboxClaim"):
                await Keys(scope.namespace).withdraw(api, name, removed, among=entries)
