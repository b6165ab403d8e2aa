"""Raft operator commands, accepted on any agent and executed on the leader.

`operator_messages.py` declares their results, and `api/operator.py` converts those to Consul's
format.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from msgspec.structs import replace

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.errors import StorageError, SvcmeshError
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.rpc import OutcomeUnknownError, RpcMethods
from svcmesh.raft.types import Membership, ServerId
from svcmesh.store.forwarding.forwarder import Forwarder, for_rpc, hops_of
from svcmesh.store.forwarding.leader_wait import LeaderWaitPolicy
from svcmesh.store.forwarding.operator_messages import (
    ClusterHealth,
    GetConfiguration,
    GetHealth,
    RaftConfiguration,
    RaftOperation,
    RaftPeer,
    Removed,
    RemovePeer,
    ServerHealth,
    TransferLeadership,
    Transferred,
)
from svcmesh.store.results import ConsistencyMode, NoLeaderError, StoreError

if TYPE_CHECKING:
    from svcmesh.store.server.cluster import RaftCluster

TIMEOUT_S: Final = 10.0
POLL_S: Final = 0.02


class RaftOperator:
    """Runs Raft operator commands from any agent. `cluster` is None on a client agent."""

    def __init__(
        self,
        forwarder: Forwarder,
        cluster: RaftCluster | None,
        known_servers: Callable[[], Sequence[KnownServer]],
    ) -> None:
        self._forwarder, self._cluster = forwarder, cluster
        self._leader_wait = LeaderWaitPolicy()
        self._known_servers = known_servers

    @property
    def methods(self) -> RpcMethods:
        """The RPC method that a server offers."""
        return RaftOperation[Any].handled_by(lambda request, _: for_rpc(self._execute(request)))

    async def configuration(self, mode: ConsistencyMode) -> RaftConfiguration:
        """Return the Raft configuration: the servers and the index of the configuration.

        Raises:
            NoLeaderError: No server can respond in the requested consistency mode.
            StoreError: The request was rejected, or the response was malformed.
        """
        return await self._execute(GetConfiguration((mode,), hops=0))

    async def health(self) -> ClusterHealth:
        """Return the health of each server as the leader sees it.

        A server that has had no leader for a few seconds, or is excluded from the Raft cluster,
        returns its own view.

        Raises:
            NoLeaderError: No leader is reachable.
            StoreError: The request was rejected, or the response was malformed.
        """
        return await self._execute(GetHealth((), hops=0))

    def local_health(self) -> ClusterHealth | None:
        """Return the cluster's `is_healthy` and `tolerance` on the leader, and otherwise None."""
        cluster = self._cluster
        if cluster is None or not cluster.is_leader:
            return None
        return _overall_health(cluster, _healthy_servers(cluster, cluster.members()))

    async def remove(self, kind: str, value: str) -> None:
        """Remove the server whose ID or address is `value` from the Raft configuration.

        `kind` is "id" or "address".

        Raises:
            NoLeaderError, StoreError: Nothing was changed.
            OutcomeUnknownError: The server may or may not have been removed.
        """
        await self._execute(RemovePeer((kind, value), hops=0))

    async def transfer(self, to: str) -> bool:
        """Transfer leadership to the server with ID `to`. Return whether the leader stepped down.

        If `to` is empty, the most up-to-date live voter is chosen.

        Raises:
            NoLeaderError, StoreError: Nothing was changed.
            OutcomeUnknownError: Leadership may or may not have been transferred.
        """
        return (await self._execute(TransferLeadership((to,), hops=0))).is_done

    async def recover(self) -> str:
        """Recover this server as a single-server Raft cluster, and return the new cluster ID.

        Raises:
            StoreError: Recovery is impossible (this agent is not a server, has no Raft data, or
                cannot write to disk), unnecessary, already done by another server, or unsafe (the
                other servers may be alive or have a newer log). Nothing was changed.
        """
        cluster = self._cluster
        if cluster is None:
            raise StoreError("this agent is not a server: run the recovery on the surviving server")
        try:
            return await cluster.recovery.recover_alone(self._known_servers())
        except StorageError as error:
            raise StoreError(str(error)) from error

    async def step_down(self) -> None:
        """If this agent is the leader, try to transfer leadership. Call before shutting down."""
        cluster = self._cluster
        if cluster is not None and cluster.is_leader:
            with suppress(SvcmeshError):
                await self._transfer(cluster, "")

    async def _execute[Result](self, request: RaftOperation[Result]) -> Result:
        """Execute a request on this server if it can, and otherwise forward it to the leader."""
        cluster = self._cluster
        if cluster is not None and (
            (is_local := _needs_no_leader(cluster, request)) or cluster.is_leader
        ):
            if not is_local:
                await cluster.consensus.barrier()
            return cast("Result", await self._execute_locally(cluster, request))
        forward = partial(
            self._forwarder.call, request, timeout_s=TIMEOUT_S, is_write=request.IS_WRITE
        )
        try:
            return await (forward() if hops_of(request) else self._leader_wait.retry(forward))
        except NoLeaderError:
            if cluster is None or not cluster.is_leader:
                raise
        # This server has won the election in the meantime.
        return await self._execute(request)

    # -- on a server ----------------------------------------------------------------------------

    async def _execute_locally(self, cluster: RaftCluster, request: RaftOperation[Any]) -> object:
        match request:
            case GetConfiguration():
                return self._configuration(cluster)
            case GetHealth():
                return self._health(cluster)
            case RemovePeer():
                return await self._remove(cluster, *request.arguments)
            case TransferLeadership():
                return await self._transfer(cluster, *request.arguments)
            case _:
                raise AssertionError(f"unhandled Raft operation: {request!r}")

    def _configuration(self, cluster: RaftCluster) -> RaftConfiguration:
        raft, known = cluster.raft, cluster.members()
        servers = [
            RaftPeer(
                id=server,
                name=known[server].name if server in known else "(unknown)",
                address=shown_address(known.get(server)),
                is_leader=server == raft.leader,
                is_voter=server in raft.members.voters,
            )
            for server in raft.members.servers
        ]
        return RaftConfiguration(servers, raft.log.members_index)

    def _health(self, cluster: RaftCluster) -> ClusterHealth:
        known = cluster.members()
        healthy = _healthy_servers(cluster, known)
        return replace(
            _overall_health(cluster, healthy),
            leader=cluster.id if cluster.is_leader else "",
            servers=[
                self._server_health(cluster, server, known.get(server), server in healthy)
                for server in cluster.raft.members.servers
            ],
            problems=[*cluster.problems],
        )

    def _server_health(
        self, cluster: RaftCluster, server: ServerId, known: KnownServer | None, is_healthy: bool
    ) -> ServerHealth:
        raft = cluster.raft
        stable_since = datetime.now(UTC) - timedelta(seconds=cluster.stable_s(server))
        return ServerHealth(
            id=server,
            name=known.name if known else "",
            address=shown_address(known),
            presence="none" if known is None else known.presence.value,
            version=known.version if known else "",
            is_leader=server == cluster.id and cluster.is_leader,
            is_voter=server in raft.members.voters,
            last_contact_s=_contact_s(cluster, server),
            last_term=raft.term,
            last_index=raft.match_of(server) or 0,
            is_healthy=is_healthy,
            stable_since=stable_since.strftime("%Y-%m-%dT%H:%M:%SZ"),
        )

    async def _remove(self, cluster: RaftCluster, kind: str, value: str) -> Removed:
        raft, known = cluster.raft, cluster.members()
        members = raft.members
        wanted = next(
            (
                server
                for server in members.servers
                if value == (shown_address(known.get(server)) if kind == "address" else server)
            ),
            None,
        )
        if wanted is None or not value:
            raise StoreError(f'{kind} "{value}" was not found in the Raft configuration')
        left = Membership.of(set(members.voters) - {wanted}, set(members.learners) - {wanted})
        if not left.voters:
            raise StoreError("Need at least one voter in configuration: {[]}")
        rejection = cluster.change_members(left)
        if rejection is not None:
            raise StoreError(rejection)
        index = raft.log.members_index
        if not await _holds_within(lambda: raft.log.commit >= index, TIMEOUT_S):
            raise OutcomeUnknownError(
                "the server's removal is not committed yet: it may still succeed"
            )
        return Removed()

    async def _transfer(self, cluster: RaftCluster, to: str) -> Transferred:
        raft = cluster.raft
        others = [server for server in raft.members.voters if server != cluster.id]
        alive = {s.id for s in self._known_servers() if s.presence is ServerLiveness.ALIVE}
        if not to:
            others = [server for server in others if server in alive]
            if not others:
                raise StoreError("cannot transfer leadership: no other voter is alive")
            # Gossip lists a dead server as alive for seconds, and an idle log does not reveal it.
            wanted = max(others, key=lambda id_: (raft.match_of(id_) or 0, -cluster.contact_s(id_)))
        elif to == cluster.id:
            raise StoreError(f'id "{to}" is the leader already')
        elif to not in others:
            raise StoreError(f'id "{to}" was not found among the voters of the Raft configuration')
        else:
            wanted = ServerId(to)
        if not cluster.consensus.transfer(wanted):
            return Transferred(is_done=False)
        # The target takes over within an election timeout, or this server remains the leader.
        wait_s = 2 * raft.config.election_timeout_s
        return Transferred(is_done=await _holds_within(lambda: not cluster.is_leader, wait_s))


def _needs_no_leader(cluster: RaftCluster, request: RaftOperation[Any]) -> bool:
    """Return whether a server responds from its own view, even if it is not the leader."""
    if isinstance(request, GetHealth):
        # There is no leader to query.
        return cluster.is_excluded or cluster.is_leaderless
    return isinstance(request, GetConfiguration) and request.arguments == (ConsistencyMode.STALE,)


def _healthy_servers(cluster: RaftCluster, known: Mapping[ServerId, KnownServer]) -> set[ServerId]:
    """Return the servers that are alive, were contacted recently and are not lagging."""
    raft, settings = cluster.raft, cluster.settings
    threshold_s = max(settings.last_contact_threshold_s, 3 * raft.config.heartbeat_s)
    return {
        server
        for server in raft.members.servers
        if server in known
        and known[server].presence is ServerLiveness.ALIVE
        and _contact_s(cluster, server) <= threshold_s
        and raft.log.last_index - (raft.match_of(server) or 0) <= settings.max_trailing_logs
    }


def _overall_health(cluster: RaftCluster, healthy: set[ServerId]) -> ClusterHealth:
    members = cluster.raft.members
    return ClusterHealth(
        is_healthy=healthy.issuperset(members.servers) and not cluster.problems,
        tolerance=max(0, len(healthy.intersection(members.voters)) - members.quorum),
    )


def _contact_s(cluster: RaftCluster, server: ServerId) -> float:
    """Return the seconds since the leader's last contact with `server`, or 1e9 if unknown."""
    return 0.0 if server == cluster.id else min(cluster.contact_s(server), 1e9)


def shown_address(known: KnownServer | None) -> str:
    """Return a server's RPC address as "host:port", or "" if the server is unknown."""
    if known is None:
        return ""
    return join_host_port(*known.address)


async def _holds_within(condition: Callable[[], bool], wait_s: float) -> bool:
    """Poll `condition` for up to `wait_s` seconds, and return its last result."""
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_s):
            while not condition():  # noqa: ASYNC110  # there is no event for it
                await asyncio.sleep(POLL_S)
    return condition()
