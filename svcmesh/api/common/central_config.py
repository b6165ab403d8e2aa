"""`?merge-central-config`: lists instances with config entries merged into their proxies."""

from collections.abc import Awaitable
from functools import partial
from typing import Any, Final

import orjson
from msgspec.structs import replace

from svcmesh.api.common.authorization import Permission
from svcmesh.api.common.blocking import Endpoint, ReadService
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.hash_blocking import INDEX, with_hash_blocking
from svcmesh.api.common.parameters import read_options
from svcmesh.api.common.permissions import ONE_SERVICE
from svcmesh.api.common.readiness import wait_for_catalog_sync
from svcmesh.api.components import Call
from svcmesh.catalog.records import MeshServiceRecord
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.mesh.entries import merged_proxy
from svcmesh.mesh.table import MeshTable
from svcmesh.net.http.lists import Render, Rows
from svcmesh.net.http.messages import HandlerResult, Response, await_result

PARAMETER: Final = "merge-central-config"


def add_instance_list(
    endpoints: Endpoints,
    path: str,
    endpoint: Endpoint,
    permission: Permission = ONE_SERVICE,
    argument: str = "service name",
) -> None:
    """Register an endpoint that lists service instances and supports `?merge-central-config`."""
    reads = endpoints.reads
    merging = with_hash_blocking(reads, partial(_merged_list, reads, endpoint))

    def answer(call: Call) -> HandlerResult | Awaitable[HandlerResult]:
        return merging(call) if PARAMETER in call.params else reads.answer(call, endpoint)

    endpoints.add("GET", path, answer, permission, DcForwarding.CATALOG, argument=argument)


async def _merged_list(reads: ReadService, endpoint: Endpoint, call: Call) -> Response:
    await wait_for_catalog_sync(call)
    read, mesh = endpoint(call), call.components.mesh.known
    # A list without proxies must not depend on the servers, which provide the config entries.
    if isinstance(listed := read.build(), Rows) and any(map(_proxy_text, listed.rows)):
        await mesh.use()
    table = mesh.table
    # Both indexes only grow, so their sum changes whenever either does.
    index = call.components.view.topic_index(read.topics) + table.index

    def build() -> object:
        rows = read.build()
        if not isinstance(rows, Rows):
            return rows
        return replace(rows, render=partial(_render, rows.render, table), is_cacheable=False)

    merged = replace(read, build=build, is_cacheable=False)
    response = await await_result(reads.build(call, read_options(call), merged))
    assert isinstance(response, Response)
    response.headers[INDEX] = str(index)
    return response


def _proxy_text(row: ServiceRow) -> str:
    return row.record.proxy if isinstance(row.record, MeshServiceRecord) else ""


def _render(render: Render, table: MeshTable, row: ServiceRow) -> object:
    value: Any = render(row)
    if text := _proxy_text(row):
        # A health entry nests the service. In the other formats, `Service` is its name.
        service = value["Service"] if "Checks" in value else value
        name = "Proxy" if "Proxy" in service else "ServiceProxy"
        service[name] = merged_proxy(table, orjson.loads(text))
    return value
