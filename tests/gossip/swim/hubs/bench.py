"""One SWIM state machine in a pool with hubs and dependents."""

from functools import partial

from gossip.serf.roles import cause_of, role_of
from gossip.swim.effects import OpenTcpPing
from gossip.swim.events import DependenceChanged
from gossip.swim.hubs.topology import INBOUND, cause_for
from gossip.swim.piggyback import PacketBuilder
from gossip.wire.messages import Ack, IndirectPing, Nack, Ping
from gossip.wire.serf_values import encode_tags
from tests.gossip.machines import ME, name, of_type
from tests.gossip.swim.bench import SwimBench, addressed

TAGS = {
    "o": {},  # ordinary
    "H": {"hub": ""},
    "R": {"hub": "", "away": "9"},  # a restarting hub
    "d": {"via_hubs": cause_for("unknown")},  # a dependent
    "i": {"via_hubs": INBOUND},
    "0": {"via_hubs": cause_for(ME)},  # a dependent that cannot reach the local member
    "2": {"via_hubs": cause_for("m2")},
}


def is_hub(tags):
    return "hub" in tags


class HubBench(SwimBench):
    """`roles` has a key of `TAGS` for the local member, then for m1, m2 and so on.

    There is no gossip by default, and hubs are the only relays. They reply with `relay_reply`.
    TCP pings fail as `tcp_failures` says, and are otherwise acked.
    """

    def __init__(self, roles, **settings):
        roles = roles.replace(" ", "")
        defaults = {"probes": False, "gossip_nodes": 0, "indirect_count": 0}
        super().__init__(len(roles) - 1, tags=TAGS[roles[0]], **defaults | settings)
        self.topology = self.context.topology
        self.topology.role_of, self.topology.cause_of = partial(role_of, is_hub), cause_of
        self.packets = PacketBuilder(
            self.context, self.user_rumors, room_bytes=1400, emit=self.effects.append
        )
        self.relay_reply, self.tcp_failures = Ack, {}
        for number, role in enumerate(roles):
            self.set_role(number, role)

    def set_role(self, number, role):
        """Change a role without notifying the state machine. The local member has the number 0."""
        entry = self.table.get(name(number) if number else ME)
        entry.meta = encode_tags(TAGS[role])
        return self.topology.update(entry)

    def notice_roles(self):
        self.call(self.swim.adopt, [])

    def step(self):
        self.now = max(self.now, self.swim.next_deadline_at)
        return self.answer(self.call(self.swim.handle_timer))

    def answer(self, effects):
        """Answer the pings in `effects`. Return them with all effects that follow from that."""
        following = []
        for to, ping in addressed(Ping, effects):
            if to not in self.silent:
                following += self.receive(Ack(ping.seq_no), to)
        for to, request in addressed(IndirectPing, effects):
            if self.relay_reply is Ack or (self.relay_reply is Nack and request.nack):
                following += self.receive(self.relay_reply(request.seq_no), to)
        for dial in of_type(OpenTcpPing, effects):
            following += self.finish(dial, self.tcp_failures.get(dial.to))
        return effects + (following and self.answer(following))

    def causes(self):
        """Return each cause that the local member has asked to declare."""
        return [event.cause for event in of_type(DependenceChanged, self.effects)]


def recipients(kind, effects):
    """Return the sorted numbers of the members to which a message of type `kind` was sent."""
    return sorted(to.packed[-1] for to, _ in addressed(kind, effects))
