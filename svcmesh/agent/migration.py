"""Connects the agent's components to `svcmesh/migration/`, the migration from Consul.

That package is imported on first use, so an agent that is not migrating runs without it. The other
components see it only through protocols that they declare themselves.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from gossip.serf.events import Member, MemberStatus
from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.agent.components import Component
from svcmesh.agent.settings import node_record
from svcmesh.api.common.endpoints import Endpoints
from svcmesh.api.common.rows import local_check_json, local_service_json
from svcmesh.api.coordinates import coordinate_json
from svcmesh.api.routes import LazyRoutes
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.readiness import Readiness
from svcmesh.cluster.common.tags import COEXISTENCE_SERVER_TAG, is_consul_server
from svcmesh.cluster.lan.events import UserEvents
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.cluster.wan.calls.rpc import DatacenterRpc
from svcmesh.cluster.wan.topology import DcPlace, all_places
from svcmesh.config import AgentConfig
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.coalesced import Coalesced
from svcmesh.net.http.messages import Response
from svcmesh.net.tls.contexts import TlsMaterial
from svcmesh.queries.failover import QueryFailover
from svcmesh.services.active import ActiveServices
from svcmesh.services.checks.alias import CatalogNodes
from svcmesh.services.definitions.optional_fields import locality_json
from svcmesh.store.cutover.cutover_state import CUTOVER_TAG, INITIAL_STATE, CutoverState
from svcmesh.store.state.cutover_component import CutoverPhase
from svcmesh.store.store import LACKS_CONSUL_SERVERS, ConsistentStore

if TYPE_CHECKING:
    from svcmesh.api.extensions import Upstream
    from svcmesh.dns.server import ExternalSource
    from svcmesh.integrations.xds.instances import ExternalCatalog
    from svcmesh.migration.coexistence.coexistence import Coexistence
    from svcmesh.migration.cutover.rpc import CutoverRpc
    from svcmesh.store.forwarding.archive import SnapshotArchive

logger = logging.getLogger("agent")

_CUT_OVER: Final = (CutoverPhase.SVCMESH, CutoverPhase.ROLLING_BACK)


class Migration:
    """An agent's link to the Consul cluster that it is migrating from.

    If no Consul servers are configured, each method returns an empty component, None or the
    agent's own implementation.
    """

    def __init__(
        self,
        config: Callable[[], AgentConfig],
        tokens: AgentTokenStore,
        tls: TlsMaterial,
        lan: LanPool,
        catalog: Catalog,
        running: ActiveServices,
    ) -> None:
        self._config, self._tls, self._lan, self._catalog = config, tls, lan, catalog
        self._cutover_calls: CutoverRpc | None = None
        self.consul: Coexistence | None = None
        """The connection to the Consul servers of this datacenter and of others."""
        self.upstream: Upstream | None = None
        """Sends the HTTP requests that Consul must handle to its servers."""
        settings = config().consul
        if settings.is_coexisting or settings.datacenters:
            from svcmesh.migration.coexistence.api_upstream import ConsulUpstream

            self.consul = _create_coexistence(config, tokens, tls, lan, catalog, running)
            self.upstream = ConsulUpstream(self.consul, settings)
        if not (settings.is_coexisting or config().server):
            lan.listen(MigrationRefusal(config(), lan, catalog.readiness).note_member_change)

    @property
    def is_consul_authoritative(self) -> bool:
        """Whether Consul servers still hold this datacenter's KV store, ACLs and mesh CA."""
        return self.consul is not None and self.consul.uses_consul

    def coexistence(self, set_wan_membership: Callable[[bool], Awaitable[None]]) -> Component:
        """Return the component that keeps this agent in Consul's catalog and gossip pool."""
        if (consul := self.consul) is None:
            return Component()
        return Component(
            start=lambda: consul.start(set_wan_membership),
            close=consul.close,
            failures=lambda: consul.failures,
            counters=lambda: {"guest": consul.counters()},
        )

    def create_cutover(
        self,
        data_dir: DataDir,
        disk: GroupCommitter,
        events: UserEvents,
        store: ConsistentStore,
        read: Callable[[str, str], Awaitable[Response]],
    ) -> Component:
        """Create the component that takes part in moving the store from Consul to svcmesh.

        `read` sends a request to this agent's own HTTP API, given its target and a token.
        """
        if self.consul is None or not self._config().consul.is_coexisting:
            return Component()
        from svcmesh.migration.cutover.participant import Cutover

        cutover = Cutover(
            self._config,
            self.consul.active_store,
            data_dir,
            disk,
            self._lan,
            self._catalog,
            events,
            store,
            self._tls,
            read,
        )
        self._cutover_calls = cutover.calls
        return Component(start=cutover.start, close=cutover.close, methods=cutover.methods)

    def routes(self) -> LazyRoutes:
        """Return the endpoints for the store cutover. Call `create_cutover` first."""
        return cutover_routes(self._cutover_calls)

    def query_failover(
        self,
        remote: DatacenterRpc,
        places: Callable[[], Awaitable[Sequence[DcPlace]]],
        knows_datacenters: Callable[[], bool],
    ) -> QueryFailover:
        """Create prepared query failover that also reaches datacenters that still run Consul."""
        if (consul := self.consul) is None:
            return QueryFailover(remote, places, knows_datacenters)
        from svcmesh.migration.coexistence.queries import query_methods
        from svcmesh.migration.coexistence.reads import CoexistenceCalls

        calls = CoexistenceCalls(remote, consul.reads, query_methods(consul.reads))
        return QueryFailover(
            calls, lambda: all_places(places, consul.datacenters), knows_datacenters
        )

    def dns_source(self) -> ExternalSource | None:
        """Return what answers DNS queries from Consul's catalog."""
        if self.consul is None:
            return None
        from svcmesh.migration.coexistence.dns_source import ConsulDnsSource

        return ConsulDnsSource(self.consul)

    def xds_catalog(self) -> ExternalCatalog | None:
        """Return what reads the endpoints for xDS clients from Consul's catalog."""
        if self.consul is None:
            return None
        from svcmesh.migration.coexistence.xds_catalog import ConsulXdsCatalog

        return ConsulXdsCatalog(self.consul.reads)


def _create_coexistence(
    config: Callable[[], AgentConfig],
    tokens: AgentTokenStore,
    tls: TlsMaterial,
    lan: LanPool,
    catalog: Catalog,
    running: ActiveServices,
) -> Coexistence:
    """Create the component that runs this agent in a cluster managed by Consul servers."""
    from svcmesh.migration.coexistence.active_store import ActiveStore, ActiveStoreTracker
    from svcmesh.migration.coexistence.catalog_sync import Agent
    from svcmesh.migration.coexistence.coexistence import Coexistence

    at_start = config()

    def node() -> dict[str, object]:
        record = node_record(config())
        return {
            "ID": lan.node_id,
            "Address": record.address,
            "TaggedAddresses": record.tagged_addresses,
            "Meta": record.meta,
            "Locality": record.locality and locality_json(record.locality),
        }

    agent = Agent(
        node_name=at_start.node_name,
        datacenter=at_start.datacenter,
        running=running,
        view=catalog.view,
        changes=catalog.change_log,
        others=CatalogNodes(catalog.view, catalog.readiness, own_name=at_start.node_name),
        node=node,
        service=partial(local_service_json, at_start),
        check=lambda record: local_check_json(at_start.node_name, record),
        agent_token=lambda: at_start.consul.token or tokens.agent,
        default_token=lambda: tokens.default,
        config_file_token=lambda: tokens.config_file,
        place=lambda: coordinate_json(lan.pool.gossip.coordinate()),
        members=lan.pool.present_count,
        expect_no_peers=partial(catalog.expect_no_peers, any_more=True),
    )
    active_store = ActiveStoreTracker(
        ActiveStore.CONSUL if at_start.consul.is_coexisting else ActiveStore.SVCMESH
    )
    return Coexistence(at_start, active_store, agent, tls.consul_policy, lan)


def lacks_consul_servers(config: AgentConfig, servers: Sequence[Member]) -> bool:
    """Return whether this is a client agent without `consul.servers` while Consul has the store.

    Such an agent would use the svcmesh servers' store, which grants locks a second time and which
    the cutover replaces. `servers` are the Consul and svcmesh servers in the LAN pool.
    """
    if config.server or config.consul.is_coexisting:
        return False
    if not any(
        is_consul_server(one.tags) and one.status is not MemberStatus.LEFT for one in servers
    ):
        return False
    own = [one.tags for one in servers if not is_consul_server(one.tags)]
    if any(CUTOVER_TAG not in tags for tags in own):
        return False  # That server has finished the migration, or never began one.
    latest = max(map(CutoverState.of, own), default=INITIAL_STATE)
    return latest.phase not in _CUT_OVER


class MigrationRefusal:
    """Makes a client agent refuse requests while it `lacks_consul_servers` during a migration.

    Such an agent knows neither Consul's tokens nor the instances on Consul hosts. A refusal ends
    discovery on its host, so it takes more evidence than the failure of store requests does.
    """

    def __init__(self, config: AgentConfig, lan: LanPool, readiness: Readiness) -> None:
        self._config, self._lan, self._readiness = config, lan, readiness
        self._has_seen_own_store = False
        # Gossip may still be merging a member list with further servers.
        self._update_soon = Coalesced(self._update, delay_s=0)

    def note_member_change(self) -> None:
        # Otherwise, a server that is rebuilt with its `consul` block, beside a forgotten Consul
        # server, would end discovery on every client of a migrated cluster.
        if not self._has_seen_own_store:
            self._update_soon.schedule()

    def _update(self) -> None:
        live = [one.tags for one in self._lan.servers if one.status is MemberStatus.ALIVE]
        self._has_seen_own_store = any(map(_serves_own_store, live))
        is_refusing = (
            not self._has_seen_own_store
            and any(map(is_consul_server, live))
            and lacks_consul_servers(self._config, self._lan.servers)
            and self._is_migration_under_way()
        )
        if is_refusing == bool(self._readiness.migration_refusal):
            return
        self._readiness.set_migration_refusal(LACKS_CONSUL_SERVERS if is_refusing else "")
        if is_refusing:
            logger.error("refusing requests: %s", LACKS_CONSUL_SERVERS)
        else:
            logger.info("no longer refusing requests for lack of consul.servers")

    def _is_migration_under_way(self) -> bool:
        """Return whether there are agents in coexistence mode, and Consul has their store."""
        coexisting = (one.tags for one in self._lan.members() if CUTOVER_TAG in one.tags)
        latest = max(map(CutoverState.of, coexisting), default=None)
        return latest is not None and latest.phase not in _CUT_OVER


def _serves_own_store(tags: Mapping[str, str]) -> bool:
    """Return whether a server's tags show that it runs svcmesh, whose store is authoritative."""
    if CUTOVER_TAG in tags:
        return CutoverState.of(tags).phase is CutoverPhase.SVCMESH
    return not is_consul_server(tags) and COEXISTENCE_SERVER_TAG not in tags


def cutover_routes(calls: CutoverRpc | None) -> LazyRoutes:
    """Return the endpoints for the store cutover. If `calls` is None, they respond with 400."""

    def add_routes(endpoints: Endpoints) -> None:
        from svcmesh.migration.cutover.endpoints import add_routes

        add_routes(endpoints, calls)

    prefixes = ("/v1/agent/store-move", "/v1/agent/store-return")
    return LazyRoutes(prefixes, "svcmesh.migration.cutover.endpoints", add_routes)


def convert_consul_snapshot(
    archive: SnapshotArchive, skipped: Collection[str], note: Callable[[str], None]
) -> SnapshotArchive:
    """Implement `svcmesh.api.extensions.SnapshotConverter` for Consul snapshots."""
    from svcmesh.migration.snapshot.conversion import convert_untrusted

    return convert_untrusted(archive, skipped, note=note, note_dropped=note)
