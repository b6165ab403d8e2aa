"""Serf's three broadcast queues, whose rumors are sent as SWIM user messages (9.2, 10.1)."""

from collections.abc import Callable
from typing import Final

from gossip.swim.broadcasts import Backlog, BroadcastQueue, retransmit_limit
from gossip.types import Address


class SerfBroadcasts:
    """Bounded queues for intents, queries and events, in that order of priority.

    Check `fits` before queuing: a rumor too large for any packet would stay queued forever.
    """

    def __init__(
        self,
        backlog: Backlog,
        *,
        rumor_bytes_max: int,
        depth_max: int,
        retransmit_mult: int,
        member_count: Callable[[], int],
    ) -> None:
        self.intents = BroadcastQueue(size_max=depth_max, backlog=backlog)
        self.queries = BroadcastQueue(size_max=depth_max, backlog=backlog)
        self.events = BroadcastQueue(size_max=depth_max, backlog=backlog)
        self.rumor_bytes_max: Final = rumor_bytes_max
        """Size of the largest rumor that fits in a packet."""
        self._retransmit_mult, self._member_count = retransmit_mult, member_count

    @property
    def has_urgent(self) -> bool:
        """Whether the local member's leave intent is queued, which precedes SWIM's broadcasts."""
        return self.intents.has_urgent

    def fits(self, payload: bytes) -> bool:
        """Return True if `payload` is not empty and fits in a packet."""
        return 0 < len(payload) <= self.rumor_bytes_max

    def draw(
        self,
        *,
        room_bytes: int,
        overhead_bytes: int,
        count_max: int,
        to: Address,
        others_present: int,
    ) -> list[bytes]:
        """Return rumors for one packet from all three queues. See `BroadcastQueue.draw`."""
        limit = retransmit_limit(self._retransmit_mult, self._member_count())
        drawn: list[bytes] = []
        for queue in (self.intents, self.queries, self.events):
            bodies = queue.draw(
                room_bytes=room_bytes,
                overhead_bytes=overhead_bytes,
                limit=limit,
                count_max=count_max - len(drawn),
                to=to,
                others_present=others_present,
            )
            room_bytes -= sum(map(len, bodies)) + overhead_bytes * len(bodies)
            drawn += bodies
        return drawn
