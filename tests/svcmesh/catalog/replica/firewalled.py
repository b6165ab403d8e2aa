"""A scripted replica in a pool that has a server, and a client behind a firewall."""

from gossip.swim.hubs.topology import Role, Topology
from gossip.swim.table import MemberEntry
from gossip.types import MemberState
from svcmesh.catalog.replica.changes import SendCatalog
from svcmesh.catalog.replica.messages import Ack, Relay
from svcmesh.catalog.replica.sending.newcomers import NEW_S
from svcmesh.catalog.replica.sending.tree import BroadcastTree
from tests.svcmesh.catalog.replica.scripted import SLOW, Agent

CLIENTS = ["a", "b", "c", "e2"]
"""With these names, the agent has both a parent and a child in the broadcast tree."""


class FirewalledAgent(Agent):
    """The agent "own". Its peers are `CLIENTS`, the hub "server" and the dependent "dmz"."""

    def __init__(self, role, *, is_large=False):
        peers = [*CLIENTS, "server", "dmz"]
        limit = len(peers) - 1 if is_large else len(peers)
        super().__init__(peers, broadcast_peers_max=limit, **SLOW)
        self.topology = Topology("own")
        self.topology.role_of = lambda meta: Role[meta.decode()]
        self.replica.use_topology(self.topology)
        self.set_role("server", Role.HUB)
        self.set_role("dmz", Role.DEPENDENT)
        self.set_role("own", role)
        self.run(NEW_S + 1)
        self.clear()

    @property
    def tree(self):
        tree = BroadcastTree()
        for name in {"own", *self.replica.peers} - self.topology.dependents.keys():
            tree = tree.with_member(name)
        return tree

    def set_role(self, name, role):
        meta, address = role.name.encode(), bytes([127, 0, 0, 1])
        self.topology.update(MemberEntry(name, address, 1, meta, b"", 1, MemberState.ALIVE, 0.0))
        self.join(name)

    def note(self, effects):
        """Also acknowledge the tree's packets, so that the agent bypasses no peer."""
        for effect in super().note(effects):
            if isinstance(effect, SendCatalog) and isinstance(effect.envelope.message, Relay):
                packet = effect.envelope.message
                checksum = self.tree.subtree(effect.to, packet.depth or 0).checksum
                self.receive(Ack(packet.number, packet.attempt, checksum), peer=effect.to)
        return effects
