"""Leader task that deletes the agent tokens of vanished ephemeral nodes, and old join tokens."""

import asyncio
import logging
import time
from typing import TYPE_CHECKING, Final, NamedTuple

from gossip.errors import StateError
from gossip.serf.events import MemberStatus
from svcmesh.acl.join_tokens import is_ephemeral
from svcmesh.acl.records import Token
from svcmesh.agent.enrollment.names import UNSEEN_S
from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import Rpc, RpcMethods
from svcmesh.store.forwarding.forwarder import for_rpc
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import AclDelete, JoinTokenDelete
from svcmesh.store.state.join_token_component import JoinTokenComponent

if TYPE_CHECKING:
    from svcmesh.cluster.common.pool import GossipPool
    from svcmesh.store.server.server import StoreServer
    from svcmesh.store.store import ConsistentStore

logger = logging.getLogger("agent.enrollment")

CHECK_S: Final = 5.0
VANISHED_S: Final = 86_400.0
"""An ephemeral node that the leader has not seen for this long loses its agent token."""
EXPIRED_S: Final = 7 * 86_400
"""How long an expired join token is kept, so that the error for it can say "expired"."""


class GetUnseen(Rpc[float], frozen=True):
    """Asks the leader for how many seconds it has not seen an ephemeral node alive."""

    METHOD = "enrollment.unseen"

    accessor: str
    modify_index: int
    """Identifies the version of the node's agent token. The response for another version is 0."""
    hops: int = 0


class _Sighting(NamedTuple):
    node: str
    at: float
    """When the node was last seen alive, or else when this leader first saw its token."""
    was_member: bool = False
    """Whether this leader has had the node in its member list, with any status."""


class EnrollmentCleanup:
    """Tracks when ephemeral nodes were last alive.

    The times are monotonic and restart with each new leader, so no wrong clock or election can make
    a node's absence seem longer than it was.
    """

    def __init__(
        self,
        store: ConsistentStore,
        server: StoreServer,
        lan: GossipPool,
        *,
        datacenter: str,
    ) -> None:
        self._store, self._consensus, self._lan = store, server.consensus, lan
        self._datacenter = datacenter
        self._acls = server.state.part(AclComponent)
        self._join_tokens = server.state.part(JoinTokenComponent)
        self._seen: dict[tuple[str, int], _Sighting] = {}
        """By the accessor ID and modify index of each ephemeral node's agent token."""
        self._term = self._acl_version = -1
        """The Raft term and ACL state to which `_seen` belongs."""

    @property
    def methods(self) -> RpcMethods:
        return GetUnseen.handled_by(lambda request, _: for_rpc(self.unseen_s(request)))

    async def unseen_s(self, request: GetUnseen) -> float:
        """Return the leader's response to `request`.

        Raises:
            NoLeaderError, StoreError: The leader did not respond.
        """
        if not self._consensus.is_leader:
            return await self._store.access.forward(request, is_write=False)
        now = self._observe()
        sighting = self._seen.get((request.accessor, request.modify_index))
        if sighting is None:
            return 0.0
        if sighting.was_member and sighting.node not in self._statuses():
            # The node was pruned, so it had failed or left. Its name is free without a wait.
            return max(now - sighting.at, UNSEEN_S)
        return now - sighting.at

    async def run(self) -> None:
        """Clean up while this server is the leader, until canceled."""
        while True:
            await asyncio.sleep(CHECK_S)
            if self._consensus.is_established_leader:
                try:
                    await self._delete_vanished_nodes()
                    await self._delete_expired_join_tokens()
                except (SvcmeshError, StateError) as error:
                    logger.warning("failed to delete unused tokens, will retry: %s", error)

    def _observe(self) -> float:
        """Bring `_seen` up to date, and return the current time."""
        now = asyncio.get_running_loop().time()
        if self._term != self._consensus.raft.term:
            self._term, self._acl_version, self._seen = self._consensus.raft.term, -1, {}
        if self._acl_version != self._acls.version:
            self._acl_version = self._acls.version
            tokens = (one for one in self._acls.all(Token) if is_ephemeral(one, self._datacenter))
            new = {(one.id, one.modify_index): _Sighting(one.nodes[0].node, now) for one in tokens}
            self._seen = {key: self._seen.get(key, first) for key, first in new.items()}
        if self._seen:
            statuses = self._statuses()
            for key, (node, at, _) in self._seen.items():
                if node in statuses:
                    is_alive = statuses[node] is MemberStatus.ALIVE
                    self._seen[key] = _Sighting(node, now if is_alive else at, was_member=True)
        return now

    def _statuses(self) -> dict[str, MemberStatus]:
        """Return the members' statuses by lowercase name. If two names collide, alive wins."""
        members = sorted(self._lan.members(), key=lambda one: one.status is MemberStatus.ALIVE)
        return {one.name.lower(): one.status for one in members}

    async def _delete_vanished_nodes(self) -> None:
        now = self._observe()
        vanished = {
            accessor: sighting.node
            for (accessor, _), sighting in self._seen.items()
            if now - sighting.at >= VANISHED_S
        }
        if vanished:
            # Without the token, nothing shows that a failed member was ephemeral. It would keep its
            # name from new hosts until `reconnect_timeout`.
            nodes = set(vanished.values())
            failed = [one for one in self._lan.members() if one.status is MemberStatus.FAILED]
            for member in failed:
                if member.name.lower() in nodes:
                    self._lan.force_leave(member.name, prune=False)
            await self._store.service.write(AclDelete("token", list(vanished)))
        for node in vanished.values():
            logger.info("deleted the agent token of an ephemeral node that is gone: node=%s", node)

    async def _delete_expired_join_tokens(self) -> None:
        before_ns = time.time_ns() - EXPIRED_S * 10**9
        if ids := [
            one.id for one in self._join_tokens.all() if one.is_expired(now_ns_utc=before_ns)
        ]:
            await self._store.service.write(JoinTokenDelete(ids))
