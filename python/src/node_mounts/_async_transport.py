"""What the classes for asyncio need of the event loop. _sync_transport has the same names for their blocking twins."""

import asyncio
import json
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import wraps
from typing import Any, Generic, ParamSpec, TypeVar

import aiohttp
from kubernetes_asyncio import client, config

from ._api import REQUEST_TIMEOUT, STREAM_TIMEOUT, Repeated, T, response_error, with_headers
from ._errors import api_error
from ._types import Json

P = ParamSpec("P")
M = TypeVar("M", bound=AbstractAsyncContextManager[Any, None])


def run_async(work: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
    """Marks a coroutine of the shared logic. The generated blocking class passes it to `run_blocking`."""
    return work


def close_when_dropped(owner: object, close: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Runs `close` in the present event loop once `owner` is freed, which can happen in any thread."""
    loop = asyncio.get_running_loop()

    def close_soon() -> None:
        with suppress(RuntimeError):  # the event loop is closed
            loop.call_soon_threadsafe(lambda: loop.create_task(close()))

    weakref.finalize(owner, close_soon)


def as_context_manager(method: Callable[P, Coroutine[Any, Any, M]]) -> "Callable[P, Mounting[M]]":
    """Lets `async with` take a call, without an `await` before it."""

    @wraps(method)
    def call(*args: P.args, **options: P.kwargs) -> Mounting[M]:
        return Mounting(method(*args, **options))

    return call


class Mounting(Coroutine[Any, Any, M], Generic[M]):
    """The coroutine that `AsyncClient.mount` and `AsyncClient.fork` return.

    To keep the mounts, await it or run it as a task. To unmount at the end of a block, use it with `async with`.
    Unmounting does not discard changes.
    """

    def __init__(self, work: Coroutine[Any, Any, M]) -> None:
        self._work = work

    def __await__(self) -> Generator[Any, None, M]:
        return self._work.__await__()

    def send(self, value: Any) -> Any:
        """Resumes the coroutine. The event loop calls this method."""
        return self._work.send(value)

    def throw(self, *args: Any) -> Any:
        """Raises an exception inside the coroutine. The event loop calls this method."""
        return self._work.throw(*args)

    def close(self) -> None:
        """Closes the coroutine. Nothing is unmounted."""
        self._work.close()

    async def __aenter__(self) -> M:
        self._mounted = await self._work
        return self._mounted

    async def __aexit__(self, *exception: Any) -> None:
        await self._mounted.__aexit__(*exception)


class AsyncTransport:
    def __init__(self, api_client: client.ApiClient | None) -> None:
        self._api_client = api_client
        self._owns_api_client = api_client is None
        self._connecting = asyncio.Lock()
        self._repeating: set[asyncio.Task[None]] = set()

    async def _connect(self) -> client.ApiClient:
        async with self._connecting:
            if self._api_client is None:
                self._api_client = client.ApiClient(await _load_configuration())
            return self._api_client

    async def close(self) -> None:
        for task in self._repeating:
            task.cancel()
        if self._owns_api_client and self._api_client is not None:
            api_client, self._api_client = self._api_client, None
            await api_client.close()

    @asynccontextmanager
    async def _open(
        self, api: str, method: str, seconds: Any, *args: Any, headers: dict[str, str] | None = None, **options: Any
    ) -> AsyncIterator[Any]:
        call = getattr(getattr(client, api)(with_headers(await self._connect(), headers)), method)
        try:
            async with await call(*args, _preload_content=False, _request_timeout=seconds, **options) as response:
                if response.status >= 300:
                    raise response_error(response.status, await response.read())
                yield response
        except client.ApiException as error:
            raise response_error(error.status, error.body or error.reason) from error
        except (aiohttp.ClientError, OSError) as error:
            raise api_error("Unavailable", str(error) or "the request timed out") from error

    async def request(self, api: str, method: str, *args: Any, **options: Any) -> Json:
        if method.startswith("patch_"):  # the blocking client's default, and older versions of it have no such option
            options["_content_type"] = "application/merge-patch+json"
        async with self._open(api, method, REQUEST_TIMEOUT, *args, **options) as response:
            return dict(json.loads(await response.read()))

    async def watch(self, until: Callable[[Json], bool], seconds: int, *args: Any, **options: Any) -> None:
        options |= {"watch": True, "timeout_seconds": seconds}
        method = "list_namespaced_custom_object"
        async with self._open("CustomObjectsApi", method, seconds + REQUEST_TIMEOUT, *args, **options) as response:
            async for line in response.content:
                if until(json.loads(line)):
                    return

    async def proxy(self, headers: dict[str, str], *args: Any, **options: Any) -> AsyncGenerator[bytes, None]:
        method = "connect_get_namespaced_service_proxy_with_path"
        timeout = aiohttp.ClientTimeout(sock_connect=REQUEST_TIMEOUT, sock_read=STREAM_TIMEOUT)
        async with self._open("CoreV1Api", method, timeout, *args, headers=headers, **options) as response:
            async for chunk in response.content.iter_any():
                yield chunk

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def blocking(self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    def repeat(self, seconds: float, work: Repeated) -> Callable[[], object]:
        async def run() -> None:
            while True:
                await asyncio.sleep(seconds)
                if not await work():
                    return

        def stop() -> None:
            with suppress(RuntimeError):  # the event loop is closed
                task.get_loop().call_soon_threadsafe(task.cancel)

        task = asyncio.create_task(run())
        self._repeating.add(task)
        task.add_done_callback(self._repeating.discard)
        return stop


async def _load_configuration() -> client.Configuration:
    configuration = client.Configuration()
    try:
        config.load_incluster_config(client_configuration=configuration)
    except config.ConfigException:
        try:
            await config.load_kube_config(client_configuration=configuration)
        except config.ConfigException as error:
            raise api_error("NoConfiguration", f"there is no service account and no kubeconfig: {error}") from None
    return configuration
