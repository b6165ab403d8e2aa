"""Pings a target on behalf of another member, and reports the result to that member (8.2)."""

from functools import partial
from typing import Final

from msgspec import Struct

from gossip.swim import drops
from gossip.swim.context import SwimContext
from gossip.swim.deadlines import Deadline
from gossip.swim.effects import MessageDropped
from gossip.swim.events import Emit
from gossip.swim.piggyback import PacketBuilder
from gossip.swim.ratelimit import TokenBucket
from gossip.types import Address, SeqNo
from gossip.wire.messages import Ack, IndirectPing, Nack

RELAYED_PINGS_MAX = 1024
"""Maximum concurrent relayed pings. Further requests are dropped."""

RELAYED_PINGS_PER_S: Final = 500
RELAYED_PINGS_BURST: Final = 5000
"""Only a hub gets this many requests. The burst covers those that a new firewall causes."""

NACK_SHARE: Final = 0.8
"""Fraction of the probe timeout after which a relay sends a nack (Lifeguard, IV-A).

An ack that arrives later is still forwarded.
"""


class _RelayedPing(Struct, eq=False):
    requester: Address
    seq_no: SeqNo
    """The sequence number of the requester's ping."""
    target: Address
    owes_nack: bool
    forget_at: float
    timer: Deadline


class PingRelay:
    """Invariant: at most `RELAYED_PINGS_MAX` pings are pending, none beyond the probe timeout."""

    def __init__(
        self, context: SwimContext, packets: PacketBuilder, emit: Emit, *, now: float
    ) -> None:
        self._context, self._packets, self._emit = context, packets, emit
        self._deadlines, self._timeout_s = context.deadlines, context.config.swim.probe_timeout_s
        self._budget = TokenBucket(
            rate_per_s=RELAYED_PINGS_PER_S, burst=RELAYED_PINGS_BURST, now=now
        )
        self._pending: dict[SeqNo, _RelayedPing] = {}

    def handle_request(
        self, request: IndirectPing, *, target: Address, requester: Address, now: float
    ) -> None:
        """Ping `target` on behalf of `requester`, and send it the ack or, if requested, a nack.

        A request beyond the limits gets no nack, which would count as evidence against the target.
        """
        if len(self._pending) >= RELAYED_PINGS_MAX or not self._budget.try_acquire(now=now):
            self._context.topology.overloaded_at = now
            self._emit(MessageDropped(drops.INDIRECT_PINGS_MAX, str(requester)))
            return
        seq_no = next(self._context.seq_nos)
        # Differs from memberlist, whose relays wait for the full timeout. Their nacks arrive
        # after the round has failed, so the requester wrongly worsens its own health score.
        nack_at = now + NACK_SHARE * self._timeout_s
        timer = self._deadlines.call_at(nack_at, partial(self._handle_failure, seq_no))
        self._pending[seq_no] = _RelayedPing(
            requester, request.seq_no, target, request.nack, now + self._timeout_s, timer
        )
        self._packets.send(target, self._context.ping(seq_no, request.node))

    def handle_ack(self, seq_no: SeqNo) -> None:
        if (ping := self._pending.pop(seq_no, None)) is not None:
            self._deadlines.cancel(ping.timer)
            self._packets.send(ping.requester, Ack(ping.seq_no))

    def handle_refused(self, target: Address, *, now: float) -> None:
        """On a hub, nack pings to a closed port at once, so that a crash is reported sooner."""
        if self._context.topology.is_hub:
            for seq_no, ping in self._pending.items():
                if ping.owes_nack and ping.target == target:
                    self._handle_failure(seq_no, now)

    def _handle_failure(self, seq_no: SeqNo, _now: float) -> None:
        ping = self._pending[seq_no]
        if ping.owes_nack:
            ping.owes_nack = False
            self._packets.send(ping.requester, Nack(ping.seq_no))
        self._deadlines.arm(ping.timer, ping.forget_at, partial(self._forget, seq_no))

    def _forget(self, seq_no: SeqNo, _now: float) -> None:
        del self._pending[seq_no]
