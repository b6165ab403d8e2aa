"""Lets a follower ask for leadership if it would be a better leader than the current one.

During a rolling upgrade, leadership moves to a server that runs the newest version. Leader-only
work, such as session invalidation, then follows the newest rules from the first upgraded server
on, instead of alternating between old and new rules.

Leadership also moves away from a server that is cut off from gossip but still reaches its
followers. That leader takes every node for failed, and would invalidate their sessions. A follower
asks only if its own gossip reaches a quorum, so leadership stays put if no server has gossip.
"""

import asyncio
import logging
from collections.abc import Sequence
from math import inf
from typing import Final

from svcmesh.cluster.lan.servers import KnownServer, Ping, ServerLiveness
from svcmesh.net.rpc import RpcPool
from svcmesh.store.forwarding.operator_messages import TransferLeadership
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.status import RPC_FAILURES
from svcmesh.store.state.cluster_version import LATEST

logger = logging.getLogger("raft")

STEADY_S: Final = 10.0
"""How long an older leader must be stable before a request, and the delay between requests."""
CONTACT_MS_MAX: Final = 300
"""A leader that has been silent for longer may really have failed, which an election handles."""
TRANSFER_TIMEOUT_S: Final = 2.0


class LeaderTransfer:
    """Requests a leadership transfer to this server."""

    def __init__(
        self,
        consensus: Consensus,
        pool: RpcPool,
        *,
        ping: Ping | None,
        version_max: int = LATEST,
    ) -> None:
        """`version_max` is the highest cluster version that this server supports."""
        self._consensus, self._pool, self._version_max = consensus, pool, version_max
        self._leader, self._since = "", 0.0
        self._ping, self._asked_at = ping, -inf

    async def maybe_request_transfer(self, servers: Sequence[KnownServer], *, now: float) -> None:
        """Ask the leader to hand over, if this server has the lowest ID of the better voters.

        `servers` are all servers known through gossip.
        """
        leader_id = self._consensus.leader or ""
        if leader_id != self._leader:
            self._leader, self._since = leader_id, now
        if leader_id == self._consensus.id or now - self._asked_at < STEADY_S:
            return
        members = self._consensus.raft.members
        voters = {server.id: server for server in servers if server.id in members.voters}
        if (leader := voters.get(leader_id)) is None:
            return
        better = [server for server in voters.values() if server.presence is ServerLiveness.ALIVE]
        if leader.presence is ServerLiveness.FAILED:
            reason = "is cut off from gossip"
            is_due = (
                len(better) >= members.quorum and self._consensus.last_contact_ms < CONTACT_MS_MAX
            )
        else:
            reason = "runs an older version"
            better = [server for server in better if server.store.version_max >= self._version_max]
            is_due = leader.store.version_max < self._version_max and now - self._since >= STEADY_S
        if is_due and min((server.id for server in better), default="") == self._consensus.id:
            self._asked_at = now
            if leader.presence is not ServerLiveness.FAILED or await self._reaches_quorum(better):
                await self._request(leader, reason)

    async def _reaches_quorum(self, voters: Sequence[KnownServer]) -> bool:
        """Return whether this server and the `voters` that answer a ping form a quorum.

        The member list cannot tell. A server without gossip declares its peers failed one by one,
        so it can list the leader as failed and the other voters as alive.
        """
        if self._ping is None:
            return True
        others = (server.name for server in voters if server.id != self._consensus.id)
        answers = await asyncio.gather(*map(self._ping, others))
        return 1 + sum(answers) >= self._consensus.raft.members.quorum

    async def _request(self, leader: KnownServer, reason: str) -> None:
        request = TransferLeadership((self._consensus.id,), hops=1)
        try:
            await self._pool.call(leader.address, request, timeout_s=TRANSFER_TIMEOUT_S)
            logger.info(
                "leader %s %s and is transferring leadership to this server", leader.name, reason
            )
        except RPC_FAILURES as error:
            logger.debug("leadership transfer request to %s failed: %s", leader.name, error)
