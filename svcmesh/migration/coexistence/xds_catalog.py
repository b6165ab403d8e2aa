"""Service instances for xDS, read from the Consul servers of datacenters that Consul manages."""

from collections.abc import Callable
from typing import Final

from dnsserver.names import CONNECT, ServiceName
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.lib.golang.urls import path_segment
from svcmesh.migration.coexistence.blocking import index_of
from svcmesh.migration.coexistence.queries import execute_in_consul
from svcmesh.migration.coexistence.reads import ConsulReads
from svcmesh.migration.coexistence.rows import Selected, instances_untrusted
from svcmesh.net.rpc.token_context import TOKEN

WAIT_S: Final = 30.0
"""Timeout of a blocking query."""
QUERY_INTERVAL_S: Final = 10.0
"""Time between executions of a prepared query, as in Consul's own agents."""


class ConsulXdsCatalog:
    """Implements `svcmesh.integrations.xds.instances.ExternalCatalog` with Consul's HTTP API."""

    query_interval_s = QUERY_INTERVAL_S

    def __init__(self, reads: ConsulReads) -> None:
        self._reads = reads

    def listen(self, on_change: Callable[[], None]) -> None:
        self._reads.listen(on_change)

    def serves(self, datacenter: str) -> bool:
        return self._reads.uses_consul(datacenter)

    async def instances(
        self, service: ServiceName, datacenter: str, token: str, index: int
    ) -> tuple[list[ServiceRow], int]:
        kind, name = "service", service.service
        if name.startswith(CONNECT):
            kind, name = "connect", name.removeprefix(CONNECT)
        path = f"/v1/health/{kind}/{path_segment(name)}"
        parameters = {} if service.tag is None else {"tag": service.tag}
        TOKEN.set(token or None)
        response = await self._reads.read(datacenter, path, parameters, index=index, wait_s=WAIT_S)
        latest = index_of(response)
        return instances_untrusted(response.body), latest if latest >= index else 0

    async def execute_query(self, query: str, datacenter: str, token: str) -> Selected | None:
        TOKEN.set(token or None)
        return await execute_in_consul(self._reads, query, datacenter, is_connect=True)
