"""The MountBinding that records a sandbox. api/v1alpha1/sandbox.go describes its fields."""

import math
import time
from datetime import UTC, datetime
from typing import Self

from .._api import ASLEEP_LABEL, BINDINGS, Api, unless_not_found
from .._bindings import HOME_TARGET, Binding
from .._errors import NodeMountsError, mount_error
from .._scope import OWNER_LABEL, is_same_user
from .._types import Claim, Json

# These identify the call that has created a sandbox, and the one that has asked for its present Pod.
CREATOR_ANNOTATION = "mounts.datalayer.io/created-by"
STARTER_ANNOTATION = "mounts.datalayer.io/started-by"
# Identifies the last call that has joined a sandbox without an idle timeout.
JOINER_ANNOTATION = "mounts.datalayer.io/joined-by"

# The next three are multiples of the idle timeout. While a sandbox is in use, its expiry is checked at this interval.
CHECK_INTERVAL = 0.1
# A sandbox with less time left is renewed, so that a whole idle timeout remains at the next check.
RENEW_BELOW = 1 + CHECK_INTERVAL
# A renewal leaves this much time, so that most commands need no write.
RENEW_TO = 1.3


def time_after(seconds: float) -> str:
    return f"{datetime.fromtimestamp(math.ceil(time.time() + seconds), UTC):%Y-%m-%dT%H:%M:%SZ}"


class Record(Binding):
    """One version of a sandbox."""

    def __init__(self, o: Json) -> None:
        super().__init__(o)
        metadata = o["metadata"]
        self.uid: str = metadata["uid"]
        self.spec: Json = o["spec"].get("sandbox", {})
        self.state: Json = o["status"].get("sandbox", {})
        self.annotations: dict[str, str] = metadata.get("annotations", {})
        self.labels = {k: v for k, v in metadata.get("labels", {}).items() if k not in (ASLEEP_LABEL, OWNER_LABEL)}
        # While it has no claim, the UID matches none that another account gives this name.
        self.claim = Claim(self.name, metadata["namespace"], o["status"].get("claim", {}).get("uid", ""))

    @classmethod
    async def find(cls, api: Api, namespace: str, name: str) -> Self | None:
        with unless_not_found():
            return cls(await api.get(BINDINGS, namespace, name))
        return None

    def seconds_left(self) -> float:
        return datetime.fromisoformat(self.spec["awakeUntil"]).timestamp() - time.time() if self.is_awake else 0

    def check_owner(self, access: Json) -> None:
        """The first user's processes may still run in a sandbox, and would get the keys and the files of a second."""
        spec = self.object["spec"]
        if not (self.spec and is_same_user(spec, access) and spec["policy"] == access["policy"]):
            error = mount_error("PolicyDenied", f"the MountBinding {self.name} is not this user's sandbox")
            error.remedy = "Pass the user= and the policy= with which it was created, or have that object deleted."
            raise error

    def failure(self) -> NodeMountsError | None:
        failure = self.state.get("failure")
        if not failure:
            return None
        error = mount_error(failure["reason"], failure.get("message", ""), failure.get("target"))
        if self.home and error.target == HOME_TARGET:
            error.remedy += " To do without $HOME, pass keep_home=False. home_size= sets its size."
        return error

    def renewal(self, seconds: float, below: float) -> Json:
        """Returns the change of spec.sandbox, if any, after which an awake sandbox has `seconds` left."""
        return {"awakeUntil": time_after(seconds)} if max(self.seconds_left(), 0) < below else {}

    def wake(self, seconds: float) -> Json:
        """Returns the change of spec.sandbox that gets a new Pod."""
        return {"wakeRequest": self.spec["wakeRequest"] + 1, "awakeUntil": time_after(seconds)}

    async def write(self, api: Api, access: Json, sandbox: Json, metadata: Json | None = None, **spec: object) -> Self:
        """Applies a JSON merge patch to this version. If the controller must act, it has to see the object again."""
        metadata = metadata or {}
        sandbox = sandbox | {k: dict.fromkeys(self.spec.get(k, ())) | v for k, v in sandbox.items() if type(v) is dict}
        if sandbox.keys() & {"wakeRequest", "end"}:
            metadata = metadata | {"labels": metadata.get("labels", {}) | {ASLEEP_LABEL: None}}
        return type(self)(await api.update(BINDINGS, self.object, metadata, access | {"sandbox": sandbox} | spec))
