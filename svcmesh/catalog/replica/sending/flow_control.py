"""The queues and send windows of the broadcast tree (`relay.py`). No I/O.

Pages that fit in a datagram and larger ones, which need TCP, travel in separate *lanes*. Each lane
has its own queue and its own windows, so a small change never waits for a large record. Long check
outputs count as large even if they fit in a datagram, because thousands of them can come at once.
"""

from collections import deque
from collections.abc import Sequence
from enum import IntEnum, auto
from math import inf
from typing import Final

from svcmesh.catalog.replica.codec import encoded_bytes
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Page
from svcmesh.catalog.replica.paging import PAGE_BYTES, size_bytes
from svcmesh.catalog.replica.sending.broadcast import ENVELOPE_BYTES, RELAYED_BYTES_MAX
from svcmesh.catalog.replica.sending.long_outputs import has_long_output


class Lane(IntEnum):
    """An `IntEnum`, because it is hashed for every packet, which is slow for an `Enum`."""

    DATAGRAM = auto()
    STREAM = auto()


WINDOW_PACKETS: Final = {Lane.DATAGRAM: 32, Lane.STREAM: 2}
"""The most packets that one peer has not acknowledged.

The datagrams of eight children, and their acknowledgments, fit in a receive buffer of Linux's
default size. Their connections stay far below the limit in `gossip/driver/payloads.py`.
"""
BYPASS_DIVISOR: Final = 4
"""A window is this much smaller for each level that was bypassed, which has more recipients."""
WAITING_PACKETS_MAX: Final = {Lane.DATAGRAM: 4096, Lane.STREAM: 256}
"""Limit on the packets that wait for one window: 4 MiB. Anti-entropy repairs the oldest ones."""
QUEUED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Limit on the pages that wait for a batch in one lane. Further ones are left to anti-entropy."""


def lane_of(pages: Sequence[Page], config: ReplicaConfig) -> Lane:
    """Return `STREAM` if a page is too large for a datagram, or all have only long outputs."""
    bytes_max = config.datagram_bytes_max - ENVELOPE_BYTES + PAGE_BYTES
    if any(size_bytes(page) > bytes_max for page in pages) or all(map(_has_only_outputs, pages)):
        return Lane.STREAM
    return Lane.DATAGRAM


def _has_only_outputs(page: Page) -> bool:
    return bool(page.entries) and all(map(has_long_output, page.entries))


class PageQueue:
    """The pages of one lane that wait to be packed into packets, oldest first."""

    def __init__(self, lane: Lane, config: ReplicaConfig) -> None:
        # Receivers limit a packet by the estimated size, but a datagram has an exact limit.
        self._size_of, self._packet_bytes = (
            (size_bytes, RELAYED_BYTES_MAX)
            if lane is Lane.STREAM
            else (encoded_bytes, config.datagram_bytes_max - ENVELOPE_BYTES)
        )
        self._pages: deque[tuple[Page, int]] = deque()
        self._queued_bytes = 0

    def __len__(self) -> int:
        return len(self._pages)

    def put(self, page: Page) -> bool:
        """Queue a page. Return False, changing nothing, if the queue is full."""
        if self._queued_bytes >= QUEUED_BYTES_MAX:
            return False
        size = self._size_of(page)
        self._pages.append((page, size))
        self._queued_bytes += size
        return True

    def take_packet(self) -> tuple[Page, ...]:
        """Remove and return the pages that fit in one packet, but at least one."""
        room_bytes = self._packet_bytes
        pages: list[Page] = []
        while self._pages and (not pages or self._pages[0][1] <= room_bytes):
            page, size = self._pages.popleft()
            pages.append(page)
            room_bytes -= size
            self._queued_bytes -= size
        return tuple(pages)


class SendWindow[T]:
    """Limits the unacknowledged packets in one lane to one peer, and queues the others.

    Invariant: packets wait only while the window is full.
    """

    def __init__(self, lane: Lane, *, bypasses: int) -> None:
        self.acknowledged_at = -inf
        self.is_stalled = False
        """Whether the peer has stopped acknowledging, so that waiting packets need another way."""
        self._size, self._used = max(1, WINDOW_PACKETS[lane] // BYPASS_DIVISOR**bypasses), 0
        self.waiting: deque[T] = deque(maxlen=WAITING_PACKETS_MAX[lane])

    @property
    def is_idle(self) -> bool:
        return not self._used

    def admit(self, packet: T) -> bool:
        """Return True if `packet` may be sent now, and otherwise queue it."""
        if self._used == self._size:
            self.waiting.append(packet)
            return False
        self._used += 1
        return True

    def release(self) -> T | None:
        """Free the place of a finished packet. Return the waiting packet that takes it, if any."""
        if self.waiting:
            return self.waiting.popleft()
        self._used -= 1
        return None
