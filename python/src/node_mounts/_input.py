"""Cleans arguments as people paste them. In Go, the packages usertext and sizeflag do that."""

import math
import re
import time
from datetime import timedelta
from typing import SupportsFloat

from ._errors import invalid_argument

# A number counts seconds.
Duration = float | timedelta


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


def to_seconds(duration: Duration, argument: str = "timeout") -> float:
    """Returns a duration in seconds. Raises InvalidArgumentError for a value that is none."""
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if isinstance(duration, bool) or not isinstance(duration, SupportsFloat):
        message = f"the {argument} must be a number of seconds or a timedelta, not {type(duration).__name__}"
        raise invalid_argument(argument, message)
    return float(duration)


def whole_seconds(duration: Duration, argument: str) -> int:
    """Rounds a duration up, for a field of the API."""
    seconds = to_seconds(duration, argument)
    if not 0 < seconds < math.inf:
        raise invalid_argument(argument, f"the {argument} must be positive and finite")
    return math.ceil(seconds)


def deadline_after(timeout: Duration) -> float:
    """Returns the value of time.monotonic() at which a call's timeout ends."""
    return time.monotonic() + to_seconds(timeout)


def clean_git_url(url: str) -> str:
    """Removes the account's name that Azure DevOps and Bitbucket put into the URL to copy. It is no credential."""
    return re.sub(r"^https://[^/:@]+@(?=(dev\.azure\.com|[\w-]+\.visualstudio\.com|bitbucket\.org)/)", "https://", url)


def split_bucket(name: str, prefix: str | None) -> tuple[str, str | None]:
    """Moves the path of a name such as s3://BUCKET/PATH to the prefix. A slash in a variable ends no name."""
    parts = re.fullmatch(r"(?:s3://)?((?:\$\([^)]*\)|[^/:])+)/*(.*?)/*", clean_text(name))
    if parts is None or parts[2].startswith(":"):  # the API server refuses another scheme or an ARN
        return name, prefix
    return parts[1], "/".join(filter(None, [parts[2], prefix and prefix.strip("/")])) if parts[2] else prefix
