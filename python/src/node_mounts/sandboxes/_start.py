"""Writes a request into a sandbox's object, and waits for internal/controller/sandboxes."""

import json
import logging
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from k8s_agent_sandbox import exceptions as sdk

from .._api import BINDINGS, unless_not_found
from .._bindings import COMMITS_ANNOTATION, template_of
from .._errors import (
    ApiError,
    HeldError,
    NodeMountsError,
    TargetTakenError,
    WaitTimeoutError,
    api_error,
    invalid_argument,
    mount_error,
    timeout_error,
)
from .._mounts import ROOT_TARGET, with_names
from .._object_names import Names, is_claim_of_workspace
from .._operations import Operations
from .._pods import POLL_INTERVAL, find_problem
from .._retained import until_deleted
from .._scope import find_access
from .._takeover import name_takeover
from .._types import Json
from .._writes import Races, naming_arguments
from ._record import (
    CREATOR_ANNOTATION,
    JOINER_ANNOTATION,
    RENEW_BELOW,
    RENEW_TO,
    STARTER_ANNOTATION,
    Record,
    time_after,
)
from ._request import POD_FIELDS, IfAwake, Request, warn_of_lost_copies

# How long a failed call tries to withdraw its request, in seconds.
WITHDRAW_TIMEOUT = 10

# Returns one of these targets that a process of the sandbox may use, or None.
FindUsed = Callable[[Record, Sequence[str]], Awaitable[str | None]]


class _PoolNotFoundError(ApiError, sdk.SandboxWarmPoolNotFoundError, sdk.SandboxTemplateNotFoundError):
    """Is also an instance of the classes that the SDK raises, which its adapters may catch."""


async def until_started(call: Operations, record: Record) -> Record | None:
    """Returns the running sandbox, or None if another client has stopped it first."""
    logged = None
    with unless_not_found():
        while record.phase == "Starting":
            record = await call.watch(record, lambda r: r.phase != "Starting", 2 * POLL_INTERVAL)
            if record.phase == "Starting":
                logged = await _report_wait(call, record, logged)
        if record.phase == "Running":
            return record
    if record.phase != "Starting" and (failure := record.failure()):
        is_of_pool = failure.reason == "PoolNotFound"
        raise _PoolNotFoundError("PoolNotFound", failure.message, failure.remedy) if is_of_pool else failure
    if time.monotonic() >= call.api.deadline:
        raise timeout_error("InProgress", f"the sandbox {record.name} keeps stopping: check this computer's clock")
    return None


async def _report_wait(call: Operations, record: Record, logged: object) -> object:
    """Raises the problem of a start that lasts or is overdue, and logs any other that is new."""
    is_overdue = time.monotonic() >= call.api.deadline
    pod = problem = None
    with suppress(NodeMountsError):  # it has no claim yet, or the account may not read Pods
        pod, problem = await find_problem(call.api, record.claim) if record.claim.uid else (None, None)
    if problem and (is_overdue or (problem.is_lasting and problem.reason != "NodeNotReady")):  # that Pod is replaced
        raise problem.error(pod or record.name)
    if is_overdue:
        status = next(iter(record.with_state("Pending")), record.condition)
        raise record.failure() or timeout_error(status["reason"], status["message"], status.get("target"))
    if problem and problem != logged:
        level = logging.INFO if problem.is_usual else logging.WARNING
        logging.getLogger("node_mounts").log(level, "The sandbox %s waits: %s", record.name, problem)
    return problem


class Start:
    """One request for a sandbox with mounts. `client_id` marks the sandboxes and the Pods that it has asked for."""

    def __init__(self, call: Operations, request: Request, client_id: str, find_used: FindUsed | None = None) -> None:
        self._call = call
        self._request = request
        self._find_used = find_used
        self._id = f"{client_id}-{secrets.token_hex(4)}"
        self._must_replace = False
        self._before: Record | None = None  # the version that this call has changed last
        self._written: Record | None = None
        self.access: Json = {}
        self.entries: dict[str, Json] = {}  # of the call's own mounts

    async def run(self) -> Record:
        """Returns the running sandbox. After an exception, call `withdraw`."""
        while True:
            record = self._written or await self.write()
            try:
                if running := await self._until_mounted(record):
                    return running
            except HeldError as error:  # by a process that has just started, or by gVisor's cache
                self._replace(record, "the call omits this mount, which a process may use", error.target)
            self._written = None

    async def _until_mounted(self, written: Record) -> Record | None:
        before = [self._before] if self._before and not self._has_started(written) else []
        if running := await until_started(self._call, written):
            with unless_not_found():
                if before and (omitted := before[0].entries.keys() - written.entries.keys()):
                    await self._call.until_unmounted(running, sorted(omitted))
                mounted = await self._call.until_complete(running, self.entries, before)
                return mounted if mounted.is_awake else None
        return None

    def _has_started(self, record: Record) -> bool:
        return record.annotations.get(STARTER_ANNOTATION) == self._id

    async def write(self) -> Record:
        """Creates or changes the object, and does not wait."""
        request, api = self._request, self._call.api
        self.access = self.access or await find_access(api, self._call.policy, request.user)
        races = Races()
        while True:
            record = await Record.find(api, request.namespace, request.name)
            if record and record.phase == "Ending":
                if last := await until_deleted(api, BINDINGS, record.object):
                    ending = Record(last).failing_saves or Record(last).condition
                    raise timeout_error(ending["reason"], f"an earlier sandbox is still ending: {ending['message']}")
                continue
            with races.suppressed():
                self._written = await (self._update(record) if record else self._create())
                self._must_replace = False
                return self._written

    async def _prepare(self, seed: str, kept: Record | None) -> Json:
        """Sets `entries`, and returns the annotations. `kept` is the sandbox, if its mounts stay in place."""
        request = self._request
        # Nameless workspaces are named after the sandbox, so they survive its sleep.
        seed = request.name if is_claim_of_workspace(request.name) else seed
        mounts = with_names(request.mounts, seed, request.user, Names(self._call.policy, request.user))
        self.entries, commits = await self._call.prepare(request.namespace, mounts, [kept] if kept else [])
        return {COMMITS_ANNOTATION: json.dumps((kept.commits() if kept else {}) | commits)}

    def _seconds(self, idle_timeout: int | None) -> float:
        return idle_timeout * RENEW_TO if idle_timeout else self._request.lifetime

    async def _create(self) -> Record:
        request = self._request
        annotations = request.annotations | await self._prepare(self._id, None)
        annotations |= {CREATOR_ANNOTATION: self._id, STARTER_ANNOTATION: self._id}
        metadata = {"namespace": request.namespace, "name": request.name, "labels": request.labels}
        sandbox = {"workdir": request.workdir, "idleTimeoutSeconds": request.idle_timeout, **request.pod}
        sandbox |= {"wakeRequest": 1, "awakeUntil": time_after(self._seconds(request.idle_timeout))}
        if (start := request.home_start) and start.number:
            name = Names(self._call.policy, request.user).to_object(start.workspace)
            fork = {"workspace": name, "checkpoint": start.number, "digest": start.digest}
            sandbox["home"] = request.pod.get("home", {}) | {"fork": fork}
        spec = {"pods": {"sandboxClaim": request.name}, "mounts": list(self.entries.values()), "sandbox": sandbox}
        with naming_arguments(request.mounts, list(self.entries)):
            o = await self._call.api.create(BINDINGS, metadata | {"annotations": annotations}, self.access | spec)
        return Record(o)

    async def _update(self, record: Record) -> Record:
        request = self._request
        record.check_owner(self.access)
        is_adding = request.if_awake is IfAwake.ADD
        if record.is_awake and request.if_awake is IfAwake.FAIL and not self._has_started(record):  # or else its own
            remedy = "Pass another claim_name, or adopt_existing=True."
            raise api_error("AlreadyExists", f"the sandbox {record.name} exists", remedy)
        if is_adding and request.pod.get("pool") not in (None, record.spec["pool"]):
            raise invalid_argument("warmpool", f"the sandbox {record.name} is from the pool {record.spec['pool']}")
        seed = record.annotations.get(CREATOR_ANNOTATION, record.uid)
        keeps_pod = record.is_awake and not self._must_replace
        annotations = await self._prepare(seed, record if keeps_pod or is_adding else None)
        entries = record.revise(self.entries, self._call.policy) | self.entries if is_adding else self.entries
        if keeps_pod and not is_adding and await self._needs_other_pod(record):
            return await self._update(record)

        idle_timeout = request.idle_timeout or record.spec.get("idleTimeoutSeconds")
        seconds = self._seconds(idle_timeout)
        sandbox = {"workdir": record.spec.get("workdir", request.workdir)}
        if not is_adding:
            sandbox = {"workdir": request.workdir} | {key: request.pod.get(key) for key in POD_FIELDS}
            sandbox["home"] = sandbox["home"] or record.spec.get("home")
        if keeps_pod:
            sandbox["idleTimeoutSeconds"] = record.spec.get("idleTimeoutSeconds", idle_timeout)
            if idle_timeout or not is_adding:
                sandbox |= record.renewal(seconds, seconds * RENEW_BELOW / RENEW_TO if idle_timeout else seconds)
        else:
            sandbox |= record.wake(seconds) | {"idleTimeoutSeconds": idle_timeout}
            annotations |= request.annotations | {STARTER_ANNOTATION: self._id}
            for target in self.entries.keys() & record.entries.keys():
                if template := template_of(entries[target]):  # so that it creates a workspace that has been deleted
                    template["attempt"] = record.next_attempt(target) + 1
        self._before = record
        sandbox = {key: value for key, value in sandbox.items() if value != record.spec.get(key)}
        if keeps_pod and not (idle_timeout or is_adding):
            annotations[JOINER_ANNOTATION] = self._id
        elif not sandbox and entries == record.entries and request.labels.items() <= record.labels.items():
            return record
        metadata = {"labels": request.labels, "annotations": annotations}
        with naming_arguments(request.mounts, list(entries)):
            return await record.write(self._call.api, self.access, sandbox, metadata, mounts=list(entries.values()))

    async def _needs_other_pod(self, record: Record) -> bool:
        """Raises ReplacementRequired unless the call may end a Pod that cannot get its mounts."""
        omitted = record.entries.keys() - self.entries.keys()
        # After an unmount, the keys would stay in the environment of processes, and in gVisor's cache. So would those
        # of a mount that has failed since.
        for target, entry in record.entries.items():
            if "secret" in entry and entry["secret"] != self.entries.get(target, {}).get("secret"):
                return self._replace(record, "the call omits or changes this Secret", target)
        if ROOT_TARGET in self.entries.keys() ^ record.entries.keys():
            return self._replace(record, "the call adds or omits the root", ROOT_TARGET)
        if self._request.workdir != record.spec.get("workdir"):
            return self._replace(record, "the call moves the workdir", self._request.workdir)
        try:
            record.revise(self.entries, self._call.policy)
        except TargetTakenError as error:
            return self._replace(record, "the call changes this mount's source or options", error.target)
        # An unmount takes effect even while a process uses the mount.
        mounted = sorted(filter(record.is_in_place, omitted))
        if (
            mounted
            and record.phase == "Running"
            and self._find_used
            and (used := await self._find_used(record, mounted))
        ):
            return self._replace(record, "the call omits this mount, which a process may use", used)
        return False

    def _replace(self, record: Record, cause: str, target: str | None) -> bool:
        if "volumeClaimTemplates" in record.spec:
            message = f"these mounts need another Pod, which would delete the volumes of {record.name}"
            remedy = "Pass the mounts that it has, or join it as it is with get_sandbox()."
            raise invalid_argument("mounts", message, remedy=remedy)
        if not self._request.may_replace:
            message = f"{cause}, which needs a new Pod and would end the processes of {record.name}"
            raise mount_error("ReplacementRequired", message, target) from None
        warn_of_lost_copies({target: entry for target, entry in record.entries.items() if record.is_in_place(target)})
        self._must_replace = True
        return True

    async def withdraw(self, error: BaseException, *, is_unusable: bool = False) -> None:
        """Takes a failed request back with one write, and leaves the cleanup to the controller."""
        request, api = self._request, self._call.api
        api.deadline = time.monotonic() + WITHDRAW_TIMEOUT
        workspaces = [entry["workspace"]["name"] for entry in self.entries.values() if "workspace" in entry]
        workspaces += [self._before.home] if self._before and self._before.home else []
        await name_takeover(api, error, request.namespace, workspaces)
        races = Races()
        try:
            while self.access and (record := await Record.find(api, request.namespace, request.name)):
                _correct_remedy(error, record)
                sandbox, spec = self._undo(record, error)
                if record.annotations.get(CREATOR_ANNOTATION) == self._id and request.if_awake is IfAwake.FAIL:
                    sandbox = {"end": "PurgeCreated"}  # no other call knows it
                elif self._has_started(record) and record.is_awake and (is_unusable or not self._may_be_used(record)):
                    sandbox["awakeUntil"] = None  # any other call that waits for it starts it again
                with races.suppressed():
                    if sandbox or spec:
                        await record.write(api, self.access, sandbox, **spec)
                    return
        except NodeMountsError as failure:
            error.add_note(f"The sandbox {request.name} may stay until it expires: {failure}")

    def _may_be_used(self, record: Record) -> bool:
        """Reports whether another call may have got the Pod. With an idle timeout, such a call leaves no trace."""
        known = self._written.annotations if self._written else {}
        is_joined = record.annotations.get(JOINER_ANNOTATION) != known.get(JOINER_ANNOTATION)
        return record.phase != "Starting" and (is_joined or "idleTimeoutSeconds" in record.spec)

    def _undo(self, record: Record, error: BaseException) -> tuple[Json, Json]:
        """Returns the changes that keep a refused request from failing other callers. They bring no Secret back."""
        before, written = self._before, self._written
        is_refusal = isinstance(error, NodeMountsError) and not isinstance(error, WaitTimeoutError)
        if not (is_refusal and before and written) or written is before or record.entries != written.entries:
            return {}, {}
        kept = [e for t, e in before.entries.items() if "secret" not in e or e == record.entries.get(t)]
        sandbox = {key: before.spec.get(key) for key in ("workdir", *POD_FIELDS)}
        return {key: value for key, value in sandbox.items() if value != record.spec.get(key)}, {"mounts": kept}


def _correct_remedy(error: BaseException, record: Record) -> None:
    """Replaces the advice to unmount, which a sandbox refuses for its workdir and its root."""
    if not isinstance(error, NodeMountsError) or error.reason != "NotGrown":
        return
    kept = "It is mounted with its old size, and keeps its changes. Pass that size="
    if "cannotSleep" not in record.state:
        error.remedy = f"{kept}, or remove the cause in the message, call the sandbox's suspend(), and repeat the call."
    elif error.target in (record.spec.get("workdir"), ROOT_TARGET):
        error.remedy = f"{kept}. It can grow only in a new Pod, which would lose this sandbox's copies and volumes."
