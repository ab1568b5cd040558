"""Runs the two directions of a terminal or a WebSocket."""

import asyncio
from collections.abc import AsyncIterator

from conversation import IDLE_TIMEOUT


async def until_one_ends(*directions: AsyncIterator[None]) -> None:
    """Each direction yields after it has passed something on. Silence ends all of them, so the sandbox can sleep."""

    async def run(direction: AsyncIterator[None]) -> None:
        async for _ in direction:
            if not silence.expired():
                silence.reschedule(asyncio.get_running_loop().time() + IDLE_TIMEOUT)

    async with asyncio.timeout(IDLE_TIMEOUT) as silence:
        tasks = [asyncio.create_task(run(direction)) for direction in directions]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
    done.pop().result()
