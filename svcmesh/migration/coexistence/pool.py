"""The LAN pool of a guest: Consul's servers in it, and how its own role there changes.

| Consul's store counts or is about to, or its servers are in the pool | our server says it is | the WAN pool |
| --- | --- | --- |
| yes | none to Consul | not joined |
| no | one as any other | joined |
"""  # noqa: E501 -- a table

import asyncio
import logging
from collections.abc import Awaitable, Callable
from itertools import islice
from typing import Final

from gossip.errors import GossipError
from gossip.serf.events import MemberStatus
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.lib.loop.backoff import retry_delays_s
from svcmesh.lib.loop.coalesced import Coalesced
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.migration.coexistence.active_store import ActiveStore, ActiveStoreTracker

logger = logging.getLogger("agent.consul")

LOOK_S: Final = 0.1
"""After members have changed: a pool that comes together changes many times."""


class GuestPool:
    """Looks at the pool whenever it changes, from `start` to `close`."""

    def __init__(
        self,
        lan: LanPool,
        counting: ActiveStoreTracker,
        *,
        on_found: Callable[[], None],
        on_lost: Callable[[str], None],
        on_alone: Callable[[], None],
    ) -> None:
        """Begin.

        Args:
            lan: The pool.
            counting: Whose store counts.
            on_found: Called when a server of Consul's is there that was not.
            on_lost: Called with the host of one that has failed.
            on_alone: Called while there are others, and all of them are Consul's.
        """
        self._lan, self._counting = lan, counting
        self._on_found, self._on_lost, self._on_alone = on_found, on_lost, on_alone
        self._alive: dict[str, str] = {}
        """Hosts of Consul's servers, by name."""
        self._looking = Coalesced(self._look, delay_s=LOOK_S)
        self._tasks = BackgroundTasks()
        self._is_in_wan = False
        """Whether we are in the WAN pool, or on our way."""
        self._changing_wan = asyncio.Lock()

    def start(self, be_in_wan: Callable[[bool], Awaitable[None]]) -> None:
        """Look from now on. `be_in_wan` joins the WAN pool or leaves it, unless that is so."""
        self._be_in_wan = be_in_wan
        self._lan.listen(self._looking.soon)
        self._counting.listen(self._follow_store)
        self._follow_store()

    async def close(self) -> None:
        """Look no more."""
        self._looking.close()
        await self._tasks.end()

    def _follow_store(self) -> None:
        # At once: Consul's servers may come back, and would make us a voter.
        self._choose_role()
        self._looking.soon()

    def _look(self) -> None:
        before, self._alive = (
            self._alive,
            {
                name: one.address.host
                for name, one in self._lan.consul_servers.items()
                if one.status is MemberStatus.ALIVE
            },
        )
        for name in before.keys() - self._alive.keys():
            self._on_lost(before[name])
        if self._alive.keys() - before.keys():
            self._on_found()
        asks_consul = not self._counting.is_ours
        ours = (
            one
            for one in self._lan.members()
            if "svcmesh" in one.tags and (one.status is MemberStatus.ALIVE or not asks_consul)
        )
        if self._alive and len([*islice(ours, 2)]) < 2:
            self._on_alone()
        self._choose_role()

    def _choose_role(self) -> None:
        is_guest = self._counting.now is not ActiveStore.SVCMESH or bool(self._lan.consul_servers)
        self._lan.be_guest(is_guest=is_guest)
        if not is_guest:
            self._change_wan(is_in=True)
        elif self._lan.consul_servers or not self._counting.is_ours:
            self._change_wan(is_in=False)

    def _change_wan(self, *, is_in: bool) -> None:
        if is_in is not self._is_in_wan:
            self._is_in_wan = is_in
            self._tasks.spawn(self._follow_wan())

    async def _follow_wan(self) -> None:
        async with self._changing_wan:
            for delay_s in retry_delays_s():
                try:
                    await self._be_in_wan(self._is_in_wan)
                    return
                except (GossipError, OSError) as error:
                    logger.error("the WAN pool cannot be joined: %s", error)
                await asyncio.sleep(delay_s)
