import json
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Self

import urllib3
from kubernetes import client, config

from ._api import REQUEST_TIMEOUT, T, response_error
from ._errors import NodeMountsError, api_error
from ._operations import Operations, note_failed_unmount
from ._types import Destination, Json, Mount, Snapshot


class Client:
    """Mounts under one MountPolicy. Threads may share it.

    Without `api_client`, it uses the Pod's service account, or else the kubeconfig. Timeouts are in seconds. `user` is
    the user that a service with the verb `delegate` acts for; ordinary users omit it.
    """

    def __init__(self, *, policy: str = "default", api_client: client.ApiClient | None = None) -> None:
        self._owns_api_client = api_client is None
        self._api_client = api_client or _default_api_client()
        self._operations = Operations(_Transport(self._api_client), policy)

    def mount(self, into: Destination, *mounts: Mount, user: str | None = None, timeout: float = 120) -> "Mounted":
        """Mounts all of `mounts` and waits for them, or raises and keeps none. Existing mounts are never changed."""
        return Mounted(_run(self._operations.mount(into, mounts, user, timeout)), into.namespace, self)

    def unmount(self, name: str, namespace: str, *, timeout: float = 120) -> None:
        """Removes the mounts of a PodMounts, if it exists, and waits. This discards the changes in its cow mounts."""
        _run(self._operations.unmount(name, namespace, timeout))

    def snapshot(
        self,
        of: Destination,
        target: str,
        *,
        name: str | None = None,
        ttl: timedelta | None = None,
        user: str | None = None,
        timeout: float = 600,
    ) -> Snapshot:
        """Stores the changes in the cow mount at `target`, and waits. Without `ttl`, they stay until deleted."""
        return _run(self._operations.snapshot(of, target, name, ttl, user, timeout))

    def fork(
        self,
        snapshot: Snapshot | str,
        into: Destination,
        *,
        target: str | None = None,
        size: str | None = None,
        secret: str | None = None,
        user: str | None = None,
        timeout: float = 600,
    ) -> "Mounted":
        """Mounts a writable copy of a snapshot, by default at its original target, and waits."""
        name = _run(self._operations.fork(snapshot, into, target, size, secret, user, timeout))
        return Mounted(name, into.namespace, self)

    def delete_snapshot(self, name: str, namespace: str) -> None:
        """Deletes a snapshot, if it exists. Its forks are not affected."""
        _run(self._operations.delete_snapshot(name, namespace))

    def close(self) -> None:
        """Closes the connections, unless the caller passed `api_client`. Mounts stay."""
        if self._owns_api_client:
            self._api_client.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@dataclass(frozen=True)
class Mounted:
    """A PodMounts whose mounts are in place. As a context manager, it unmounts at the end of the block."""

    name: str
    namespace: str
    _client: Client = field(repr=False, compare=False)

    def unmount(self, *, timeout: float = 120) -> None:
        """See `Client.unmount`."""
        self._client.unmount(self.name, self.namespace, timeout=timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, original: BaseException | None, _traceback: object) -> None:
        try:
            self.unmount()
        except NodeMountsError as error:
            note_failed_unmount(original, error)


def _default_api_client() -> client.ApiClient:
    configuration = client.Configuration()
    try:
        config.load_incluster_config(client_configuration=configuration)
    except config.ConfigException:
        config.load_kube_config(client_configuration=configuration)
    return client.ApiClient(configuration)


def _run(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that never suspends. Unlike asyncio.run, this also works in a notebook's event loop."""
    try:
        work.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("an operation awaited something other than its transport")


class _Transport:
    def __init__(self, api_client: client.ApiClient) -> None:
        self._api_client = api_client

    @contextmanager
    def _open(self, api: str, method: str, seconds: int, *args: Any, **options: Any) -> Iterator[Any]:
        call = getattr(getattr(client, api)(self._api_client), method)
        try:
            response = call(*args, _preload_content=False, _request_timeout=seconds, **options)
            try:
                if response.status >= 300:
                    raise response_error(response.status, response.data)
                yield response
            finally:
                response.close()
                response.release_conn()
        except client.ApiException as error:
            raise response_error(error.status, error.body or error.reason) from error
        except (urllib3.exceptions.HTTPError, OSError) as error:
            raise api_error("Unavailable", str(error)) from error

    async def request(self, api: str, method: str, *args: Any, **options: Any) -> Json:
        with self._open(api, method, REQUEST_TIMEOUT, *args, **options) as response:
            return dict(json.loads(response.data))

    async def watch(self, until: Callable[[Json], bool], seconds: int, *args: Any, **options: Any) -> None:
        options |= {"watch": True, "timeout_seconds": seconds}
        method = "list_namespaced_custom_object"
        with self._open("CustomObjectsApi", method, seconds + REQUEST_TIMEOUT, *args, **options) as response:
            for line in response:
                if until(json.loads(line)):
                    return

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 (there is no event loop)

    async def finish(self, work: Coroutine[Any, Any, T]) -> T:
        return await work
