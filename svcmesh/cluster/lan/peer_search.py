"""Finds a running peer quickly after a restart, when most of the former peers may be unreachable.

Gossip dials one random former peer per second, which takes minutes on the small side of a
partition. It must not dial faster, because each dial is a push/pull. Pings are cheap, so the search
sends many, and tells gossip which peer to dial next. `former_peers.py` decides when to search.
"""

import asyncio
from collections.abc import Callable, Container, Iterable, Sequence
from math import inf
from random import Random
from typing import Final

from gossip import Gossip
from gossip.serf.events import MemberStatus
from gossip.serf.failed_peers import DIAL_PAUSE_S_MIN
from gossip.types import Address, MemberName, Peer
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.lib.loop.tasks import BackgroundTasks

PING_PAUSE_S: Final = 0.025
PINGS_MAX: Final = 200
"""Without a limit, every client behind a firewall would ping every other."""
DIAL_PAUSE_S: Final = 0.9 * DIAL_PAUSE_S_MIN
"""The pause after a dial. It ends just before gossip's next dial, so as to replace that one."""
SERVER_PINGS_S: Final = 0.2
"""The time allowed for the servers' pings, so that a server that responds is dialed first."""
RESPONSE_S: Final = 2.0
"""The time allowed for the last ping and its dial."""
HOST_BITS: Final = 8
"""Addresses that differ only in this many final bits count as one subnet."""


def search_order(
    peers: Iterable[Peer],
    *,
    own: Address,
    servers: Container[str],
    failed: Container[str],
    rng: Random,
) -> list[Peer]:
    """Return up to `PINGS_MAX` of `peers`, beginning with those most likely to respond.

    Servers are first, because a firewall may block all others, and clients that had failed are
    last. Nearer subnets come earlier, because hosts that are cut off together tend to share one.
    """
    own_bits = int.from_bytes(own.packed)

    def rank(peer: Peer) -> tuple[bool, bool, int, float]:
        subnet_distance = (int.from_bytes(peer.address.packed) ^ own_bits) >> HOST_BITS
        return peer.name not in servers, peer.name in failed, subnet_distance, rng.random()

    return sorted(peers, key=rank)[:PINGS_MAX]


class PeerSearch:
    """Pings each missing peer once, and dials those that respond, until the catalog has synced.

    The first response does not end the search, because that peer may have just restarted too.
    """

    def __init__(self, pool: GossipPool, *, has_synced: Callable[[], bool], rng: Random) -> None:
        self._pool, self._has_synced, self._rng = pool, has_synced, rng
        self._tasks = BackgroundTasks()
        self._dialing = asyncio.Lock()
        """Held for `DIAL_PAUSE_S` after each dial, which postpones further pings and dials."""
        self.result_due_at = -inf
        """The time by which the search should have found a peer, if one is in reach."""

    def start(self, servers: Container[str], *, after_s: float) -> None:
        """Search among the peers that gossip is redialing. Gossip must be running."""
        gossip = self._pool.gossip
        peers = search_order(
            gossip.failed_peers(),
            own=gossip.local.address,
            servers=servers,
            failed={member.name for member, _ in gossip.failed()},
            rng=self._rng,
        )
        duration_s = after_s + len(peers) * PING_PAUSE_S + RESPONSE_S
        self.result_due_at = asyncio.get_running_loop().time() + duration_s
        self._tasks.spawn(self._ping_all(peers, after_s))
        if names := [peer.name for peer in peers if peer.name in servers]:
            self._tasks.spawn(self._dial_servers_if_alone(names, after_s + SERVER_PINGS_S))

    async def close(self) -> None:
        await self._tasks.cancel_all()

    async def _ping_all(self, peers: Iterable[Peer], after_s: float) -> None:
        await asyncio.sleep(after_s)
        for peer in peers:
            async with self._dialing:
                if not self._is_wanted(peer):
                    continue
                self._tasks.spawn(self._dial_if_running(self._pool.gossip, peer))
            await asyncio.sleep(PING_PAUSE_S)

    async def _dial_if_running(self, gossip: Gossip, peer: Peer) -> None:
        if not await gossip.ping(peer.name, peer.address):
            return
        async with self._dialing:
            if self._is_wanted(peer):
                self._pool.gossip.reconnect([peer.name])
                await asyncio.sleep(DIAL_PAUSE_S)

    async def _dial_servers_if_alone(self, names: Sequence[MemberName], after_s: float) -> None:
        """Dial even silent servers, because a firewall may block all other peers.

        A dial waits longer than a ping, so it also reaches a server whose host is still booting.
        """
        await asyncio.sleep(after_s)
        async with self._dialing:
            if self._pool.is_started and self._pool.present_count() == 1:
                self._pool.gossip.reconnect(names)

    def _is_wanted(self, peer: Peer) -> bool:
        if not self._pool.is_started or self._has_synced():
            return False
        member = self._pool.gossip.member(peer.name)
        return member is None or member.status is MemberStatus.FAILED
