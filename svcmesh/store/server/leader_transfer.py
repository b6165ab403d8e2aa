"""Lets a follower ask for leadership if it would be a better leader than the current one.

During a rolling upgrade, leadership moves to a server that runs the newest version. Leader-only
work, such as session invalidation, then follows the newest rules from the first upgraded server
on, instead of alternating between old and new rules.
"""

import logging
from collections.abc import Sequence
from typing import Final

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.net.rpc import RpcPool
from svcmesh.store.forwarding.operator_messages import TransferLeadership
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.status import RPC_FAILURES
from svcmesh.store.state.cluster_version import LATEST

logger = logging.getLogger("raft")

STEADY_S: Final = 10.0
"""How long a leader must be stable before a transfer request, and the delay between requests."""
TRANSFER_TIMEOUT_S: Final = 2.0


class LeaderTransfer:
    """Requests a leadership transfer to this server if the leader runs an older version."""

    def __init__(self, consensus: Consensus, pool: RpcPool, *, version_max: int = LATEST) -> None:
        """`version_max` is the highest cluster version that this server supports."""
        self._consensus, self._pool, self._version_max = consensus, pool, version_max
        self._leader, self._since = "", 0.0

    async def maybe_request_transfer(self, servers: Sequence[KnownServer], *, now: float) -> None:
        """Ask a leader that runs an older release to transfer leadership to this server.

        Only the upgraded live voter with the lowest ID asks, and only after the leader has been
        unchanged for `STEADY_S`. `servers` are all servers known through gossip.
        """
        leader = self._consensus.leader or ""
        if leader != self._leader:
            self._leader, self._since = leader, now
        if now - self._since < STEADY_S or not leader or leader == self._consensus.id:
            return
        voters = self._consensus.raft.members.voters
        alive = {
            server.id: server
            for server in servers
            if server.id in voters and server.presence is ServerLiveness.ALIVE
        }
        older = alive.get(leader)
        newest = [
            id_ for id_, server in alive.items() if server.store.version_max >= self._version_max
        ]
        if older is None or older.store.version_max >= self._version_max:
            return
        if min(newest, default="") != self._consensus.id:
            return
        self._since = now
        request = TransferLeadership((self._consensus.id,), hops=1)
        try:
            await self._pool.call(older.address, request, timeout_s=TRANSFER_TIMEOUT_S)
            logger.info(
                "leader %s runs an older version and is transferring leadership to this server",
                older.name,
            )
        except RPC_FAILURES as error:
            logger.debug("leadership transfer request to %s failed: %s", older.name, error)
