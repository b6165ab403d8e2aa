"""A hub pings each dependent that it serves in every probe interval.

This replaces the ring and the random probes of the members that cannot reach the dependent. A
missing ack only starts the usual probes, so the same evidence is needed as for any other member.

Where no hub does this, each member watches the nearest members on the hash ring that it reaches
(`direct.py`), or that it has lost together with the hubs (`outage.py`).
"""

from collections.abc import Callable
from typing import Final

from gossip.swim.context import SwimContext
from gossip.swim.deadlines import Deadline
from gossip.swim.extensions.ring_monitor import RingMonitor
from gossip.swim.hubs.topology import name_hash
from gossip.swim.piggyback import PacketBuilder
from gossip.swim.prober import Prober
from gossip.swim.table import SUCCESSORS_MAX, MemberEntry
from gossip.swim.tcp_ping import TcpPinger
from gossip.types import MemberName, SeqNo

GROUPS: Final = 7
"""The dependents are pinged in this many groups, so that their acks fit in the socket's buffer."""
NEIGHBORS: Final = 3
"""A member watches this many successors, since their nearest predecessor may not reach them."""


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
        is_confirmed: Callable[[MemberName], bool],
    ) -> None:
        self._context, self._topology = context, context.topology
        self._packets, self._tcp_pinger = packets, tcp_pinger
        self._monitor, self._prober = monitor, prober
        self._timer = Deadline()
        self._is_confirmed = is_confirmed
        self._group = 0
        self._unanswered: dict[SeqNo, MemberEntry] = {}

    def handle_roles_changed(self, *, now: float) -> None:
        if self._is_needed and not self._timer.is_armed:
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

    @property
    def _is_needed(self) -> bool:
        topology = self._topology
        is_left_to_hubs = topology.has_hub and not (topology.is_hub or topology.unserved)
        return bool(topology.dependents) and not is_left_to_hubs

    def _tick(self, now: float) -> None:
        context = self._context
        for entry in self._unanswered.values():
            self._monitor.examine(entry, now=now)
            self._prober.preferred[entry.name] = entry
        self._unanswered.clear()
        self._group = (self._group + 1) % GROUPS
        if self._is_needed:
            for entry in self._watched():
                if name_hash(entry.name) % GROUPS == self._group:
                    self._ping(entry)
            next_at = now + context.config.swim.probe_interval_s / GROUPS
            context.deadlines.arm(self._timer, next_at, self._tick)
        else:
            self._topology.neighbors = []

    def _watched(self) -> list[MemberEntry]:
        topology = self._topology
        if topology.is_hub:
            return [topology.dependents[name] for name in topology.served()]
        if self._group == 0:
            topology.neighbors = self._find_neighbors()
        return topology.neighbors

    def _find_neighbors(self) -> list[MemberEntry]:
        """Return the nearest members that neither the hubs nor the ring monitor watch."""
        topology = self._topology

        def is_candidate(entry: MemberEntry) -> bool:
            name = entry.name
            is_covered = topology.is_served(name) or self._is_confirmed(name)
            return topology.may_suspect(name) and not (is_covered or topology.is_hub_name(name))

        count = SUCCESSORS_MAX if topology.missing else NEIGHBORS
        nearest = self._context.table.successors_where(is_candidate, count)
        return [entry for entry in nearest if not topology.presumes_path(entry.name)]

    def _ping(self, entry: MemberEntry) -> None:
        seq_no = next(self._context.seq_nos)
        self._unanswered[seq_no] = entry
        # A rumor has few transmissions. Save them for the members that are not dependents.
        self._packets.send_exactly(entry, self._context.ping(seq_no, entry.name))
