"""Aligns periodic polling to common ticks, so that an idle agent wakes up less often.

An idle agent runs about a dozen polls, every second or every few seconds. Without alignment, each
would wake the process separately.
"""

import asyncio
from typing import Final

EARLY_FRACTION: Final = 0.1
"""The fraction of a period by which a timer may fire early without repeating the same tick."""


def next_tick_at(every_s: float, *, now: float) -> float:
    """Return the next multiple of `every_s` after `now`, skipping one that is nearly due."""
    return (now / every_s + EARLY_FRACTION) // 1 * every_s + every_s


async def next_tick(every_s: float) -> None:
    """Sleep until the event loop's clock reaches the next multiple of `every_s`."""
    now = asyncio.get_running_loop().time()
    await asyncio.sleep(next_tick_at(every_s, now=now) - now)
