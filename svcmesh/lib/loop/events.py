"""Waiting for something to happen, but not for ever."""

import asyncio
from collections.abc import Callable
from contextlib import suppress


async def is_set_within(event: asyncio.Event, wait_s: float | None) -> bool:
    """Return when it is set, or the time is over; whether it is set. None: there is time."""
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_s):
            await event.wait()
    return event.is_set()


async def holds_within(
    is_so: Callable[[], bool],
    wait_s: float | None,
    watch: Callable[[Callable[[], None]], Callable[[], object]],
) -> bool:
    """Return when `is_so` says that it is, or the time is over; whether it is.

    `watch` has a function called after the next change, and returns what has it forgotten.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_s):
            while not is_so():
                changed = asyncio.Event()
                forget = watch(changed.set)
                try:
                    await changed.wait()
                finally:
                    forget()
    return is_so()
