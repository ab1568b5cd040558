"""Derives the names of the workspaces and snapshots of a service's users, as docs/reference/object-names.md defines."""

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

_COMMAND_OR_PREFIX = re.compile(r"(`[^`]*`)|\bu--[-.a-z0-9]+?\.[0-9a-f]{24}\.")


class ObjectName(str):
    """A workspace's or a snapshot's name as kubectl shows it, such as that of one that a MountPolicy shares.

    In a call with `user`, any other string is one of that user's own names. Never wrap a name that a user has chosen.
    """

    __slots__ = ()


def object_name(policy: str, user: str | None, name: str) -> ObjectName:
    """Returns the name of the Workspace or MountSnapshot that a service's user calls `name`."""
    if not user or isinstance(name, ObjectName):
        return ObjectName(name)
    digest = hashlib.sha256(str(user).encode()).hexdigest()[:24]
    return ObjectName(f"u--{policy}.{digest}.{name}")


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
        """Is the inverse of `to_object`, and so returns an ObjectName for a name that is not this user's."""
        prefix = self.to_object("")
        return str(name.removeprefix(prefix)) if name.startswith(prefix) else ObjectName(name)


def qualified(namespace: str, name: str) -> str:
    """Returns "NAMESPACE/NAME", which is an ObjectName if `name` is one."""
    text = f"{namespace}/{name}"
    return ObjectName(text) if isinstance(name, ObjectName) else text


def plain_text(message: str) -> str:
    """Replaces derived names with plain ones, except in commands in backticks: kubectl needs the object's name."""
    return _COMMAND_OR_PREFIX.sub(r"\1", message)
