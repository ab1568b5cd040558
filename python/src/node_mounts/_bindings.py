"""Decides which MountBinding a call continues, and how. It makes no requests.

One MountBinding is one request: an application that waits for one of its mounts starts only when it has them all. A
call continues the request that has one of its targets, so a repeated or corrected call completes what an earlier one
began, in any process. Any other call is a new request, whose failure delays no other application. A sandbox is
one request for all calls, so that it keeps their mounts through its sleep.
"""

import copy
import json
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime

from ._api import find_condition, ready_condition
from ._errors import mount_error
from ._types import Claim, Json, Loss

# What the branches and tags were resolved to: {TARGET: {"URL REF": {"commit": ..., "branch": ...}}}.
COMMITS_ANNOTATION = "mounts.datalayer.io/commits"

# A mount with one of these failures is in place, and may be in use.
FAILED_IN_PLACE = ("MountDead", "NotWritable")

# Where the controller mounts the workspace that keeps a sandbox's $HOME.
HOME_TARGET = "agent"

Entries = Mapping[str, Json]  # of spec.mounts, by target


def template_of(entry: Json) -> Json:
    """Returns the template of an entry's workspace, or an empty object."""
    template: Json = entry.get("workspace", {}).get("template", {})
    return template


def needs_existing_workspace(entry: Json) -> bool:
    """Reports whether an entry names a workspace that its template cannot create."""
    creating_fields = ("git", "image", "snapshot", "fork", "empty", "size", "temporary")
    return "workspace" in entry and template_of(entry).keys().isdisjoint(creating_fields)


def intent_of(entry: Json) -> Json:
    """Returns an entry without the fields of its template in which equal calls can differ."""
    entry = copy.deepcopy(entry)
    template = template_of(entry)
    template.pop("attempt", None)
    if "revision" in template:
        template["git"].pop("commit")
        template["git"].pop("branch", None)
    return entry


def without_template(entry: Json) -> Json:
    """Returns the part of an entry whose change causes a remount."""
    if "workspace" not in entry:
        return entry
    return entry | {"workspace": {"name": entry["workspace"]["name"]}}


class Binding:
    """One version of a MountBinding."""

    def __init__(self, o: Json) -> None:
        self.object = o
        self.name: str = o["metadata"]["name"]
        self.entries: dict[str, Json] = {entry["target"]: entry for entry in o["spec"].get("mounts", [])}
        self.condition = ready_condition(o)
        self.is_current = self.condition["reason"] != "WaitingForController"  # whether the status is about this spec
        self.statuses = {status["target"]: status for status in o.get("status", {}).get("mounts", [])}
        self.unmounted_copies: list[Json] = o.get("status", {}).get("unmountedCopies", [])
        self.workspace_statuses: list[Json] = o.get("status", {}).get("workspaces", [])
        self.failing_saves = find_condition(o, "Saved", "False")
        sandbox, state = o["spec"].get("sandbox", {}), o.get("status", {}).get("sandbox", {})
        self.is_sandbox = bool(sandbox)
        self.home: str | None = None if HOME_TARGET in self.entries else state.get("home")  # the workspace's name
        home = {HOME_TARGET: {"target": HOME_TARGET, "workspace": {"name": self.home}}} if self.home else {}
        self.mounts: dict[str, Json] = self.entries | home  # with the one that the controller adds
        self.phase: str = state.get("phase", "")  # of a sandbox, once the controller has acted on its spec
        if "end" in sandbox or self.phase == "Ending" or (sandbox and "deletionTimestamp" in o["metadata"]):
            self.phase = "Ending"
        elif sandbox.get("wakeRequest", 0) > state.get("wakeRequest", 0) or self.phase == "Replacing":
            self.phase = "Starting"
        self.is_awake = not sandbox or (self.phase in ("Starting", "Running") and "awakeUntil" in sandbox)

    def status(self, target: str) -> Json:
        """Returns the state of a target under the current spec."""
        pending = {"state": "Pending", "reason": self.condition["reason"], "message": self.condition["message"]}
        reported = self.statuses.get(target) if self.is_current else None
        return {"target": target} | (reported or pending)

    def targets(self) -> set[str]:
        """Returns the targets in the spec, and those that are still being unmounted."""
        return self.entries.keys() | self.statuses.keys()

    def with_state(self, *states: str) -> list[Json]:
        return [status for target in self.mounts if (status := self.status(target))["state"] in states]

    def claim_without_running_pod(self) -> Claim | None:
        """Returns the claim for whose Pod this waits. A plain Pod may be failing only for lack of these mounts."""
        name = self.object["spec"]["pods"].get("sandboxClaim")
        waits_for_pod = self.condition["reason"] in ("PodNotReady", "NoPods")
        return Claim(name, self.object["metadata"]["namespace"]) if name and waits_for_pod else None

    def workspaces(self, targets: Collection[str]) -> dict[str, str]:
        """Returns the names of the workspaces at these targets."""
        return {t: e["workspace"]["name"] for t, e in self.mounts.items() if t in targets and "workspace" in e}

    def same_workspaces(self, call: Entries) -> dict[str, Json]:
        """Returns the workspaces of a call that this request has too, apart from their templates."""
        shared = self.workspaces(call)
        return {t: call[t] for t in shared if without_template(call[t]) == without_template(self.mounts[t])}

    def losses(self, targets: Collection[str]) -> dict[str, Loss]:
        """Returns what the workspaces at these targets have lost in their resume."""
        losses = {}
        for target in targets:
            if lost := self.status(target).get("changesLost"):
                saved_at = datetime.fromisoformat(lost["savedAt"]) if "savedAt" in lost else None
                losses[target] = Loss(lost["cause"], saved_at)
        return losses

    def workspace_status(self, target: str, name: str) -> Json:
        """Returns the entry of status.workspaces, or an empty object."""
        return next((w for w in self.workspace_statuses if (w["target"], w["name"]) == (target, name)), {})

    def next_attempt(self, target: str) -> int:
        """Returns the attempt for the target's template. The controller applies a failed one again only if it rises."""
        attempt: int = template_of(self.entries[target]).get("attempt", 0)
        return attempt + 1 if self.status(target)["state"] == "Failed" else attempt

    def is_in_place(self, target: str) -> bool:
        status = self.statuses.get(target, {})  # even of an earlier spec: no call replaces such a mount
        is_mounted = status.get("state") == "Mounted" or "copyID" in status  # a copy that may not change has failed
        return is_mounted or status.get("reason") in FAILED_IN_PLACE

    def mounts_workspace(self, name: str) -> bool:
        """Reports whether a Pod has the workspace, and is to keep it. client/deletion.go must agree."""
        for target, requested in self.workspaces(self.mounts).items():
            state = self.statuses.get(target, {}).get("state")
            # During a rewind, or after a failed change, only the writer shows the mount.
            is_open = state in ("Pending", "Failed") and "writer" in self.workspace_status(target, name)
            if requested == name and (state == "Mounted" or is_open):
                return True
        return False

    def has_failed(self, target: str) -> bool:
        return self.status(target)["state"] == "Failed" and not self.is_in_place(target)

    def _is_moved(self, target: str, call: Entries) -> bool:
        """Reports whether the target was taken, and the call has the same mount at a new one."""
        if self.status(target)["reason"] != "TargetTaken":
            return False
        new_entries = (entry for new_target, entry in call.items() if new_target not in self.entries)
        return any(intent_of(entry | {"target": target}) == intent_of(self.entries[target]) for entry in new_entries)

    def is_continued_by(self, call: Entries) -> bool:
        return any(target in call or self._is_moved(target, call) for target in self.entries)

    def revise(self, call: Entries, policy: str) -> dict[str, Json]:
        """Returns the entries after a call that continues this request, except for those at new targets.

        A mount that is known to be in place is never changed, because its replacement could fail. A failed one is
        withdrawn if the call moves it, or repeats the rest of the request without it.
        """
        changes_policy = policy != self.object["spec"]["policy"] and not self.with_state("Failed")
        for target, entry in self.entries.items():
            if target not in call or not self.is_in_place(target):
                continue
            if changes_policy or without_template(call[target]) != without_template(entry):
                message = "an earlier call has mounted this target with another source, other options or another policy"
                raise mount_error("TargetTaken", message, target)
        rest = {target for target in self.entries if not self.has_failed(target)}
        repeats_rest = bool(rest) and rest <= call.keys()

        def is_withdrawn(target: str) -> bool:
            if target in call or target in rest:
                return False
            return repeats_rest or self._is_moved(target, call)

        return {target: call.get(target, entry) for target, entry in self.entries.items() if not is_withdrawn(target)}

    def commits(self) -> Json:
        """Returns the resolved names that must not move: those of mounts in use, and of copies that can return."""
        stored = json.loads(self.object["metadata"].get("annotations", {}).get(COMMITS_ANNOTATION, "{}"))
        used = {target for target in self.targets() if not self.has_failed(target)}
        used |= {unmounted["target"] for unmounted in self.unmounted_copies}
        return {target: names for target, names in stored.items() if target in used or not self.is_current}


def plan_writes(
    bindings: Sequence[Binding], call: Entries, policy: str
) -> list[tuple[Binding | None, dict[str, Json]]]:
    """Returns the MountBindings that a call writes, each with its new entries. None stands for a new one."""
    continued = [binding for binding in bindings if binding.is_continued_by(call)]
    continued = continued or [b for b in bindings if b.is_sandbox and b.object["spec"]["policy"] == policy]
    if not continued:
        return [(_find_idle(bindings, call), dict(call))]
    continued.sort(key=lambda binding: not binding.with_state("Failed"))
    writes: list[tuple[Binding | None, dict[str, Json]]] = [(b, b.revise(call, policy)) for b in continued]
    # New targets join the first request, which is one with a failure if there is any: they may be its correction.
    known = {target for binding in continued for target in binding.entries}
    _, first_entries = writes[0]
    first_entries.update({target: entry for target, entry in call.items() if target not in known})
    return writes


def _find_idle(bindings: Sequence[Binding], call: Entries) -> Binding | None:
    """Returns a MountBinding without mounts that the call can use, unless it keeps the commits of other targets."""
    for binding in bindings:
        pinned = binding.commits().keys()
        is_for_others = bool(pinned) and pinned.isdisjoint(call)
        if not (binding.entries or is_for_others or binding.is_sandbox):
            return binding
    return None
