"""Detects two servers with the same node ID, which results from copying a data directory.

Raft would count both as one voter. A server that sees its own ID at another address contacts that
server, and one of the two stops participating in Raft. The one without a leader stops, because the
cluster is using the other. If both or neither have a leader, the one started later stops.
"""

import asyncio
import logging
import time
from typing import Final

from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.net.rpc import Address, Rpc, RpcMethods, RpcPool
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.status import RPC_FAILURES

logger = logging.getLogger("raft")

PROBE_TIMEOUT_S: Final = 2.0
PROBE_INTERVAL_S: Final = 5.0
"""Minimum interval between probes of one address, because gossip reports it repeatedly."""

Claim = tuple[bool, bool, int]
"""A server's rank: (is active, has a leader, negated start time). The higher rank stays."""


class ClaimNodeId(Rpc[bool | None], frozen=True):
    """Decides which of two servers with the same node ID stays in Raft.

    The response is True if the receiver stays, and False if it has stopped. It is None if the
    receiver has a different ID, or is the caller itself.
    """

    METHOD = "raft.twin"

    server_id: str
    is_active: bool
    has_leader: bool
    started_ns: int


class DuplicateIdDetector:
    """Stops Raft on this server if another server with the same node ID outranks it."""

    def __init__(self, consensus: Consensus, pool: RpcPool, tasks: BackgroundTasks) -> None:
        self._consensus, self._pool, self._tasks = consensus, pool, tasks
        self._started_ns = time.time_ns()
        self._probed_at: dict[Address, float] = {}
        self.problem: str | None = None
        """The error message if this server stopped because of a duplicate ID, otherwise None."""

    @property
    def methods(self) -> RpcMethods:
        return ClaimNodeId.handled_by(self._handle_claim)

    def check_address(self, address: Address) -> None:
        """Start probing `address`, where gossip reports a server with this server's node ID.

        That may turn out to be this server itself. An address is probed at most once per
        `PROBE_INTERVAL_S`.
        """
        now = asyncio.get_running_loop().time()
        self._probed_at = {
            to: at for to, at in self._probed_at.items() if now - at < PROBE_INTERVAL_S
        }
        if address not in self._probed_at:
            self._probed_at[address] = now
            self._tasks.spawn(self._probe(address))

    async def _handle_claim(self, other: ClaimNodeId, _: float) -> bool | None:
        if other.server_id != self._consensus.id or other.started_ns == self._started_ns:
            return None
        stays = self._claim > (other.is_active, other.has_leader, -other.started_ns)
        if not stays:
            self._yield_to("another server")
        return stays

    @property
    def _claim(self) -> Claim:
        consensus = self._consensus
        return consensus.is_active, consensus.leader is not None, -self._started_ns

    async def _probe(self, address: Address) -> None:
        is_active, has_leader, _ = self._claim
        claim = ClaimNodeId(self._consensus.id, is_active, has_leader, self._started_ns)
        try:
            other_stays = await self._pool.call(address, claim, timeout_s=PROBE_TIMEOUT_S)
        except RPC_FAILURES as error:
            logger.debug(
                "cannot probe %s for a duplicate node ID: %s", join_host_port(*address), error
            )
            return
        if other_stays:
            self._yield_to(f"the server at {address[0]}")

    def _yield_to(self, other: str) -> None:
        if self.problem is not None:
            return
        self.problem = (
            f"this server has stopped participating in Raft: {other} has the same node ID, so one "
            "data directory is a copy of the other. Stop this server, remove node-id and the raft "
            "directory from its data directory, and start it again"
        )
        logger.error("%s", self.problem)
        self._consensus.stop()
