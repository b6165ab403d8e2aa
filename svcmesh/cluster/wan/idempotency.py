"""Deduplicates cross-datacenter writes by request ID, so that each is applied at most once.

If a connection is lost, the write may or may not have arrived. The caller then *settles* it: if it
arrived, the caller gets its result. Otherwise the request ID is voided, so a copy still in flight
has no effect.
"""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import islice
from typing import Final

from msgspec import Struct

from svcmesh.lib.loop.tasks import cancel_and_wait
from svcmesh.net.rpc import Body, RpcError

REMEMBER_S: Final = 60.0
REQUESTS_MAX: Final = 16_384
ANSWER_BYTES_MAX: Final = 32 * 1024 * 1024
"""The limit on the total size of cached responses."""
TRANSIT_S: Final = 5.0
"""An allowance for network delay, added to the request age that the sender reports."""

VOID: Final = "void"
"""The error code for a write that was voided before it arrived, and was not applied."""
FORGOTTEN: Final = "forgotten"
"""The error code for a write too old for this server to know whether it arrived."""


class _Request(Struct):
    began_at: float
    work: "asyncio.Task[Body] | None"
    """None if the request was voided before it arrived."""
    answer_bytes: int = 0


class RequestMemory:
    """Caches write results by request ID for `REMEMBER_S`, evicting the oldest when full."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._requests: dict[bytes, _Request] = {}
        """Oldest first."""
        self._answer_bytes = 0
        self._complete_since = self._loop.time()
        """All requests that arrived after this time are still cached."""

    async def run(self, request_id: bytes, work: Callable[[], Awaitable[Body]]) -> Body:
        """Run `work` and return its result, or return that of an earlier run for `request_id`.

        The work continues if the caller is canceled.

        Raises:
            RpcError: The work failed, `settle` has voided the request, or too many are in progress.
        """
        self._evict()
        request = self._requests.get(request_id)
        if request is None:
            if len(self._requests) >= REQUESTS_MAX:
                raise RpcError("overloaded", "too many concurrent writes")
            task = self._loop.create_task(_run(work))
            request = self._requests[request_id] = _Request(self._loop.time(), task)
            task.add_done_callback(lambda _: self._note_answer(request))
        if request.work is None:
            raise RpcError(VOID, "the write was canceled before it arrived and had no effect")
        return await asyncio.shield(request.work)

    async def settle(self, request_id: bytes, *, age_s: float) -> Body:
        """Return the result of a write whose sender lost its connection after sending it.

        `age_s` is the time since it was sent. A write that has not arrived is voided, so that it is
        rejected if it arrives later.

        Raises:
            RpcError: The write failed, was voided (`VOID`), or is so old that its result may have
                been evicted (`FORGOTTEN`).
        """
        self._evict()
        now = self._loop.time()
        if request_id not in self._requests:
            if now - age_s - TRANSIT_S < self._complete_since:
                raise RpcError(
                    FORGOTTEN, "outcome unknown: the write predates this server's request history"
                )
            self._requests[request_id] = _Request(now, None)
        request = self._requests[request_id]
        if request.work is None:
            raise RpcError(VOID, "the write has not arrived and will not be applied")
        return await asyncio.shield(request.work)

    async def close(self) -> None:
        """Cancel the writes in progress."""
        await cancel_and_wait(one.work for one in self._requests.values() if one.work is not None)

    def _evict(self) -> None:
        oldest_at = self._loop.time() - REMEMBER_S
        # Each call adds at most one entry, so checking a few is enough.
        for request_id, request in list(islice(self._requests.items(), 8)):
            is_expired = request.began_at <= oldest_at
            is_needed = len(self._requests) >= REQUESTS_MAX or self._answer_bytes > ANSWER_BYTES_MAX
            if not is_expired and not is_needed:
                return
            if request.work is not None and not request.work.done():
                continue
            del self._requests[request_id]
            self._answer_bytes -= request.answer_bytes
            self._complete_since = max(self._complete_since, request.began_at)

    def _note_answer(self, request: _Request) -> None:
        work = request.work
        if work is not None and not work.cancelled() and work.exception() is None:
            request.answer_bytes = _size(work.result())
            self._answer_bytes += request.answer_bytes


async def _run(work: Callable[[], Awaitable[Body]]) -> Body:
    return await work()


def _size(value: Body) -> int:
    match value:
        case bytes() | str():
            return len(value)
        case list() | tuple():
            return sum(_size(inner) for inner in value)
        case dict():
            return sum(_size(key) + _size(inner) for key, inner in value.items())
        case _:
            return 8
