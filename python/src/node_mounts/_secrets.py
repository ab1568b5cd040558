"""Writes the Secrets of a service's users. The service may not read them, so each write replaces the whole object."""

import base64
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from ._api import Api, unless_not_found
from ._errors import ApiError, invalid_argument, warn_nothing_deleted
from ._names import expand_name
from ._types import Json
from ._writes import Races

# The API server's limit on all values of a Secret together.
MAX_BYTES = 1 << 20
# The most that a node mounts.
MAX_KEYS = 256


class Secrets:
    """The part of one call that concerns a user's Secret."""

    def __init__(self, api: Api, policy: str, namespace: str) -> None:
        self._api = api
        self._policy = policy
        self._namespace = namespace

    async def set(self, name: str, data: Mapping[str, str | bytes], user: str, namespace: str | None) -> None:
        name = _object_name(name, user)
        namespace = namespace or self._namespace
        body = self._manifest(name, user) | {"data": _encode(data)}
        races = Races()
        while True:
            with races.suppressed(), _explaining_refusal():
                # The update is first, because a full ResourceQuota denies even the creation of a Secret that exists.
                with unless_not_found():
                    await self._api.request("CoreV1Api", "replace_namespaced_secret", name, namespace, body)
                    return
                await self._api.request("CoreV1Api", "create_namespaced_secret", namespace, body)
                return

    async def delete(self, name: str, user: str, namespace: str | None) -> bool:
        name = _object_name(name, user)
        namespace = namespace or self._namespace
        with unless_not_found(), _explaining_refusal():
            # A deletion names no user, so admission could not tell "ada-ssh" + "-keys" from "ada" + "-ssh-keys".
            body = self._manifest(name, user)
            await self._api.request("CoreV1Api", "replace_namespaced_secret", name, namespace, body, dry_run="All")
            await self._api.request("CoreV1Api", "delete_namespaced_secret", name, namespace)
            return True
        warn_nothing_deleted(f"there is no Secret {namespace}/{name}", "Check the name, user= and namespace=.")
        return False

    def _manifest(self, name: str, user: str) -> Json:
        """The admission policy in the chart's service-secrets.yaml allows exactly this metadata."""
        metadata = {
            "name": name,
            "labels": {"mounts.datalayer.io/mountable": "true"},
            "annotations": {"mounts.datalayer.io/user": user, "mounts.datalayer.io/policy": self._policy},
        }
        return {"apiVersion": "v1", "kind": "Secret", "type": "Opaque", "metadata": metadata}


def _object_name(name: str, user: str) -> str:
    """A name without the variable could be that of another user, who could then store no keys."""
    if not isinstance(name, str) or "$(user)" not in name:
        raise invalid_argument("name", "the name must contain $(user)", remedy='Pass a name such as "$(user)-keys".')
    return expand_name(name, user)


def _encode(data: Mapping[str, str | bytes]) -> Json:
    """The errors name neither values nor invalid keys, which may be values by mistake."""
    remedy = 'Pass a dict of strings or bytes, such as {"API_KEY": key}.'
    if not isinstance(data, Mapping):
        raise invalid_argument("data", f"the data is of the type {type(data).__name__}", remedy=remedy)
    if len(data) > MAX_KEYS:
        message = f"there are {len(data)} keys, and at most {MAX_KEYS} can be mounted"
        raise invalid_argument("data", message, remedy="Split them among several Secrets.")
    values = {}
    for key, value in data.items():
        if not isinstance(key, str) or not re.fullmatch(r"(?!\.$|\.\.)[-._a-zA-Z0-9]{1,253}", key):
            raise invalid_argument("data", "a key is not a name of letters, digits, '-', '_' and '.'", remedy=remedy)
        if not isinstance(value, str | bytes):
            raise invalid_argument("data", f"the value of {key} is of the type {type(value).__name__}", remedy=remedy)
        values[key] = value.encode() if isinstance(value, str) else value
    if sum(map(len, values.values())) > MAX_BYTES:
        raise invalid_argument("data", "the values exceed 1 MiB", remedy="Put large files into a workspace.")
    return {key: base64.b64encode(value).decode() for key, value in values.items()}


@contextmanager
def _explaining_refusal() -> Iterator[None]:
    try:
        yield
    except ApiError as error:
        if error.reason == "Forbidden" and 'resource "secrets" in API group' in error.message:
            error.remedy = "Check the namespace, and use an account that the chart's value services has created."
        raise
