"""`/v1/internal/ui/...`: catalog summaries for web UIs."""

from collections import Counter
from collections.abc import Generator, Iterable
from functools import partial
from itertools import chain
from typing import Final

import orjson

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.api import verdicts
from svcmesh.api.common import selectors
from svcmesh.api.common.authorization import result_filter_of
from svcmesh.api.common.blocking import Read
from svcmesh.api.common.endpoints import Endpoints
from svcmesh.api.common.parameters import all_of, row_filter
from svcmesh.api.common.permissions import CATALOG, ONE_NODE, SERVICE_READ
from svcmesh.api.common.rows import (
    Json,
    check_json,
    has_shown_node,
    is_shown,
    node_json,
    node_service_json,
)
from svcmesh.api.components import Call
from svcmesh.catalog.records import HealthStatus, MeshServiceRecord
from svcmesh.catalog.view.health import instance_status
from svcmesh.catalog.view.rows import CheckRow, NodeRow, ServiceRow
from svcmesh.catalog.view.topics import (
    CHECKS,
    INSTANCES,
    NODES,
    SERVICES,
    node_checks_topic,
    node_topic,
    service_checks_topic,
    service_topic,
)
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.net.http.encoding import json_bytes
from svcmesh.net.http.lists import IncrementalJson, Render, Rows, RowTest
from svcmesh.net.http.messages import ApiError

SUMMARIES_MAX: Final = 20_000

EXTERNAL_SOURCE: Final = "external-source"
"""The service metadata key that names the tool that registered an instance, such as `nomad`."""

Summaries = BoundedDict[str, tuple[int, orjson.Fragment]]
"""Cached service summaries by name, each with the index at which it was built."""


def add_routes(endpoints: Endpoints) -> None:
    endpoints.add_diagnostic_read(
        "/v1/internal/ui/services", partial(services, BoundedDict(SUMMARIES_MAX)), CATALOG
    )
    endpoints.add_diagnostic_read("/v1/internal/ui/nodes", nodes, CATALOG)
    endpoints.add_diagnostic_read("/v1/internal/ui/node/", node, ONE_NODE, "node name")
    verdicts.add_route(endpoints)
    gateway = "/v1/internal/ui/gateway-services-nodes/"
    endpoints.add_read(gateway, gateway_services, SERVICE_READ, "gateway name")


def services(summaries: Summaries, call: Call) -> Read:
    """List every service with its instance count, nodes and check counts by status."""
    view, acl_filter = call.components.view, result_filter_of(call)
    matches = row_filter(call, selectors.HEALTH)
    keep = all_of(acl_filter.instances, matches)

    def cached_summary(name: str) -> Generator[None, None, orjson.Fragment]:
        """Return a service's unfiltered summary, rebuilding it only if it changed."""
        index = view.topic_index((service_topic(name), service_checks_topic(name)))
        if summaries.get(name, (0,))[0] != index:
            summary = yield from _summary(name, view.service(name))
            summaries[name] = index, orjson.Fragment(json_bytes(summary))
        return summaries[name][1]

    def build() -> Generator[None, None, Rows]:
        found: list[object] = []
        for name in list(acl_filter.by_service(view.service_tags())):
            if keep is None:
                found.append((yield from cached_summary(name)))
                continue
            summary = yield from _summary(name, view.service(name), keep)
            # With `?filter=`, omit services that have no matching instance.
            if summary["InstanceCount"] or matches is None:
                found.append(summary)
        return Rows(found, lambda summary: summary)

    return Read(
        (INSTANCES, NODES, CHECKS), lambda: IncrementalJson(build), is_cacheable=matches is None
    )


def nodes(call: Call) -> Read:
    """List every node with its services and checks."""
    view, acl_filter = call.components.view, result_filter_of(call)
    keep = row_filter(call, selectors.node_info(acl_filter))
    is_included = all_of(is_shown, acl_filter.nodes, keep)

    def build() -> Generator[None, None, Rows]:
        found: list[object] = []
        for row in view.nodes():
            if is_included is None or is_included(row):
                found.append((yield from _node_steps(row, acl_filter)))
            yield
        return Rows(found, lambda shown: shown)

    # Not cached, because the response can be as large as the catalog.
    return Read((NODES, INSTANCES, CHECKS), lambda: IncrementalJson(build), is_cacheable=False)


def node(call: Call) -> Read:
    """Return one node with its services and checks."""
    name, view, acl_filter = call.rest, call.components.view, result_filter_of(call)

    def build() -> object:
        found = view.node(name)
        if found is None or not acl_filter.node(found.name):
            raise ApiError(404, "")
        return IncrementalJson(partial(_node_steps, found, acl_filter))

    return Read((node_topic(name), node_checks_topic(name)), build)


def gateway_services(_: Call) -> Read:
    """Return an empty list of a gateway's services, because gateways are not supported."""
    return Read((SERVICES,), list)


def _summary(
    name: str, instances: Iterable[ServiceRow], keep: RowTest | None = None
) -> Generator[None, None, Json]:
    """Build a service's summary from the instances that pass `keep`, yielding after each."""
    nodes, tags, counts = list[str](), set[str](), Counter[str]()
    sources, proxied, kind = set[str](), set[str](), ""
    healthy_count = 0
    for row in instances:
        if row.record.name == name and (keep is None or keep(row)):
            nodes.append(row.node.name)
            tags.update(row.record.tags)
            sources.add(row.record.meta.get(EXTERNAL_SOURCE, ""))
            if isinstance(row.record, MeshServiceRecord) and row.record.kind:
                kind = row.record.kind
                proxied.add(row.record.stands_for)
            # As in Consul, the checks of a node count for each of its instances.
            counts.update(check.record.status for check in chain(row.checks, row.node.node_checks))
            healthy_count += instance_status(row) is not HealthStatus.CRITICAL
        yield
    return {
        **({"Kind": kind, "ProxyFor": sorted(proxied)} if kind else {}),
        "Name": name,
        "Tags": sorted(tags) or None,
        "Nodes": nodes,
        "InstanceCount": len(nodes),
        "HealthyCount": healthy_count,  # Not in Consul.
        "ChecksPassing": counts[HealthStatus.PASSING],
        "ChecksWarning": counts[HealthStatus.WARNING],
        "ChecksCritical": counts[HealthStatus.CRITICAL],
        "ExternalSources": sorted(filter(None, sources)) or None,
        "GatewayConfig": {},
    }


def _node_steps(row: NodeRow, acl_filter: ResultFilter) -> Generator[None, None, orjson.Fragment]:
    """Encode a node with its services and checks incrementally, since there may be thousands."""
    fields = node_json(row)
    names = ("ID", "Node", "Address", "TaggedAddresses", "Meta", "Locality")
    value: Json = {name: fields[name] for name in names if name in fields}
    rows: tuple[tuple[str, Iterable[ServiceRow | CheckRow], RowTest | None, Render], ...] = (
        (
            "Services",
            [service for _, service in sorted(row.services.items())],
            acl_filter.instances,
            node_service_json,
        ),
        ("Checks", row.sorted_checks(), acl_filter.checks, _check_json),
    )
    for name, items, is_readable, render in rows:
        found, keep = list[orjson.Fragment](), all_of(has_shown_node, is_readable)
        for item in items:
            if keep is None or keep(item):
                found.append(orjson.Fragment(json_bytes(render(item))))
            yield
        value[name] = found
    return orjson.Fragment(json_bytes(value))


def _check_json(row: CheckRow) -> Json:
    """Render a check with the `Interval` and `Timeout` fields of later Consul versions."""
    return {**check_json(row), "Interval": row.record.interval, "Timeout": row.record.timeout}
