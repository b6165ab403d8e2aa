"""How the records of a peer that joins or returns reach the pool. No I/O.

What such a *newcomer* wrote while it had no peers was never broadcast. In a small pool, every agent
*greets* it: it starts an anti-entropy round at once. In a large pool, that would overload the
newcomer, so only a few agents greet it. An agent that fetches a newcomer's own records broadcasts
them on its behalf.

An agent that restarts before it is declared failed is not greeted, because it never stopped being
a peer. In a large pool, the agent that it syncs with treats it as a newcomer. In a small pool, it
announces the version of its records after its sync, and the peers that lack them fetch them.
"""

from collections.abc import Iterable
from math import inf
from random import Random
from typing import Final

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Page
from svcmesh.catalog.replica.sending.broadcast import pages_for_tree
from svcmesh.lib.loop.bounded_dict import BoundedDict

GREETERS: Final = 8
"""The average number of agents in a large pool that greet a newcomer."""
NEW_S: Final = 10.0
"""How long a peer counts as a newcomer."""
NEWCOMERS_MAX: Final = 256


class Newcomers:
    """The peers that this agent has greeted recently, or that have compared while syncing."""

    def __init__(self, config: ReplicaConfig, *, rng: Random) -> None:
        self._config, self._rng = config, rng
        self._noted_at: BoundedDict[NodeId, float] = BoundedDict(NEWCOMERS_MAX)

    def should_greet(self, peer_count: int) -> bool:
        """Decide whether this agent, which has `peer_count` peers, greets a new one."""
        is_small = peer_count <= self._config.broadcast_peers_max
        return is_small or self._rng.random() * peer_count < GREETERS

    def note(self, node_id: NodeId, *, now: float) -> None:
        self._noted_at[node_id] = now

    def pages_to_broadcast(
        self, sender: NodeId, fetched: Iterable[Page], *, now: float
    ) -> list[Page]:
        """Return the sender's own records in `fetched`, sized for the tree, if it is a newcomer."""
        if now - self._noted_at.get(sender, -inf) > NEW_S:
            return []
        # A part of a full transfer is of use only to the agent that requested it.
        own = (page for page in fetched if page.origin.node_id == sender and not page.is_full)
        return [part for page in own for part in pages_for_tree(page, self._config)]
