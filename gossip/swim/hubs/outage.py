"""Decides which members may be suspected while no hub is within reach.

A partition that comes in steps looks like a new firewall, followed by the loss of the hubs
(`__init__.py` explains the roles). Only time tells the two apart: a path that closed shortly before
the hubs fell silent has probably failed for the same reason.

    time since the last hub was lost    members that may be suspected, whatever their roles
    any                                 those that have answered directly since (`direct.py`)
    `CRASH_WAIT_S`, if unannounced      also those with an open path in the `ESTABLISHED_S` before
    `STOP_WAIT_S`, if announced         also those that passed their last check before the loss

Any other member is taken to be behind a firewall, and keeps its state until a hub returns. So is
a member that still connects to the local one, although the opposite direction is blocked.
"""

from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from msgspec import Struct, field

from gossip.swim.context import SILENCE_INTERVALS, SwimContext
from gossip.swim.deadlines import Deadline
from gossip.swim.hubs.direct import DirectPaths
from gossip.swim.table import MemberEntry
from gossip.types import Address, MemberName

ESTABLISHED_S: Final = 90.0
"""A path that has been blocked for this long, while a hub was reachable, is behind a firewall."""
NOTICE_S: Final = 5.0
"""The time for which a newly blocked path can still seem open."""
SETTLED_S: Final = 10.0
"""A member that starts behind a firewall, or its peer, is a dependent well within this time."""
CRASH_WAIT_S: Final = 10.0
STOP_WAIT_S: Final = 90.0
JOIN_WAIT_S: Final = 10.0
"""A member that has never had a hub is probably still joining, and checks its paths after this."""


class _Outage(Struct):
    begun_at: float
    direct_before: list[MemberEntry]
    callers: set[MemberEntry] = field(default_factory=set)
    """The other members that have sent a TCP ping since, and so are not beyond a partition."""


class OutageTracker:
    """Maintains `Topology.are_hubs_silent` and `Topology.missing` on a member that is not a hub.

    It calls `on_roles_changed(now)` when the hubs' pings stop or resume.
    """

    def __init__(
        self, context: SwimContext, direct: DirectPaths, on_roles_changed: Callable[[float], None]
    ) -> None:
        self._context, self._topology, self._table = context, context.topology, context.table
        self._direct, self._on_roles_changed = direct, on_roles_changed
        self._interval_s = context.config.swim.probe_interval_s
        self._timer = Deadline()
        self._outage: _Outage | None = None
        self._hub_heard_at = -inf
        self._has_had_hub = False

    def note_member(self, entry: MemberEntry, *, now: float) -> None:
        """Record when a member enters or leaves the mesh. Call this after `Topology.update`."""
        if not (entry.is_gone or entry.name in self._topology.dependents):
            entry.in_mesh_since = min(entry.in_mesh_since, now)
        elif entry.in_mesh_since < inf:
            if entry.name == self._context.name:
                self._hub_heard_at = now  # The hubs only begin to ping the local member now.
                self._record_open_paths(self._table, now)
            else:
                self._record_open_paths([entry], now)
            entry.in_mesh_since = inf

    def note_ping(self, sender: str, *, now: float) -> None:
        if self._topology.is_hub_name(sender):
            self._hear_hub(now)

    def note_tcp_ping(self, sender: MemberName) -> None:
        outage, entry = self._outage, self._table.get(sender)
        # No firewall blocked the members in `direct_before`, and they may die after connecting.
        if outage is not None and entry is not None and entry not in outage.direct_before:
            outage.callers.add(entry)

    def note_ack(self, source: Address, *, now: float) -> None:
        for sender in self._table.at(source):
            if self._topology.is_hub_name(sender.name):
                self._hear_hub(now)
            else:
                self._direct.note_ack(sender, now=now)

    def handle_stall(self, stalled_s: float, *, now: float) -> None:
        """Do not count a stall of the local process as silence, since pings may be unread."""
        if not self._topology.are_hubs_silent:
            self._hub_heard_at = min(now, self._hub_heard_at + stalled_s)

    def handle_roles_changed(self, *, now: float) -> None:
        topology = self._topology
        if topology.has_hub:
            self._outage, self._has_had_hub = None, True
            topology.missing.clear()
        elif self._outage is None and topology.dependents:
            self._outage = _Outage(now, list(topology.direct.values()))
            self._direct.survey(begin_at=now if self._has_had_hub else now + JOIN_WAIT_S)
        if topology.dependents and not (topology.is_hub or self._timer.is_armed):
            self._context.deadlines.arm(self._timer, now + self._interval_s, self._tick)

    def _record_open_paths(self, members: Iterable[MemberEntry], now: float) -> None:
        """Record the paths to `members` as open if both ends have long been in the mesh."""
        own = self._table.get(self._context.name)
        assert own is not None
        for entry in members:
            if entry.tcp_reached and max(own.in_mesh_since, entry.in_mesh_since) <= now - SETTLED_S:
                entry.presumed_open_at = now

    def _hear_hub(self, now: float) -> None:
        self._hub_heard_at = now
        if self._topology.set_hubs_silent(False):
            self._on_roles_changed(now)

    def _tick(self, now: float) -> None:
        topology = self._topology
        if topology.dependents:
            self._context.deadlines.arm(self._timer, now + self._interval_s, self._tick)
        is_silent = now - self._hub_heard_at > SILENCE_INTERVALS * self._interval_s
        if topology.set_hubs_silent(topology.is_dependent and is_silent):
            self._on_roles_changed(now)
        self._direct.refresh(now=now)
        if self._outage is not None and not topology.hubs:
            topology.missing = {
                entry.name
                for entry in self._expected_members(self._outage, now)
                if not (
                    entry.is_gone or entry in self._outage.callers or topology.has_path(entry.name)
                )
            }

    def _expected_members(self, outage: _Outage, now: float) -> list[MemberEntry]:
        """Return the members whose silence no firewall explains, as in the module's table."""
        if self._topology.was_stop_announced:
            return outage.direct_before if now >= outage.begun_at + STOP_WAIT_S else []
        if now < outage.begun_at + CRASH_WAIT_S:
            return []
        since = outage.begun_at - ESTABLISHED_S + NOTICE_S
        return [one for one in self._table if max(one.tcp_reached_at, one.presumed_open_at) > since]
