"""Replies that correct stale alive, suspect and dead messages.

Differs from memberlist, which ignores stale messages. There, a member that restarted with a low
incarnation, or returned from a long partition, never learns that it has to refute
(hashicorp/memberlist#311).
"""

from typing import Final

from gossip.swim.context import SwimContext
from gossip.swim.piggyback import PacketBuilder
from gossip.swim.ratelimit import TokenBucket
from gossip.swim.table import MemberEntry
from gossip.types import Address, MemberState
from gossip.wire.messages import Alive, Dead, Suspect

CORRECTIONS_PER_S: Final = 256.0
CORRECTIONS_BURST: Final = 2048.0
"""Rate limit for corrections. The burst covers half of a large pool after a partition heals."""


class Corrections:
    """Sends a member's current state in reply to stale messages, subject to a rate limit."""

    def __init__(self, context: SwimContext, packets: PacketBuilder, *, now: float) -> None:
        self._context, self._packets = context, packets
        self._rate_limit = TokenBucket(
            rate_per_s=CORRECTIONS_PER_S, burst=CORRECTIONS_BURST, now=now
        )

    def contradict(self, entry: MemberEntry, source: Address | None, *, now: float) -> None:
        """Send a member's current state to correct a stale message about it from `source`.

        If the member is dead, only the member itself is notified, so that it can refute.
        """
        local = self._context.local
        if entry.name == local.node:
            self.send(source, local, now=now)
        elif entry.state == MemberState.LEFT:
            left = Dead(entry.incarnation, entry.name, entry.name)
            self.send(source, left, now=now)
            if source != entry.address:
                self.send(entry.address, left, now=now)
        elif entry.state == MemberState.DEAD:
            # Send this only to the dead member, which refutes if it is alive. If it went to
            # `source`, half of a pool returning from a partition would be suspected everywhere
            # before it could refute.
            suspect = Suspect(entry.incarnation, entry.name, local.node)
            self.send(entry.address, suspect, now=now)
        else:
            self.send(source, entry.as_alive(), now=now)

    def send(self, to: Address | None, message: Alive | Suspect | Dead, *, now: float) -> None:
        """Send a message, unless `to` is None or the rate limit is exceeded."""
        if to is not None and self._rate_limit.try_acquire(now=now):
            self._packets.send_state(to, message)
