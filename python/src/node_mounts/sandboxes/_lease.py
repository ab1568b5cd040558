"""The expiry of a SandboxClaim, which use postpones. docs/design/tenancy.md#conversations has the design."""

import logging
import math
import time
from collections.abc import Callable
from datetime import UTC, datetime

from k8s_agent_sandbox.constants import TERMINAL_CLAIM_READY_REASONS

from .._api import CLAIMS, RETRY_TIMEOUT, Api, find_condition, unless_not_found
from .._errors import NodeMountsError
from .._operations import Operations
from .._scope import get_claim
from .._types import Claim, Json
from .._writes import Races

# The next three are multiples of the idle timeout. While a sandbox is in use, its expiry is checked at this interval.
CHECK_INTERVAL = 0.1
# A claim with less time left is renewed, so that a whole idle timeout remains at the next check.
RENEW_BELOW = 1 + CHECK_INTERVAL
# A renewal leaves this much time, so that most commands need no write.
RENEW_TO = 1.3


def shutdown_time(seconds: float) -> str:
    return f"{datetime.fromtimestamp(math.ceil(time.time() + seconds), UTC):%Y-%m-%dT%H:%M:%SZ}"


def _seconds_left(claim: Json) -> float:
    expiry = claim["spec"].get("lifecycle", {}).get("shutdownTime")
    return datetime.fromisoformat(expiry).timestamp() - time.time() if expiry else math.inf


def has_expired(claim: Json) -> bool:
    """Is also true for a claim that is being deleted."""
    is_marked = find_condition(claim, "Ready", "False").get("reason") == "ClaimExpired"
    return is_marked or _seconds_left(claim) <= 0 or "deletionTimestamp" in claim["metadata"]


def has_ended(claim: Json) -> bool:
    """Reports whether a claim has expired, or gets no running Pod by itself, as after an eviction by kubelet."""
    reason = find_condition(claim, "Ready", "False").get("reason")
    has_sandbox = bool(claim.get("status", {}).get("sandbox", {}).get("name"))
    lacks_pool = reason in ("WarmPoolNotFound", "TemplateNotFound") and not has_sandbox
    lacks_pod = reason in TERMINAL_CLAIM_READY_REASONS or reason == "SandboxSuspended"
    owns_volumes = "volumeClaimTemplates" in claim["spec"]  # which its replacement would delete
    return has_expired(claim) or lacks_pool or (lacks_pod and not owns_volumes)


class Lease:
    """One claim, and not a later one of the same name. Without an idle timeout, only `extend` changes its expiry."""

    def __init__(self, call: Callable[[float], Operations], claim: Json, idle_timeout: int | None) -> None:
        metadata = claim["metadata"]
        self._call = call
        self._idle_timeout = idle_timeout
        self.claim = Claim(metadata["name"], metadata["namespace"], metadata["uid"])
        self.object = claim  # as last seen
        self.is_gone = False

    @property
    def seems_over(self) -> bool:
        """Makes no request, so it misses a renewal by another client."""
        return self.is_gone or has_ended(self.object)

    async def read(self, api: Api) -> Json | None:
        with unless_not_found():
            claim = self.object = await get_claim(api, self.claim)
            return claim
        self.is_gone = True
        return None

    async def extend(self, api: Api, seconds: float) -> bool:
        """Makes the claim last for at least so long from now. Returns False if it has ended.

        agent-sandbox marks a claim as expired before it deletes it. That write and this one both require the version
        that was read, so a claim that this has extended is not deleted for its earlier expiry.
        """
        races = Races()
        desired = {"lifecycle": {"shutdownTime": shutdown_time(seconds)}}
        until = time.monotonic() + seconds
        while (claim := await self.read(api)) and not has_ended(claim):
            with races.suppressed():
                if _seconds_left(claim) < until - time.monotonic():
                    self.object = await api.update(CLAIMS, claim, {}, desired)
                return True
        return False

    async def renew(self) -> bool:
        """Restarts the idle timeout. Returns False if the claim is known to have ended."""
        if self.is_gone:
            return False
        if self._idle_timeout is None or _seconds_left(self.object) >= self._idle_timeout * RENEW_BELOW:
            return True
        return await self.extend(self._call(RETRY_TIMEOUT).api, self._idle_timeout * RENEW_TO)

    def hold(self) -> Callable[[], object]:
        """Renews the claim in the background, until the result is called."""
        if self._idle_timeout is None:
            return lambda: None
        return self._call(0).api.transport.repeat(self._idle_timeout * CHECK_INTERVAL, self._try_to_renew)

    async def _try_to_renew(self) -> bool:
        try:
            return await self.renew()
        except NodeMountsError as error:
            logging.getLogger("node_mounts").warning("Failed to keep the sandbox %s awake: %s", self.claim.name, error)
            return True
