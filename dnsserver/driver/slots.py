"""Limits concurrent operations so that those that hang cannot keep the others out."""

import asyncio
from collections.abc import Awaitable, Callable


class EvictedError(Exception):
    """An operation was canceled because a newer one needed its slot."""


class Slots:
    """Runs at most `limit` operations at once, without ever making one wait for a slot.

    If all slots are taken, a new operation replaces an old one, which is the most likely to hang.
    Operations in half of the slots are never replaced, so that some still finish under an overload.
    """

    def __init__(self, limit: int) -> None:
        self._reserved_free = limit // 2
        """The number of free slots whose operations are never replaced."""
        self._replaceable_max = limit - limit // 2
        self._replaceable: dict[asyncio.Timeout, None] = {}
        """The means to cancel each operation in the other slots, oldest first."""

    async def run[T](self, operation: Callable[[], Awaitable[T]]) -> T:
        """Return the result of `operation`.

        Raises:
            EvictedError: A newer operation took the slot.
        """
        if self._reserved_free:
            self._reserved_free -= 1
            try:
                return await operation()
            finally:
                self._reserved_free += 1
        if len(self._replaceable) >= self._replaceable_max:
            oldest = next(iter(self._replaceable))
            del self._replaceable[oldest]
            oldest.reschedule(0)
        eviction = asyncio.timeout(None)
        try:
            async with eviction:
                self._replaceable[eviction] = None
                return await operation()
        except TimeoutError:
            if eviction.expired():
                raise EvictedError from None
            raise
        finally:
            self._replaceable.pop(eviction, None)
