"""Joins and leaves the LAN and WAN gossip pools."""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from gossip.types import Address, MemberName
from svcmesh.cluster.common.joining import SEARCH_S
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.common.suspicion_text import silent_s
from svcmesh.cluster.common.tags import STORE_TAG, StoreTag, is_consul_server, server_port
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.config import AgentConfig
from svcmesh.net.rpc import RpcPool
from svcmesh.store.server.status import ServerStatus, fetch_status

if TYPE_CHECKING:
    from svcmesh.cluster.wan.pool.wan import WanPool

UNANSWERED_S: Final = 30.0
"""How long after startup to wait for a peer before assuming that none will respond."""


class Joining:
    """Manages the agent's membership in the LAN and WAN gossip pools.

    `give_up` is called with the reason when join retries are exhausted and the agent must exit.
    """

    def __init__(
        self,
        config: AgentConfig,
        lan: LanPool,
        wan: WanPool | None,
        calls: RpcPool,
        *,
        give_up: Callable[[str], None],
    ) -> None:
        """Create the object without joining. `wan` is None unless this agent uses WAN gossip."""
        self._lan, self._all_wan, self._give_up = lan, wan, give_up
        self._has_peers = lan.knew_others or bool(config.retry_join or config.start_join)
        """Whether there are join addresses or previously known peers to look for."""
        self._started_at = asyncio.get_running_loop().time()
        self._calls = calls
        self._alone_at = self._bootstrap_at = self._started_at
        # A server tries every address, because each may be a server that it must find.
        if not config.server:
            lan.joiner.is_enough = self._is_server_with_leader

    async def _is_server_with_leader(self, address: Address) -> bool:
        """Return whether a join through `address` has reached a working cluster.

        A server without a leader may be new or cut off, and not know the other servers yet.
        """
        for server in self._lan.servers:
            if server.address == address and not is_consul_server(server.tags):
                status = await fetch_status(self._calls, (address.host, server_port(server.tags)))
                return isinstance(status, ServerStatus) and bool(status.leader)
        return False

    @property
    def _wan(self) -> WanPool | None:
        """The WAN pool, or None if it is not running. In coexistence mode it starts later."""
        wan = self._all_wan
        return wan if wan is not None and wan.pool.is_started else None

    def has_searched(self) -> bool:
        """Return whether initial peer discovery has succeeded, timed out or was not needed."""
        if not self._has_peers or self._lan.joiner.has_answer:
            return True
        waited_s = asyncio.get_running_loop().time() - self._started_at
        # Previously known peers are found by gossip, without an explicit join.
        return self._lan.pool.present_count() > 1 or waited_s >= UNANSWERED_S

    def may_bootstrap(self) -> bool:
        """Return whether this server has looked long enough for a cluster whose state it has lost.

        After a power cycle, client agents can find it before the other servers are back. They
        would follow it into a new cluster. Call this periodically.
        """
        lan, now = self._lan, asyncio.get_running_loop().time()
        if lan.pool.present_count() < 2:
            self._alone_at = now
        elif lan.joiner.has_unreached and len(lan.servers) < 2 and now < self._alone_at + SEARCH_S:
            return False
        return self.has_searched() and now >= self._bootstrap_at

    def postpone_bootstrap(self) -> None:
        self._bootstrap_at = asyncio.get_running_loop().time() + SEARCH_S

    def announce(self, store: StoreTag) -> None:
        """Advertise this server's Raft cluster in a gossip tag, in both pools."""
        self._lan.pool.set_tag(STORE_TAG, store.pack())
        if self._wan is not None:
            self._wan.pool.set_tag(STORE_TAG, store.pack())

    def silent_s(self, node: str) -> float:
        """Return the seconds since an unresponsive node was first suspected."""
        return silent_s(self._lan.pool.gossip, MemberName(node))

    async def join_at_start(self, config: AgentConfig) -> None:
        """Join the addresses in `start_join` and `start_join_wan`.

        Raises:
            JoinError: The join failed in one of the pools, and the agent must exit.
        """
        if config.start_join:
            await self._lan.joiner.join_at_start(
                config.start_join, has_retry_join=bool(config.retry_join)
            )
        if config.start_join_wan and self._wan is not None:
            await self._wan.joiner.join_at_start(
                config.start_join_wan, has_retry_join=bool(config.retry_join_wan)
            )

    def retry_join(self, config: AgentConfig) -> None:
        """Start background join attempts in both pools, replacing any earlier ones.

        Without `retry_join`, the `start_join` addresses are used to rejoin if all peers are lost.
        """
        self._lan.configure_joins(config)
        self._lan.joiner.keep_trying(
            config.retry_join or config.start_join,
            interval_s=config.retry_interval_s,
            attempts_max=config.retry_max if config.retry_join else 0,
            on_exhausted=lambda: self._give_up("max join retry exhausted, exiting"),
        )
        self.retry_join_wan(config)

    def retry_join_wan(self, config: AgentConfig) -> None:
        """Start background join attempts in the WAN pool, if that pool is running."""
        if self._wan is not None:
            # During a migration, the addresses can still be those of Consul servers, which the
            # pool refuses. The limit would then end this server just after the store cutover.
            is_limited = config.retry_join_wan and not config.consul.is_coexisting
            self._wan.joiner.keep_trying(
                config.retry_join_wan or config.start_join_wan,
                interval_s=config.retry_interval_wan_s,
                attempts_max=config.retry_max_wan if is_limited else 0,
                on_exhausted=lambda: self._give_up("max join -wan retry exhausted, exiting"),
            )

    async def announce_restart(self, seconds: float) -> None:
        """Ask the members of both pools to wait `seconds` for this agent to restart."""
        await asyncio.gather(*(pool.announce_restart(seconds) for pool in self._pools))

    @property
    def _pools(self) -> list[GossipPool]:
        return [self._lan.pool] if self._wan is None else [self._lan.pool, self._wan.pool]

    async def leave(self) -> None:
        """Leave both pools, and return once the leave has been broadcast."""
        # Stop join attempts first, because a pool that is leaving rejects them.
        await self._lan.joiner.close()
        if self._wan is not None:
            await self._wan.joiner.close()
        await asyncio.gather(*(pool.gossip.leave() for pool in self._pools))
