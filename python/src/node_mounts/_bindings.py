"""Decides which MountBinding a call continues, and how. It makes no requests.

One MountBinding is one request: an application that waits for one of its mounts starts only when it has them all. A
call continues the request that has one of its targets, so a repeated or corrected call completes what an earlier one
began, in any process. Any other call is a new request, whose failure delays no other application.
"""

import json
from collections.abc import Collection, Mapping

from ._api import ready_condition
from ._errors import mount_error
from ._types import Json

# What the branches and tags were resolved to: {TARGET: {"URL REF": {"commit": ..., "branch": ...}}}.
COMMITS_ANNOTATION = "mounts.datalayer.io/commits"

# A mount with one of these failures is in place, and may be in use.
FAILED_IN_PLACE = ("MountDead", "NotWritable")

Entries = Mapping[str, Json]  # of spec.mounts, by target


class Binding:
    """One version of a MountBinding."""

    def __init__(self, o: Json) -> None:
        self.object = o
        self.name: str = o["metadata"]["name"]
        self.entries = {entry["target"]: entry for entry in o["spec"].get("mounts", [])}
        self.condition = ready_condition(o)
        self.is_current = self.condition["reason"] != "WaitingForController"  # whether the status is about this spec
        self.statuses = {status["target"]: status for status in o.get("status", {}).get("mounts", [])}
        self.unmounted_copies: list[Json] = o.get("status", {}).get("unmountedCopies", [])

    def status(self, target: str) -> Json:
        """Returns the state of a target under the current spec."""
        pending = {"state": "Pending", "reason": self.condition["reason"], "message": self.condition["message"]}
        return {"target": target} | (self.statuses.get(target, pending) if self.is_current else pending)

    def with_state(self, *states: str) -> list[Json]:
        return [status for target in self.entries if (status := self.status(target))["state"] in states]

    def workspaces(self, targets: Collection[str]) -> dict[str, str]:
        """Returns the names of the workspaces at these targets."""
        return {t: e["workspace"]["name"] for t, e in self.entries.items() if t in targets and "workspace" in e}

    def _is_in_place(self, target: str) -> bool:
        status = self.statuses.get(target, {})  # even of an earlier spec: no call replaces such a mount
        return status.get("state") == "Mounted" or status.get("reason") in FAILED_IN_PLACE

    def _has_failed(self, target: str) -> bool:
        return self.status(target)["state"] == "Failed" and not self._is_in_place(target)

    def _is_moved(self, target: str, call: Entries) -> bool:
        """Reports whether the target was taken, and the call has the same mount at a new one."""
        return self.status(target)["reason"] == "TargetTaken" and any(
            entry | {"target": target} == self.entries[target] for t, entry in call.items() if t not in self.entries
        )

    def is_continued_by(self, call: Entries) -> bool:
        return any(target in call or self._is_moved(target, call) for target in self.entries)

    def revise(self, call: Entries, policy: str) -> dict[str, Json]:
        """Returns the entries after a call that continues this request, except for those at new targets.

        A mount that is known to be in place is never changed, because its replacement could fail. A failed one is
        withdrawn if the call moves it, or repeats the rest of the request without it.
        """
        changes_policy = policy != self.object["spec"]["policy"] and not self.with_state("Failed")
        for target, entry in self.entries.items():
            if target in call and self._is_in_place(target) and (call[target] != entry or changes_policy):
                message = "an earlier call has mounted this target with another source, other options or another policy"
                raise mount_error("TargetTaken", message, target)
        rest = {target for target in self.entries if not self._has_failed(target)}
        repeats_rest = bool(rest) and rest <= call.keys()
        return {
            target: call.get(target, entry)
            for target, entry in self.entries.items()
            if target in call or target in rest or not (repeats_rest or self._is_moved(target, call))
        }

    def commits(self) -> Json:
        """Returns the resolved names that must not move: those of mounts in use, and of copies that can return."""
        stored = json.loads(self.object["metadata"].get("annotations", {}).get(COMMITS_ANNOTATION, "{}"))
        used = {target for target in self.entries | self.statuses if not self._has_failed(target)}
        used |= {copy["target"] for copy in self.unmounted_copies}
        return {target: names for target, names in stored.items() if target in used or not self.is_current}
