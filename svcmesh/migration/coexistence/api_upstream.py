"""Makes the HTTP API forward requests to Consul servers."""

from collections.abc import Awaitable, Mapping

from svcmesh.config.settings.consul import ConsulConfig
from svcmesh.migration.coexistence.coexistence import Coexistence
from svcmesh.net.http.messages import HandlerResult, Request, RequestHandler


class ConsulUpstream:
    """Implements `svcmesh.api.extensions.Upstream` with Consul's HTTP API."""

    def __init__(self, coexistence: Coexistence, config: ConsulConfig) -> None:
        self._coexistence, self._active_store = coexistence, coexistence.active_store
        self.datacenters = coexistence.datacenters
        # This stays true after the cutover, because a rollback registers with Consul again.
        self.needs_registration_tokens = config.is_coexisting

    @property
    def is_authoritative(self) -> bool:
        return not self._active_store.is_svcmesh

    def forward(
        self,
        request: Request,
        path: str,
        params: Mapping[str, list[str]],
        secret: str,
        handle_locally: RequestHandler,
    ) -> Awaitable[HandlerResult] | None:
        return self._coexistence.proxy.forward(request, path, params, secret, handle_locally)

    def stats(self) -> Mapping[str, Mapping[str, int]]:
        counters = self._coexistence.counters()
        return {"guest": counters} if counters else {}
