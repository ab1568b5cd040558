"""The client for asyncio. It needs the extra `async`."""

from collections.abc import Coroutine, Generator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Self

from kubernetes_asyncio.client import ApiClient

from ._async_transport import AsyncTransport
from ._errors import NodeMountsError
from ._operations import Operations, note_failed_unmount
from ._types import Destination, Mount, Snapshot

__all__ = ["AsyncClient", "AsyncMounted", "Mounting"]


class AsyncClient:
    """Like `node_mounts.Client`, which documents the methods. A cancelled call leaves no mount."""

    def __init__(self, *, policy: str = "default", api_client: ApiClient | None = None) -> None:
        self._transport = AsyncTransport(api_client)
        self._operations = Operations(self._transport, policy)

    def mount(self, into: Destination, *mounts: Mount, user: str | None = None, timeout: float = 120) -> "Mounting":
        return Mounting(self._mounted(self._operations.mount(into, mounts, user, timeout), into.namespace))

    async def unmount(self, name: str, namespace: str, *, timeout: float = 120) -> None:
        await self._operations.unmount(name, namespace, timeout)

    async def snapshot(
        self,
        of: Destination,
        target: str,
        *,
        name: str | None = None,
        ttl: timedelta | None = None,
        user: str | None = None,
        timeout: float = 600,
    ) -> Snapshot:
        return await self._operations.snapshot(of, target, name, ttl, user, timeout)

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
    ) -> "Mounting":
        work = self._operations.fork(snapshot, into, target, size, secret, user, timeout)
        return Mounting(self._mounted(work, into.namespace))

    async def delete_snapshot(self, name: str, namespace: str) -> None:
        await self._operations.delete_snapshot(name, namespace)

    async def close(self) -> None:
        await self._transport.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _mounted(self, work: Coroutine[Any, Any, str], namespace: str) -> "AsyncMounted":
        return AsyncMounted(await work, namespace, self)


@dataclass(frozen=True)
class AsyncMounted:
    """A PodMounts whose mounts are in place."""

    name: str
    namespace: str
    _client: AsyncClient = field(repr=False, compare=False)

    async def unmount(self, *, timeout: float = 120) -> None:
        await self._client.unmount(self.name, self.namespace, timeout=timeout)


class Mounting(Coroutine[Any, Any, AsyncMounted]):
    """Await it or make it a task to keep the mounts. `async with` unmounts at the end of the block."""

    def __init__(self, work: Coroutine[Any, Any, AsyncMounted]) -> None:
        self._work = work

    def __await__(self) -> Generator[Any, None, AsyncMounted]:
        return self._work.__await__()

    def send(self, value: Any) -> Any:
        return self._work.send(value)

    def throw(self, *args: Any) -> Any:
        return self._work.throw(*args)

    def close(self) -> None:
        self._work.close()

    async def __aenter__(self) -> AsyncMounted:
        self._mounted = await self._work
        return self._mounted

    async def __aexit__(self, _type: object, original: BaseException | None, _traceback: object) -> None:
        try:
            await self._mounted.unmount()
        except NodeMountsError as error:
            note_failed_unmount(original, error)
