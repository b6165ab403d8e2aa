"""Assembles the components of coexistence mode."""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from random import Random

from gossip.serf.events import Member, MemberStatus
from svcmesh.acl.authorizer import Resource
from svcmesh.acl.resolver import TokenSource
from svcmesh.cluster.common.tags import is_consul_server
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.config import AgentConfig
from svcmesh.config.settings.acl import AclConfig
from svcmesh.diagnostics.detectors.store import ConsulOutage
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.migration.coexistence.active_store import ActiveStore, ActiveStoreTracker
from svcmesh.migration.coexistence.catalog_sync import Agent, CatalogSyncer
from svcmesh.migration.coexistence.known_names import known_names
from svcmesh.migration.coexistence.mesh import CoexistenceMesh
from svcmesh.migration.coexistence.mesh_replica import ConsulMesh
from svcmesh.migration.coexistence.mesh_signing import ConsulAuthority
from svcmesh.migration.coexistence.nodes import CoexistenceNodes
from svcmesh.migration.coexistence.pool import CoexistencePool
from svcmesh.migration.coexistence.proxy import ConsulProxy
from svcmesh.migration.coexistence.reads import ConsulReads
from svcmesh.migration.coexistence.servers import ConsulServers
from svcmesh.migration.coexistence.tokens import ConsulTokens
from svcmesh.net.rpc import OutgoingTlsPolicy


class Coexistence:
    """Owns the components that let an agent work with Consul servers, from `start` to `close`."""

    def __init__(
        self,
        config: AgentConfig,
        active_store: ActiveStoreTracker,
        agent: Agent,
        rules: Callable[[], OutgoingTlsPolicy],
        lan: LanPool,
    ) -> None:
        """Create the components without starting them.

        Args:
            config: The agent configuration. Its `consul` block lists the Consul servers.
            active_store: Tracks which store is authoritative.
            agent: The local state to sync to the Consul catalog.
            rules: Returns the TLS policy for HTTPS connections to Consul servers.
            lan: The LAN gossip pool, which is shared with the Consul agents.
        """
        consul = config.consul
        self.active_store, self._lan = active_store, lan
        self._work = BackgroundTasks()
        self._servers = {
            name: ConsulServers(
                addresses,
                Random(),
                rules=rules,
                datacenter=name,
                is_needed=lambda: self.uses_consul,
            )
            for name, addresses in {config.datacenter: consul.servers, **consul.datacenters}.items()
            if addresses
        }
        self.proxy = ConsulProxy(
            config, active_store, self._servers, default_token=agent.default_token, rng=Random()
        )
        self.reads = ConsulReads(
            config.datacenter.lower(), self._servers, active_store, agent.default_token, Random()
        )
        self._agent, self._local_servers = agent, self._servers.get(config.datacenter)
        self._syncer = None
        if self._local_servers is not None:
            active_store.wait_for_consul_leader = self._local_servers.wait_for_leader
            self._syncer = CatalogSyncer(agent, self._local_servers, active_store, Random())
        self._nodes = CoexistenceNodes(
            agent.others, config.datacenter, self.reads, active_store, agent.running
        )
        agent.running.set_node_source(self._nodes)
        self._tokens: ConsulTokens | None = None
        self._mesh: ConsulMesh | None = None
        self._pool = CoexistencePool(
            lan,
            active_store,
            on_found=self._compare_soon,
            on_lost=self._drop,
            on_alone=agent.expect_no_peers,
        )

    def start(self, set_wan_membership: Callable[[bool], Awaitable[None]]) -> None:
        """Start the background tasks.

        `set_wan_membership` joins the WAN pool when called with True, and leaves it with False.
        """
        if self._syncer is not None:
            self._pool.start(set_wan_membership)
            self._work.spawn(self._syncer.run())
            self._work.spawn(self._syncer.send_coordinates())
        if self._mesh is not None:
            self._work.spawn(self._mesh.run())

    def mesh(
        self, disk: GroupCommitter, rules: Callable[[], OutgoingTlsPolicy], domains: Iterable[str]
    ) -> CoexistenceMesh:
        """Create the service mesh backend that uses Consul's CA and intentions until the cutover.

        `rules` returns the TLS policy for RPC to Consul servers. `domains` are the DNS domains.
        """
        datacenter = self._agent.datacenter
        replica = self._mesh = ConsulMesh(self.reads, self.active_store, disk, datacenter)
        authority = ConsulAuthority(
            lambda: self._lan.consul_servers.values(),
            rules,
            replica,
            datacenter=datacenter,
            domains=domains,
            rng=Random(),
        )
        return CoexistenceMesh(replica, authority, self.active_store)

    def token_source(self, own: TokenSource, config: AclConfig) -> TokenSource:
        """Return a token source that uses Consul before the cutover and `own` after it.

        Return `own` itself if no Consul servers are configured for the local datacenter.
        """
        if self._local_servers is None:
            return own
        agent = self._agent

        def companions(resource: Resource, is_list: bool) -> Iterable[str]:
            if resource is Resource.NODE:
                yield from (member.name for member in self._lan.members())
            elif resource is Resource.SERVICE:
                yield from (service.name for service in agent.running.services.values())
            if is_list:
                yield from known_names(agent.view, agent.changes, resource)

        self._tokens = ConsulTokens(own, self._local_servers, self.active_store, config, companions)
        return self._tokens

    def listen(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever the authoritative store changes."""
        self.active_store.listen(on_change)

    async def run_after_cutover(self, work: Callable[[], Awaitable[None]]) -> None:
        """Wait until svcmesh's store is authoritative, then run `work`."""
        while self.uses_consul:
            await self.active_store.wait_changed()
        await work()

    async def close(self) -> None:
        """Stop all background tasks and close the connections to Consul servers."""
        await self._pool.close()
        await self._work.cancel_all()
        if self._tokens is not None:
            await self._tokens.close()
        if self._mesh is not None:
            await self._mesh.close()
        self._nodes.close()
        self.proxy.close()
        self.reads.close()
        for servers in self._servers.values():
            servers.close()

    def _compare_soon(self) -> None:
        if self._syncer is not None:
            self._syncer.compare_soon()

    def _drop(self, host: str) -> None:
        for servers in self._servers.values():
            servers.drop(host)

    @property
    def datacenters(self) -> list[str]:
        """The names of the remote datacenters that have Consul servers configured."""
        return [name for name in self._servers if name != self._agent.datacenter]

    def members(self) -> Sequence[Member]:
        """Return the members of the LAN pool, including Consul agents."""
        return self._lan.members()

    @property
    def uses_consul(self) -> bool:
        """Whether the Consul servers are authoritative for the local datacenter."""
        return not self.active_store.is_svcmesh

    @property
    def is_stranded(self) -> bool:
        """Whether a cutover may be in progress, but the svcmesh servers do not report its state."""
        return self.active_store.current is ActiveStore.UNKNOWN

    async def consul_outage(self) -> ConsulOutage | None:
        """Describe the outage if Consul's store is active but has no leader, else return None."""
        is_starting = self.active_store.is_starting
        if self._local_servers is None or not (
            is_starting or self.active_store.current is ActiveStore.CONSUL
        ):
            return None
        if await self._local_servers.any_reports_leader():
            return None
        members = self._lan.members()
        failed = [member for member in members if member.status is MemberStatus.FAILED]
        down = sorted(member.name for member in failed if is_consul_server(member.tags))
        return ConsulOutage(down, is_rolled_back=is_starting)

    def counters(self) -> Mapping[str, int]:
        """Return the counts of requests to Consul servers and of failures since startup."""
        return sum((servers.counters for servers in self._servers.values()), Counter())

    @property
    def failures(self) -> Mapping[str, str]:
        """Error messages for the local entries that could not be synced to the Consul catalog."""
        return {} if self._syncer is None else self._syncer.failures
