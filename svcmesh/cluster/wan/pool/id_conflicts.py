"""Decides whether a WAN member with this server's node ID is another running host.

A server that was recreated with its data directory finds its former name listed as alive for about
40 seconds. Only a ping tells that entry from the original of a copied server.
"""

from typing import Final

from gossip.serf.events import Member
from gossip.types import Incarnation, Peer
from svcmesh.cluster.common.joining import STILL_PINGING
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.tasks import BackgroundTasks

MEMBERS_MAX: Final = 16


class IdConflicts:
    """Pings the members that have this server's node ID, and remembers the results."""

    def __init__(self, pool: GossipPool, tasks: BackgroundTasks) -> None:
        self._pool, self._tasks = pool, tasks
        self._pinging: set[Peer] = set()
        self._running: BoundedDict[Peer, None] = BoundedDict(MEMBERS_MAX)
        """These are not pinged again, or a copy could join while the original restarts."""
        self._silent: BoundedDict[Peer, Incarnation] = BoundedDict(MEMBERS_MAX)

    def reason(self, member: Member) -> str | None:
        """Return why `member`, which has this server's node ID, is rejected, or None."""
        peer = Peer(member.name, member.address)
        if peer in self._running:
            return f"Member '{member.name}' has conflicting node ID '{member.tags['id']}'"
        if member.incarnation <= self._silent.get(peer, -1):
            return None
        if peer not in self._pinging and len(self._pinging) < MEMBERS_MAX:
            self._pinging.add(peer)
            self._tasks.spawn(self._ping(peer, member.incarnation))
        return f"Member '{member.name}' {STILL_PINGING}"

    async def _ping(self, peer: Peer, incarnation: Incarnation) -> None:
        if await self._pool.gossip.ping(*peer):
            self._running[peer] = None
        else:
            self._silent[peer] = incarnation
        self._pinging.discard(peer)
