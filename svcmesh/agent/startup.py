"""The startup steps and background tasks that involve several components of an agent."""

import logging
from collections.abc import Coroutine, Iterator
from typing import Any

from msgspec.structs import replace

from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.resolver import AclResolver
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.agent.diagnostics import DiagnosticsCollector
from svcmesh.agent.settings import node_record, server_record
from svcmesh.api import HttpApi
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.view.coordinates import SNAPSHOT_INTERVAL_S, NodeCoordinates
from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import http_listeners
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.loop.ticks import next_tick
from svcmesh.net.http.listeners import TcpAddress
from svcmesh.services.local import LocalState
from svcmesh.services.persistence import load_persisted
from svcmesh.store.forwarding.client import StoreClient
from svcmesh.store.state.reads import SessionGet
from svcmesh.store.store import ConsistentStore

logger = logging.getLogger("agent")


def publish_node(
    config: AgentConfig, node_id: str, data_dir: DataDir, catalog: Catalog, local: LocalState
) -> None:
    """Publish this node, with its persisted and configured services and checks."""
    apply_budgets(catalog, config)
    persisted = load_persisted(data_dir)
    catalog.member_alive(config.node_name, node_id, is_peer=True)
    catalog.put_own(node_record(config))
    if config.server:
        catalog.put_own(server_record(config))
    for warning in data_dir.warnings:
        logger.error("data_dir: %s", warning)
    local.load(persisted, config.services, config.checks)
    catalog.has_published = True


def apply_budgets(catalog: Catalog, config: AgentConfig) -> None:
    limits = config.limits
    catalog.admission.set_budgets(
        host_bytes=limits.catalog_max_host_size, external_bytes=limits.catalog_max_external_size
    )


async def start_http(http: HttpApi, config: AgentConfig) -> None:
    addresses = http_listeners(config)
    if not addresses:
        return
    await http.start(addresses)
    for address in addresses:
        kind = "HTTPS" if isinstance(address, TcpAddress) and address.is_tls else "HTTP"
        logger.info("Started %s server: address=%s", kind, address)


def log_acl_problems(facts: DiagnosticsCollector, node_name: str) -> None:
    if (acl_facts := facts.local_acl_facts()) is None:
        return
    from svcmesh.diagnostics.detectors.acl import access_problems
    from svcmesh.diagnostics.problems import format_problem

    # The agent has not joined yet, so it is normal that no server can resolve tokens.
    acl_facts = replace(acl_facts, token_errors=())
    for problem in access_problems(acl_facts, ResultFilter(EVERYTHING), node_name):
        logger.warning("%s", format_problem(problem))


async def has_session(store: StoreClient, session_id: str) -> bool:
    return (await store.query(SessionGet(session_id))).value is not None


def query_maintenance(
    catalog: Catalog, store: ConsistentStore, resolver: AclResolver | None
) -> Iterator[Coroutine[Any, Any, None]]:
    """Yield the work with which an agent keeps the stored prepared queries up to date."""
    # Imported lazily: many agents need neither.
    if (server := store.server) is not None:
        from svcmesh.agent.session_bound import BoundQueries

        yield BoundQueries(catalog.view, catalog, store.service, server).run()
    if resolver is not None:
        from svcmesh.queries.token_accessors import TokenAccessorRewriter

        yield TokenAccessorRewriter(catalog, resolver, lambda: store.access.is_leader).run()


async def refresh_coordinates(coordinates: NodeCoordinates) -> None:
    while True:
        await next_tick(SNAPSHOT_INTERVAL_S)
        coordinates.refresh()
