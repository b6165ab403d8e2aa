"""Carries rumors to and from dependents, which gossip may not reach.

Every member sends its own rumors directly to the hubs, because it may be behind a firewall that it
has not noticed yet. A hub forwards each new rumor to its dependents and to the other hubs.
`__init__.py` explains the roles.
"""

from math import inf

from gossip.swim.context import SwimContext
from gossip.swim.deadlines import Deadline
from gossip.swim.hubs.fanout import Fanout
from gossip.swim.piggyback import PacketBuilder
from gossip.wire.codec import encode_message
from gossip.wire.framing import PART_OVERHEAD_BYTES
from gossip.wire.limits import COMPOUND_PARTS_MAX
from gossip.wire.messages import Alive, Dead, Suspect


class RumorForwarder:
    def __init__(self, context: SwimContext, packets: PacketBuilder, *, room_bytes: int) -> None:
        self._context, self._topology, self._packets = context, context.topology, packets
        part_bytes_min = room_bytes // COMPOUND_PARTS_MAX + 1
        self._fanout: Fanout[bytes] = Fanout(
            context.topology,
            lambda body: max(len(body) + PART_OVERHEAD_BYTES, part_bytes_min),
            room_bytes=room_bytes,
        )
        self._timer = Deadline()
        self._had_dependents = False

    def forward(self, body: bytes, *, to_hubs: bool, now: float) -> None:
        """Pass on a new, encoded rumor. A member that is not a hub does so only with `to_hubs`."""
        if self._topology.is_hub:
            self._fanout.add(body, now=now)
            self._schedule(now)
        elif to_hubs:
            for hub in self._topology.hubs.values():
                self._packets.send_encoded(hub, (body,))

    def is_for_hubs(self, message: Alive | Suspect | Dead) -> bool:
        """Return whether a new rumor about a member must be sent directly to the hubs."""
        topology, own_name = self._topology, self._context.name
        if message.node == own_name:
            return True
        if not (topology.dependents and isinstance(message, Suspect)):
            return False
        # A hub that accuses a member may be cut off from it, and from the other hubs. The member
        # can then refute only if a dependent passes the suspicion on to those hubs.
        is_from_hub = topology.is_dependent and topology.is_hub_name(message.from_node)
        return message.from_node == own_name or (is_from_hub and topology.hub_count > 1)

    def handle_roles_changed(self, *, now: float) -> None:
        has_dependents = bool(self._topology.dependents)
        if has_dependents and not self._had_dependents:
            # If this is the only hub, no other member can tell the dependents that it is back.
            self.forward(encode_message(self._context.local), to_hubs=False, now=now)
        self._had_dependents = has_dependents
        self._schedule(now)

    def _schedule(self, now: float) -> None:
        if not self._timer.is_armed and (due_at := self._fanout.deadline_at) < inf:
            self._context.deadlines.arm(self._timer, max(due_at, now), self._send_batch)

    def _send_batch(self, now: float) -> None:
        hubs, dependents = self._topology.hubs, self._topology.dependents
        for bodies, names in self._fanout.take_batch(now=now):
            for name in names:
                self._packets.send_encoded(hubs.get(name) or dependents[name], tuple(bodies))
        self._schedule(now)
