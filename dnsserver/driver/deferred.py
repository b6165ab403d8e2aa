"""Completes responses that must wait, for example for a recursor or a remote datacenter.

It also turns an exception into SERVFAIL, so that a faulty directory fails only the affected query.
"""

import asyncio
import time
from collections.abc import Coroutine
from math import inf
from typing import Final

from dnsserver.driver.recursion import Recursors
from dnsserver.responder.pending import Forward, LookUp, Pending, Resolve
from dnsserver.responder.responder import Responder
from dnsserver.wire.query import decode_query_untrusted

REPORT_INTERVAL_S: Final = 1.0
"""At most one exception is reported in this time, because clients retry at once after SERVFAIL."""


class DeferredResolver:
    """Completes DNS queries that cannot be answered immediately, each in its own task."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_giving_up = False
        self._reported_at = -inf

    def configure(self, responder: Responder, recursors: Recursors) -> None:
        """Set the responder and recursors, also for pending queries. Call before `finish`."""
        self._responder, self._recursors = responder, recursors

    def start(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        """Run `work` in a task that `close` cancels, and return the task."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def finish(self, pending: Pending) -> bytes:
        """Wait for the data that a pending query needs, and return the encoded response."""
        try:
            return await self._complete(pending)
        except asyncio.CancelledError:
            # If only something that the directory awaited was canceled, the client still waits.
            task = asyncio.current_task()
            assert task is not None
            if task.cancelling() and not self._is_giving_up:
                raise
        except Exception as error:
            self._report(error)
        return self._responder.fail(
            decode_query_untrusted(pending.packet) if isinstance(pending, LookUp) else pending.query
        )

    def fail(self, packet: bytes, error: Exception) -> bytes:
        """Report the exception that the query in `packet` has caused, and return SERVFAIL."""
        self._report(error)
        return self._responder.fail(decode_query_untrusted(packet))

    def _report(self, error: Exception) -> None:
        """Pass `error` to the event loop's exception handler, unless one was passed recently."""
        loop = asyncio.get_running_loop()
        if loop.time() - self._reported_at >= REPORT_INTERVAL_S:
            self._reported_at = loop.time()
            message = "Exception in a DNS lookup; responding with SERVFAIL"
            loop.call_exception_handler({"message": message, "exception": error})

    async def _complete(self, pending: Pending) -> bytes:
        outcome: bytes | Pending = pending
        while not isinstance(outcome, bytes):
            match outcome:
                case Forward():
                    reply = await self._recursors.forward(outcome)
                    if reply is None:
                        return self._responder.fail(outcome.query)
                    return reply
                case Resolve():
                    resolved = await self._recursors.resolve(outcome)
                    outcome = self._responder.resume(
                        outcome,
                        resolved.records,
                        now_utc=time.time(),
                        rcode=resolved.rcode,
                        authority=resolved.authority,
                    )
                case LookUp():
                    result = await outcome.awaited.plan()
                    outcome = self._responder.finish_look_up(outcome, result)
        return outcome

    def in_progress(self) -> list[asyncio.Task[None]]:
        return [*self._tasks]

    async def give_up(self) -> None:
        """Make `finish` return SERVFAIL for all pending queries, and wait for their tasks."""
        # A task that is canceled before its first step would send nothing.
        await asyncio.sleep(0)
        self._is_giving_up = True
        try:
            await self.close()
        finally:
            self._is_giving_up = False

    async def close(self) -> None:
        """Cancel all pending queries and wait for their tasks to finish."""
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
