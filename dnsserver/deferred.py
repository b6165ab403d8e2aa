"""Completes responses that must wait, for example for a recursor or a remote datacenter."""

import asyncio
import time
from collections.abc import Coroutine

from dnsserver.recursion import Recursors
from dnsserver.responder import Forward, LookUp, Pending, Resolve, Responder


class DeferredResolver:
    """Completes DNS queries that cannot be answered immediately, each in its own task."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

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

    async def close(self) -> None:
        """Cancel all pending queries and wait for their tasks to finish."""
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
