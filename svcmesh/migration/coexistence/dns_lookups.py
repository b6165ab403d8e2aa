"""DNS lookups in datacenters that Consul manages, using Consul's HTTP API.

`RemoteNames` calls these methods in place of the RPCs of svcmesh servers, and keeps the results up
to date. They use the calling task's ACL token, or else the agent's default token.
"""

from collections.abc import Mapping
from random import Random

from dnsserver.names import CONNECT
from svcmesh.catalog.records import HealthStatus
from svcmesh.catalog.view.answers import has_port, node_answer
from svcmesh.catalog.view.health import instance_status
from svcmesh.dns.remote_codec import (
    INSTANCES_MAX,
    FoundInstances,
    FoundNode,
    LookupNode,
    LookupPort,
    LookupService,
    pack_instances,
    pack_node,
    port_of,
    with_meta,
)
from svcmesh.lib.golang.urls import path_segment
from svcmesh.migration.coexistence.blocking import index_of
from svcmesh.migration.coexistence.reads import ConsulReads, Method
from svcmesh.migration.coexistence.rows import instances_untrusted, node_untrusted


def name_methods(reads: ConsulReads, rng: Random) -> Mapping[str, Method]:
    """Return the DNS lookup handlers, keyed by RPC method name.

    `rng` samples the instances of services that have more than `INSTANCES_MAX`.
    """

    async def service(datacenter: str, lookup: LookupService) -> FoundInstances:
        name, tag, port = lookup.name, lookup.tag, port_of(lookup)
        kind = "connect" if name.startswith(CONNECT) else "service"
        response = await reads.read(
            datacenter,
            f"/v1/health/{kind}/{path_segment(name.removeprefix(CONNECT))}",
            {} if tag is None else {"tag": tag},
            index=int(lookup.version or 0),
            wait_s=lookup.wait_s,
        )
        rows = [
            row
            for row in instances_untrusted(response.body)
            if instance_status(row) is not HealthStatus.CRITICAL and has_port(row, port)
        ]
        rows = rng.sample(rows, min(len(rows), INSTANCES_MAX))
        packed = pack_instances(rows, port, prefers_wan=lookup.prefers_wan)
        if lookup.wants_meta:
            packed = with_meta(packed, [row.record.meta for row in rows]) or packed
        return FoundInstances(str(index_of(response)), packed)

    async def node(datacenter: str, lookup: LookupNode) -> FoundNode:
        response = await reads.read(
            datacenter,
            f"/v1/catalog/node/{path_segment(lookup.name)}",
            index=int(lookup.version or 0),
            wait_s=lookup.wait_s,
        )
        found = node_untrusted(response.body)
        shown = None if found is None else node_answer(found, prefers_wan=lookup.prefers_wan)
        return FoundNode(str(index_of(response)), None if shown is None else pack_node(shown))

    return {LookupService.METHOD: service, LookupPort.METHOD: service, LookupNode.METHOD: node}
