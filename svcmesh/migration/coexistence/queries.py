"""Executes prepared queries in datacenters that Consul manages.

The handlers respond as svcmesh servers would. Prepared query failover calls them when a query finds
no local instances.
"""

from collections.abc import Mapping
from typing import Final

from dnsserver.names import CONNECT, query_of_srv_name
from svcmesh.catalog.records import QueryRecord
from svcmesh.lib.golang.urls import path_segment
from svcmesh.lib.loop.time_slicing import collect
from svcmesh.migration.coexistence.reads import NOT_FOUND, ConsulReads, Method
from svcmesh.migration.coexistence.rows import Selected, instances_untrusted, selected_untrusted
from svcmesh.net.rpc import ErrorCode, RpcError
from svcmesh.queries.codec import (
    ExecuteNamedQuery,
    ExecuteQuery,
    NamedQueryResult,
    PackedRows,
    pack_query,
    pack_rows,
    unpack_query_untrusted,
)
from svcmesh.queries.selection import Selection

ROWS_MAX: Final = 8192


async def execute_in_consul(
    reads: ConsulReads, query: str, datacenter: str, *, client: str = "", is_connect: bool = False
) -> Selected | None:
    """Execute a prepared query in Consul. Return None if the query does not exist.

    `client` is the IP address of the requesting client. With `is_connect`, only mesh-capable
    instances are selected. Raises the same errors as `ConsulReads.read`.
    """
    path = f"/v1/query/{path_segment(query)}/execute"
    parameters = {"connect": "true"} if is_connect else None
    response = await reads.read(datacenter, path, parameters, client=client)
    if response.status == NOT_FOUND and (plain := query_of_srv_name(query)):
        path = f"/v1/query/{path_segment(plain)}/execute"
        response = await reads.read(datacenter, path, parameters, client=client)
    return None if response.status == NOT_FOUND else selected_untrusted(response.body)


def query_methods(reads: ConsulReads) -> Mapping[str, Method]:
    """Return the prepared query failover handlers, keyed by RPC method name."""

    async def execute(datacenter: str, request: ExecuteQuery) -> PackedRows:
        selection = Selection.of(unpack_query_untrusted(request.query))
        endpoint = "connect" if selection.service.startswith(CONNECT) else "service"
        path = f"/v1/health/{endpoint}/{path_segment(selection.service.removeprefix(CONNECT))}"
        found = instances_untrusted((await reads.read(datacenter, path)).body)
        rows = [row for row in found if selection.matches(row)][: request.limit or ROWS_MAX]
        return await collect(pack_rows(rows))

    async def execute_named(datacenter: str, request: ExecuteNamedQuery) -> NamedQueryResult:
        name = request.name
        found = await execute_in_consul(
            reads, name, datacenter, client=request.client, is_connect=request.is_connect
        )
        if found is None:
            raise RpcError(ErrorCode.QUERY_NOT_FOUND, f"no prepared query {name} in {datacenter}")
        service = CONNECT + found.service if request.is_connect else found.service
        query = QueryRecord(id="", name=name, claim=0, service=service, dns_ttl=found.ttl)
        rows = await collect(pack_rows(found.rows[:ROWS_MAX]))
        return NamedQueryResult(pack_query(query), found.datacenter, found.failovers, rows)

    return {ExecuteQuery.METHOD: execute, ExecuteNamedQuery.METHOD: execute_named}
