"""What differs for a sandbox whose root filesystem is a mount. internal/sandbox/root_commands.go has the other side."""

import time
import warnings
from collections.abc import Callable

from .._api import CLAIMS, SANDBOXES, WORKSPACES, Api, unless_not_found
from .._errors import NodeMountsError, WorkspaceBusyError, WorkspaceWarning, mount_error
from .._mounts import ROOT_TARGET
from .._operations import Operations
from .._types import Checkpoint, Json, Rewound
from ._request import CALL_LABEL, WORKDIR_LABEL, digest
from ._runtime import PROGRAM_VARIABLE, Runtime
from ._session import Session, bindings_of, find_checkpoint

# How long the check of a root that is mounted waits for its shell.
CHECK_TIMEOUT = 30
# A sandbox that does not list its processes within so many seconds is assumed to have some.
LIST_TIMEOUT = 10
# The default of a Workspace's spec.history.keepLast.
KEEP_LAST = 100
# agent-sandbox may record a claim's Sandbox in this label.
ASSIGNED_LABEL = "agents.x-k8s.io/sandbox-name"


async def check_root(runtime: Runtime) -> None:
    """Raises an error if the sandbox has a root that it cannot use, and warns of the directories that it lacks."""
    if ROOT_TARGET not in runtime.session.required:
        return
    result = await runtime.run(f'exec "${PROGRAM_VARIABLE}" root check', CHECK_TIMEOUT, None, None, None)
    if result.exit_code != 0:
        raise _problem("RootUnusable", result.stderr.removeprefix("error: "))
    if result.stdout:
        warnings.warn(WorkspaceWarning(_problem("RootIncomplete", result.stdout)), stacklevel=1)


def _problem(reason: str, output: str) -> NodeMountsError:
    """`output` has a line with the message, and may have one with the remedy."""
    message, _, remedy = output.strip().partition("\n")
    error = mount_error(reason, message, ROOT_TARGET)
    error.remedy = remedy.removeprefix("hint: ") or error.remedy
    return error


class RootRewind:
    """One rewind of a root. Where processes run in that, it continues in another Pod, under the same claim's name.

    No process may outlive the rewind: under gVisor it would not prevent it, and could write into the result.
    """

    def __init__(self, runtime: Runtime, call: Callable[[float], Operations], timeout: float) -> None:
        self._runtime = runtime
        self._session = runtime.session
        self._new_call = call
        self._deadline = time.monotonic() + timeout

    def _remaining(self) -> float:
        return self._deadline - time.monotonic()

    def _call(self) -> Operations:
        return self._new_call(self._remaining())

    async def run(self, checkpoint: Checkpoint | int) -> Rewound:
        workspace = self._session.workspace_at(ROOT_TARGET)
        holders = await self._find_holders()
        if not holders:
            try:
                return await self._call().history.rewind(workspace, checkpoint, self._session.user)
            except WorkspaceBusyError as error:  # a process has just started, or is in another container
                holders = error.message
        api = self._call().api
        claim = await self._session.read_claim(api)
        obstacle = await self._find_what_ends_with_pod(api, claim) or await self._find_risk_to(checkpoint, workspace)
        if obstacle:
            refusal = mount_error("WorkspaceBusy", f"{holders}, and it cannot move: {obstacle}", ROOT_TARGET)
            refusal.remedy = "Stop the processes, and repeat the call. Or call terminate(), and then Client.rewind()."
            raise refusal
        return await self._move(claim, checkpoint, workspace)

    async def _find_holders(self) -> str | None:
        """Says what may keep the root in use."""
        command = f'exec "${PROGRAM_VARIABLE}" root processes'
        try:
            result = await self._runtime.run(command, LIST_TIMEOUT, None, None, None)
        except (NodeMountsError, RuntimeError):  # as after `rm -rf /usr/*`, which is a reason to rewind
            return "the sandbox runs no commands"
        if result.exit_code != 0:
            return "the sandbox runs no commands"
        return "the sandbox has the processes " + ", ".join(result.stdout.splitlines()) if result.stdout else None

    async def _find_what_ends_with_pod(self, api: Api, claim: Json) -> str | None:
        session = self._session
        if len(await bindings_of(api, claim)) > len(await session.own_bindings(self._remaining())):
            return "another user's mounts would end with its Pod"
        if copies := await self._call().copies(session.claim, session.user):
            return f"the copy at {copies[0].target} would end with its Pod"
        sandbox = await api.get(SANDBOXES, session.claim.namespace, claim["status"]["sandbox"]["name"])
        if sandbox["spec"].get("volumeClaimTemplates"):
            return "its PersistentVolumeClaims would end with it"
        return None

    async def _find_risk_to(self, checkpoint: Checkpoint | int, workspace: str) -> str | None:
        """Only a pending rewind protects its target, and here the final save comes first. Raises CheckpointNotFound."""
        kept = await self._session.checkpoints(ROOT_TARGET, self._remaining())
        target = find_checkpoint(kept, checkpoint, workspace)
        namespace, _, name = workspace.partition("/")
        spec = (await self._call().api.get(WORKSPACES, namespace, name))["spec"]
        newer = sum(other.number > target.number for other in kept)
        # The target, those after it, the final save, and a periodic one that may come before that.
        needed = newer + 3
        if needed > spec.get("history", {}).get("keepLast", KEEP_LAST):
            return f"its final save could displace the checkpoint {target.number}, unless keep_last= is {needed}"
        return None

    async def _move(self, claim: Json, checkpoint: Checkpoint | int, workspace: str) -> Rewound:
        try:
            await self._session.delete_claim(self._remaining())
            await self._session.until_saved(self._remaining())
            try:
                rewound = await self._call().history.rewind(workspace, checkpoint, self._session.user)
            except NodeMountsError:
                await self._continue_in_another_pod(claim)  # with the files as they were
                raise
            await self._continue_in_another_pod(claim)
        except BaseException as error:
            error.add_note("The sandbox's Pod has ended. If commands fail, create_sandbox() continues its workspaces.")
            raise
        return rewound

    async def _continue_in_another_pod(self, claim: Json) -> None:
        """Creates the claim again, with its expiry, and gives it the same mounts."""
        old = self._session
        api = self._call().api
        with unless_not_found():
            await api.watch(CLAIMS, claim, lambda _: False)  # until it is gone
        labels = claim["metadata"].get("labels", {})
        labels = {key: value for key, value in labels.items() if key not in (CALL_LABEL, ASSIGNED_LABEL)}
        labels[WORKDIR_LABEL] = digest(old.workdir())
        metadata = {key: claim["metadata"].get(key) for key in ("name", "namespace", "ownerReferences")}
        new = Session(self._new_call, await api.create(CLAIMS, metadata | {"labels": labels}, claim["spec"]), old.user)
        new.changes_lost = old.changes_lost
        self._runtime.continue_in(new)
        await new.mount(old.mounts(), self._remaining())
        await self._runtime.prepare(self._remaining())
