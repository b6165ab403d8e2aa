"""Waiting for an event or a condition, with a timeout."""

import asyncio
from collections.abc import Callable
from contextlib import suppress


async def is_set_within(event: asyncio.Event, wait_s: float | None) -> bool:
    """Wait up to `wait_s` seconds (None: no limit) for `event`. Return whether it is set."""
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_s):
            await event.wait()
    return event.is_set()


async def is_true_within(
    condition: Callable[[], bool],
    wait_s: float | None,
    watch: Callable[[Callable[[], None]], Callable[[], object]],
) -> bool:
    """Wait up to `wait_s` seconds (None: no limit) for `condition()`. Return its final value.

    `watch` registers a callback for the next change, and returns a function that cancels it.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_s):
            while not condition():
                changed = asyncio.Event()
                cancel_watch = watch(changed.set)
                try:
                    await changed.wait()
                finally:
                    cancel_watch()
    return condition()
