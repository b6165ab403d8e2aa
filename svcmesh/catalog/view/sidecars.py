"""Relates sidecar proxies to the instances that they serve and to their upstreams."""

from collections.abc import Iterator

import orjson
from msgspec import Struct

from svcmesh.catalog.records import PROXY_KIND, MeshServiceRecord, ServiceRecord
from svcmesh.catalog.view.rows import NodeRow, ServiceRow
from svcmesh.lib.loop.bounded_dict import bounded_cache


class _Proxy(Struct, frozen=True):
    instance_id: str = ""
    upstreams: tuple[tuple[int, str], ...] = ()
    """Each upstream's local port and service name."""


def served_instances(row: ServiceRow) -> list[ServiceRow]:
    """Return the instances on the same node that `row` is the sidecar proxy of, if any."""
    record = row.record
    if not isinstance(record, MeshServiceRecord) or record.kind != PROXY_KIND:
        return []
    services = row.node.services
    if instance := services.get(_parse(record.proxy).instance_id):
        return [instance] if instance is not row else []
    name = record.stands_for.lower()
    return [each for each in services.values() if each.record.name.lower() == name != ""]


def served_id(record: ServiceRecord, node: NodeRow | None) -> str:
    """Return the ID of the one instance that a sidecar serves or has served, or ""."""
    if not isinstance(record, MeshServiceRecord):
        return ""
    if (declared := _parse(record.proxy).instance_id) or node is None:
        return declared
    rows = served_instances(ServiceRow(node, record))
    return rows[0].record.id if len(rows) == 1 else ""


def upstreams_at(node: NodeRow, port: int) -> Iterator[str]:
    """Yield the services to which the sidecars on `node` forward a local port."""
    for row in node.services.values():
        if isinstance(row.record, MeshServiceRecord) and row.record.proxy:
            yield from (name for at, name in _parse(row.record.proxy).upstreams if at == port)


@bounded_cache(1024)
def _parse(proxy: str) -> _Proxy:
    """Read a proxy configuration from the catalog. Return the defaults if it is malformed."""
    try:
        fields = orjson.loads(proxy)
        upstreams = [
            (int(upstream.get("LocalBindPort", 0)), str(upstream["DestinationName"]))
            for upstream in fields.get("Upstreams") or ()
            # The local catalog says nothing about prepared queries or other datacenters.
            if upstream.get("DestinationType") != "prepared_query"
            and not upstream.get("Datacenter")
        ]
        return _Proxy(str(fields.get("DestinationServiceID", "")), tuple(upstreams))
    except ValueError, TypeError, KeyError, AttributeError:
        return _Proxy()
