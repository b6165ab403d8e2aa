"""A hub pings each dependent that it serves in every probe interval.

This replaces the ring and the random probes of the members that cannot reach the dependent. A
missing ack only starts the usual probes, so the same evidence is needed as for any other member.
"""

from typing import Final

from gossip.swim.context import SwimContext
from gossip.swim.deadlines import Deadline
from gossip.swim.hubs.topology import name_hash
from gossip.swim.piggyback import PacketBuilder
from gossip.swim.prober import Prober
from gossip.swim.ring_monitor import RingMonitor
from gossip.swim.table import MemberEntry
from gossip.swim.tcp_ping import TcpPinger
from gossip.types import SeqNo

GROUPS: Final = 7
"""The dependents are pinged in this many groups, so that their acks fit in the socket's buffer."""


class DependentWatch:
    """Pings one group of dependents at a time, and expects the acks before the next group."""

    def __init__(
        self,
        context: SwimContext,
        *,
        packets: PacketBuilder,
        monitor: RingMonitor,
        prober: Prober,
        tcp_pinger: TcpPinger,
    ) -> None:
        self._context, self._topology = context, context.topology
        self._packets, self._tcp_pinger = packets, tcp_pinger
        self._monitor, self._prober = monitor, prober
        self._timer = Deadline()
        self._group = 0
        self._unanswered: dict[SeqNo, MemberEntry] = {}

    def handle_roles_changed(self, *, now: float) -> None:
        if self._topology.is_hub and self._topology.dependents and not self._timer.is_armed:
            self._context.deadlines.arm(self._timer, now, self._tick)

    def handle_ack(self, seq_no: SeqNo, *, now: float) -> None:
        if (entry := self._unanswered.pop(seq_no, None)) is not None:
            self._monitor.note_response(entry.name)
            self._prober.preferred.pop(entry.name, None)
            # This waits for a timely ack, because connections would add to a slow member's load.
            self._tcp_pinger.check_reachability(entry, now=now)

    def handle_stall(self) -> None:
        """Forget the pending pings after a stall of the local process, since acks may be unread."""
        self._unanswered.clear()

    def _tick(self, now: float) -> None:
        context, dependents = self._context, self._topology.dependents
        for entry in self._unanswered.values():
            self._monitor.examine(entry, now=now)
            self._prober.preferred[entry.name] = entry
        self._unanswered.clear()
        self._group = (self._group + 1) % GROUPS
        for name in self._topology.served():
            if name_hash(name) % GROUPS == self._group:
                self._ping(dependents[name])
        if dependents:
            next_at = now + context.config.swim.probe_interval_s / GROUPS
            context.deadlines.arm(self._timer, next_at, self._tick)

    def _ping(self, entry: MemberEntry) -> None:
        seq_no = next(self._context.seq_nos)
        self._unanswered[seq_no] = entry
        # A rumor has few transmissions. Save them for the members that are not dependents.
        self._packets.send_exactly(entry, self._context.ping(seq_no, entry.name))
