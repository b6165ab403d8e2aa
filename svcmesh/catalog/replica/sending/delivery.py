"""Chooses the agents that receive a catalog change. No I/O.

`relay.py` implements the broadcast tree, `hub_relay.py` a server's forwarding past firewalls, and
`newcomers.py` the first contact with a new peer. Delivery is best effort: `replica/repair/`
fetches what is lost.
"""

from collections.abc import Callable, Sequence
from random import Random

from gossip.swim.hubs.topology import Topology
from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.codec import encoded_bytes
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.identity import Bindings
from svcmesh.catalog.replica.local_state import ReplicaState
from svcmesh.catalog.replica.messages import CatalogMessage, Page, Pages, Summaries
from svcmesh.catalog.replica.sending.broadcast import ENVELOPE_BYTES, BroadcastMode, rumor_targets
from svcmesh.catalog.replica.sending.hub_relay import HubRelay
from svcmesh.catalog.replica.sending.newcomers import Newcomers
from svcmesh.catalog.replica.sending.relay import TreeRelay


class Delivery:
    """Sends new records to the agents that should get them from this one.

    A *dependent* is a client agent behind a firewall, a *hub* is a server, and any other agent is
    *ordinary*. A pool is *large* above `broadcast_peers_max` peers. The recipients of a page are:

    | Local role | Source of the page     | Small pool           | Large pool        |
    | ---------- | ---------------------- | -------------------- | ----------------- |
    | ordinary   | written                | mesh                 | tree              |
    | ordinary   | direct                 | none                 | none              |
    | ordinary   | tree                   | children             | children          |
    | ordinary   | fetched                | none                 | none              |
    | ordinary   | fetched from newcomer  | none                 | tree              |
    | dependent  | written                | hubs                 | hubs              |
    | dependent  | direct                 | none                 | none              |
    | dependent  | fetched                | none                 | none              |
    | dependent  | fetched from newcomer  | none                 | none              |
    | hub        | written                | fan-out, mesh        | fan-out, tree     |
    | hub        | direct                 | fan-out, recap       | fan-out           |
    | hub        | direct from dependent  | fan-out, mesh        | fan-out, tree     |
    | hub        | tree                   | fan-out, children    | fan-out, children |
    | hub        | fetched                | fan-out, recap       | fan-out           |
    | hub        | fetched from dependent | fan-out, mesh        | fan-out, tree     |
    | hub        | fetched from newcomer  | fan-out, mesh, recap | fan-out, tree     |

    - mesh: every peer that is not a dependent, directly.
    - tree: the same peers, along the broadcast tree.
    - children: this agent's children in that tree.
    - fan-out: the dependents that this hub serves, and the other hubs, if the pool has dependents.
    - recap: the ordinary agents, which are sent only the version, a second later.

    That assumes that a hub serves every dependent. A dependent that no hub serves writes as an
    ordinary agent does, and also to the hubs. It stays out of the tree, where its blocked paths
    would delay other agents. Instead, the few agents that watch it pass it every new page
    (`Topology.neighbors`). In a small pool, it is also part of the mesh.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        state: ReplicaState,
        bindings: Bindings,
        *,
        name: str,
        send: Callable[[Sequence[str], CatalogMessage], None],
        on_tree_pages: Callable[[str | None, Sequence[Page], float], None],
        on_direct_broadcast: Callable[[float], None],
        now: float,
        rng: Random,
    ) -> None:
        """Start without hubs or dependents, until `use_topology` is called.

        Messages go out through `send(peers, message)`. `on_tree_pages(sender, pages, now)` receives
        the pages that come down the tree. `on_direct_broadcast(now)` is called for each broadcast
        that its recipients do not acknowledge.
        """
        self._config, self._state, self._bindings = config, state, bindings
        self._name, self._rng = name, rng
        self._send, self._on_direct_broadcast = send, on_direct_broadcast
        self.tree_relay = TreeRelay(
            config,
            name=name,
            peers=lambda: bindings.peers,
            send=send,
            deliver=on_tree_pages,
            now=now,
            rng=rng,
        )
        """Handles the `Relay`, `Ack` and `Detour` messages that this agent receives."""
        self._newcomers = Newcomers(config, rng=rng)
        self.use_topology(Topology(name))

    def use_topology(self, topology: Topology) -> None:
        """Follow gossip's view of the hubs and dependents. Call it before joining."""
        self._topology = topology
        self._hub_relay = HubRelay(
            self._config,
            self._state,
            topology,
            peers=lambda: self._bindings.peers,
            send=self._send,
            broadcast=self._broadcast,
        )

    @property
    def mode(self) -> BroadcastMode | None:
        """The kind of broadcast that suits the pool's size; None if there are no peers."""
        peers = len(self._bindings.peers)
        if peers <= self._config.broadcast_peers_max:
            return BroadcastMode.DIRECT if peers else None
        return BroadcastMode.TREE

    @property
    def is_dependent(self) -> bool:
        """Whether this agent is behind a firewall, and receives changes from the servers."""
        return self._topology.is_dependent

    @property
    def has_dependents(self) -> bool:
        """Whether any agent of the pool, which may be this one, is behind a firewall."""
        return bool(self._topology.dependents)

    @property
    def deadline_at(self) -> float:
        """When `handle_timer` is due, or infinity."""
        return min(self.tree_relay.deadline_at, self._hub_relay.deadline_at)

    def handle_timer(self, *, now: float) -> None:
        self.tree_relay.handle_timer(now=now)
        self._hub_relay.handle_timer(now=now)

    # -- peers ------------------------------------------------------------------------------

    def note_alive(self, name: str, *, now: float) -> None:
        """Handle a member that joined, recovered or changed its role."""
        self._update_tree(name)
        if name in self._topology.dependents:
            self._hub_relay.note_new_dependent(self._bindings.node_id(name), now=now)

    def note_gone(self, name: str) -> None:
        """Handle a member that failed or left."""
        self._update_tree(name)

    def should_greet(self, name: str) -> bool:
        """Decide whether this agent starts an anti-entropy round with a new peer at once."""
        has_path = self._topology.has_path(name)
        return has_path and self._newcomers.should_greet(len(self._bindings.peers))

    def note_newcomer(self, node_id: NodeId, *, now: float) -> None:
        """Remember that a peer is new, and so may have records that it has never broadcast."""
        self._newcomers.note(node_id, now=now)

    def reachable_peers(self) -> Sequence[str]:
        """Return the peers that no firewall is known to block, or all if no server relays."""
        peers, topology = self._bindings.bound_peers, self._topology
        if topology.is_dependent:
            return [hub for hub in topology.sync_partners() if hub in peers] or peers
        if topology.dependents and topology.hubs and not topology.is_hub:
            return [peer for peer in peers if peer not in topology.dependents]
        return peers

    def source_of(self, sender: str | None, writer: NodeId) -> str | None:
        """Return the peer to ask for the records before a broadcast page, if there is one.

        The root of the tree has no `sender`. It asks the writer, or past a firewall a server.
        """
        source = sender or self._bindings.name_of(writer)
        if sender is None and not (source and self._topology.has_path(source)):
            source = next(iter(self._topology.hubs), None)
        return source if source and self._bindings.is_peer(source) else None

    def _update_tree(self, name: str) -> None:
        relay = self.tree_relay
        if self._bindings.is_peer(name) and name not in self._topology.dependents:
            relay.tree = relay.tree.with_member(name)
        elif name != self._name:
            relay.tree = relay.tree.without_member(name)

    # -- records ----------------------------------------------------------------------------

    def send_written(self, rumor: Pages | Summaries, *, now: float) -> None:
        """Send this agent's own writes, or the announcement of those that are too large."""
        self._hub_relay.note_written(rumor, now=now)
        self._broadcast(rumor, now)
        if self._uses_tree:
            hubs = self._topology.hubs if self.is_dependent else {}
            if peers := [*hubs, *self._neighbors()]:
                self._send(peers, rumor)

    def announce_own_records(self, *, now: float) -> None:
        """Tell a small pool the version of the local node's records. See `newcomers.py`."""
        summary = self._state.own.summary(self._state.own_log.origin.node_id)
        if summary is not None and self.mode is BroadcastMode.DIRECT:
            self._broadcast(Summaries((), (summary,), is_answer=False), now)

    def forward(self, sender: str | None, new_pages: Sequence[Page], *, now: float) -> None:
        """Forward new records. `sender` is None if they came through the broadcast tree."""
        self._hub_relay.note_received(sender, new_pages, now=now)
        neighbors = [name for name in self._neighbors() if name != sender]
        if neighbors and new_pages and self._fits_datagram(new_pages):
            self._send(neighbors, Pages(tuple(new_pages), is_answer=False))

    def broadcast_for_newcomer(
        self, peer: str, peer_id: NodeId, fetched: Sequence[Page], *, now: float
    ) -> None:
        """Broadcast a new peer's own records, unless every agent fetches them from that peer."""
        topology = self._topology
        if peer in topology.dependents:
            return  # `forward` broadcasts these.
        if self._uses_tree or (topology.is_hub and topology.dependents):
            for page in self._newcomers.pages_to_broadcast(peer_id, fetched, now=now):
                self._broadcast(Pages((page,), is_answer=False), now)

    @property
    def _uses_tree(self) -> bool:
        return self.mode is BroadcastMode.TREE and not self._topology.is_served(self._name)

    def _neighbors(self) -> list[str]:
        return [one.name for one in self._topology.neighbors if self._bindings.is_peer(one.name)]

    def _fits_datagram(self, pages: Sequence[Page]) -> bool:
        """Return whether `pages` are changes that fit in one datagram, and not a full transfer."""
        room_bytes = self._config.datagram_bytes_max - ENVELOPE_BYTES
        return not any(page.is_full for page in pages) and (
            sum(map(encoded_bytes, pages)) <= room_bytes
        )

    def _broadcast(self, message: Pages | Summaries, now: float) -> None:
        if self._uses_tree and isinstance(message, Pages):
            self.tree_relay.submit(message.pages, now=now)
            return
        self._on_direct_broadcast(now)
        self._send(rumor_targets(self._direct_peers(), self._config, rng=self._rng), message)

    def _direct_peers(self) -> Sequence[str]:
        """Return the peers that a broadcast outside the tree is meant for."""
        peers, topology = self._bindings.peers, self._topology
        if topology.is_served(self._name):
            return list(topology.hubs)
        if topology.dependents and not topology.is_dependent:
            return [peer for peer in peers if not topology.is_served(peer)]
        return peers
