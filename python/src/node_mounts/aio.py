"""The client for asyncio. Install `node-mounts[async]` to use it."""

from ._async import AsyncClient, AsyncMounted
from ._async_transport import Mounting

__all__ = ["AsyncClient", "AsyncMounted", "Mounting"]
