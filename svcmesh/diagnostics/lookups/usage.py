"""Evaluates all agents' lookup statistics against the catalog, on a server. No I/O.

The functions are generators that yield between short steps (`lib/loop/time_slicing.py`).
"""

from collections import defaultdict
from collections.abc import Callable, Generator, Mapping
from contextlib import suppress
from functools import cache, partial
from typing import Final, NamedTuple

from msgspec import Struct

from dnsserver.directory.directory import SERVER_SERVICE
from dnsserver.names import CONNECT
from svcmesh.catalog.history.change_log import ChangeLog
from svcmesh.catalog.records import PROXY_KIND, MeshServiceRecord
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.lookups.collector import AgentRows
from svcmesh.diagnostics.lookups.demand import asking_until_utc, has_existed
from svcmesh.diagnostics.lookups.messages import FAILING_CLIENTS_MAX, FailingClient
from svcmesh.diagnostics.lookups.names import QUERY_SUFFIX, is_down, printable
from svcmesh.diagnostics.lookups.table import Result, Row
from svcmesh.queries.definition import QueryError
from svcmesh.queries.execution import QueryEngine, QueryNotFoundError
from svcmesh.routing.evaluation import local_services, stages_of
from svcmesh.routing.names import Target

DEREGISTERED_S: Final = 600
"""A former client of a deregistered service is listed for this long after its lookup."""


class AgentRow(NamedTuple):
    """A row, with the node name of the agent that answered the lookups."""

    agent: str
    row: Row
    services: frozenset[str]
    """The local services that the row's lookups can return. See `services_used`."""


class Usage(Struct, frozen=True):
    """The response to a query for lookup statistics, before ACL filtering."""

    rows: list[AgentRow]
    """Sorted by service, name, agent, client and protocol."""
    unused: list[str]


def client_node(view: CatalogView, agent: str, row: Row) -> str:
    """Return the name of the node that a row's lookups came from, or "" if there is none."""
    if not row.client:
        return agent
    nodes = view.nodes_by_address(row.client)
    best = min(nodes, key=lambda one: one.name != agent, default=None)
    return "" if best is None else best.name


def services_used(engine: QueryEngine, name: str, service: str) -> frozenset[str]:
    """Return the local services that a lookup of `name`, recorded with `service`, can return.

    These include the local targets and failovers of the name's routing policy. A prepared query
    may have changed since the lookup, so its current service is included.
    """
    used = {service}
    if (policy := engine.view.routing.get(name)) is not None:
        used.update(local_services(policy, engine.view.datacenter.lower()))
    if name.endswith(QUERY_SUFFIX):
        with suppress(QueryNotFoundError, QueryError):
            query, _ = engine.resolve(name.removesuffix(QUERY_SUFFIX))
            used.add(printable(query.service.lower().removeprefix(CONNECT)))
    return frozenset(used)


def remote_targets(view: CatalogView, name: str) -> frozenset[Target]:
    """Return the services in other datacenters that the routing policy of `name` lists, if any."""
    if (policy := view.routing.get(name) or view.routing.effective(name, None)) is None:
        return frozenset()
    stages = stages_of(policy, view.datacenter.lower())
    targets = (one.target for stage in stages for one in stage.targets)
    return frozenset(Target(one.service, None, one.datacenter) for one in targets if one.datacenter)


def find_usage(
    engine: QueryEngine,
    agents: Mapping[str, AgentRows],
    *,
    since_utc: float,
    service: str | None,
    only_failed: bool,
) -> Generator[None, None, Usage]:
    """Select the rows that were used after `since_utc`, and find the services without any.

    `service` and `only_failed` restrict the rows, but do not affect the unused services.
    """
    wanted = None if service is None else printable(service.lower())
    used_by: Callable[[str, str], frozenset[str]] = cache(partial(services_used, engine))

    @cache
    def leads_to_remote(name: str) -> bool:
        return any(one.service == wanted for one in remote_targets(engine.view, name))

    used, selected = set[str](), defaultdict[tuple[str, str], list[AgentRow]](list)
    for agent in sorted(agents):
        for row in agents[agent].rows():
            if row.last_utc < since_utc:
                continue
            services = frozenset[str]() if row.is_remote else used_by(row.name, row.service)
            used |= services
            is_wanted = (
                wanted in (None, row.service) or wanted in services or leads_to_remote(row.name)
            )
            if is_wanted and not (only_failed and row.result is Result.OK):
                selected[row.service, row.name].append(AgentRow(agent, row, services))
        yield
    rows: list[AgentRow] = []
    for key in sorted(selected):
        rows += sorted(selected[key], key=lambda one: (one.agent, one.row.client, one.row.protocol))
        yield
    unused = []
    for name in [*engine.view.service_tags()]:
        if printable(name.lower()) not in used and not _is_infrastructure(engine.view, name):
            unused.append(name)
        yield
    return Usage(rows, sorted(unused))


def _is_infrastructure(view: CatalogView, service: str) -> bool:
    """Return True for the servers' own service and for sidecars, which no client looks up."""
    return service == SERVER_SERVICE or all(
        isinstance(row.record, MeshServiceRecord) and row.record.kind == PROXY_KIND
        for row in view.service_rows(service)
    )


def find_failing_clients(
    engine: QueryEngine, log: ChangeLog, agents: Mapping[str, AgentRows], *, now_utc: int
) -> Generator[None, None, list[FailingClient]]:
    """Return the clients of services that are down or deregistered, the most recent first."""
    view = engine.view
    used_by: Callable[[str, str], frozenset[str]] = cache(partial(services_used, engine))
    is_service_down: Callable[[str], bool] = cache(partial(is_down, view))
    found: list[FailingClient] = []
    for agent, reported in agents.items():
        latest: dict[tuple[str, str], FailingClient] = {}
        asking = {
            row.key: row
            for row in reported.asking_rows(now_utc)
            if not row.is_remote
            and asking_until_utc(row) > now_utc
            and has_existed(view, log, row, row.name)
        }
        rows = {row.key: row for row in reported.failing_rows()} | asking
        for row in sorted(rows.values(), key=lambda row: row.last_utc):
            age_s = max(0, now_utc - row.last_utc)
            services = [*filter(is_service_down, used_by(row.name, row.service))]
            is_deregistered = (
                row.result is Result.UNKNOWN
                and row.count > row.failed
                and age_s <= DEREGISTERED_S
                and not services
                and not view.service_rows(row.service)
                and view.routing.get(row.name) is None
            )
            if is_deregistered or (row.key in asking and row.service and not services):
                services = [row.service]
            for service in services:
                node = client_node(view, agent, row)
                latest[service, row.client] = FailingClient(
                    service, is_deregistered, row.client, node, agent, age_s
                )
        found += latest.values()
        yield
    found.sort(key=lambda one: one.age_s)
    return found[:FAILING_CLIENTS_MAX]
