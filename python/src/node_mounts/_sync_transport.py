"""What the blocking classes use in place of an event loop. _async_transport has the same names."""

import json
import threading
import time
import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

import urllib3
from kubernetes import client, config

from ._api import REQUEST_TIMEOUT, STREAM_TIMEOUT, Repeated, T, response_error, with_headers
from ._errors import api_error
from ._types import Json


def run_blocking(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that never suspends. Unlike asyncio.run, this also works in a notebook's event loop."""
    try:
        work.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("an operation awaited something other than its transport")


def close_when_dropped(owner: object, close: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Runs `close` once `owner` is freed."""
    weakref.finalize(owner, lambda: run_blocking(close()))


def as_context_manager(method: T) -> T:
    """The result of a blocking call is a context manager already."""
    return method


class SyncTransport:
    def __init__(self, api_client: client.ApiClient | None) -> None:
        self._owns_api_client = api_client is None
        self._api_client = api_client or client.ApiClient(_load_configuration())

    async def close(self) -> None:
        if self._owns_api_client:
            self._api_client.close()

    @contextmanager
    def _open(
        self, api: str, method: str, seconds: Any, *args: Any, headers: dict[str, str] | None = None, **options: Any
    ) -> Iterator[Any]:
        call = getattr(getattr(client, api)(with_headers(self._api_client, headers)), method)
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

    async def proxy(self, headers: dict[str, str], *args: Any, **options: Any) -> AsyncGenerator[bytes, None]:
        method, timeout = "connect_get_namespaced_service_proxy_with_path", (REQUEST_TIMEOUT, STREAM_TIMEOUT)
        with self._open("CoreV1Api", method, timeout, *args, headers=headers, **options) as response:
            for chunk in response.stream():
                yield chunk

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 (there is no event loop)

    async def blocking(self, function: Callable[[], T]) -> T:
        return function()

    def repeat(self, seconds: float, work: Repeated) -> Callable[[], object]:
        stopped = threading.Event()

        def run() -> None:
            while not stopped.wait(seconds):
                if not run_blocking(work()):
                    return

        threading.Thread(target=run, name="node-mounts", daemon=True).start()
        return stopped.set


def _load_configuration() -> client.Configuration:
    configuration = client.Configuration()
    try:
        config.load_incluster_config(client_configuration=configuration)
    except config.ConfigException:
        try:
            config.load_kube_config(client_configuration=configuration)
        except config.ConfigException as error:
            raise api_error("NoConfiguration", f"there is no service account and no kubeconfig: {error}") from None
    return configuration
