"""When an agent looks whether anything has changed: all who do so now and then look together.

An idle one has a dozen such looks, every second or every few. Each at a moment of its own would
wake the process as often.
"""

import asyncio
from typing import Final

EARLY: Final = 0.1
"""Of a period: a timer may run a moment before its time, and that one is not to come again."""


def next_tick_at(every_s: float, *, now: float) -> float:
    """The next instant on the loop's clock that is a multiple of the period."""
    return (now / every_s + EARLY) // 1 * every_s + every_s


async def next_tick(every_s: float) -> None:
    """Return at the next tick."""
    now = asyncio.get_running_loop().time()
    await asyncio.sleep(next_tick_at(every_s, now=now) - now)
