"""Derives the names of the workspaces and snapshots of a service's users, as docs/reference/workspaces.md defines."""

import hashlib
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from ._errors import invalid_argument
from ._name_escapes import escape, unescape

_PREFIX = "u--"


class ObjectName(str):
    """Marks a string as the Kubernetes name of a workspace or a snapshot, as kubectl shows it.

    In a call with `user`, a plain string names one of that user's own workspaces or snapshots. Use `ObjectName` to
    refer to any other object, such as a snapshot that the MountPolicy shares. Never wrap a name that a user chose,
    because the user could then name another user's object.
    """

    __slots__ = ()


def object_name(policy: str, user: str | None, name: str) -> ObjectName:
    """Returns the Kubernetes name of the workspace or snapshot that a service's user calls `name`.

    Raises `InvalidArgumentError` if `user` is empty and `name` is a plain string with the reserved prefix "u--".
    """
    if isinstance(name, ObjectName):
        return name
    if not user:
        if str(name).startswith(_PREFIX):  # a user may have chosen the name of another's object as a plain name
            remedy = "Pass the plain name with user=, or ObjectName(...) if no user has chosen this string."
            raise invalid_argument("user", f"`{name}` belongs to a user, but the call names none", remedy=remedy)
        return ObjectName(escape(str(name)))
    digest = hashlib.sha256(str(user).encode()).hexdigest()[:24]
    return ObjectName(f"{_PREFIX}{policy}.{digest}.{escape(str(name))}")


@dataclass(frozen=True)
class Names:
    """Translates between the names in one user's calls and those of the objects. `user` is None for an author."""

    policy: str
    user: str | None

    @classmethod
    def of(cls, owner: Mapping[str, Any]) -> Self:
        """`owner` is a spec, or the owner of retained data."""
        return cls(owner["policy"], None if owner.get("author") else owner.get("user"))

    def to_object(self, name: str) -> ObjectName:
        return object_name(self.policy, self.user, name)

    def to_plain(self, name: str) -> str:
        """Removes this user's prefix from an object's name. Any other object's name is returned as an ObjectName."""
        prefix = self.to_object("")
        is_own = name.startswith(prefix) if self.user else not name.startswith(_PREFIX)
        return unescape(str(name.removeprefix(prefix))) if is_own else ObjectName(name)

    def to_claim(self, workspace: str) -> str:
        """Returns the name of this user's sandbox whose workdir is the workspace."""
        identity = f"{self.policy}/{self.to_object(workspace)}/{self.user or ''}"  # as in api/v1alpha1/sandbox.go
        return "workspace-" + hashlib.sha256(identity.encode()).hexdigest()[:32]


def digest(value: object) -> str:
    """Returns a short stand-in for a JSON value, which fits into a label."""
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:32]


def is_claim_of_workspace(name: str) -> bool:
    """Reports whether a name is a result of `Names.to_claim`."""
    return bool(re.fullmatch("workspace-[0-9a-f]{32}", name))


def qualified(namespace: str, name: str) -> str:
    """Returns "NAMESPACE/NAME", which is an ObjectName if `name` is one."""
    text = f"{namespace}/{name}"
    return ObjectName(text) if isinstance(name, ObjectName) else text
