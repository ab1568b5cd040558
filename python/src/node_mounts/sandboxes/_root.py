"""What differs for a sandbox whose root filesystem is a mount. internal/sandbox/root_commands.go has the other side."""

import time
from collections.abc import Awaitable, Callable, Sequence

from .._api import CLAIMS, SANDBOXES, Api, unless_not_found
from .._errors import NodeMountsError, WorkspaceBusyError, invalid_argument, mount_error
from .._mounts import ROOT_TARGET, Mount
from .._object_names import qualified
from .._operations import Operations
from .._types import Checkpoint, Json, Rewound
from ._request import CALL_LABEL, FIRST_UID_LABEL, WORKDIR_LABEL, digest
from ._runtime import Runtime, launcher_error
from ._session import bindings_of, find_checkpoint

# How long the check of a root that is mounted waits for its shell.
CHECK_TIMEOUT = 30
# A sandbox that does not list its processes within so many seconds is assumed to have some.
LIST_TIMEOUT = 10
# The default of a Workspace's spec.history.keepLast.
KEEP_LAST = 100
# How long a move may wait for its new Pod, even after the call's timeout: without one, the sandbox has ended.
CONTINUE_TIMEOUT = 180
# agent-sandbox records a claim's Sandbox in this label, or in an annotation of this domain.
AGENT_SANDBOX = "agents.x-k8s.io/"
ASSIGNED_LABEL = AGENT_SANDBOX + "sandbox-name"
# The mountPaths of the volumes that hold nothing to keep.
SCRATCH_VOLUMES = ("/run", "/dev/shm", "/.node-mounts/volumes/state", "/mnt/datalayer")


async def check_root(runtime: Runtime) -> None:
    """Raises an error if the sandbox has a root that it cannot use."""
    if ROOT_TARGET not in runtime.session.required:
        return
    result = await runtime.run_tool(["root", "check"], CHECK_TIMEOUT)
    if result.exit_code != 0:
        raise launcher_error("RootUnusable", result.stderr, ROOT_TARGET)


class RootRewind:
    """One rewind or promotion of a root. If processes run there, it moves to another Pod, under the same claim name.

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

    async def rewind(self, checkpoint: Checkpoint | int) -> Rewound:
        workspace = self._session.workspace_at(ROOT_TARGET)
        return await self._run(
            lambda: self._call().history.rewind(workspace, checkpoint, self._session.user),
            lambda: self._find_risk_to(checkpoint, workspace),
        )

    async def promote(self, fork: Checkpoint) -> Rewound:
        workspace = self._session.workspace_at(ROOT_TARGET)
        return await self._run(
            lambda: self._call().history.promote(workspace, fork, self._session.user),
            lambda: self._check_related(fork, workspace),
        )

    async def _run(
        self, rewind: Callable[[], Awaitable[Rewound]], find_risk: Callable[[], Awaitable[str | None]]
    ) -> Rewound:
        """`find_risk` returns or raises a reason not to end the Pod."""
        holders = await self._find_holders()
        if not holders:
            try:
                with self._runtime.rewinding():
                    return await rewind()
            except WorkspaceBusyError as error:  # a process has just started, or is in another container
                holders = error.message
        api = self._call().api
        claim = await self._session.read_claim(api)
        obstacle = await self._find_what_ends_with_pod(api, claim) or await find_risk()
        if obstacle:
            refusal = mount_error("WorkspaceBusy", f"{holders}, and it cannot move: {obstacle}", ROOT_TARGET)
            refusal.remedy = "Stop the processes, and repeat the call."
            raise refusal
        return await self._move(claim, rewind)

    async def _find_holders(self) -> str | None:
        """Says what may keep the root in use."""
        try:
            result = await self._runtime.run_tool(["root", "processes"], LIST_TIMEOUT)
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
        if volume := _find_own_volume(sandbox):
            return f"its volume {volume} would end with its Pod"
        return None

    async def _find_risk_to(self, checkpoint: Checkpoint | int, workspace: str) -> str | None:
        """Only a pending rewind protects its target, and here the final save comes first. Raises CheckpointNotFound."""
        kept = await self._session.checkpoints(ROOT_TARGET, self._remaining())
        target = find_checkpoint(kept, checkpoint, workspace)
        spec = (await self._call().workspaces.get(workspace, self._session.user))["spec"]
        newer = sum(other.number > target.number for other in kept)
        # The target, those after it, the final save, and a periodic one that may come before that.
        needed = newer + 3
        if needed > spec.get("history", {}).get("keepLast", KEEP_LAST):
            return f"its final save could displace the checkpoint {target.number}, unless keep_last= is {needed}"
        return None

    async def _check_related(self, fork: Checkpoint, workspace: str) -> None:
        """The controller refuses an unrelated fork too, but by then the sandbox's processes would have ended."""
        workspaces = self._call().workspaces
        own = await workspaces.status(workspace, self._session.user)
        other = await workspaces.status(qualified(fork.namespace, fork.workspace), self._session.user)
        if other.parent != (own.parent or own.name):
            raise invalid_argument("winner", f"{other.name} is not a fork of {own.name}", ROOT_TARGET)

    async def _move(self, claim: Json, rewind: Callable[[], Awaitable[Rewound]]) -> Rewound:
        mounts = await self._session.mounts_in_place(self._remaining())
        outcome = "Unless checkpoints() shows the rewind, it has not happened."
        try:
            with self._runtime.rewinding():
                await self._end_pod(claim)
                try:
                    rewound = await rewind()
                except NodeMountsError:
                    await self._continue_in_another_pod(claim, mounts)  # with the files as they were
                    raise
                outcome = f"The rewind has happened. A rewind to the checkpoint {rewound.previous.number} undoes it."
                await self._continue_in_another_pod(claim, mounts)
            await self._runtime.prepare()
        except BaseException as error:
            error.add_note(f"{outcome} If the sandbox has ended, create_sandbox() continues its workspaces.")
            raise
        return rewound

    async def _end_pod(self, claim: Json) -> None:
        """Deletes the claim, and waits for that and for the final saves."""
        if not await self._session.delete_claim(self._remaining()):
            await self._session.read_claim(self._call().api)  # it raises NotFound, because a later claim has the name
        await self._session.until_saved(self._remaining())
        with unless_not_found():
            await self._call().api.watch(CLAIMS, claim, lambda _: False)

    async def _continue_in_another_pod(self, claim: Json, mounts: Sequence[Mount]) -> None:
        """Creates the claim again, with its expiry, unless another thread terminates the sandbox meanwhile."""
        if self._runtime.is_terminated:
            return
        self._deadline = max(self._deadline, time.monotonic() + CONTINUE_TIMEOUT)
        session = self._session
        metadata = _metadata_to_repeat(claim["metadata"])
        metadata["labels"][WORKDIR_LABEL] = digest(session.workdir())
        metadata["labels"][FIRST_UID_LABEL] = session.first_uid
        session.continue_in(await self._call().api.create(CLAIMS, metadata, claim["spec"]))
        try:
            await session.mount(mounts, self._remaining())
            session.continue_in(await session.read_claim(self._call().api))  # its status now names the Pod
        finally:
            if self._runtime.is_terminated:  # that call may have seen only the old claim
                await session.delete_claim(CONTINUE_TIMEOUT)
                await session.finish(CONTINUE_TIMEOUT)


def _metadata_to_repeat(metadata: Json) -> Json:
    """Leaves out what is about the old Pod, and the label by which a failed create_sandbox would release the claim."""
    labels = {
        key: value for key, value in metadata.get("labels", {}).items() if key not in (CALL_LABEL, ASSIGNED_LABEL)
    }
    annotations = {key: value for key, value in metadata.get("annotations", {}).items() if AGENT_SANDBOX not in key}
    same = {key: metadata.get(key) for key in ("name", "namespace", "ownerReferences")}
    return same | {"labels": labels, "annotations": annotations}


def _find_own_volume(sandbox: Json) -> str | None:
    """Returns a volume of a Sandbox that ends with it, and that may have a user's files."""
    if claims := sandbox["spec"].get("volumeClaimTemplates"):
        return str(claims[0]["metadata"]["name"])
    pod = sandbox["spec"]["podTemplate"]["spec"]
    ephemeral = {volume["name"] for volume in pod["volumes"] if "emptyDir" in volume or "ephemeral" in volume}
    for container in pod["containers"]:
        for mount in container.get("volumeMounts", []):
            is_scratch = mount["mountPath"] in SCRATCH_VOLUMES
            if mount["name"] in ephemeral and not is_scratch and not mount.get("readOnly"):
                return str(mount["name"])
    return None
