"""TCP pings outside probe rounds, which test whether a member's port is open.

This module tracks pending pings and marks members as reachable by TCP. Callers decide when to ping
and how to interpret the result.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from gossip.swim import drops
from gossip.swim.context import SwimContext
from gossip.swim.effects import MessageDropped, OpenTcpPing
from gossip.swim.events import Emit
from gossip.swim.table import MemberEntry
from gossip.swim.versions import PMAX_TCP_PING, pmax
from gossip.types import Address, Incarnation, MemberName, SeqNo
from gossip.wire.messages import Ack

DIALS_MAX: Final = 128
"""Maximum concurrent TCP pings. Further pings are skipped."""

REFUSED: Final = "refused"
"""The failure reason that the driver reports for a refused connection."""
NO_RESPONSE: Final = "no response"
"""The failure reason of a TCP ping if the host neither accepted nor refused the connection."""
TIMEOUT: Final = "timeout"
"""The failure reason of a TCP ping if the host accepted the connection, but no ack arrived."""

REACHABILITY_CHECKS_PER_S: Final = 20
"""Average rate of the initial TCP pings that a new member receives, and of those it sends."""

PingCallback = Callable[[bool, float], None]
"""Called with whether the connection was refused, and the current time."""


class _Dial(Struct, frozen=True):
    entry: MemberEntry
    address: Address
    incarnation: Incarnation
    seq_no: SeqNo
    then: PingCallback


class TcpPinger:
    """Sends TCP pings to members. Invariant: at most `DIALS_MAX` are pending."""

    def __init__(self, context: SwimContext, emit: Emit) -> None:
        self._context, self._emit = context, emit
        self._config = context.config.swim
        self._open: dict[int, _Dial] = {}

    def schedule_reachability_check(self, entry: MemberEntry, *, now: float) -> None:
        """Schedule a TCP ping to a new member after a short random delay.

        Waiting for the member's first probe would take too long, since it may crash before then.
        """
        if entry.name == self._context.name:
            return
        within_s = len(self._context.table) / REACHABILITY_CHECKS_PER_S
        self._context.deadlines.call_at(
            now + within_s * self._context.rng.random(),
            lambda now: self.check_reachability(entry, now=now),
        )

    def check_reachability(self, entry: MemberEntry, *, now: float) -> None:
        """Ping a member by TCP if crash evidence is enabled and no TCP ping has reached it yet.

        Refused connections are evidence only after a success, since a firewall may refuse them all.
        """
        if entry.tcp_reached or entry.is_gone:
            return
        if self._config.crash_evidence and self._context.topology.has_path(entry.name):
            self.dial(entry, now=now, then=_ignore)

    def dial(self, entry: MemberEntry, *, now: float, then: PingCallback) -> None:
        """Ping a member by TCP, and call `then(is_refused, now)` once with the result.

        If the ping cannot be sent, `then` is called immediately with False. A refusal is reported
        only if the member still has the same address and incarnation, is not dead or left, and was
        previously reachable by TCP at that address.
        """
        if not self._config.tcp_pings or pmax(entry.vsn) < PMAX_TCP_PING:
            then(False, now)
            return
        if len(self._open) >= DIALS_MAX:
            self._emit(MessageDropped(drops.DIALS_MAX, entry.name))
            then(False, now)
            return
        stream_id = next(self._context.stream_ids)
        seq_no = SeqNo(stream_id & 0xFFFF_FFFF)
        self._open[stream_id] = _Dial(entry, entry.address, entry.incarnation, seq_no, then)
        ping = self._context.ping(seq_no, entry.name)
        deadline_at = now + self._config.probe_timeout_s
        self._emit(OpenTcpPing(stream_id, entry.address, ping, deadline_at))

    def handle_ack(self, stream_id: int, ack: Ack, *, now: float) -> None:
        """Complete a pending TCP ping and mark the member reachable. Ignore other streams."""
        dial = self._open.pop(stream_id, None)
        if dial is None:
            return
        if ack.seq_no == dial.seq_no and dial.entry.address == dial.address:
            dial.entry.tcp_reached, dial.entry.tcp_reached_at = True, now
        dial.then(False, now)

    def first_contact(self, stream_id: int) -> MemberEntry | None:
        """Return the target of a pending TCP ping, if no TCP ping has reached that member yet."""
        dial = self._open.get(stream_id)
        return None if dial is None or dial.entry.tcp_reached else dial.entry

    def handle_failure(self, stream_id: int, reason: str, *, now: float) -> None:
        """Complete a pending TCP ping that failed. Ignore other streams."""
        dial = self._open.pop(stream_id, None)
        if dial is not None:
            dial.then(reason == REFUSED and self._is_current(dial), now)

    def _is_current(self, dial: _Dial) -> bool:
        entry = dial.entry
        return (
            self._context.table.get(MemberName(entry.name)) is entry
            and not entry.is_gone
            and entry.tcp_reached
            and (entry.address, entry.incarnation) == (dial.address, dial.incarnation)
        )


def _ignore(_refused: bool, _now: float) -> None:
    """Ignore the result: `handle_ack` already records success in the member's entry."""
