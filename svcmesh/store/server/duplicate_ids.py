"""Two servers that are copies of one disk: they have one id, and would vote and acknowledge as one.

Whoever meets another server with its own id asks it, and one of both takes no part from then on:
the one that has no leader, as its group counts with the other; of two that lead alone, or hear
nobody, the one that was started later.
"""

import asyncio
import logging
import time
from typing import Any, Final

from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.net.rpc import Address, RpcPool
from svcmesh.net.rpc.bodies import read_call_untrusted
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.status import RPC_FAILURES

logger = logging.getLogger("raft")

METHOD: Final = "raft.twin"
ASK_TIMEOUT_S: Final = 2.0
ASK_AGAIN_S: Final = 5.0
"""Gossip tells of the same server again and again."""

Claim = tuple[bool, bool, int]
"""Whether it takes part, whether it has a leader, how early it was started: the greater stays."""


class DuplicateIdDetector:
    """What one server does about others with its id."""

    def __init__(self, consensus: Consensus, pool: RpcPool, tasks: BackgroundTasks) -> None:
        self._consensus, self._pool, self._tasks = consensus, pool, tasks
        self._started_ns = time.time_ns()
        self._asked_at: dict[Address, float] = {}
        self.problem: str | None = None
        """Why this server takes no part."""

    def meet(self, address: Address) -> None:
        """There is a server with our id at an address; it may be ourselves."""
        now = asyncio.get_running_loop().time()
        self._asked_at = {to: at for to, at in self._asked_at.items() if now - at < ASK_AGAIN_S}
        if address not in self._asked_at:
            self._asked_at[address] = now
            self._tasks.spawn(self._ask(address))

    async def handle(self, body: Any, _: float) -> object:  # noqa: ANN401 -- not looked at yet
        """`raft.twin`: [id, takes part, has a leader, start]; whether we stay, None: no twins."""
        form = tuple[str, bool, bool, int]
        server, takes_part, has_leader, started = read_call_untrusted(body, form, METHOD)
        if server != self._consensus.id or started == self._started_ns:
            return None
        stays = self._claim > (takes_part, has_leader, -started)
        if not stays:
            self._give_way("another server")
        return stays

    @property
    def _claim(self) -> Claim:
        consensus = self._consensus
        return consensus.takes_part, consensus.leader is not None, -self._started_ns

    async def _ask(self, address: Address) -> None:
        takes_part, has_leader, _ = self._claim
        body = [self._consensus.id, takes_part, has_leader, self._started_ns]
        try:
            other_stays = await self._pool.call(address, METHOD, body, timeout_s=ASK_TIMEOUT_S)
        except RPC_FAILURES as error:
            logger.debug("%s with our id cannot be asked: %s", join_host_port(*address), error)
            return
        if other_stays is True:
            self._give_way(f"the server at {address[0]}")

    def _give_way(self, other: str) -> None:
        if self.problem is not None:
            return
        self.problem = (
            f"this server takes no part in the store: {other} has the same node id, so one data "
            "directory is a copy of the other. Stop this server, remove node-id and the folder "
            "raft from its data directory, and start it again"
        )
        logger.error("%s", self.problem)
        self._consensus.stop()
