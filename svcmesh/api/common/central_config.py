"""`?merge-central-config`: lists instances with config entries merged into their proxies."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

import orjson
from msgspec.structs import replace

from svcmesh.api.common.authorization import Permission, reauthorize
from svcmesh.api.common.blocking import Endpoint, Read, ReadService
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.hash_blocking import INDEX
from svcmesh.api.common.parameters import ReadOptions, read_options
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

    def answer(call: Call) -> HandlerResult | Awaitable[HandlerResult]:
        if PARAMETER in call.params:
            return _answer_merged(reads, endpoint, call)
        return reads.answer(call, endpoint)

    endpoints.add("GET", path, answer, permission, DcForwarding.CATALOG, argument=argument)


async def _answer_merged(reads: ReadService, endpoint: Endpoint, call: Call) -> Response:
    """Respond with the merged list, first blocking for a change if the request has its index."""
    options, clock = read_options(call), asyncio.get_running_loop().time
    deadline_at = clock() + options.wait_s
    while True:
        await wait_for_catalog_sync(call)
        read = endpoint(call)
        # A list without proxies must not depend on the servers, which provide the config entries.
        if isinstance(listed := read.build(), Rows) and any(map(_proxy_text, listed.rows)):
            await call.components.mesh.known.use()
        if _index(call, read) != options.index or reads.waiting.is_closed or clock() >= deadline_at:
            return await _merged_list(reads, call, options, read)
        await reads.waiting.next_call(partial(_watch, call, read), deadline_at)
        await reauthorize(call)


def _index(call: Call, read: Read) -> int:
    # Both indexes only grow, so their sum changes whenever either does.
    return call.components.view.topic_index(read.topics) + call.components.mesh.known.table.index


def _watch(call: Call, read: Read, on_change: Callable[[], None]) -> Callable[[], None]:
    """Watch the instances and the config entries. Return a function that cancels both watches."""
    view = call.components.view
    catalog_watch = view.watch(read.topics, on_change)
    cancel_mesh_watch = call.components.mesh.known.watch(on_change)

    def cancel() -> None:
        view.cancel_watch(catalog_watch)
        cancel_mesh_watch()

    return cancel


async def _merged_list(
    reads: ReadService, call: Call, options: ReadOptions, read: Read
) -> Response:
    table, index = call.components.mesh.known.table, _index(call, read)

    def build() -> object:
        rows = read.build()
        if not isinstance(rows, Rows):
            return rows
        return replace(rows, render=partial(_render, rows.render, table), is_cacheable=False)

    merged = replace(read, build=build, is_cacheable=False)
    response = await await_result(reads.build(call, options, merged))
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
