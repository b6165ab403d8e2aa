"""Deduplicates cross-datacenter writes by request ID, so that each is applied at most once.

If a connection is lost, the write may or may not have arrived. The caller then *settles* it: if it
arrived, the caller gets its result. Otherwise the request ID is voided, so a copy still in flight
has no effect, and the caller can send the write again.

A copy of a write can arrive after its cache entry was evicted. Each write therefore carries a
ticket: a timestamp that this process issued before the write was sent. Any cache entry for the
write is newer than the ticket. If no entry that new has been evicted, a missing entry proves that
the write was neither applied nor voided. Otherwise, or if the ticket is from another process, the
write is rejected.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from itertools import islice
from math import inf
from typing import Final

from msgspec import Struct
from msgspec.structs import astuple

from svcmesh.cluster.wan.messages import Ticket
from svcmesh.lib.loop.tasks import cancel_and_wait, uninterrupted
from svcmesh.net.rpc import ErrorCode, RpcError

REMEMBER_S: Final = 60.0
"""How long results are cached, and how long a ticket is valid."""
REQUESTS_MAX: Final = 16_384
ANSWER_BYTES_MAX: Final = 32 * 1024 * 1024
"""The limit on the total size of cached responses."""


class _Request(Struct):
    began_at: float
    work: asyncio.Task[object] | None
    """None if the request was voided before it arrived."""
    answer_bytes: int = 0


class RequestMemory:
    """Caches write results by request ID for `REMEMBER_S`, evicting the oldest when full."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._requests: dict[bytes, _Request] = {}
        """Oldest first."""
        self._answer_bytes = 0
        self._boot_id = secrets.token_bytes(12)
        self._complete_since = -inf
        """All requests that arrived or were voided after this time are still cached."""

    def issue_ticket(self) -> Ticket:
        """Return a ticket, which any number of writes can carry."""
        return Ticket(self._boot_id, self._loop.time())

    async def run(
        self, request_id: bytes, ticket: Ticket, work: Callable[[], Awaitable[object]]
    ) -> object:
        """Run `work` and return its result, or return that of an earlier run for `request_id`.

        The work continues if the caller is canceled.

        Raises:
            RpcError: The work failed, too many writes are in progress, or the request was voided
                or has an invalid ticket (`VOID`).
        """
        self._evict()
        request = self._requests.get(request_id)
        if request is None:
            now = self._loop.time()
            if not (self._remembers_since(ticket) and now - ticket.issued_at < REMEMBER_S):
                raise RpcError(
                    ErrorCode.VOID, "the write's ticket has expired, and the write had no effect"
                )
            if len(self._requests) >= REQUESTS_MAX:
                raise RpcError(ErrorCode.OVERLOADED, "too many concurrent writes")
            task = self._loop.create_task(_run(work))
            request = self._requests[request_id] = _Request(now, task)
            task.add_done_callback(lambda _: self._note_answer(request))
        if request.work is None:
            raise RpcError(
                ErrorCode.VOID, "the write was canceled before it arrived and had no effect"
            )
        return await uninterrupted(request.work)

    async def settle(self, request_id: bytes, ticket: Ticket) -> object:
        """Return the result of a write whose sender lost its connection after sending it.

        A write that has not arrived is voided, so that it is rejected if it arrives later.

        Raises:
            RpcError: The write failed, will never be applied (`VOID`), or has an outcome that this
                process cannot know (`FORGOTTEN`).
        """
        self._evict()
        request = self._requests.get(request_id)
        is_covered = self._remembers_since(ticket)
        if request is None and is_covered and len(self._requests) < REQUESTS_MAX:
            request = self._requests[request_id] = _Request(self._loop.time(), None)
        if request is not None and request.work is not None:
            return await uninterrupted(request.work)
        if request is None or not is_covered:
            raise RpcError(
                ErrorCode.FORGOTTEN, "outcome unknown: this server has no record of the write"
            )
        raise RpcError(ErrorCode.VOID, "the write has not arrived and will not be applied")

    def _remembers_since(self, ticket: Ticket) -> bool:
        """Return whether the cache still has every request that arrived after `ticket` was issued.

        This is False for a ticket that another process issued, for example before a restart.
        """
        is_recent = self._complete_since < ticket.issued_at <= self._loop.time()
        return is_recent and ticket.boot_id == self._boot_id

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


async def _run(work: Callable[[], Awaitable[object]]) -> object:
    return await work()


def _size(value: object) -> int:
    match value:
        case bytes() | str():
            return len(value)
        case list() | tuple():
            return sum(_size(inner) for inner in value)
        case Struct():
            return _size(astuple(value))
        case dict():
            return sum(_size(key) + _size(inner) for key, inner in value.items())
        case _:
            return 8
