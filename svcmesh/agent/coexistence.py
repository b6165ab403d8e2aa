"""Connects the agent's components to `svcmesh/migration/coexistence/`."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.agent.settings import node_record
from svcmesh.api.common.rows import local_check_json, local_service_json
from svcmesh.api.coordinates import coordinate_json
from svcmesh.catalog.catalog import Catalog
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.cluster.wan.rpc import DatacenterRpc
from svcmesh.cluster.wan.topology import DcPlace, all_places
from svcmesh.config import AgentConfig
from svcmesh.migration.coexistence.active_store import ActiveStore, ActiveStoreTracker
from svcmesh.migration.coexistence.catalog_sync import Agent
from svcmesh.migration.coexistence.coexistence import Coexistence
from svcmesh.migration.coexistence.queries import query_methods
from svcmesh.migration.coexistence.reads import CoexistenceCalls
from svcmesh.net.tls.contexts import TlsMaterial
from svcmesh.queries.failover import QueryFailover
from svcmesh.services.active import ActiveServices
from svcmesh.services.checks.alias import CatalogNodes
from svcmesh.services.definitions.optional_fields import locality_json


def create_coexistence(
    config: Callable[[], AgentConfig],
    tokens: AgentTokenStore,
    tls: TlsMaterial,
    lan: LanPool,
    catalog: Catalog,
    running: ActiveServices,
) -> Coexistence:
    """Create the component that runs this agent in a cluster managed by Consul servers."""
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


def create_failover(
    remote: DatacenterRpc,
    places: Callable[[], Awaitable[Sequence[DcPlace]]],
    coexistence: Coexistence,
    knows_datacenters: Callable[[], bool] = lambda: True,
) -> QueryFailover:
    """Create prepared query failover that also reaches datacenters that still run Consul."""
    calls = CoexistenceCalls(remote, coexistence.reads, query_methods(coexistence.reads))
    return QueryFailover(
        calls, lambda: all_places(places, coexistence.datacenters), knows_datacenters
    )
