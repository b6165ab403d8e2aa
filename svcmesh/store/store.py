"""The consistent store on one agent: keys, sessions, locks, and what operators do to the group.

A server carries it together with others; any other agent has only the way to them.
"""

import asyncio
from collections.abc import Mapping, Sequence
from random import Random
from typing import TYPE_CHECKING, Final

from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.acl.rpc_methods import AllowedCallers, Offers, RpcMethod, RpcNotification, takes
from svcmesh.catalog.catalog import Catalog
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness, Servers
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.formats import duration_string
from svcmesh.net.rpc import Address, RpcPool
from svcmesh.raft.effects import Role
from svcmesh.raft.types import ServerId
from svcmesh.store.cutover.pause_tracker import METHOD as ATTEND
from svcmesh.store.cutover.pause_tracker import PauseTracker
from svcmesh.store.forwarding import snapshots
from svcmesh.store.forwarding.acl import AclStore
from svcmesh.store.forwarding.authorized import judged_queries, judged_renewals, judged_writes
from svcmesh.store.forwarding.client import StoreClient
from svcmesh.store.forwarding.forwarder import QUERY, RENEW, WRITES, Forwarder
from svcmesh.store.forwarding.leader_wait import ELECTION_S
from svcmesh.store.forwarding.mesh import StoredMesh
from svcmesh.store.forwarding.operator import METHOD as OPERATE
from svcmesh.store.forwarding.operator import GroupOperator, missing_to_operate
from svcmesh.store.forwarding.rate import CallRate
from svcmesh.store.forwarding.search import StoreSearch
from svcmesh.store.forwarding.snapshots import SnapshotService
from svcmesh.store.forwarding.token_sync_endpoint import TokenSyncEndpoint
from svcmesh.store.forwarding.tokens import StoredTokens
from svcmesh.store.server.mismatch_monitor import problems_of
from svcmesh.store.server.no_leader import NoLeaderCause, NoLeaderDiagnosis, uncertain
from svcmesh.store.server.status import STATUS, ServerStatus, StatusUnavailable, ask_standing

if TYPE_CHECKING:
    from svcmesh.store.server.consensus import Consensus
    from svcmesh.store.server.server import ServerSettings, StoreServer

HEALTH_S: Final = ELECTION_S + 1.0
"""How long the leader may take to say how the servers do, if another has to be elected first."""
SILENT_S: Final = 5.0
"""A server that the leader has not heard for so long has more than a hiccup."""


class ConsistentStore:
    """The agent's part in the consistent store, from `start` to `close`."""

    def __init__(
        self,
        node_id: str,
        catalog: Catalog,
        servers: Servers,
        calls: RpcPool,
        settings: "ServerSettings | None",
        rate: CallRate | None = None,
    ) -> None:
        """On a server, load what is on disk; blocking.

        Args:
            node_id: Ours.
            catalog: It decides about sessions; what belongs to no agent is saved with the store.
            servers: Those of our data center.
            calls: How they are asked.
            settings: A server's; None: we are no server.
            rate: How often we may ask servers, if we are none.

        Raises:
            StorageError: The log or snapshot is damaged, or the disk refuses.
        """
        self._node_id, self._servers, self._calls = node_id, servers, calls
        self.server: StoreServer | None = None
        consensus = group = None
        if settings is not None:
            # Not for other agents: it would take them a megabyte.
            from svcmesh.store.server import server

            own_id = ServerId(node_id)
            self.server = server.StoreServer(own_id, catalog.view, servers, calls, settings)
            consensus, group = self.server.consensus, self.server.group
        forwarder = Forwarder(
            calls,
            servers.alive,
            consensus,
            Random(),
            rate=rate,
            why_alone=self._why_alone,
        )
        self.forwarder = forwarder
        """The way to the leader, for what is built on top of the store."""
        self.service = StoreClient(forwarder, self.server)
        self.attendance = PauseTracker(forwarder, self.server)
        self.snapshots = SnapshotService(
            self.service, calls, servers.alive, self.find_leader, self.server, catalog
        )
        self.access = AclStore(forwarder, self.server)
        self.mesh = None if self.server is None else StoredMesh(self.server, self.service)
        self.search = StoreSearch(forwarder, self.server)
        self.operator = GroupOperator(forwarder, group, servers.known)
        queries = catalog.view.queries

        def is_named(accessor: str) -> bool:
            return any(row.record.token.lower().endswith(accessor.lower()) for row in queries)

        self.tokens = None if self.server is None else StoredTokens(self.server, is_named)
        if self.server is not None and self.tokens is not None:
            self.server.commands.accessor = self.tokens.author
        self._book = None if self.server is None else TokenSyncEndpoint(self.server)

    def start(self) -> None:
        """As a server, look after the group and its sessions."""
        if self.server is not None:
            self.server.start()

    async def problems(self) -> Sequence[str]:
        """What is wrong with the servers while one leads, in sentences; none is well."""
        found = self._apart()
        if found:
            return found
        try:
            async with asyncio.timeout(HEALTH_S):
                servers = (await self.operator.health())["servers"]
        except (SvcmeshError, TimeoutError):
            return []  # also where the caller may not know
        return [
            f"{one['name']} has not answered the leader for {one['last_contact_s']:.0f} s, and "
            "takes no part in the store: its log says why"
            for one in servers
            if one["presence"] == ServerLiveness.ALIVE.value and one["last_contact_s"] > SILENT_S
        ]

    def _apart(self) -> Sequence[str]:
        """Why this server, or another one, is in no group or in another than ours."""
        if self.server is None:
            return problems_of(self._servers.alive(), self._servers.known())
        twin = self.server.twins.problem
        return self.server.group.apart if twin is None else [twin]

    def _silent(self) -> NoLeaderDiagnosis | None:
        """As no server: all of them have failed, for us, and nobody would know better."""
        known = self._servers.known()
        failed = [one.name for one in known if one.presence is ServerLiveness.FAILED]
        if self.server is not None or len(failed) < len(known) or self._servers.hears_most():
            return None
        return uncertain(failed) if failed else None

    def _why_alone(self) -> str:
        """Why there is no server to ask, though one may lead; empty: none does."""
        if self.server is not None:
            return self.server.group.why_alone
        return "" if (silent := self._silent()) is None else silent.cause

    async def unreached(self) -> dict[str, str]:
        """Servers that gossip has alive and that do not take our calls: why, by name."""
        servers = [one for one in self._servers.alive() if one.id != self._node_id]
        answers = await asyncio.gather(*(ask_standing(self._calls, s.address) for s in servers))
        return {
            server.name: answer.why
            for server, answer in zip(servers, answers, strict=True)
            if isinstance(answer, StatusUnavailable)
        }

    def missed_servers(self) -> list[KnownServer]:
        """Those alive that this agent needs: none, if it is a server that has a leader."""
        if self.leader_id is not None:
            return []
        return [one for one in self._servers.alive() if one.id != self._node_id]

    async def outlook(self) -> NoLeaderDiagnosis | None:
        """Why there is no leader to ask; None: no more is known than that nobody leads."""
        if self.server is not None and (apart := self._apart()):
            return NoLeaderDiagnosis(NoLeaderCause.OUTSIDE, "; ".join(apart), "")
        if self.server is not None and self.server.consensus.has_state:
            return await self.server.group.look_around()
        if (silent := self._silent()) is not None:
            return silent
        unreached = await self.unreached()
        others = [one for one in self._servers.alive() if one.id != self._node_id]
        if unreached and len(unreached) == len(others):
            cause = "; ".join(unreached.values())
            why = (
                f"this agent reaches no server, though {', '.join(sorted(unreached))} run: {cause}"
            )
            return NoLeaderDiagnosis(NoLeaderCause.CUT_OFF, why, "", cause)
        return None

    def meet_twin(self, address: Address) -> None:
        """There is another server with our node id, at an address."""
        if self.server is not None:
            self.server.twins.meet(address)

    async def hand_over(self) -> None:
        """Lead no more, if another server can: one that stops without a word costs an election."""
        await self.operator.hand_over()

    async def close(self) -> None:
        """Take no part any more."""
        self.snapshots.close()
        if self._book is not None:
            await self._book.close()
        if self.server is not None:
            await self.server.close()

    @property
    def methods(self) -> Offers:
        """What other agents may call of a server."""
        if self.server is None:
            return {}
        from svcmesh.store.server.duplicate_ids import METHOD as TWIN
        from svcmesh.store.server.transport import RAFT, SNAPSHOT

        group, state, service = self.server.methods, self.server.state, self.service
        assert self.tokens is not None
        assert self._book is not None
        writes, query, renew = service.handle_writes, service.handle_query, service.handle_renew
        return {
            WRITES: RpcMethod(writes, judged_writes(writes, state), service.begin_writes),
            QUERY: RpcMethod(query, judged_queries(query)),
            RENEW: RpcMethod(renew, judged_renewals(renew, state)),
            RAFT: RpcNotification(group.handle_raft, AllowedCallers.SERVERS),
            SNAPSHOT: RpcMethod(group.handle_snapshot, AllowedCallers.SERVERS),
            STATUS: RpcMethod(group.handle_status, AllowedCallers.ALL),
            # It holds no secret, and tokens may be of the store that does not count any more.
            ATTEND: RpcMethod(self.attendance.handle, AllowedCallers.ALL),
            TWIN: RpcMethod(self.server.twins.handle, AllowedCallers.SERVERS),
            OPERATE: RpcMethod(self.operator.handle, missing_to_operate),
            snapshots.OPEN: RpcMethod(
                self.snapshots.handle_open, takes(Resource.ACL, AccessLevel.WRITE)
            ),
            # By an id that only its opener knows.
            snapshots.READ: RpcMethod(self.snapshots.handle_read, AllowedCallers.ALL),
            snapshots.CLOSE: RpcMethod(self.snapshots.handle_close, AllowedCallers.ALL),
            **self.tokens.methods,
            **self._book.methods,
            **self.search.methods,
        }

    def stats(self) -> Mapping[str, object]:
        """Where our part of it stands: the group `raft` of `info`; empty on other agents."""
        return {} if self.server is None else raft_stats(self.server.consensus)

    def counters(self) -> Mapping[str, int]:
        """What Raft has done here since the start; empty on other agents."""
        return {} if self.server is None else self.server.consensus.measures.counters

    def gauges(self) -> dict[str, float]:
        """How it stands now, by the names of metrics; of the whole group only as its leader."""
        found = {} if self.server is None else raft_gauges(self.server.consensus)
        if (group := self.operator.own_view()) is not None:
            found["autopilot.healthy"] = int(group["is_healthy"])
            found["autopilot.failure_tolerance"] = group["tolerance"]
        if self.server is not None and self.server.consensus.is_leader:
            found["session_ttl.active"] = self.server.keeper.with_ttl
        return found

    @property
    def is_server(self) -> bool:
        """Whether this agent carries the store."""
        return self.server is not None

    def known_servers(self) -> Sequence[KnownServer]:
        """Every server agent in the member table."""
        return self._servers.known()

    @property
    def leader_id(self) -> ServerId | None:
        """Whom this server takes for the leader; None on other agents."""
        return None if self.server is None else self.server.consensus.leader

    async def find_leader(self) -> ServerId | None:
        """Who leads as far as this server knows, or one that this agent asks."""
        if self.server is not None and self.server.consensus.takes_part:
            return self.leader_id
        for server in self._servers.alive():
            answer = await ask_standing(self._calls, server.address)
            if isinstance(answer, ServerStatus) and answer.leader:
                return ServerId(answer.leader)
        return None


# How a server's part in the consistent store stands, in Consul's words: for `info` and metrics.

PROTOCOL_VERSION: Final = 3

_STATES: Final = {Role.PRE_CANDIDATE: "Candidate"}


def raft_stats(consensus: "Consensus") -> dict[str, object]:
    """The group `raft` of `info`."""
    raft, log = consensus.raft, consensus.raft.log
    is_leader, leader = consensus.is_leader, consensus.leader
    contact = duration_string(consensus.last_contact_ms / 1000) if leader else "never"
    return {
        "applied_index": consensus.applied,
        "commit_index": log.commit,
        "fsm_pending": log.commit - consensus.applied,
        "last_contact": 0 if is_leader else contact,
        "last_log_index": log.last_index,
        "last_log_term": log.last_term,
        "last_snapshot_index": log.snapshot.index,
        "last_snapshot_term": log.snapshot.term,
        "latest_configuration_index": log.members_index,
        "log_bytes": consensus.log_bytes,
        "num_peers": len([one for one in log.members.voters if one != consensus.id]),
        "protocol_version": PROTOCOL_VERSION,
        "state": _STATES.get(raft.role, raft.role.capitalize()),
        "takes_part": consensus.takes_part,
        "term": raft.term,
    }


def raft_gauges(consensus: "Consensus") -> dict[str, float]:
    """What is the case now, by the names of metrics."""
    log = consensus.raft.log
    return {
        "raft.applied_index": consensus.applied,
        "raft.commit_index": log.commit,
        "raft.last_index": log.last_index,
        "raft.log_bytes": consensus.log_bytes,
        "raft.peers": len(consensus.raft.members.voters),
        "raft.term": consensus.raft.term,
        "server.isLeader": int(consensus.is_leader),
    }
