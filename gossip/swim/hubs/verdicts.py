"""Delays a dead message about an unsuspected member, so that the member can refute it.

A member that is cut off declares its peers dead, and may still gossip those messages when it
reconnects. The peers never received the suspicions, and hubs would spread the mistake at once.
"""

from collections.abc import Callable
from functools import partial

from gossip.swim.context import SwimContext
from gossip.swim.piggyback import PacketBuilder
from gossip.types import MemberName, MemberState
from gossip.wire.messages import Dead, Suspect


class DelayedVerdicts:
    """Holds at most one dead message for each member, and then calls `apply(dead, now)`."""

    def __init__(
        self, context: SwimContext, packets: PacketBuilder, apply: Callable[[Dead, float], object]
    ) -> None:
        self._context, self._topology = context, context.topology
        self._packets, self._apply = packets, apply
        self._held: dict[MemberName, Dead] = {}

    def hold(self, dead: Dead, *, now: float) -> bool:
        """Delay a received message by the probe timeout. Return False if it needs no delay."""
        context = self._context
        entry = context.table.get(dead.node)
        if entry is None or dead.incarnation < entry.incarnation or dead.from_node == dead.node:
            return False
        if dead.node in self._held:
            self._held[dead.node] = dead
            return True
        is_unexpected = entry.state is MemberState.ALIVE and dead.node != context.name
        if not (is_unexpected and (self._topology.dependents or self._is_hub(dead.from_node))):
            return False
        self._held[dead.node] = dead
        suspect = Suspect(dead.incarnation, dead.node, dead.from_node)
        for to in [entry] if self._topology.has_path(entry.name) else self._topology.own_hubs():
            self._packets.send_exactly(to, suspect)
        apply_at = now + context.config.swim.probe_timeout_s
        context.deadlines.call_at(apply_at, partial(self._release, dead.node))
        return True

    def _is_hub(self, name: MemberName) -> bool:
        """Return whether a member is a hub, including one that has been declared dead."""
        entry = self._context.table.get(name) or self._context.tombstones.get(name)
        return entry is not None and self._topology.declares_hub(entry.meta)

    def _release(self, name: MemberName, now: float) -> None:
        # After a refutation, the message has an old incarnation and is ignored.
        self._apply(self._held.pop(name), now)
