"""Raft operator commands, accepted on any agent and executed on the leader.

Results consist of msgpack types. `api/operator.py` converts them to Consul's format.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.acl.denials import strict
from svcmesh.acl.rpc_methods import requires
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.errors import StorageError, SvcmeshError
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.rpc import Body, OutcomeUnknownError
from svcmesh.net.rpc.bodies import read_call_untrusted
from svcmesh.raft.types import Membership, ServerId
from svcmesh.store.forwarding.forwarder import Forwarder, for_rpc
from svcmesh.store.forwarding.leader_wait import LeaderWaitPolicy
from svcmesh.store.results import ConsistencyMode, NoLeaderError, StoreError

if TYPE_CHECKING:
    from svcmesh.store.server.cluster import RaftCluster

METHOD: Final = "raft.operate"
TIMEOUT_S: Final = 10.0
POLL_S: Final = 0.02

Facts = dict[str, Any]


def missing_to_operate(authorizer: Authorizer, body: Body) -> RequiredAccess | None:
    """Return the permission that a `raft.operate` call lacks, or None.

    Operations need `operator:read` or `operator:write`. Server health may also be queried with an
    agent's token, meaning one with `node:write` on some node, and by any caller while ACLs are not
    enforced.
    """
    verb = body[0] if isinstance(body, list) and body else None
    # Many agents have no token before ACLs are enforced.
    is_agent = authorizer is not strict(authorizer) or authorizer.allows_some(
        Resource.NODE, AccessLevel.WRITE, ""
    )
    if verb == "health" and is_agent:
        return None
    is_read = verb in ("configuration", "health")
    return requires(Resource.OPERATOR, AccessLevel.READ if is_read else AccessLevel.WRITE)(
        authorizer, body
    )


class RaftOperator:
    """Runs Raft operator commands from any agent. `cluster` is None on a client agent."""

    def __init__(
        self,
        forwarder: Forwarder,
        cluster: "RaftCluster | None",
        known_servers: Callable[[], Sequence[KnownServer]],
    ) -> None:
        self._forwarder, self._cluster = forwarder, cluster
        self._leader_wait = LeaderWaitPolicy()
        self._known_servers = known_servers

    async def configuration(self, mode: ConsistencyMode) -> Facts:
        """Return the Raft configuration: the servers and the index of the configuration.

        Raises:
            NoLeaderError: No server can respond in the requested consistency mode.
            StoreError: The request was rejected, or the response was malformed.
        """
        return await self._execute("configuration", mode.value)

    async def health(self) -> Facts:
        """Return the health of each server as the leader sees it.

        A server that has had no leader for a few seconds, or is excluded from the Raft cluster,
        returns its own view.

        Raises:
            NoLeaderError: No leader is reachable.
            StoreError: The request was rejected, or the response was malformed.
        """
        return await self._execute("health")

    def local_health(self) -> Facts | None:
        """Return the cluster's `is_healthy` and `tolerance` on the leader, and otherwise None."""
        cluster = self._cluster
        if cluster is None or not cluster.is_leader:
            return None
        return _overall_health(cluster, _healthy_servers(cluster, self._known()))

    async def remove(self, kind: str, value: str) -> None:
        """Remove the server whose ID or address is `value` from the Raft configuration.

        `kind` is "id" or "address".

        Raises:
            NoLeaderError, StoreError: Nothing was changed.
            OutcomeUnknownError: The server may or may not have been removed.
        """
        await self._execute("remove", kind, value)

    async def transfer(self, to: str) -> bool:
        """Transfer leadership to the server with ID `to`. Return whether the leader stepped down.

        If `to` is empty, the most up-to-date live voter is chosen.

        Raises:
            NoLeaderError, StoreError: Nothing was changed.
            OutcomeUnknownError: Leadership may or may not have been transferred.
        """
        return bool((await self._execute("transfer", to))["is_done"])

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

    async def handle(self, body: Any, _: float) -> object:  # noqa: ANN401 -- not validated yet
        """Handle the `raft.operate` RPC, [verb, arguments, hops]."""
        verb, arguments, hops = read_call_untrusted(body, tuple[str, list[str], int], METHOD)
        return await for_rpc(self._execute(verb, *arguments, hops=hops))

    async def _execute(self, verb: str, *arguments: str, hops: int = 0) -> Facts:
        cluster = self._cluster
        is_stale = verb == "configuration" and arguments == (ConsistencyMode.STALE.value,)
        if (
            cluster is not None
            and verb == "health"
            and (cluster.is_excluded or cluster.is_leaderless)
        ):
            # There is no leader to query, so report the local view.
            return self._health(cluster)
        if cluster is not None and (cluster.is_leader or is_stale):
            if not is_stale:
                await cluster.consensus.barrier()
            match verb, arguments:
                case "configuration", (_,):
                    return self._configuration(cluster)
                case "health", ():
                    return self._health(cluster)
                case "remove", (kind, value):
                    return await self._remove(cluster, kind, value)
                case "transfer", (to,):
                    return await self._transfer(cluster, to)
                case _:
                    raise StoreError(f"unknown operation {verb!r:.50}")
        forward = partial(
            self._forwarder.call,
            METHOD,
            verb,
            list(arguments),
            hops=hops,
            timeout_s=TIMEOUT_S,
            is_write=verb in {"remove", "transfer"},
        )
        try:
            answer = await (forward() if hops else self._leader_wait.retry(forward))
        except NoLeaderError:
            if cluster is None or not cluster.is_leader:
                raise
            # This server has won the election in the meantime.
            return await self._execute(verb, *arguments, hops=hops)
        if not isinstance(answer, dict):
            raise StoreError("a server returned a malformed response to a Raft operation")
        return answer

    # -- on a server ----------------------------------------------------------------------------

    def _configuration(self, cluster: "RaftCluster") -> Facts:
        raft, known = cluster.raft, self._known()
        servers = [
            {
                "id": server,
                "name": known[server].name if server in known else "(unknown)",
                "address": shown_address(known.get(server)),
                "is_leader": server == raft.leader,
                "is_voter": server in raft.members.voters,
            }
            for server in raft.members.servers
        ]
        return {"servers": servers, "index": raft.log.members_index}

    def _health(self, cluster: "RaftCluster") -> Facts:
        known = self._known()
        healthy = _healthy_servers(cluster, known)
        return {
            **_overall_health(cluster, healthy),
            "leader": cluster.id if cluster.is_leader else "",
            "servers": [
                self._server_health(cluster, server, known.get(server), server in healthy)
                for server in cluster.raft.members.servers
            ],
            "problems": cluster.problems,
        }

    def _server_health(
        self, cluster: "RaftCluster", server: ServerId, known: KnownServer | None, is_healthy: bool
    ) -> Facts:
        raft = cluster.raft
        stable_since = datetime.now(UTC) - timedelta(seconds=cluster.stable_s(server))
        return {
            "id": server,
            "name": known.name if known else "",
            "address": shown_address(known),
            "presence": "none" if known is None else known.presence.value,
            "version": known.version if known else "",
            "is_leader": server == cluster.id and cluster.is_leader,
            "is_voter": server in raft.members.voters,
            "last_contact_s": _contact_s(cluster, server),
            "last_term": raft.term,
            "last_index": raft.match_of(server) or 0,
            "is_healthy": is_healthy,
            "stable_since": stable_since.strftime("%Y-%m-%dT%H:%M:%SZ"),
        }

    async def _remove(self, cluster: "RaftCluster", kind: str, value: str) -> Facts:
        raft, known = cluster.raft, self._known()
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
        return {}

    async def _transfer(self, cluster: "RaftCluster", to: str) -> Facts:
        raft = cluster.raft
        others = [server for server in raft.members.voters if server != cluster.id]
        alive = {s.id for s in self._known_servers() if s.presence is ServerLiveness.ALIVE}
        if not to:
            others = [server for server in others if server in alive]
            if not others:
                raise StoreError("cannot transfer leadership: no other voter is alive")
            wanted = max(others, key=lambda server: raft.match_of(server) or 0)
        elif to == cluster.id:
            raise StoreError(f'id "{to}" is the leader already')
        elif to not in others:
            raise StoreError(f'id "{to}" was not found among the voters of the Raft configuration')
        else:
            wanted = ServerId(to)
        if not cluster.consensus.transfer(wanted):
            return {"is_done": False}
        # The target takes over within an election timeout, or this server remains the leader.
        wait_s = 2 * raft.config.election_timeout_s
        return {"is_done": await _holds_within(lambda: not cluster.is_leader, wait_s)}

    def _known(self) -> dict[ServerId, KnownServer]:
        return {ServerId(server.id): server for server in self._known_servers()}


def _healthy_servers(
    cluster: "RaftCluster", known: Mapping[ServerId, KnownServer]
) -> set[ServerId]:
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


def _overall_health(cluster: "RaftCluster", healthy: set[ServerId]) -> Facts:
    members = cluster.raft.members
    return {
        "is_healthy": healthy.issuperset(members.servers) and not cluster.problems,
        "tolerance": max(0, len(healthy.intersection(members.voters)) - members.quorum),
    }


def _contact_s(cluster: "RaftCluster", server: ServerId) -> float:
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
