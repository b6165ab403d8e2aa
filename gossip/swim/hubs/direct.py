"""Finds the direct paths that work although a member at either end is a dependent.

A member becomes a dependent because of one blocked path, and may still reach many other members.
When no hub relays between two such members, they use their direct path, and detect each other's
failure. `__init__.py` explains the roles.

A path is *checked* with a TCP ping. A UDP ack proves less, because a stateful firewall lets
datagrams in for a while after the member behind it has sent one.
"""

from functools import partial
from typing import Final

from gossip.swim.context import SwimContext
from gossip.swim.deadlines import Deadline
from gossip.swim.table import MemberEntry
from gossip.swim.tcp_ping import REACHABILITY_CHECKS_PER_S, TcpPinger
from gossip.types import MemberState

RECHECK_S_MIN: Final = 20.0
SURVEY_PAUSE_S: Final = 5.0
UDP_FLOW_S: Final = 20.0
"""How long a UDP ack shows that a path is open. Linux tracks an idle flow for 30 seconds."""


class DirectPaths:
    """Maintains `Topology.direct` on a member that is not a hub."""

    def __init__(self, context: SwimContext, tcp_pinger: TcpPinger) -> None:
        self._context, self._topology, self._tcp_pinger = context, context.topology, tcp_pinger
        self._checked_at: dict[MemberEntry, float] = {}
        """The members that are not due for another check yet."""
        self._udp_acked_at: dict[MemberEntry, float] = {}
        """The members that are in `Topology.direct` only because of a UDP ack."""
        self._survey_timer = Deadline()

    def note_ack(self, sender: MemberEntry, *, now: float) -> None:
        """Check the path to a member whose UDP ack has arrived directly."""
        topology = self._topology
        if not self._needs_proof(sender):
            return
        is_proven = sender.name in topology.direct and sender not in self._udp_acked_at
        if not (topology.has_hub or is_proven):
            self._udp_acked_at[sender] = now
            topology.direct[sender.name] = sender
        if sender not in self._checked_at:
            self._check(sender, now)

    def survey(self, *, begin_at: float) -> None:
        """Check all paths again after the last hub is lost, because a firewall may have changed.

        A second pass makes up for lost packets, and reaches members that notice the loss later.
        """
        self._topology.direct.clear()
        self._udp_acked_at.clear()
        first_pass = partial(self._begin_pass, is_last=False)
        self._context.deadlines.arm(self._survey_timer, begin_at, first_pass)

    def refresh(self, *, now: float) -> None:
        """Expire old results, and start at most one check. Call this in every probe interval."""
        topology, table = self._topology, self._context.table
        self._expire(now)
        successors = table.successors() if topology.unserved else []
        unserved = (one for one in successors if not topology.is_bridged(one.name))
        for entry in (*unserved, *topology.direct.values()):
            if entry not in self._checked_at and self._needs_proof(entry):
                self._check(entry, now)
                return

    def _expire(self, now: float) -> None:
        topology = self._topology
        # With one second for each reachable member, a member gets about one check per second.
        in_mesh = self._context.table.present - len(topology.dependents)
        reachable_count = len(topology.direct) + (0 if topology.is_dependent else in_mesh)
        since = now - max(RECHECK_S_MIN, reachable_count)
        self._checked_at = {entry: at for entry, at in self._checked_at.items() if at > since}
        for entry, acked_at in list(self._udp_acked_at.items()):
            if acked_at < now - UDP_FLOW_S and entry.state is not MemberState.SUSPECT:
                del self._udp_acked_at[entry]
                topology.direct.pop(entry.name, None)

    def _needs_proof(self, entry: MemberEntry) -> bool:
        return not (entry.is_gone or self._topology.presumes_path(entry.name))

    def _begin_pass(self, now: float, *, is_last: bool = True) -> None:
        """Go once around the hash ring, so that members check different targets at any time."""
        table, deadlines = self._context.table, self._context.deadlines
        members = iter(table.successors_where(lambda _entry: True, len(table)))

        def step(now: float) -> None:
            if self._topology.has_hub:
                return
            if (entry := next(members, None)) is not None:
                if self._needs_proof(entry):
                    self._check(entry, now)
                deadlines.arm(self._survey_timer, now + 1 / REACHABILITY_CHECKS_PER_S, step)
            elif not is_last:
                deadlines.arm(self._survey_timer, now + SURVEY_PAUSE_S, self._begin_pass)

        step(now)

    def _check(self, entry: MemberEntry, begun_at: float) -> None:
        def record(_is_refused: bool, _now: float) -> None:
            if entry.tcp_reached_at >= begun_at and self._needs_proof(entry):
                self._udp_acked_at.pop(entry, None)
                self._topology.direct[entry.name] = entry
            elif self._topology.has_hub:
                # Without a hub the member stays, so that the probes can find it failed.
                self._topology.direct.pop(entry.name, None)

        self._checked_at[entry] = begun_at
        self._tcp_pinger.dial(entry, now=begun_at, then=record)
