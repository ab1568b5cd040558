"""What Client and AsyncClient do."""

import hashlib
import itertools
import json
import math
import secrets
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TypeVar

from kubernetes.utils import parse_quantity

from . import _git
from ._api import BINDINGS, Api, Transport, unless_not_found
from ._bindings import (
    COMMITS_ANNOTATION,
    HOME_TARGET,
    Binding,
    Entries,
    intent_of,
    plan_writes,
    template_of,
)
from ._copies import unmounted_copies
from ._errors import (
    ApiError,
    GitError,
    NodeMountsError,
    api_error,
    check_types,
    invalid_argument,
    mount_error,
    plain_text,
    timeout_error,
    warn_nothing_deleted,
)
from ._export import Export
from ._git_hosts import check_host
from ._history import History
from ._input import Duration, deadline_after
from ._mounts import COMMIT, Git, Mount, Workspace, check_mounts, generated_names, with_names
from ._object_names import qualified
from ._pods import POLL_INTERVAL, find_problem, raise_problem
from ._reasons import Reason
from ._retained import Retained, is_of_other_service
from ._scope import (
    OWNER_LABEL,
    Scope,
    find_scope,
    is_same_author,
    is_same_user,
    list_bindings,
    list_related_bindings,
    reference,
)
from ._secrets import Secrets
from ._snapshots import Snapshots
from ._takeover import take_over
from ._types import Checkpoint, Copy, Destination, Json, Loss, MountStatus, Progress, Snapshot, Status
from ._users import Users
from ._workspaces import Workspaces, warn_of_problems
from ._writes import Races, is_pending, naming_arguments, raise_unless_ready, suffixed_name

# How long a failure that a retry may clear must last to be raised. A node retries a fetch after 2 and 6 seconds.
FAILURE_GRACE_PERIOD = 10
# The commit of a workspace's template whose revision was not looked up.
UNRESOLVED_COMMIT = "0" * 40

Result = tuple[tuple[str, ...], Mapping[str, str], Mapping[str, str], Mapping[str, Loss], Scope]  # as in Mounted
B = TypeVar("B", bound=Binding)
# Compares a MountBinding's spec with the access of a call.
UserFilter = Callable[[Json, Json], bool]


class Operations:
    """One call of a client. It writes what it wants and waits, and never undoes a write."""

    def __init__(
        self,
        transport: Transport,
        policy: str,
        namespace: str,
        progress: Callable[[Progress], object],
        timeout: Duration,
    ) -> None:
        self.api = Api(transport, deadline_after(timeout))
        self.retained = Retained(self.api, policy, namespace)
        self.secrets = Secrets(self.api, policy, namespace)
        self.users = Users(self.api, policy, namespace)
        self.workspaces = Workspaces(self.api, policy, namespace, progress)
        self.export = partial(Export, self.api, policy, namespace)
        self.take_over = partial(take_over, self.api, self.workspaces)
        self.history = History(self.api, self.workspaces)
        self.snapshots = Snapshots(self.api, policy, namespace, self.history)
        self._awaited: dict[str, str] = {}  # the workspaces whose mount or unmount the call waits for, by target
        self.policy = policy
        self.namespace = namespace
        self._resolved: dict[str, Json] = {}  # by "URL REF", so that git runs once even if a write is retried
        self._races = Races()
        self._taken: set[str] = set()  # names of MountBindings

    async def mount(self, into: Destination, mounts: Sequence[Mount], user: str | None) -> Result:
        check_mounts(mounts)
        scope = await self._scope(into, user, "into")
        mounts = with_names(mounts, scope.owner["uid"], scope.user, scope.names)
        while True:
            with self._races.suppressed():
                own = await self._bindings(scope)
                related = await self._related_with_workspaces(scope, mounts, own)
                call, commits = await self.prepare(scope.namespace, mounts, own + related)
                written = [await self._set_templates(binding, mounts, call) for binding in related]
                continued = {target for binding in related for target in binding.same_workspaces(call)}
                if rest := {target: entry for target, entry in call.items() if target not in continued}:
                    written += await self._write(scope, mounts, own, rest, commits)
                break
        losses: dict[str, Loss] = {}
        for binding in written:
            mounted = await self.until_complete(binding, call, own + related)
            if not mounted.is_awake:
                raise api_error("NotFound", f"the sandbox {binding.name} has stopped", "Call its resume() first.")
            losses |= mounted.losses(call)
        pinned = {target: entry["git"]["commit"] for target, entry in call.items() if "git" in entry}
        workspaces = {target: scope.names.to_plain(name) for target, name in self._awaited.items()}
        return tuple(call), pinned, workspaces, losses, scope

    async def until_complete(self, binding: B, call: Entries, before: Sequence[Binding]) -> B:
        """Waits for the mounts of a call that has changed the requests `before`, and reports on their workspaces."""
        # The status may still have a failure whose cause the caller has just removed.
        failed = [intent_of(b.mounts[status["target"]]) for b in before for status in b.with_state("Failed")]
        stale = {target for target, entry in binding.entries.items() if intent_of(entry) in failed}
        binding = await self.until_mounted(binding, call, stale)
        if binding.workspaces(call):
            self._report_creations(binding, before)
            warn_of_problems(binding.object)
        return binding

    async def _related_with_workspaces(
        self, scope: Scope, mounts: Sequence[Mount], own: Sequence[Binding]
    ) -> list[Binding]:
        """Returns the requests that have a workspace of the call, but name the Pod in place of its claim, or back."""
        known = {target for binding in own for target in binding.entries}
        workspaces = {m.target: m.to_dict() for m in mounts if isinstance(m, Workspace) and m.target not in known}
        if not workspaces:
            return []
        related = await list_related_bindings(self.api, scope)
        users = [Binding(o) for o in related if is_same_user(o["spec"], scope.access)]
        return [b for b in users if b.object["spec"]["policy"] == self.policy and b.same_workspaces(workspaces)]

    async def _set_templates(self, binding: Binding, mounts: Sequence[Mount], call: Entries) -> Binding:
        """Gives a request the templates of a call, and leaves the rest of it as it is."""
        entries = binding.entries | binding.same_workspaces(call)
        with naming_arguments(mounts, list(entries)):
            return Binding(await self.api.update(BINDINGS, binding.object, {}, {"mounts": list(entries.values())}))

    def _report_creations(self, binding: Binding, before: Sequence[Binding]) -> None:
        applied_earlier = {status.get("appliedTemplate") for b in before for status in b.workspace_statuses}
        for status in binding.workspace_statuses:
            is_created = status.get("created") and status["name"] != binding.home
            if is_created and status["appliedTemplate"] not in applied_earlier:
                self.workspaces.report(status["name"], {"reason": "Created", "message": "created"}, {})

    async def prepare(
        self, namespace: str, mounts: Sequence[Mount], bindings: Sequence[Binding]
    ) -> tuple[dict[str, Json], Json]:
        """Returns the entries of a call, and the content of COMMITS_ANNOTATION for them."""
        self._awaited = {mount.target: mount.name for mount in mounts if isinstance(mount, Workspace)}
        mounted = {t: entry for b in bindings for t, entry in b.entries.items() if b.status(t)["state"] == "Mounted"}
        call = {mount.target: mount.to_dict() for mount in mounts}
        commits: Json = {}
        for mount in mounts:
            entry = call[mount.target]
            if isinstance(mount, Git) and not COMMIT.fullmatch(mount.ref):
                commits[mount.target] = await self._pin_commit(mount, entry, bindings)
            elif isinstance(mount, Workspace) and _is_repeated(mount, mounted.get(mount.target, {})):
                call[mount.target] = mounted[mount.target]
            elif isinstance(mount, Workspace):
                await self.workspaces.check_mount(mount, namespace)
                if template := template_of(entry):
                    await self._complete_template(namespace, mount, template, bindings)
        return call, commits

    async def _pin_commit(self, mount: Git, entry: Json, bindings: Sequence[Binding]) -> Json:
        """Gives an entry the commit that its ref had in an earlier call, or has now. Returns the target's refs."""
        known: Json = {}
        for binding in sorted(bindings, key=lambda b: mount.target in b.entries):  # the last one wins
            known |= binding.commits().get(mount.target, {})
        key = _ref_key(mount)
        if key not in known:
            known[key] = await self._resolve(mount)
        entry["git"]["commit"] = known[key]["commit"]
        if "copyOnWrite" in entry and "branch" in known[key]:
            entry["git"].setdefault("branch", known[key]["branch"])
        return known

    async def _complete_template(
        self, namespace: str, mount: Workspace, template: Json, bindings: Sequence[Binding]
    ) -> None:
        """Fills in the attempt and the commit."""
        attempt = max((b.next_attempt(mount.target) for b in bindings if mount.target in b.entries), default=0)
        if attempt:
            template["attempt"] = attempt
        repository = mount.repository()
        if repository is None or COMMIT.fullmatch(repository.ref):
            return
        template["revision"] = repository.ref
        if await self.workspaces.is_opened(mount.name, namespace):  # so a resume needs no Git server
            template["git"]["commit"] = UNRESOLVED_COMMIT
            return
        try:
            resolved = await self._resolve(repository)
        except GitError:
            if not await self.workspaces.is_retained(mount.name, namespace):
                raise
            resolved = {"commit": UNRESOLVED_COMMIT}  # retained data has its base too
        template["git"]["commit"] = resolved["commit"]
        if "branch" in resolved:
            template["git"].setdefault("branch", resolved["branch"])

    async def _resolve(self, mount: Git) -> Json:
        key = _ref_key(mount)
        if key not in self._resolved:
            if mount.token is not None:
                await check_host(self.api, self.policy, mount)
            self._resolved[key] = await self.api.transport.blocking(partial(_git.resolve, mount, self.api.deadline))
        return self._resolved[key]

    async def _write(
        self, scope: Scope, mounts: Sequence[Mount], bindings: Sequence[Binding], call: Entries, commits: Json
    ) -> list[Binding]:
        """Adds a call to the requests that it continues, or to a new one, and returns those."""
        written = []
        for binding, entries in plan_writes(bindings, call, self.policy):
            kept = binding.commits() if binding else {}
            kept |= {target: names for target, names in commits.items() if target in entries}
            metadata = {"annotations": {COMMITS_ANNOTATION: json.dumps(kept)}}
            spec = scope.access | {"pods": scope.pods, "mounts": list(entries.values())}
            with naming_arguments(mounts, list(entries)):
                if binding is None:
                    o = await self._create(scope, metadata, spec)
                elif (binding.object["spec"], binding.commits()) != (spec, kept):
                    o = await self.api.update(BINDINGS, binding.object, metadata, spec)
                else:
                    o = binding.object
            written.append(Binding(o))
        return written

    async def _create(self, scope: Scope, metadata: Json, spec: Json) -> Json:
        """Creates a request. Equal calls choose the same name, so that only one of them creates it."""
        identity = [scope.owner["uid"], scope.user, sorted(entry["target"] for entry in spec["mounts"])]
        for number in itertools.count():
            digest = hashlib.sha256(json.dumps([identity, number]).encode()).hexdigest()[:16]
            name = suffixed_name(scope.owner["name"], digest)
            if name not in self._taken:
                break
        self._taken.add(name)  # if it exists and the call does not continue it, the next attempt takes another
        metadata = metadata | _metadata(scope, name) | {"labels": {OWNER_LABEL: scope.owner["uid"]}}
        return await self.api.create(BINDINGS, metadata, spec)

    async def until_mounted(self, binding: B, call: Entries, stale: Collection[str] = ()) -> B:
        """Waits for a whole request, including the mounts of earlier calls, or until its sandbox has stopped."""
        own = {target: intent_of(call[target]) for target in binding.entries if target in call}

        def failures(b: Binding) -> list[Json]:
            for target, entry in own.items():
                if intent_of(b.entries.get(target, {})) != entry:
                    message = "another call has changed or unmounted it during the wait"
                    raise mount_error("ConcurrentChange", message, target)
            return sorted(b.with_state("Failed"), key=may_clear)

        def may_clear(status: Json) -> bool:
            return status["reason"] == "MountFailed" or status["target"] in stale

        def is_retrying(b: Binding) -> bool:
            failed = failures(b)
            return bool(failed) and may_clear(failed[0])

        def has_result(b: Binding) -> bool:
            return bool(failures(b)) or not b.with_state("Pending") or not b.is_awake

        while True:
            binding = await self.watch(binding, lambda b: has_result(b) or bool(b.claim_without_running_pod()))
            binding = await self.watch(binding, has_result, POLL_INTERVAL)
            binding = await self.watch(binding, lambda b: not is_retrying(b), FAILURE_GRACE_PERIOD)
            if not binding.is_awake:
                return binding
            if failed := failures(binding):
                error = mount_error(*_details(failed[0]))
                if error.target in binding.entries.keys() - own.keys():
                    error.remedy += (
                        " It is from an earlier call of this request: to do without it, pass it to unmount()."
                    )
                raise error
            if not (pending := binding.with_state("Pending")):
                return binding
            if claim := binding.claim_without_running_pod():
                await raise_problem(self.api, claim, is_overdue=False)
            if time.monotonic() >= self.api.deadline:
                raise timeout_error(*_details(pending[0]))

    async def fork(
        self, of: Checkpoint | str, into: Destination, name: str, target: str | None, user: str | None, options: Json
    ) -> Result:
        into = reference(into, self.namespace, "into")
        of = await self.history.checkpoint_of(of, into.namespace, "workspace", user)
        target = target or await self.workspaces.last_target(qualified(of.namespace, of.workspace), user)
        fork = Workspace(target, name, fork=of, **options)
        check_mounts([fork])
        name = name or await self._name_for(fork, await self._scope(into, user, "into"))
        return await self.mount(into, [replace(fork, name=name)], user)

    async def _name_for(self, fork: Workspace, scope: Scope) -> str:
        """Continues the fork of an equal call only until it is unmounted, so that the next attempt starts afresh."""
        prefix = generated_names([fork], scope.owner["uid"], scope.user)[fork.target]
        for binding in await self._bindings(scope):
            requested = scope.names.to_plain(binding.workspaces([fork.target]).get(fork.target, ""))
            if requested.startswith(prefix):
                return requested
        return f"{prefix}-{secrets.token_hex(4)}"

    async def snapshot(
        self, of: Destination, target: str, name: str | None, ttl: Duration | None, user: str | None
    ) -> Snapshot:
        scope = await self._scope(of, user, "of")
        for binding in await self._bindings_with(scope, [target], is_same_user):
            if workspace := binding.workspaces([target]).get(target):
                source = qualified(scope.namespace, scope.names.to_plain(workspace))
                return await self.snapshots.take(source, None, None, name, ttl, user)
        await self.api.check_store(scope.namespace)
        raise mount_error("WorkspaceRequired", "no call for this user has mounted a workspace there", target)

    async def unmount(self, of: Destination, targets: Sequence[str], user: str | None) -> list[str]:
        check_types("targets", targets, str, 'Pass each target as a string, such as "work" or mount.target.')
        scope = await self._scope(of, user, "of")
        return await self.unmount_in(scope, targets, is_same_author if user is None else is_same_user)

    async def unmount_in(self, scope: Scope, targets: Sequence[str], is_own: UserFilter = is_same_user) -> list[str]:
        return await self._unmount(lambda: self._bindings_with(scope, targets, is_own), scope.namespace, targets)

    async def unmount_from(self, binding: Binding, targets: Sequence[str]) -> None:
        """Unmounts from one MountBinding, and not from a later one of its name."""
        metadata = binding.object["metadata"]

        async def read() -> list[Binding]:
            o = await self.api.get(BINDINGS, metadata["namespace"], binding.name)
            return [Binding(o)] if o["metadata"]["uid"] == metadata["uid"] else []

        await self._unmount(read, metadata["namespace"], targets)

    async def _unmount(
        self, read: Callable[[], Awaitable[list[Binding]]], namespace: str, targets: Sequence[str]
    ) -> list[str]:
        found: dict[str, set[str]] = {}  # by MountBinding; after a lost response, it may no longer list them
        statuses: dict[str, Json] = {}  # of the awaited workspaces, by target
        while True:
            with self._races.suppressed():
                affected = []
                for binding in await read():
                    if binding.home and HOME_TARGET in targets and HOME_TARGET not in self._awaited:
                        remedy = "Call suspend(), and then create_sandbox() with keep_home=False."
                        raise invalid_argument("targets", "it keeps the sandbox's $HOME", HOME_TARGET, remedy)
                    present = found.setdefault(binding.name, set())
                    present |= binding.targets() & set(targets)
                    if not present:
                        continue
                    being_saved = {w["target"]: w["name"] for w in binding.workspace_statuses if w["target"] in targets}
                    for target, name in (being_saved | binding.workspaces(targets)).items():
                        self._awaited[target] = name
                        statuses[target] = binding.workspace_status(target, name)
                    kept = {"mounts": [entry for target, entry in binding.entries.items() if target not in targets]}
                    affected.append(Binding(await self.api.update(BINDINGS, binding.object, {}, kept)))
                break
        unconfirmed = set(self._awaited)
        for binding in affected:
            with unless_not_found():  # it is deleted with its Pod or its claim
                await self.until_unmounted(binding, targets)
                unconfirmed -= found[binding.name] - binding.mounts.keys()  # $HOME returns in place of a mount
        for target in unconfirmed:
            await self.workspaces.until_released(self._awaited[target], namespace, statuses[target])
        for name in self._awaited.values():
            await self.workspaces.warn_of_loss(name, namespace)
        return [target for target in targets if any(target in present for present in found.values())]

    async def _bindings_with(self, scope: Scope, targets: Sequence[str], is_own: UserFilter) -> list[Binding]:
        """Returns the MountBindings that may have the targets, whichever client has written them."""
        bindings = await self._bindings(scope, is_own)
        if set(targets) <= {target for binding in bindings for target in binding.targets()}:
            return bindings
        related = await list_related_bindings(self.api, scope)
        return bindings + [Binding(o) for o in related if is_own(o["spec"], scope.access)]

    async def until_unmounted(self, binding: Binding, targets: Sequence[str]) -> None:
        """Waits until the targets are unmounted and saved, and deletes the MountBinding if nothing else needs it."""

        def remaining(b: Binding) -> list[Json]:
            removed = (target for target in targets if target not in b.entries)
            statuses = [b.status(target) for target in removed if target in b.statuses or not b.is_current]
            statuses = [s for s in statuses if s["target"] not in b.mounts or s["state"] == "Pending"]
            return sorted(statuses, key=lambda status: status["reason"] != "Held")

        def is_over(b: Binding) -> bool:
            rest = remaining(b)
            return not rest or rest[0]["reason"] == "Held"

        if binding.phase == "Asleep":  # it has no Pod, and no controller watches it
            return
        binding = await self.watch(binding, is_over)
        if rest := remaining(binding):
            reason, message, target = _details(rest[0])
            if reason == "Held":
                raise mount_error(reason, message, target)
            if target in self._awaited and (failure := binding.failing_saves):
                raise timeout_error(
                    failure["reason"], f"the final save at {target} is not stored: {failure['message']}"
                )
            raise timeout_error(reason, message, target)
        while not (binding.targets() or binding.commits() or binding.is_sandbox):
            if await self.api.delete(BINDINGS, binding.object, same="resourceVersion"):
                return
            binding = Binding(await self.api.get(BINDINGS, binding.object["metadata"]["namespace"], binding.name))

    async def status(self, of: Destination, user: str | None) -> Status:
        scope = await self._scope(of, user, "of")
        is_own = is_same_author if user is None else is_same_user
        mounts = []
        for o in await list_bindings(self.api, scope) + await list_related_bindings(self.api, scope):
            if is_own(o["spec"], scope.access) and not is_of_other_service(o["spec"], self.policy):
                binding = Binding(o)
                for s in map(binding.status, binding.targets()):
                    mounts.append(MountStatus(s["target"], s["state"], s["reason"], plain_text(s.get("message", ""))))
        pod, problem = await find_problem(self.api, scope.destination)
        return Status(pod, str(problem) if problem else None, tuple(sorted(mounts, key=lambda mount: mount.target)))

    async def copies(self, of: Destination, user: str | None) -> list[Copy]:
        return await self._copies(await self._scope(of, user, "of"))

    async def _copies(self, scope: Scope) -> list[Copy]:
        copies = {
            status["copyID"]: Copy(status["copyID"], target, True, _bytes(status), None)
            for binding in await self._settled_bindings(scope)
            for target, status in binding.statuses.items()
            if "copyID" in status and not binding.workspaces([target])
        }
        copies |= {copy.id: copy for copy in await unmounted_copies(self.api, scope)}
        return sorted(copies.values(), key=lambda copy: (copy.target, copy.id))

    async def discard(self, of: Destination, which: Sequence[Copy | str], user: str | None) -> list[Copy]:
        check_types("copies", which, (Copy, str), "Pass each as an argument of its own: a target, or one of copies().")
        scope = await self._scope(of, user, "of")
        await self._refuse_workspaces(scope, [target for target in which if isinstance(target, str)], "copies")
        ids = {copy.id for copy in which if isinstance(copy, Copy)}
        copies = [copy for copy in await self._copies(scope) if copy.id in ids or copy.target in which]
        if copies:
            await self.unmount_in(scope, [copy.target for copy in copies if copy.mounted])
            await self._discard(scope, [copy.id for copy in copies])
            # A call that follows must not find a discarded copy in a status, and keep its commit.
            gone = {copy.id for copy in copies}
            for binding in await self._bindings(scope):
                with unless_not_found():
                    await self.watch(binding, lambda b: gone.isdisjoint(c["id"] for c in b.unmounted_copies))
        else:
            warn_nothing_deleted(f"the user has no such copy in {scope.destination.name}", "Check copies() and user=.")
        return copies

    async def reset(self, of: Destination, target: str, user: str | None) -> None:
        scope = await self._scope(of, user, "of")
        await self._refuse_workspaces(scope, [target], "target")
        owners = [
            b for b in await self._settled_bindings(scope) if target in b.entries and "copyID" in b.status(target)
        ]
        if not owners:
            raise mount_error("CopyNotFound", "no call for this user has mounted a writable copy there", target)
        old = owners[0].statuses[target]["copyID"]
        await self._discard(scope, [old])
        binding = await self.watch(owners[0], lambda b: b.statuses.get(target, {}).get("copyID") != old)
        await self.until_mounted(binding, {target: owners[0].entries[target]})

    async def _refuse_workspaces(self, scope: Scope, targets: Sequence[str], argument: str) -> None:
        for binding in await self._bindings(scope):
            for target, name in binding.workspaces(targets).items():
                remedy = "To undo changes, call rewind(). To delete it, call unmount() and delete_workspace()."
                raise invalid_argument(argument, f"the workspace {name!r} is mounted there", target, remedy)

    async def _discard(self, scope: Scope, ids: Sequence[str]) -> None:
        """Creates a MountBinding that discards copies, waits until they are gone, and deletes it."""
        name = suffixed_name(scope.owner["name"], secrets.token_hex(8))
        spec = scope.access | {"pods": scope.pods, "discard": list(ids)}
        try:
            with naming_arguments():
                o = await self.api.create(BINDINGS, _metadata(scope, name), spec)
        except ApiError as error:
            if error.reason != "AlreadyExists":  # after a lost response
                raise
            o = await self.api.get(BINDINGS, scope.namespace, name)
        try:
            binding = await self.watch(Binding(o), lambda b: not is_pending(b.condition))
        finally:
            with suppress(ApiError):  # it mounts nothing, and is deleted with its Pod
                await Api(self.api.transport).delete(BINDINGS, o)
        raise_unless_ready(binding.condition)

    async def _scope(self, of: Destination, user: str | None, argument: str) -> Scope:
        return await find_scope(self.api, reference(of, self.namespace, argument), self.policy, user)

    async def _bindings(self, scope: Scope, is_own: UserFilter = is_same_user) -> list[Binding]:
        return [Binding(o) for o in await list_bindings(self.api, scope) if is_own(o["spec"], scope.access)]

    async def _settled_bindings(self, scope: Scope) -> list[Binding]:
        """Waits until the statuses show the mounted copies, which they omit while any mount of the Pod changes."""

        def changing(b: Binding) -> list[Json]:
            reasons = ("InProgress", "WaitingForController", "PodNotReady")
            return [s for s in b.with_state("Pending") if s["reason"] in reasons]

        bindings = [await self.watch(binding, lambda b: not changing(b)) for binding in await self._bindings(scope)]
        for binding in bindings:
            if statuses := changing(binding):
                raise timeout_error(*_details(statuses[0]))
        return bindings

    async def watch(self, binding: B, done: Callable[[B], bool], seconds: float = math.inf) -> B:
        """Returns the first version that `done` accepts, or the last one if the time is up."""

        def observe(o: Json) -> bool:
            version = type(binding)(o)
            if done(version):
                return True
            self._report_progress(version)
            return False

        return type(binding)(await self.api.watch(BINDINGS, binding.object, observe, seconds))

    def follow(self, workspaces: Mapping[str, str]) -> None:
        """Makes `watch` report the progress of these workspaces, by target."""
        self._awaited = dict(workspaces)

    def _report_progress(self, binding: Binding) -> None:
        if not binding.is_current:
            return
        for target, name in self._awaited.items():
            if target in binding.statuses and binding.status(target)["state"] != "Mounted":
                state = binding.failing_saves or binding.status(target)
                self.workspaces.report(name, state, binding.workspace_status(target, name))


def note_failed_unmount(original: BaseException | None, error: NodeMountsError) -> None:
    """Raises the error of leaving a `with` block, unless that would hide the block's own exception."""
    if original is None:
        raise error
    original.add_note(f"The unmount failed too: {error}")


def _is_repeated(mount: Workspace, entry: Json) -> bool:
    """Reports whether an entry comes from an equal call, so that neither Git nor the controller has more to do."""
    planned = mount.to_dict()
    repository = mount.repository()
    if repository and not COMMIT.fullmatch(repository.ref):
        template_of(planned)["revision"] = repository.ref
    return mount.branch is None and intent_of(planned) == intent_of(entry)


def _ref_key(mount: Git) -> str:
    return f"{mount.url} {mount.ref}"


def _details(status: Json) -> tuple[Reason, str, str]:
    return status["reason"], status.get("message", status["state"].lower()), status["target"]


def _metadata(scope: Scope, name: str) -> Json:
    return {"namespace": scope.namespace, "name": name, "ownerReferences": [scope.owner]}


def _bytes(status: Json) -> int:
    return int(parse_quantity(status.get("size", 0)))
