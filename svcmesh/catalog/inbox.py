"""Keeps received catalog changes from delaying pings and DNS queries.

Pings share a socket with broadcasts, and reading a broadcast costs far less than applying it. A
busy agent therefore only queues broadcasts, and applies them in time slices, one sender after the
other. It drops those that have waited too long, and anti-entropy fetches their records later, in
pages that are as small as this agent needs.

All times are elapsed time rather than CPU time, so that they include the pauses of a CPU quota.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Final, NamedTuple

from gossip.types import Address
from svcmesh.catalog.replica.codec import broadcast_sender_untrusted
from svcmesh.lib.loop.streak import Streak

SLICE_S: Final = 0.003
SLOW_STEP_S: Final = 0.08
"""After a step that takes this long, the agent pauses for as long."""
WAIT_S_MAX: Final = 2.0
QUEUED_BYTES_MAX: Final = 8 * 1024 * 1024
"""Broadcasts beyond either limit are dropped."""
MESSAGE_OVERHEAD_BYTES: Final = 256
TINY_BYTES_MAX: Final = 72
"""Most messages are acknowledgments of at most this size, which are not worth timing."""
PAGE_S: Final = 0.06
"""The time that applying one fetched page should take."""
PAGE_BYTES_MIN: Final = 3072
MEASURED_BYTES_MIN: Final = 512
"""The time for a smaller message says little about the time for a page."""
LATE_S: Final = 0.5
LAGGING_S: Final = 10.0
LAGGING_PAUSE_S: Final = 5.0
"""An agent is *lagging* if steps are slow, or broadcasts wait for `LATE_S`, during `LAGGING_S`
without a pause of this length."""

Reply = Callable[[bytes], None]


class _Broadcast(NamedTuple):
    payload: bytes
    source: Address
    received_at: float


class Inbox:
    """Passes messages to `handle(payload, source, reply)`. Only broadcasts wait or are dropped."""

    def __init__(
        self, handle: Callable[[bytes, Address, Reply | None], None], *, page_bytes: int
    ) -> None:
        self.dropped = 0
        self.page_bytes = self._page_bytes_max = page_bytes
        """The size of a page that this agent can apply without stalling."""
        self._handle = handle
        self._loop = asyncio.get_running_loop()
        self._queues: OrderedDict[bytes, deque[_Broadcast]] = OrderedDict()
        """The waiting broadcasts by sender. No queue is empty, and the first has the next turn."""
        self._queued_bytes = 0
        self._next_slice: asyncio.Handle | None = None
        self._busy_s, self._worked_at = 0.0, self._loop.time()
        """The duration of the recent steps, minus the pauses between them."""
        self._overloads = Streak(pause_s=LAGGING_PAUSE_S)

    @property
    def is_lagging(self) -> bool:
        return self._overloads.length_s(now=self._loop.time()) >= LAGGING_S

    def has_backlog(self) -> bool:
        return bool(self._queues)

    def receive(self, payload: bytes, source: Address, reply: Reply | None) -> None:
        if len(payload) <= TINY_BYTES_MAX:
            self._handle(payload, source, reply)
            return
        now = self._loop.time()
        is_busy = self._queues or self._busy_s - (now - self._worked_at) >= SLICE_S
        sender = broadcast_sender_untrusted(payload) if is_busy and reply is None else None
        if sender is None:
            self._step(payload, source, reply)
        elif self._queued_bytes >= QUEUED_BYTES_MAX:
            self.dropped += 1
        else:
            self._queues.setdefault(sender, deque()).append(_Broadcast(payload, source, now))
            self._queued_bytes += len(payload) + MESSAGE_OVERHEAD_BYTES
            self._next_slice = self._next_slice or self._loop.call_soon(self._run_slice)

    def close(self) -> None:
        self._queues.clear()

    def _run_slice(self) -> None:
        began_at, self._next_slice = self._loop.time(), None
        while self._queues and (now := self._loop.time()) < began_at + SLICE_S:
            payload, source, received_at = self._take_next()
            if now - received_at >= LATE_S:
                self._overloads.note(now=now)
            if now - received_at >= WAIT_S_MAX:
                self.dropped += 1
            else:
                self._step(payload, source, None)
        if self._queues:
            pause_s = SLOW_STEP_S if self._loop.time() - began_at >= SLOW_STEP_S else 0.0
            self._next_slice = self._loop.call_later(pause_s, self._run_slice)

    def _take_next(self) -> _Broadcast:
        sender, queue = self._queues.popitem(last=False)
        broadcast = queue.popleft()
        if queue:
            self._queues[sender] = queue
        self._queued_bytes -= len(broadcast.payload) + MESSAGE_OVERHEAD_BYTES
        return broadcast

    def _step(self, payload: bytes, source: Address, reply: Reply | None) -> None:
        began_at = self._loop.time()
        self._handle(payload, source, reply)
        now = self._loop.time()
        took_s, rested_s = now - began_at, began_at - self._worked_at
        self._busy_s = min(max(0.0, self._busy_s - rested_s) + took_s, 2 * SLICE_S)
        self._worked_at = now
        if took_s >= SLOW_STEP_S:
            self._overloads.note(now=now)
        if len(payload) >= MEASURED_BYTES_MIN:
            self._fit_pages(len(payload), took_s)

    def _fit_pages(self, size_bytes: int, took_s: float) -> None:
        """Adjust `page_bytes` after a message of this size has taken `took_s`."""
        fitting_bytes = int(size_bytes * PAGE_S / took_s) if took_s else self._page_bytes_max
        if 2 * size_bytes >= self.page_bytes:
            # Grow gradually, because a short step can fall between two pauses of a CPU quota.
            limit = min(self.page_bytes * 3 // 2, self._page_bytes_max)
        elif took_s >= PAGE_S / 4:
            limit = self.page_bytes
        else:
            return
        self.page_bytes = max(PAGE_BYTES_MIN, min(fitting_bytes, limit))
