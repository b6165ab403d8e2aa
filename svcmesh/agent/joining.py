"""The agent's places in its pools, LAN and perhaps WAN: joining at the start and later, leaving."""

import asyncio
from collections.abc import Callable
from typing import Final

from gossip.types import MemberName
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.cluster.lan.pool import GossipPool
from svcmesh.cluster.lan.suspicion_text import silent_s
from svcmesh.cluster.lan.tags import STORE_TAG, StoreTag
from svcmesh.cluster.wan.wan import WanPool
from svcmesh.config import AgentConfig

UNANSWERED_S: Final = 30.0
"""After this long nobody is expected to answer any more."""


class Joining:
    """Both pools together.

    `give_up` is told why the agent must end: it was to join, and cannot.
    """

    def __init__(
        self,
        config: AgentConfig,
        lan: LanPool,
        wan: WanPool | None,
        *,
        give_up: Callable[[str], None],
    ) -> None:
        """`wan` is None if we are not in that pool."""
        self._lan, self._all_wan, self._give_up = lan, wan, give_up
        self._has_whom = lan.knew_others or bool(config.retry_join or config.start_join)
        """Whether there is somebody to be looked for."""
        self._began_at = asyncio.get_running_loop().time()

    @property
    def _wan(self) -> WanPool | None:
        """None while we are not in that pool: guests in a cluster of Consul's join it later."""
        wan = self._all_wan
        return wan if wan is not None and wan.pool.is_started else None

    def has_searched(self) -> bool:
        """Whether we know who is there: who we were to join, or knew, has answered, or nobody will.

        A server founds no group before: there may be one that it has forgotten.
        """
        if not self._has_whom or self._lan.joiner.has_answer:
            return True
        waited_s = asyncio.get_running_loop().time() - self._began_at
        # Whom we knew is found by gossip, without being joined.
        return self._lan.pool.present_count() > 1 or waited_s >= UNANSWERED_S

    def announce(self, store: StoreTag) -> None:
        """Say in both pools of which group of servers we are."""
        self._lan.pool.set_tag(STORE_TAG, store.pack())
        if self._wan is not None:
            self._wan.pool.set_tag(STORE_TAG, store.pack())

    def silent_s(self, node: str) -> float:
        """How long ago somebody first missed an agent that does not answer any more."""
        return silent_s(self._lan.pool.gossip, MemberName(node))

    async def join_at_start(self, config: AgentConfig) -> None:
        """Join as `start_join` and `start_join_wan` say.

        Raises:
            JoinError: Nobody answers in one of the pools.
        """
        if config.start_join:
            await self._lan.joiner.join(config.start_join, is_start=True)
        if config.start_join_wan and self._wan is not None:
            await self._wan.joiner.join(config.start_join_wan, is_start=True)

    def retry_join(self, config: AgentConfig) -> None:
        """Join in the background as the configuration says, in place of what was tried so far.

        Who was joined at the start is looked for again, too, should all be lost.
        """
        self._lan.joiner.keep_trying(
            config.retry_join or config.start_join,
            interval_s=config.retry_interval_s,
            attempts_max=config.retry_max if config.retry_join else 0,
            on_exhausted=lambda: self._give_up("max join retry exhausted, exiting"),
        )
        self.retry_join_wan(config)

    def retry_join_wan(self, config: AgentConfig) -> None:
        """The same for the WAN pool, as soon as we are in it."""
        if self._wan is not None:
            self._wan.joiner.keep_trying(
                config.retry_join_wan or config.start_join_wan,
                interval_s=config.retry_interval_wan_s,
                attempts_max=config.retry_max_wan if config.retry_join_wan else 0,
                on_exhausted=lambda: self._give_up("max join -wan retry exhausted, exiting"),
            )

    async def ask_to_wait(self, seconds: float) -> None:
        """Have the others of both pools wait for our return."""
        await asyncio.gather(*(pool.ask_to_wait(seconds) for pool in self._pools))

    @property
    def _pools(self) -> list[GossipPool]:
        return [self._lan.pool] if self._wan is None else [self._lan.pool, self._wan.pool]

    async def leave(self) -> None:
        """Leave both pools; returns when the others have been told."""
        # A pool that is being left takes no attempt to join it.
        await self._lan.joiner.close()
        if self._wan is not None:
            await self._wan.joiner.close()
        await asyncio.gather(*(pool.gossip.leave() for pool in self._pools))
