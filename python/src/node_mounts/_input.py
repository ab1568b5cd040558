"""Cleans arguments as people paste them. In Go, the packages usertext and sizeflag do that."""

import re
import time
from typing import SupportsFloat

from ._errors import invalid_argument


def clean_text(text: str) -> str:
    """Removes the byte order mark and the white space that a value from a file or the clipboard may have."""
    return text.removeprefix("\ufeff").strip()


def clean_size(argument: str, size: str, target: str) -> str:
    """Returns a Kubernetes quantity, also for 1GB and 1 GiB, but takes no exponent. The API server checks the range."""
    parts = re.fullmatch("([0-9.]+) *([A-Za-z]*)", clean_text(size))
    if parts is None:
        raise invalid_argument(argument, f"{size!r} is not a size", target)
    # Lower case is ambiguous: Docker reads 1g as 1Gi, and Kubernetes reads 500m as half a byte.
    if not re.fullmatch("([kMGTP]|[KMGTP]i)?B?", parts[2]):
        remedy = "Use Mi, Gi or Ti for powers of 1024, or M, G or T for powers of 1000."
        raise invalid_argument(argument, f'"{parts[2]}" is not a unit of size', target, remedy)
    return parts[1] + parts[2].removesuffix("B")


def deadline_after(timeout: float) -> float:
    """Returns the value of time.monotonic() at which a call's timeout ends."""
    if not isinstance(timeout, SupportsFloat):
        raise invalid_argument("timeout", f"the timeout must be a number of seconds, not {type(timeout).__name__}")
    return time.monotonic() + float(timeout)


def split_bucket(name: str, prefix: str | None) -> tuple[str, str | None]:
    """Moves the path of a name such as s3://BUCKET/PATH to the prefix. A slash in a variable ends no name."""
    parts = re.fullmatch(r"(?:s3://)?((?:\$\([^)]*\)|[^/:])+)/*(.*?)/*", clean_text(name))
    if parts is None or parts[2].startswith(":"):  # the API server refuses another scheme or an ARN
        return name, prefix
    return parts[1], "/".join(filter(None, [parts[2], prefix and prefix.strip("/")])) if parts[2] else prefix
