"""Turns a name such as thread_Abc into one that Kubernetes accepts, and back. In Go, package objectname does that."""

import re

PLAIN_NAME = re.compile(r"[-\w.:@+=]+", re.ASCII)
ESCAPED_NAME = r"e--[-a-z0-9]+"
_LABEL = "[a-z0-9]([-a-z0-9]*[a-z0-9])?"


def escape(name: str) -> str:
    """Leaves a name as it is if Kubernetes accepts it, or if it is no plain name, which the API server then refuses."""
    if re.fullmatch(rf"{_LABEL}(\.{_LABEL})*", name) or not PLAIN_NAME.fullmatch(name):
        return name
    return "e--" + re.sub("[^a-z0-9]", lambda found: f"-{ord(found[0]):02x}", name)


def unescape(name: str) -> str:
    plain = re.sub("-([0-9a-f]{2})", lambda found: chr(int(found[1], 16)), name.removeprefix("e--"))
    return plain if escape(plain) == name else name
