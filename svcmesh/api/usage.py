"""`/v1/operator/usage`: the number of nodes, services and instances in each datacenter."""

import asyncio
from collections.abc import Awaitable, Generator, Iterable
from typing import Any, Final

import orjson

from svcmesh.api.common.authorization import TOKEN_HEADER, given_secret
from svcmesh.api.common.blocking import Read
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.hash_blocking import index_of, with_hash_blocking
from svcmesh.api.common.parameters import flag, read_options
from svcmesh.api.common.permissions import OPERATOR_READ
from svcmesh.api.common.readiness import contact, wait_for_catalog_sync
from svcmesh.api.common.store_reads import leader_headers
from svcmesh.api.components import Call
from svcmesh.catalog.records import PROXY_KIND, MeshServiceRecord
from svcmesh.catalog.view.rows import NodeRow
from svcmesh.catalog.view.topics import INSTANCES, NODES
from svcmesh.cluster.wan.topology import all_places
from svcmesh.net.http.lists import IncrementalJson
from svcmesh.net.http.messages import ApiError, HandlerResult, Request, Response, await_result
from svcmesh.net.http.responses import json_response

PATH: Final = "/v1/operator/usage"
TOPICS: Final = (NODES, INSTANCES)
NATIVE: Final = "connect-native"
MESH_KINDS: Final = (NATIVE, PROXY_KIND, "ingress-gateway", "mesh-gateway", "terminating-gateway")


def add_routes(endpoints: Endpoints) -> None:
    of_all = with_hash_blocking(endpoints.reads, global_usage)

    def usage(call: Call) -> HandlerResult | Awaitable[HandlerResult]:
        return of_all(call) if flag(call, "global") else endpoints.reads.answer(call, local_usage)

    endpoints.add("GET", PATH, usage, OPERATOR_READ, DcForwarding.CATALOG)


def local_usage(call: Call) -> Read:
    view = call.components.view

    def build() -> Generator[None, None, object]:
        index = view.topic_index(TOPICS)
        counts = yield from _count(view.nodes())
        return _usage_json(call, {view.datacenter: counts}, index)

    return Read(TOPICS, lambda: IncrementalJson(build), is_cacheable=False)


async def global_usage(call: Call) -> Response:
    """Return the node, service and instance counts of all datacenters.

    The response's index is a hash of the counts, because datacenters have unrelated indexes.
    """
    await wait_for_catalog_sync(call)
    places = await all_places(call.components.wan.places, ())
    if not call.components.readiness.knows_datacenters():
        raise ApiError(500, "cannot get the global usage: the other datacenters are not known yet")
    usage: dict[str, Any] = {}
    for found in await asyncio.gather(*(_usage_of(call, place.name) for place in places)):
        usage |= found
    index = int(index_of(orjson.dumps(usage, option=orjson.OPT_SORT_KEYS)))
    return await json_response(call, _usage_json(call, usage, index), leader_headers(index))


async def _usage_of(call: Call, datacenter: str) -> dict[str, Any]:
    """Query one datacenter with the request's token, and return the response's `Usage` field."""
    secret = given_secret(call)
    request = Request("GET", PATH, {TOKEN_HEADER: secret} if secret else {})
    response = await await_result(
        call.route.handler(Call(call.components, request, call.route, "", {"dc": [datacenter]}))
    )
    assert isinstance(response, Response)
    if response.status != 200:
        reason = response.body.decode(errors="replace") or f"status {response.status}"
        raise ApiError(500, f"cannot get the usage of datacenter {datacenter}: {reason}")
    usage: dict[str, Any] = orjson.loads(response.body)["Usage"]
    return usage


def _count(nodes: Iterable[NodeRow]) -> Generator[None, None, dict[str, object]]:
    node_count = instance_count = billable_count = 0
    names, mesh_counts = set[str](), dict.fromkeys(MESH_KINDS, 0)
    for node in nodes:
        if not node.is_shown:
            continue
        node_count += 1
        for row in node.services.values():
            record, kind = row.record, ""
            if isinstance(record, MeshServiceRecord):
                kind = record.kind or NATIVE
                mesh_counts[kind] = mesh_counts.get(kind, 0) + 1
            names.add(record.name.lower())
            instance_count += 1
            billable_count += kind in ("", NATIVE) and record.name != "consul"
        yield
    return {
        "Nodes": node_count,
        "Services": len(names),
        "ServiceInstances": instance_count,
        "BillableServiceInstances": billable_count,
        "ConnectServiceInstances": mesh_counts,
    }


def _usage_json(call: Call, usage: dict[str, Any], index: int) -> dict[str, object]:
    return {
        "Usage": usage,
        "Index": index,
        "LastContact": 0,
        "KnownLeader": contact(call).headers["X-Consul-KnownLeader"] == "true",
        "ConsistencyLevel": read_options(call).consistency,
        "NotModified": False,
        "Backend": 0,
        "ResultsFilteredByACLs": False,
    }
