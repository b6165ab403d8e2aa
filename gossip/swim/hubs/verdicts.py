"""Delays an unexpected dead message, so that the accused member can refute it.

A member that is cut off declares its peers dead, and may still gossip those messages when it
reconnects. The suspicions arrive at the same time or never, so the peers have had no chance to
refute them.

A leave is delayed only if a host with the same name may have sent it (`swim/contested_names.py`).

If the application names no hubs, dead messages apply at once, as in memberlist.
"""

from collections.abc import Callable
from functools import partial

from gossip.swim.context import SwimContext
from gossip.swim.piggyback import PacketBuilder
from gossip.swim.relays import choose_hubs
from gossip.swim.table import MemberEntry
from gossip.types import Address, MemberName, MemberState
from gossip.wire.messages import Dead, Suspect


class DelayedVerdicts:
    """Holds at most one dead message for each member, and then calls `apply(dead, now)`."""

    def __init__(
        self, context: SwimContext, packets: PacketBuilder, apply: Callable[[Dead, float], object]
    ) -> None:
        self._context, self._topology = context, context.topology
        self._packets, self._apply = packets, apply
        self._held: dict[MemberName, Dead] = {}

    def hold(self, dead: Dead, *, source: Address, now: float) -> bool:
        """Delay a received message by the probe timeout. Return False if it needs no delay."""
        context = self._context
        entry = context.table.get(dead.node)
        if (
            entry is None
            or dead.incarnation < entry.incarnation
            or _is_own_leave(dead, entry, source)
        ):
            return False
        if dead.node in self._held:
            self._held[dead.node] = dead
            return True
        if self._topology.role_of is None or not self._is_unexpected(entry, now=now):
            return False
        self._held[dead.node] = dead
        suspect = Suspect(dead.incarnation, dead.node, dead.from_node)
        hubs = [] if self._topology.has_path(entry.name) else choose_hubs(context, entry)
        for to in hubs or [entry]:
            self._packets.send_exactly(to, suspect)
        apply_at = now + context.config.swim.probe_timeout_s
        context.deadlines.call_at(apply_at, partial(self._release, dead.node))
        return True

    def _is_unexpected(self, entry: MemberEntry, *, now: float) -> bool:
        """Return True if another member is alive, or was suspected too recently to have refuted."""
        if entry.state is MemberState.SUSPECT:
            return now - entry.changed_at < self._context.config.swim.probe_interval_s
        return entry.state is MemberState.ALIVE and entry.name != self._context.name

    def _release(self, name: MemberName, now: float) -> None:
        # After a refutation, the message has an old incarnation and is ignored.
        self._apply(self._held.pop(name), now)


def _is_own_leave(dead: Dead, entry: MemberEntry, source: Address) -> bool:
    """Return True if `dead` is a leave with the member's known incarnation, or from its address."""
    is_leave = dead.from_node == dead.node
    return is_leave and (dead.incarnation == entry.incarnation or source == entry.address)
