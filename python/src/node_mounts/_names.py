"""Expands $(user) in the name of an object, exactly as the controller does."""

import re

from ._errors import invalid_argument

_LABEL = "[a-z0-9]([-a-z0-9]*[a-z0-9])?"
_MAX_NAME = 253
# A byte that is neither a lower-case letter, a digit, nor a '-' or '.' between two of those.
_NEEDS_ESCAPE = re.compile(rb"[^a-z0-9.-]|(?<![a-z0-9])[.-]|[.-](?![a-z0-9])")


def expand_name(name: str, user: str) -> str:
    """Expands `$(user)` in the name of a Kubernetes object, exactly as mounts and MountPolicies do.

    `expand_name("$(user)-git", "ada@example.org")` returns `"ada--40example.org-git"`. Two users never get the same
    name. Raises `InvalidArgumentError` if `user` is empty, or if the result is not a valid object name.
    """
    if not isinstance(user, str) or not user:
        raise invalid_argument("user", "the user must be a string that is not empty")
    expanded = name.replace("$(user)", _NEEDS_ESCAPE.sub(_escape, user.encode()).decode())
    if len(expanded) > _MAX_NAME or not re.fullmatch(rf"{_LABEL}(\.{_LABEL})*", expanded):
        remedy = "Use lower-case letters, digits, '-', '.' and $(user), which must give at most 253 characters."
        raise invalid_argument("name", f"{expanded!r} is not the name of an object", remedy=remedy)
    return expanded


def _escape(match: re.Match[bytes]) -> bytes:
    prefix = b"x---" if match.start() == 0 else b"--"
    return prefix + match[0].hex().encode()
