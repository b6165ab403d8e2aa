"""Sets up the ACL components of one agent: agent tokens, token resolution and reports.

Servers resolve tokens from the Raft state store. Client agents use a local token replica and query
a server for tokens that it lacks. Each entry point (HTTP, DNS, RPC) calls the resolver itself.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING, Final, Protocol

from gossip.serf.events import MemberStatus
from gossip.types import MemberName
from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.reports import DenialReports
from svcmesh.acl.resolver import AclResolver, TokenSource
from svcmesh.acl.server_sync import ServerSync
from svcmesh.acl.usage_reports import UsageReports
from svcmesh.agent.settings import default_access
from svcmesh.api.components import AclReplicationStatus
from svcmesh.catalog.readiness import Readiness
from svcmesh.cluster.common.tags import PEER_CHECK_TAG, is_server
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.cluster.lan.servers import Servers
from svcmesh.cluster.wan.calls.rpc import DatacenterRpc
from svcmesh.config import AgentConfig
from svcmesh.config.settings.acl import AclConfig
from svcmesh.diagnostics.detectors.acl import AclReplicationFailure
from svcmesh.errors import SvcmeshError
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc import Address, RpcMethods, RpcPool
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN
from svcmesh.store.forwarding.local_waits import restart_on_restore
from svcmesh.store.store import ConsistentStore

if TYPE_CHECKING:
    from svcmesh.acl.peer_check import PeerTokenCheck, TokenHolder
    from svcmesh.acl.token_replica import TokenReplica
    from svcmesh.agent.acl.acl_replication import AclReplicator

JOINING_S: Final = 10.0
"""After startup, how long a token lookup that needs a server waits for the agent to join."""
JOINING_POLL_S: Final = 0.05


class ConsulAcls(Protocol):
    """The Consul servers that resolve tokens until the store has been moved to svcmesh."""

    @property
    def uses_consul(self) -> bool: ...

    def listen(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever `uses_consul` may have changed."""

    def token_source(self, own: TokenSource, config: AclConfig) -> TokenSource:
        """Return a token source that uses Consul while `uses_consul` is True, and then `own`."""

    async def run_after_cutover(self, work: Callable[[], Awaitable[None]]) -> None:
        """Wait until `uses_consul` is False, then run `work`."""


class AccessControl:
    """An agent's ACL components. With ACLs disabled, there is no resolver and no token replica."""

    def __init__(
        self,
        config: Callable[[], AgentConfig],
        disk: GroupCommitter,
        store: ConsistentStore,
        servers: Servers,
        calls: RpcPool,
        remote: DatacenterRpc,
        tokens: AgentTokenStore,
        readiness: Readiness,
        coexistence: ConsulAcls | None,
        lan: LanPool,
        *,
        most_servers_deny: Callable[[], bool],
    ) -> None:
        """Create the components. `config` returns the current configuration.

        `tokens` holds the agent tokens. `readiness` reports when the agent has joined the cluster.
        `coexistence` is set in coexistence mode, where Consul servers resolve tokens.
        """
        at_start = config()
        self.tokens, self._coexistence = tokens, coexistence
        self._store_changed = asyncio.Event()
        self._uses_own_store = not self.is_consul_authoritative
        self._store, self._config = store, config
        self.resolver: AclResolver | None = None
        self.denied: DenialReports | None = None
        self.usage: UsageReports | None = None
        self._replica: TokenReplica | None = None
        self._replicator: AclReplicator | None = None
        self._peer_check: PeerTokenCheck | None = None
        self.primary_methods: RpcMethods = {}
        """The ACL replication RPC methods that servers in secondary datacenters may call."""
        self.to_servers = ServerSync(
            calls, servers.addresses, tokens, node_name=at_start.node_name, rng=Random()
        )
        if not at_start.acl.enabled:
            if store.server is not None:
                # All requests are anonymous, so there is no token to record with a change.
                store.server.commands.accessor = str
            return
        # Imported lazily: agents without ACLs do not need them.
        from svcmesh.acl import token_cache, token_replica
        from svcmesh.agent.acl import acl_replication

        def is_lenient() -> bool:
            return not config().acl.enforce

        denies_in_outage = at_start.acl.down_policy == "deny"
        now = asyncio.get_running_loop().time
        joins_until = now() + JOINING_S

        def has_joined() -> bool:
            # The certificate can arrive just after the sync. That must not count as an outage.
            is_enrolling = denies_in_outage and calls.awaits_certificate and now() < joins_until
            return readiness.is_ready and not is_enrolling

        def usable_servers() -> list[Address]:
            is_enrolling = calls.awaits_certificate and not has_joined()
            return [] if is_enrolling else servers.addresses()

        name, to_servers = at_start.node_name, self.to_servers
        source: TokenSource | None = store.tokens
        cache: token_cache.TokenCache | None = None
        if source is None:
            default = default_access(at_start)
            cache = token_cache.TokenCache(
                calls,
                usable_servers,
                default=default,
                joined=lambda: _wait_for_server(usable_servers, has_joined),
            )
            cache.default_policy.most_servers_deny = most_servers_deny
            if denies_in_outage:
                cache.trusted_s = at_start.acl.token_ttl_s
            source = self._replica = token_replica.TokenReplica(
                cache, to_servers, disk, datacenter=at_start.datacenter
            )
        if coexistence is not None:
            source = coexistence.token_source(source, at_start.acl)
        replica = self._replica
        holder = replica or store.tokens
        assert holder is not None
        self._peer_check = holder.peer_check = peer_check = _new_peer_check(holder, lan, name)
        if store.tokens is not None:
            remote.withhold_tokens(store.tokens.is_local)
        recall = (lambda _: None) if store.tokens is None else store.tokens.recall
        self.resolver = resolver = AclResolver(
            self.tokens,
            source,
            node_name=name,
            is_lenient=is_lenient,
            recall=recall,
            is_provisional=self._is_provisional,
            provisional=store.tokens,
            on_write=(lambda _: None) if cache is None else cache.observe_write,
            settled=peer_check.settled if replica is None else replica.settled,
            is_unchecked=lambda: peer_check.is_unchecked,
            asks_others=lambda: self.is_consul_authoritative,
        )
        if coexistence is not None:
            coexistence.listen(self._on_store_change)
        self.denied = DenialReports(resolver.denials, to_servers, disk, is_lenient=is_lenient)
        self.usage = UsageReports(resolver, to_servers, disk)
        self.primary_methods = acl_replication.AclReplicationEndpoint(
            store.access, resolver
        ).methods
        if store.tokens is not None and at_start.replicates_acls:
            primary = at_start.primary_datacenter
            self._replicator = acl_replication.AclReplicator(
                store, remote, resolver, primary=primary
            )
            store.tokens.explain_missing_replica = self._replicator.explain_missing_replica

    @property
    def replication_status(self) -> AclReplicationStatus | None:
        """ACL replication status, or None unless this server replicates from the primary."""
        return None if self._replicator is None else self._replicator.status

    @property
    def fails_first_replication(self) -> bool:
        """Whether this is the leader of a secondary datacenter that has never replicated ACLs."""
        if self._replicator is None or not self._store.access.is_leader:
            return False
        failure = self._replicator.failure
        return bool(failure.reason) and not failure.has_replica

    @property
    def has_lost_agent_token(self) -> bool:
        """Whether this is a client agent whose agent token the servers do not know."""
        replica = None if self.is_consul_authoritative else self._replica
        return replica is not None and replica.is_agent_token_unknown

    @property
    def problems(self) -> list[str]:
        """Descriptions of problems with this agent's token replica, for diagnostics."""
        return (
            [] if self._replica is None or self.is_consul_authoritative else self._replica.problems
        )

    def _is_provisional(self) -> bool:
        """Return whether tokens come from a server that has not caught up since its start."""
        server = None if self.is_consul_authoritative else self._store.server
        return server is not None and server.consensus.is_catching_up

    def _on_store_change(self) -> None:
        """Re-resolve the agent tokens when the authoritative store changes (cutover or rollback).

        The cached results are dropped immediately, so that a stale denial cannot cause an empty
        response.
        """
        if self.resolver is not None and self._uses_own_store is self.is_consul_authoritative:
            self._uses_own_store = not self.is_consul_authoritative
            self.resolver.invalidate_agent_tokens()
            self._store_changed.set()

    async def _refresh_after_store_change(self, resolver: AclResolver) -> None:
        while True:
            await self._store_changed.wait()
            self._store_changed.clear()
            await resolver.refresh()

    @property
    def is_consul_authoritative(self) -> bool:
        """Whether the Consul servers hold the authoritative store, including ACL tokens."""
        return self._coexistence is not None and self._coexistence.uses_consul

    @property
    def methods(self) -> RpcMethods:
        """The ACL RPC methods that this agent serves to other agents."""
        denied = {} if self.denied is None else self.denied.methods
        usage = {} if self.usage is None else self.usage.methods
        return {**denied, **usage, **({} if self._replicator is None else self._replicator.methods)}

    def act_as_agent(self) -> None:
        """Make the current task's RPCs act as this agent, not as the requesting client.

        A client agent presents its agent token. A server presents none, because other servers trust
        it.
        """
        is_server = self._store.server is not None
        TOKEN.set(None if is_server else self.tokens.agent or ANONYMOUS)

    async def replication_failure(self) -> AclReplicationFailure | None:
        """Return why ACL replication from the primary datacenter fails, or None.

        None means that it works or is not configured. On a follower, this also reports that the
        server would be unable to replicate as leader.

        Raises:
            SvcmeshError: The leader had to be queried, and did not respond.
        """
        config = self._config()
        if self.resolver is None or not config.replicates_acls:
            return None
        from svcmesh.agent.acl.acl_replication import fetch_replication_failure

        is_failing, replicator = self._store.access.is_leader, self._replicator
        if replicator is not None and (is_failing or replicator.failure.reason):
            failure = replicator.failure
        else:
            try:
                failure = await fetch_replication_failure(self._store)
            except SvcmeshError:
                return None  # An unreachable leader is reported as a problem of its own.
            is_failing = True
        if not (failure.reason or failure.mesh_denial):
            return None
        return AclReplicationFailure(
            config.primary_datacenter,
            failure.reason,
            failure.since_ns_utc / 1e9,
            is_replicated=not is_failing,
            has_replica=failure.has_replica or self.is_consul_authoritative,
            mesh_denial=failure.mesh_denial,
        )

    def work(self) -> Iterator[Coroutine[None, None, None]]:
        """Yield the background coroutines to run for the lifetime of the agent."""
        if self.resolver is not None:
            yield self.resolver.run()
            if self._store.server is not None:
                yield self._store.server.commit_hint.keep_current()
            if self._coexistence is not None:
                yield self._refresh_after_store_change(self.resolver)
        if self._replicator is not None and (server := self._store.server) is not None:
            yield restart_on_restore(server.state, self._replicator.run)
        # These tasks talk to svcmesh servers, so in coexistence mode they wait for the cutover.
        if self._replica is not None:
            yield self._after_cutover(self._replica.run)
            yield self._replica.run_persistence()
        if self._peer_check is not None:
            yield self._after_cutover(self._peer_check.run)
        if self.denied is not None:
            yield self._after_cutover(self.denied.run)
        if self.usage is not None:
            yield self._after_cutover(self.usage.run)

    async def _after_cutover(self, work: Callable[[], Awaitable[None]]) -> None:
        if self._coexistence is None:
            await work()
        else:
            await self._coexistence.run_after_cutover(work)


def _new_peer_check(holder: TokenHolder, lan: LanPool, node_name: str) -> PeerTokenCheck:
    """Create the check of the saved tokens, and connect it to the LAN pool."""
    from svcmesh.acl.peer_check import Peer, PeerTokenCheck
    from svcmesh.acl.peer_check_messages import PREFIX

    def peers() -> list[Peer]:
        alive = (one for one in lan.members() if one.status is MemberStatus.ALIVE)
        return [
            Peer(one.name, is_server(one.tags))
            for one in alive
            if PEER_CHECK_TAG in one.tags and one.name != node_name
        ]

    def send(name: str, payload: bytes) -> None:
        lan.pool.send_payload(MemberName(name), payload, by_stream=True)

    check = PeerTokenCheck(holder, peers, send, node_name=node_name, rng=Random())
    lan.handle_payloads(PREFIX, check.handle)
    return check


async def _wait_for_server(
    servers: Callable[[], list[Address]], has_joined: Callable[[], bool]
) -> None:
    """Wait up to `JOINING_S` until a server is usable, or the agent has joined without one."""
    with suppress(TimeoutError):
        async with asyncio.timeout(JOINING_S):
            while not (servers() or has_joined()):  # noqa: ASYNC110 -- neither is an event
                await asyncio.sleep(JOINING_POLL_S)
